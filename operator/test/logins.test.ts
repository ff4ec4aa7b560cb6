import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import t from "tap";
import { statusOf } from "../src/decide/report.ts";
import { addressFiles, gatewayDeployment } from "../src/objects/gateways.ts";
import { World } from "./world.ts";

const owner = { name: "shop", namespace: "default", uid: "1", image: "quorate" };
const ldap = { urls: ["ldaps://ldap.example.test"], searchBase: "dc=a" };

const loginsOf = ({ roster }: World) =>
  gatewayConfigSchema.parse(JSON.parse(addressFiles(owner, roster).data?.["gateway.json"] ?? "")).logins;

t.test("gateways get the settings after the nodes, and don't restart for them", async (t) => {
  const world = new World();
  world.happen("given {}");
  const before = gatewayDeployment(owner, world.roster);
  const roles = [{ name: "ada@example.test", method: "ldap" }];
  t.equal(world.change({ logins: { ldap, roles } }), undefined);
  t.equal(loginsOf(world), undefined);
  t.same(world.play(), ["Storing the settings of company logins", "Letting ada@example.test log in by ldap"]);
  t.match(loginsOf(world), { ldap });

  world.change({ logins: { ldap: { ...ldap, bindDn: "cn=a" }, ldapPasswordSecret: "ldap", roles } });
  t.equal(loginsOf(world), undefined, "no gateway gets the name of a file that may be missing");
  t.same(world.play(), ["Storing the settings of company logins"]);
  t.equal(loginsOf(world)?.ldap?.passwordFile, "/etc/quorate/keys/ldap.password");
  t.strictSame(gatewayDeployment(owner, world.roster), before);

  t.same(world.happen("without logins"), [
    "Revoking the company login of ada@example.test",
    "Switching company logins off",
  ]);
  t.equal(loginsOf(world), undefined);
});

t.test("gateways don't get settings or a password that fail, and the conditions say why", async (t) => {
  const world = new World();
  const conditions = () => {
    const ready = { replicas: 1, updatedReplicas: 1, readyReplicas: 1 };
    const gateways = { spec: { replicas: 1, selector: {}, template: {} }, status: ready };
    const seen = {
      facts: world.facts(),
      pictures: [],
      writing: ["shop"],
      gateways,
      gatewayProblem: undefined,
    };
    return statusOf({ seen, ...world.logins, work: world.logins.waits }, 1, undefined, "").conditions.slice(
      1,
    );
  };
  const withBase = (searchBase: string): string =>
    JSON.stringify({ logins: { ldap: { ...ldap, searchBase, bindDn: "cn=a" }, ldapPasswordSecret: "ldap" } });
  world.happen("given {}");
  world.happen(`password wrong; ${withBase("dc=a")}`);
  t.match(conditions(), [
    { type: "Ready", status: "True" },
    { type: "Healthy", status: "False", message: /are in force, but the leader can't use the directory/ },
  ]);
  world.happen("password right");
  t.match(conditions(), [{ status: "True" }, { status: "True" }]);

  world.happen(`password wrong; ${withBase("dc=b")}`);
  t.same([loginsOf(world)?.ldap?.searchBase, world.bindPassword.present], ["dc=a", "right"]);
  const failed = { status: "False", message: /logins.ldap aren't used, .*ldap.example.test refuses/ };
  t.match(conditions(), [failed, failed]);
  world.happen("password rotated");
  t.same([loginsOf(world)?.ldap?.searchBase, world.bindPassword.present], ["dc=b", "rotated"]);
});

t.test("what nodes or gateways would refuse isn't accepted", async (t) => {
  const refusal = (logins: object, more = {}) => new World().change({ logins, ...more });
  t.match(refusal({ ldap: { urls: ldap.urls } }), /^logins.ldap: needs either/);
  t.match(refusal({ ldap: { ...ldap, bindDn: "cn=a" } }), /go together/);
  t.match(
    refusal({ ldap: { ...ldap, passwordFile: "/etc/quorate/keys/password" } }),
    /without ldap.passwordFile/,
  );
  t.match(
    refusal({ ldap: { ...ldap, searchFilter: "(&(uid=$username)(ou))" } }),
    /"\(ou\)" is not a condition/,
  );
  t.match(refusal({ roles: [{ name: "ada", method: "token" }] }), /add logins.oauth/);
  t.match(
    refusal({ ldap, roles: [{ name: "ada", method: "ldap" }] }, { roles: [{ name: "ada" }] }),
    /in roles, too/,
  );
  t.match(refusal({ hba: "host all all all trust" }), /method must be/);
});
