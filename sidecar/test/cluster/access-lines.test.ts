import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { certify, newAuthority, newKey } from "@quorate/common";
import { linesOfFile, shownLine, whyNotLines } from "@quorate/config/access-lines.ts";
import { type ClusterRecord, emptyRecord } from "@quorate/config/cluster-record.ts";
import { delegateUser } from "@quorate/config/login-roles.ts";
import { gatewayLogins, whyNotSettings } from "@quorate/config/logins-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import t from "tap";
import { SettingsOnTrial } from "../../src/cluster/cluster-settings.ts";
import { AccessLineFiles, forBuild } from "../../src/logins/access-lines.ts";
import { ownHba } from "../../src/logins/login-files.ts";
import { bindPasswordOf, changedLogins, linesOf, resealedLogins } from "../../src/logins/recorded-logins.ts";

const dir = mkdtempSync(path.join(tmpdir(), "quorate-lines-"));
t.teardown(() => rmSync(dir, { recursive: true }));

function configWith(password: string) {
  const passwordFile = path.join(dir, password);
  writeFileSync(passwordFile, `${password}\n`);
  return sidecarConfigSchema.parse({
    cluster: "main",
    node: { id: "n1", zone: "b" },
    dir,
    ports: { postgres: 1, grpc: 2, http: 3 },
    postgres: { binDir: "/bin" },
    replication: { passwordFile },
    app: { passwordFile },
    gateway: { passwordFile },
  });
}
const config = configWith("first");

t.test("which lines a cluster takes", async (t) => {
  const why = (line: string) => whyNotLines({ hba: [line], ident: [] }, "app");
  for (const line of [
    'hostssl all +staff, ada 10.0.0.0/8 ldap ldapserver=a ldapprefix="cn=a b," # trust',
    "host\tshop all 10.0.0.0 255.0.0.0 reject",
    "hostgssenc all /^x all gss map=company",
    "hostssl replication standby 10.0.2.1/32 scram-sha-256",
  ]) {
    t.equal(why(line), undefined, line);
  }
  for (const [line, said] of [
    ["local all all reject", /type must be/],
    ["host all all all trust", /method must be/],
    ['host all all all "tr"ust', /method must be/],
    ["host all a, all reject trust", /method must be/],
    ["host all all 10.0.0.0 255.0.0.0 trust", /method must be/],
    ["host all all all radius radiusservers=a", /method must be/],
    ["host all all all", /write TYPE/],
    ["host all report 127.0.0.1 reject", /lacks a mask.* 127\.0\.0\.1\/32$/],
    ["host all report ::1 ldap ldapserver=a", /lacks a mask.* ::1\/128$/],
    ["host replication quorate_replication all scram-sha-256", /own roles/],
    ['host all ada,"quorate_gateway" all reject', /own roles/],
    ["host all app all reject", /own roles/],
    ["host all @admins all reject", /names a file/],
    ["include /etc/other.conf", /names a file/],
    ["host all all all reject\nlocal all all reject", /one line/],
    ["host all all all reject \\", /one line/],
    ['host all "ada all reject', /quote/],
  ] as const) {
    t.match(why(line), said, line);
  }
  t.match(whyNotLines({ hba: [], ident: ["company ada"] }, "app"), /pg_ident.conf .* MAP/);
  t.same(linesOfFile("# all\r\n\r\n a b c \r\n"), ["a b c"]);
  t.notMatch(shownLine('host all a all ldap ldapbindpasswd="top secret"'), /secret/);
});

t.test("the own roles are decided before an operator's lines", async (t) => {
  const [before = ""] = ownHba(config, "host all all all pam").split("host all all all pam");
  const refused = [...before.matchAll(/^host all (\S+) all reject$/gm)].flatMap(([, users = ""]) =>
    users.split(","),
  );
  for (const user of [
    "postgres",
    "quorate_control",
    "quorate_replication",
    "quorate_gateway",
    delegateUser,
    '"app"',
  ]) {
    t.ok(refused.includes(user), user);
  }
  t.match(before, /^host all quorate_gateway,\w+,"app",\/\^quorate_ all trust$/m);
  t.match(before, /^host replication postgres,quorate_replication,\S+,\/\^quorate_ all reject$/m);
  t.notMatch(before, /^host replication all /m, "the operator's lines may admit a standby");
  t.notMatch(before, /\+/, "no group's members get past the lines");
  t.notMatch(ownHba(config), /"app"/, "control");
});

t.test("a role's old password counts under an operator's lines, but doesn't get past them", async (t) => {
  const lines = ["host all ada all reject", 'hostssl all bob all "scram-sha-256" clientcert=verify-ca'];
  t.same(ownHba(config, lines.join("\n")).split("\n").slice(-5, -1), [
    "host all ada all reject",
    "hostssl all bob all trust clientcert=verify-ca",
    "host all +quorate_rotating_app all trust",
    "include ../../data/pg_hba.conf",
  ]);
});

t.test("a method that Postgres lacks refuses its users, not the start", async (t) => {
  const lines = ["host all a all ldap ldapserver=x", "host all b all pam", "host all c all md5"];
  t.same(forBuild(lines, "'--with-pam'"), ["host all a all reject", ...lines.slice(1)]);
});

t.test("secrets are sealed, and follow the gateways' password", async (t) => {
  const lines = { hba: ["host all ada all reject"], ident: [] };
  const first = changedLogins(config, undefined, {
    settings: { ldap: { bindDn: "x" } },
    bindPassword: "hush",
    lines,
  });
  const second = changedLogins(config, first, { settings: { oauth: {} } });
  t.notMatch(JSON.stringify(second), /hush|reject/);
  const next = configWith("second");
  t.equal(linesOf(next, second), undefined, "control");
  const resealed = resealedLogins(config, second, "second");
  t.same([bindPasswordOf(next, resealed), linesOf(next, resealed)], ["hush", lines]);
  t.has(changedLogins(config, second, { settings: { ldap: null } }), {
    settings: { oauth: {} },
    bindPassword: undefined,
  });
});

t.test("a node keeps its lines while it can't read the record's", async (t) => {
  const paths = nodePaths(dir);
  mkdirSync(paths.own, { recursive: true });
  mkdirSync(paths.data);
  let record: ClusterRecord = emptyRecord;
  const settings = new SettingsOnTrial(() => record);
  const files = new AccessLineFiles({ config, paths, owner: undefined, settings }, () => config);
  const after = async (next: ClusterRecord): Promise<string> => {
    record = next;
    await files.write();
    return [`${paths.own}/hba.conf`, `${paths.data}/pg_ident.conf`]
      .map((file) => readFileSync(file))
      .join("");
  };
  const lines = { hba: ["host all ada all reject"], ident: ["company ada@EXAMPLE ada"] };
  const withLines = (by: typeof config) => ({
    ...emptyRecord,
    version: 1,
    logins: changedLogins(by, undefined, { lines }),
  });
  const both = /all ada all reject.*ada@EXAMPLE/s;
  t.match(await after(withLines(config)), both);
  t.match(await after(emptyRecord), both);
  t.match(await after(withLines(configWith("other"))), both);
  t.match(files.warnings, [/can't open the lines/]);
  t.notMatch(await after({ ...emptyRecord, version: 2 }), /ada/);
  t.same(files.warnings, []);
});

t.test("settings that would let anybody in, or keep a gateway from starting", async (t) => {
  const ldap = { urls: ["ldaps://a"], searchBase: "dc=a" };
  t.equal(whyNotSettings({ ldap }), undefined);
  t.match(whyNotSettings({ ldap: { ...ldap, searchFilter: "(uid=ada)" } }), /searchFilter/);
  t.match(whyNotSettings({ ldap: { ...ldap, searchFilter: "(uid=$username" } }), /searchFilter/);
  t.match(whyNotSettings({ ldap: { urls: ldap.urls, userDn: "uid=ada,dc=a" } }), /userDn/);
  t.match(whyNotSettings({ ldap: { urls: ldap.urls } }), /either/);
  t.match(whyNotSettings({ ldap: { ...ldap, urls: ["http://a"] } }), /urls/);
  t.match(whyNotSettings({ oauth: { issuer: "http://id.example.test", audience: "a" } }), /https/);
  t.match(whyNotSettings({ oauth: { issuer: "https://id.example.test" } }), /audience/);
  t.match(whyNotSettings({ certificate: { ca: "none" } }), /as PEM/);
  const root = await newAuthority("root");
  const issued = (unit: "authority" | "operator", by?: typeof root) =>
    certify({ name: "ada", unit, hosts: [], days: 1 }, newKey(), by);
  const why = (ca: string) => whyNotSettings({ certificate: { ca } });
  const between = await issued("authority", root);
  t.match(why(await issued("operator", root)), /CA:FALSE/);
  t.match(why(between), /their root/);
  t.equal(why(between + root.cert), undefined);
  t.equal(why(await issued("operator")), undefined, "it has signed itself");
  t.same(gatewayLogins({ ldap, later: {} }, undefined), { ldap });
  t.equal(gatewayLogins({ ldap: { ...ldap, bindDn: "cn=a" } }, undefined), undefined);
});
