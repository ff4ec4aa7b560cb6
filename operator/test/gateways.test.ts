import t from "tap";
import { gatewayCertificate, gatewayDeployment, shownSecret } from "../src/objects/gateways.ts";
import { World } from "./world.ts";

const owner = { name: "shop", namespace: "default", uid: "1", image: "quorate" };
const { roster } = new World();
const tls = { required: true, issuerRef: { name: "company" }, names: ["db.example.com", "10.1.2.3"] };
const changed = { ...roster, spec: { ...roster.spec, tls } };

t.test("gateways keep their certificate until the next one is there", async (t) => {
  const present = gatewayDeployment(owner, roster, undefined, true);
  t.strictSame(gatewayDeployment(owner, changed, present, false), present);
  t.equal(shownSecret(gatewayDeployment(owner, changed, present, true).spec?.template.spec), "shop-tls");
  t.equal(
    shownSecret(gatewayDeployment(owner, changed, undefined, false).spec?.template.spec),
    "shop-tls",
    "the first ones wait for it",
  );
});

t.test("cert-manager gets addresses apart from names", async (t) => {
  const { dnsNames, ipAddresses } = gatewayCertificate(owner, changed.spec).spec;
  t.strictSame([dnsNames, ipAddresses], [["db.example.com"], ["10.1.2.3"]]);
});

t.test("cert-manager's secret gets the cluster's label", async (t) => {
  t.same(gatewayCertificate(owner, changed.spec).spec.secretTemplate.labels, {
    "quorate.dev/cluster": "shop",
  });
});

t.test("gateways restart only for settings that they can't read again", async (t) => {
  const podWith = (settings: Record<string, unknown>) => {
    const spec = { ...roster.spec, gateways: { ...roster.spec.gateways, settings } };
    return gatewayDeployment(owner, { ...roster, spec }).spec?.template;
  };
  t.strictSame(podWith({ pool: { size: 5 } }), podWith({}));
  t.strictNotSame(podWith({ workers: 2 }), podWith({}));
});

t.test("nor for a cluster's first shard", async (t) => {
  const world = new World();
  world.play();
  const before = gatewayDeployment(owner, world.roster);
  world.happen('{"shards": 2}');
  t.equal(world.roster.shards.length, 2);
  t.strictSame(gatewayDeployment(owner, world.roster), before);
});
