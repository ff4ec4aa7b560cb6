// needs: postgres
/** New settings of company logins are tried first, and a revoked person loses access. tests/long/logins.slow.test.ts has LDAP and shards. */
import { X509Certificate } from "node:crypto";
import { writeFileSync } from "node:fs";
import path from "node:path";
import { codeOf, messageOf, newAuthority, poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { audience, startIssuer } from "@quorate/lab/company.ts";
import pg from "pg";
import t from "tap";

const authority = await newAuthority("company");
const { issuer, token } = await startIssuer(t, authority);
const cluster = await TestCluster.start(t);
const leader = await cluster.leader();
const follower = cluster.node(cluster.ids.find((id) => id !== leader) ?? "");
const ssl = { ca: await done(t, cluster, "secret", "authority"), host: "127.0.0.1" };

const command = (...args: string[]) => quorate(...args, "--dir", cluster.dir);
const sql = (text: string) => withClient(cluster.superuser(leader), (client) => client.query(text));
const failure = (error: unknown): string => `${codeOf(error)} ${messageOf(error)}`;
const outcome = (work: Promise<unknown>): Promise<string> => work.then(() => "works", failure);
const until = (what: string, holds: () => Promise<boolean>) =>
  poll(holds, { what, timeoutMs: 120_000, intervalMs: 250 });

/** By default with a token, at the follower's gateway. */
async function open(user: string, more: pg.ClientConfig = {}): Promise<pg.Client> {
  const given = { port: follower.ports.pooler ?? 0, password: await token({ sub: user }), ...more };
  const client = new pg.Client({ host: "127.0.0.1", database: "app", user, ssl, ...given });
  await client.on("error", () => {}).connect();
  t.teardown(() => client.end().catch(() => undefined));
  return client;
}

const enter = (user: string, more: pg.ClientConfig = {}): Promise<string> =>
  outcome(open(user, more).then((client) => client.query("select").finally(() => client.end())));

async function factsOf(role: string): Promise<string> {
  const { rows } = await sql(`select rolcanlogin, rolpassword from pg_authid where rolname = '${role}'`);
  return `${rows[0].rolcanlogin ? "login" : "nologin"}${rows[0].rolpassword === null ? "" : " password"}`;
}

await t.test("settings are tried before they replace those that work", async (test) => {
  const caFile = path.join(cluster.dir, "company.cer");
  writeFileSync(caFile, new X509Certificate(authority.cert).raw);
  const use = (url: string, ...more: string[]) =>
    command("login", "oauth", url, "--audience", audience, "--ca-file", caFile, ...more);
  test.match(await use(`${issuer}-later`), {
    code: 0,
    stderr: /status 404\. The settings are accepted/,
  });
  const good = await use(issuer);
  test.equal(good.code, 0, good.stderr);
  test.notMatch(good.stderr, /can't use/);
  const typo = await use(`${issuer}x`);
  test.not(typo.code, 0);
  test.match(typo.stderr, /status 404.*nothing was changed.*--force/);
  test.notMatch(await done(test, cluster, "login", "show"), `${issuer}x`);
  test.match(await use(`${issuer}x`, "--force", "--json"), { code: 0, stdout: `${issuer}x` });
  test.equal((await use(issuer, "--force")).code, 0);
});

await t.test("quorate login revoke", async (test) => {
  await done(test, cluster, "login", "allow", "ada", "token");
  await until("ada's login", async () => (await enter("ada")) === "works");
  await sql("alter role ada createrole");
  const [idle, forgotten, busy] = [await open("ada"), await open("ada"), await open("ada")];
  test.match(
    await outcome(idle.query("alter role ada password 'mine'")),
    /^42501 .*cannot set its own password/,
  );
  test.match(
    await outcome(idle.query("do $$begin alter role current_user password 'mine'; end$$")),
    /^42501/,
  );
  await idle.query("create role spare login password 'hers'");
  // This locks her row in pg_authid.
  await busy.query("begin; alter role ada");

  const mistyped = await command("login", "revoke", "adaa");
  test.match(mistyped, { code: 0, stderr: /There is no role adaa, so nothing was revoked/ });

  const { code, stdout, stderr } = await command("login", "revoke", "ada");
  test.equal(code, 0, stderr);
  test.match(stdout, /ada can't log in any more/);
  test.match(stderr, /roles that can still log in.*: spare/);
  test.equal(await factsOf("ada"), "nologin");
  test.not(await outcome(busy.query("commit")), "works");
  test.match(await outcome(idle.query("select")), /^(28000|57P01)/);
  test.match(await enter("ada"), /^28/);

  const passwordFile = path.join(cluster.dir, "password");
  writeFileSync(passwordFile, "of a successor", { mode: 0o600 });
  await done(test, cluster, "role", "password", "ada", "--password-file", passwordFile);
  test.equal(
    await enter("ada", { password: "of a successor" }),
    "works",
    "a password lets the role in again",
  );
  test.match(await outcome(forgotten.query("select")), /^(28000|57P01)/, "but not its earlier sessions");
});

await t.test("a plain REVOKE ends sessions on the leader and on followers", async (test) => {
  await sql("create role bob login password 'his own'");
  const direct = { port: follower.ports.postgres, password: "his own" };
  await until("bob on the follower", async () => (await enter("bob", direct)) === "works");
  const earlier = await open("bob", direct);
  await sql("grant quorate_login_token to bob");
  const [sleeper, reader] = [await open("bob"), await open("bob", { port: follower.ports.poolerRead ?? 0 })];
  await until("a read on a follower", async () => {
    await reader.query("rollback");
    await reader.query("begin");
    return (await reader.query("select pg_is_in_recovery() as is")).rows[0].is;
  });
  await sleeper.query("begin");
  const sleeping = outcome(sleeper.query("select pg_sleep(600)"));

  await sql("begin; savepoint s; revoke quorate_login_token from bob; rollback to s; commit");
  await sql("revoke quorate_login_token from bob; grant quorate_login_token to bob");
  test.equal(await factsOf("bob"), "login");
  test.equal(
    await Promise.race([sleeping, sql("select").then(() => "sleeps")]),
    "sleeps",
    "these end nothing",
  );

  await sql("alter role bob password 'stored by an earlier release'; revoke quorate_login_token from bob");
  test.equal(await factsOf("bob"), "nologin");
  test.not(await sleeping, "works");
  for (const [what, client] of Object.entries({ reader, earlier })) {
    let last = "";
    await until(`the end of the ${what}`, async () => {
      last = await outcome(client.query("select"));
      return last !== "works";
    });
    test.match(last, /^28000 .*company login of role "bob" was revoked/, what);
  }
  test.match(await outcome(sql("set role bob; alter role bob password 'mine'")), /^42501/);
  await done(test, cluster, "login", "allow", "bob", "token");
  test.equal(await enter("bob"), "works", "he can be let in again");
});

await t.test("a session that was idle meanwhile stays ended when its role is let in again", async (test) => {
  const ended = /^(28000|57P01)/;
  await sql("create role dee login password 'first'");
  const direct = { port: follower.ports.postgres, password: "first" };
  await until("dee on the follower", async () => (await enter("dee", direct)) === "works");
  const [byPassword, onFollower] = [await open("dee", { password: "first" }), await open("dee", direct)];
  await sql("alter role dee password 'second'");
  test.equal(await enter("dee", { password: "second" }), "works");
  test.equal(await outcome(byPassword.query("select")), "works", "a new password alone ends nothing");

  await sql("grant quorate_login_token to dee");
  await sql("revoke quorate_login_token from dee");
  await sql("alter role dee password 'third'");
  test.equal(await enter("dee", { password: "third" }), "works");
  test.match(await outcome(byPassword.query("select")), ended, "one from before the role opted in");
  await until("the replay", async () => (await enter("dee", { ...direct, password: "third" })) === "works");
  test.match(await outcome(onFollower.query("select")), ended, "one on a follower's own port");

  await sql("grant quorate_login_token to dee");
  const byToken = await open("dee");
  await byToken.query("alter role dee reset all");
  await sql("revoke quorate_login_token from dee");
  await sql("grant quorate_login_token to dee");
  test.match(await outcome(byToken.query("select")), ended, "one by the same method");
  const later = await open("dee");
  await done(test, cluster, "login", "allow", "dee", "token");
  await sql("revoke quorate_login_token from dee; grant quorate_login_token to dee");
  test.equal(await enter("dee"), "works");
  test.equal(await outcome(later.query("select")), "works", "a later one is not affected");
  await sql("drop role dee");
});

await t.test("every way out of every group", async (test) => {
  await sql("create role cy login; create role locked; create role boss superuser login password 'p'");
  for (const [method, leave] of [
    ["ldap", "alter group quorate_login_ldap drop user cy"],
    ["oauth", "grant quorate_login_oauth to cy with admin true"],
    ["certificate", "drop role quorate_login_certificate"],
    ["certificate", "alter role quorate_login_certificate rename to former"],
  ] as const) {
    await sql(
      `create role quorate_login_${method}; grant quorate_login_${method} to cy; alter role cy password 'p'`,
    );
    test.equal(await factsOf("cy"), "login password");
    await sql(leave);
    test.equal(await factsOf("cy"), "nologin", leave);
  }
  await sql("alter role cy nologin; alter role cy password 'p'");
  test.equal(await factsOf("cy"), "nologin password", "an administrator's NOLOGIN lasts");
  await sql("grant quorate_login_ldap to locked, boss; revoke quorate_login_ldap from locked, boss");
  await sql("grant quorate_login_ldap to locked");
  test.same([await factsOf("locked"), await factsOf("boss")], ["nologin", "login password"]);
});
