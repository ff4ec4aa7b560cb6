// needs: postgres
/** The cluster's own roles and second passwords, on one node. tests/long/{superuser,secrets}.ts change the leader, too. */
import { writeFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { readVerifier, scramVerifier } from "@quorate/wire/scram.ts";
import t from "tap";
import { acts } from "./superuser/acts.ts";
import { ask, performAll } from "./superuser/health.ts";

const cluster = await TestCluster.start(t, { asMachines: false, nodes: 1, gateway: true });
const bothPorts = [cluster.url("n1"), gatewayUrl(cluster.open) ?? ""];
const [allowed, wrong] = [
  ["", ""],
  ["28P01", "28P01"],
];

/** The SQLSTATE at the server's port and at the gateway's. Empty: no error. */
async function tryAs(username: string, password: string, sql = "select"): Promise<string[]> {
  const codes: string[] = [];
  for (const url of bothPorts) {
    const connectionString = Object.assign(new URL(url), { username, password }).href;
    const asked = withClient({ connectionString }, (client) => client.query(sql));
    codes.push(
      await asked.then(
        () => "",
        ({ code }) => String(code),
      ),
    );
  }
  return codes;
}

await t.test("only a superuser can give a role a second password", async (test) => {
  const own = scramVerifier("own");
  await ask(
    cluster,
    "n1",
    `create role staff login createrole password 'staff'; create role alice login password '${own}'`,
  );
  const asStaff = (sql: string) => tryAs("staff", "staff", sql);
  for (const name of ["quorate_former_alice", "quorate_rotating_app", "quorate_monitor"]) {
    test.same(await asStaff(`create role ${name}`), ["42939", "42939"], name);
    test.same(await asStaff(`create role plain; alter role plain rename to ${name}`), ["42939", "42939"]);
  }
  test.same(await asStaff("create role quorate_reader; drop role quorate_reader"), allowed, "control");

  // An earlier release let him make both.
  await ask(
    cluster,
    "n1",
    "create role quorate_former_alice admin staff; create role quorate_rotating_app admin staff",
  );
  const setSecond = `alter role quorate_former_alice password '${scramVerifier("second", readVerifier(own)?.salt)}'`;
  test.same(await asStaff(`${setSecond}; grant quorate_rotating_app to alice`), allowed);
  test.same(await tryAs("alice", "second"), wrong, "that password doesn't count");
  test.same(await tryAs("alice", "own"), allowed);
  test.same(await asStaff("alter role quorate_former_alice superuser"), ["42501", "42501"]);

  await ask(cluster, "n1", "alter role quorate_former_alice superuser");
  test.same(await tryAs("alice", "second"), allowed, "control: a superuser's mark makes it count");
  test.same(await asStaff(setSecond), ["42501", "42501"], "and then he can't change it");
  await ask(cluster, "n1", "alter role alice valid until '2001-01-01'");
  test.same(await tryAs("alice", "second"), wrong, "it expires with the role's own");
});

await t.test("app has two passwords until the old one is retired, and gains nothing", async (test) => {
  const old = cluster.secret("app.password");
  await done(test, cluster, "secret", "rotate", "app");
  const fresh = cluster.secret("app.password");
  test.not(fresh, old);
  test.same([await tryAs("app", old), await tryAs("app", fresh)], [allowed, allowed]);
  test.same(await tryAs("app", "other"), wrong);
  test.same(await tryAs("alice", "own"), wrong);
  const mighty = "select from pg_roles where rolsuper and pg_has_role('app', oid, 'member')";
  test.same(await ask(cluster, "n1", mighty), []);
  test.same(await tryAs("staff", "staff", "grant quorate_rotating_app to staff"), ["42501", "42501"]);
  await ask(cluster, "n1", "alter role quorate_former_app login");
  test.same(await tryAs("quorate_former_app", old), wrong, "the old password is no superuser's");

  await done(test, cluster, "secret", "retire", "app");
  test.same([await tryAs("app", old), await tryAs("app", fresh)], [wrong, allowed]);
});

await t.test("a role that may replicate can't pass for a node", async (test) => {
  await ask(cluster, "n1", "create role standby login replication");
  const outcomeWith = (options: string): Promise<string> => {
    const login = { ...cluster.superuser("n1"), user: "standby", replication: "true", options };
    return withClient(login, (client) => client.query("IDENTIFY_SYSTEM")).then(
      () => "",
      ({ code }) => String(code),
    );
  };
  test.equal(await outcomeWith(""), "");
  test.equal(await outcomeWith("-cquorate.member=on"), "42501");
  test.equal(await outcomeWith("--quorate.OBSERVER=1"), "42501");
});

await t.test("a superuser's acts", (test) => performAll(test, cluster, acts["roles and rights"] ?? []));

await t.test("own roles need their password, although their lines say trust", async (test) => {
  const { host, ports } = cluster.node("n1");
  for (const name of ["replication", "gateway"]) {
    const login = { host, port: ports.postgres, user: `quorate_${name}`, database: "postgres" };
    const enter = (password: string) =>
      withClient({ ...login, password }, (client) => client.query("select system_user"));
    await test.rejects(enter("wrong"), { code: "28P01" });
    test.same((await enter(cluster.secret(`${name}.password`))).rows, [
      { system_user: `scram-sha-256:${login.user}` },
    ]);
  }
});

await t.test("an operator's lines that ask for a password admit nobody without it", async (test) => {
  await ask(
    cluster,
    "n1",
    "create role bare login replication; create role keyed login replication password 'key'",
  );
  await ask(cluster, "n1", "grant connect on database postgres to bare, keyed");
  const lines = path.join(cluster.dir, "lines.conf");
  writeFileSync(
    lines,
    "host replication bare,keyed all scram-sha-256\nhost all bare,keyed all scram-sha-256\n",
  );
  await done(test, cluster, "login", "rules", "--hba", lines);
  const { host, ports } = cluster.node("n1");
  for (const replication of ["true", "database", "false"]) {
    const enter = (user: string, password: string): Promise<string> => {
      const login = { host, port: ports.postgres, database: "postgres", user, password, replication };
      return withClient(login, async () => "in").catch(({ code }) => String(code));
    };
    await poll(async () => (await enter("keyed", "key")) === "in", {
      what: "the lines to count",
      timeoutMs: 30_000,
    });
    test.same(
      [await enter("keyed", "wrong"), await enter("bare", "any")],
      wrong,
      `replication=${replication}`,
    );
  }
});
