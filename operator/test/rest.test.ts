import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import t from "tap";
import { addressFiles, gatewayDeployment, gatewayService } from "../src/objects/gateways.ts";
import { World } from "./world.ts";

const owner = { name: "shop", namespace: "default", uid: "1", image: "quorate" };

const restOf = ({ roster }: World) =>
  gatewayConfigSchema.parse(JSON.parse(addressFiles(owner, roster).data?.["gateway.json"] ?? "")).rest;

t.test("gateways serve REST once its roles exist, and don't restart for it", async (t) => {
  const world = new World();
  world.happen("given {}");
  const before = gatewayDeployment(owner, world.roster);
  t.equal(world.change({ rest: { roles: ["member"], settings: { schemas: ["api"] } } }), undefined);
  t.equal(restOf(world), undefined);
  t.same(world.play(), ["Making the roles of REST, and switching it on"]);
  t.match(restOf(world), {
    database: "app",
    schemas: ["api"],
    port: 3000,
    jwtSecretFile: "/etc/quorate/keys/rest.jwt",
  });
  t.same(gatewayService(owner, world.roster.spec).spec?.ports?.at(-1), { name: "rest", port: 3000 });
  t.strictSame(gatewayDeployment(owner, world.roster), before);
  t.same(world.happen("without rest"), ["Switching REST off"]);
  t.equal(restOf(world), undefined);
});

t.test("what the gateways would refuse isn't accepted", async (t) => {
  const refusal = (spec: object) => new World().change(spec);
  t.match(refusal({ rest: {} }), /say who may ask/);
  t.match(
    refusal({ rest: { roles: ["a"], settings: { jwtSecretFile: "/etc/quorate/keys/password" } } }),
    /jwtSecretFile/,
  );
  t.match(refusal({ rest: { roles: ["a"], settings: { maxRows: 0 } } }), /^rest.settings.maxRows/);
  t.match(refusal({ rest: { roles: ["a"] }, roles: [{ name: "authenticator" }] }), /REST sets its password/);
});
