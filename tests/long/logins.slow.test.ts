// needs: postgres
/** Company logins on real clusters: with slapd, a mock issuer, and libpq 18. */
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { codeOf, freePort, messageOf, newAuthority, poll, run } from "@quorate/common";
import { delegateParameter, delegatePassword, delegateUser } from "@quorate/config/login-roles.ts";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { audience, keyPair, searcher, startIssuer, startSlapd, suffix } from "@quorate/lab/company.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import t, { type Test } from "tap";

const scratch = mkdtempSync(path.join(tmpdir(), "quorate-logins-"));
t.teardown(() => rmSync(scratch, { recursive: true }));

function fileWith(name: string, text: string): string {
  writeFileSync(path.join(scratch, name), text, { mode: 0o600 });
  return path.join(scratch, name);
}

const authority = await newAuthority("company");
const caFile = fileWith("ca.pem", authority.cert);
const { issuer, token } = await startIssuer(t, authority);
const directory = await startSlapd(t, authority, [
  { dn: "uid=ada,ou=people", uid: "ada", password: "of ada" },
  { dn: "uid=a\\2cb (c),ou=people", uid: "a,b (c)", password: "odd" },
  { dn: "uid=bob", uid: "bob", password: "of bob", unit: "Gekündigt" },
  { dn: "uid=twin,ou=people", uid: "twin", password: "same" },
  { dn: "uid=twin,ou=guests", uid: "twin", password: "same" },
]);
const simpleBind = ["--user-dn", `uid=$username,ou=people,${suffix}`, "--ca-file", caFile];
const searchAndBind = [
  ...["--search-base", suffix, "--ca-file", caFile, "--bind-dn", searcher.dn],
  ...["--password-file", fileWith("searcher", searcher.password)],
];

const portOf = (url: string | undefined): number => Number(new URL(url ?? "").port);
const failure = (error: unknown): string => `${codeOf(error)} ${messageOf(error)}`;

/** The first value of the answer, or the error. */
function ask(config: pg.ClientConfig, sql = "select session_user"): Promise<string> {
  const client = new pg.Client({ host: "127.0.0.1", database: "app", ...config }).on("error", () => {});
  return client
    .connect()
    .then(async () => String(Object.values((await client.query(sql)).rows[0])[0]))
    .catch(failure)
    .finally(() => client.end().catch(() => undefined));
}

/** Gateways and servers take a change within moments. */
async function becomes(
  test: Test,
  answer: () => Promise<string>,
  wanted: RegExp,
  what: string,
): Promise<void> {
  let last = "";
  const fits = async (): Promise<boolean> => {
    last = await answer();
    return wanted.test(last);
  };
  await poll(fits, { what, timeoutMs: 30_000, intervalMs: 250 }).catch(() => undefined);
  test.match(last, wanted, what);
}

/** As a gateway would, on Postgres's own port. */
function asGateway(port: number, password: string, role: string): Promise<string> {
  const client = new pg.Client({ host: "127.0.0.1", port, user: delegateUser, password, database: "app" });
  const getStartupConf = () => ({ user: delegateUser, database: "app", [delegateParameter]: role });
  Object.assign(client, { getStartupConf }).on("error", () => {});
  return client
    .connect()
    .then(async () => String((await client.query("select session_user")).rows[0].session_user))
    .catch(failure)
    .finally(() => client.end().catch(() => undefined));
}

await t.test("one node: LDAP, and what the server enforces", async (test) => {
  const cluster = await TestCluster.start(test, { asMachines: false, nodes: 1, zones: "a", gateway: true });
  const login = (...args: string[]) => done(test, cluster, "login", ...args);
  const sql = (text: string) => withClient(cluster.superuser("n1"), (client) => client.query(text));
  const [port, direct] = [portOf(gatewayUrl(cluster.open)), cluster.node("n1").ports.postgres];
  const enter = (user: string, password: string) => ask({ port, user, password });

  await sql("create role ada login password 'old'");
  await login("allow", "ada", "ldap");
  test.match(await enter("ada", "old"), /^28P01/, "a gateway without settings takes no old password");
  const gatewayFile = paths.gatewayConfig(cluster.dir, cluster.open.file.gateways[0]?.id ?? "");
  const withViewer = { ...JSON.parse(readFileSync(gatewayFile, "utf8")), admin: { viewers: ["ada"] } };
  writeFileSync(gatewayFile, JSON.stringify(withViewer));
  await login("ldap", directory.ldaps, ...simpleBind);
  for (const role of ["ada", "a,b (c)", "twin", "ad*"]) {
    await login("allow", role, "ldap");
  }
  await becomes(test, () => enter("ada", "of ada"), /^ada$/, "simple bind");
  test.equal(await enter("a,b (c)", "odd"), "a,b (c)");
  test.match(await enter("ada", "wrong"), /^28P01 LDAP authentication failed/);
  test.match(
    await ask({ port, user: "ada", password: () => "" }),
    /^28P01/,
    "slapd would take an empty password",
  );
  test.equal(await enter("twin", "same"), "twin");

  await login("ldap", directory.startTls, ...searchAndBind, "--timeout-ms", "2000");
  await becomes(test, () => enter("twin", "same"), /^28P01/, "a search must find one entry");
  test.same([await enter("ada", "of ada"), await enter("a,b (c)", "odd")], ["ada", "a,b (c)"]);
  test.match(await enter("ad*", "of ada"), /^28P01/, "a name is no pattern");
  test.notMatch(await login("show", "--json"), searcher.password);

  directory.signal("SIGSTOP");
  try {
    const waiting = enter("ada", "of ada");
    test.equal(await enter("app", cluster.secret("app.password")), "app", "others log in meanwhile");
    test.match(await waiting, /^57P03 the gateway can't ask the LDAP directory/);
  } finally {
    directory.signal("SIGCONT");
  }

  const key = delegatePassword(cluster.secret("gateway.password"));
  test.equal(await asGateway(direct, key, "ada"), "ada", "control");
  test.match(await asGateway(direct, cluster.secret("gateway.password"), "ada"), /^28P01/);
  await sql(`create role heir login in role ada; create role boss superuser; create role deputy in role boss;
    create role keeper login; grant quorate_login_ldap to keeper with admin true`);
  for (const role of ["app", "postgres", "quorate_gateway", "heir", "keeper", "nobody", ""]) {
    test.match(await asGateway(direct, key, role), /^28000 .*has no company login/, role);
  }
  for (const [give, take] of [
    ["alter role ada superuser", "alter role ada nosuperuser"],
    ["alter role ada replication", "alter role ada noreplication"],
    ["grant deputy to ada with admin true, inherit false, set false", "revoke deputy from ada"],
    ["grant pg_execute_server_program to ada", "revoke pg_execute_server_program from ada"],
    ["grant quorate_gateway to ada", "revoke quorate_gateway from ada"],
  ] as const) {
    await sql(give);
    test.match(await asGateway(direct, key, "ada"), /^28000 .*could become one/, give);
    await becomes(
      test,
      () => enter("ada", "of ada"),
      /^28P01 password authentication/,
      `the gateway: ${give}`,
    );
    await sql(take);
  }
  test.match(
    (await quorate("login", "allow", "deputy", "ldap", "--dir", cluster.dir)).stderr,
    /could become one/,
  );

  await login("rules", "--hba", fileWith("hba", "host all bob all reject"));
  await test.test("a branch says what it lacks, and its advice works", async (test) => {
    const copy = await TestCluster.prepare(test);
    const place = ["--into", copy.dir, "--base-port", String(copy.basePort)];
    const { stderr } = await quorate("branch", ...place, "--dir", cluster.dir);
    test.match(stderr, /run "quorate login ldap" for it. Until then 4 roles can't log in: .*ada/);
    test.match(stderr, /lacks your lines for pg_hba.conf/);
    test.match(await done(test, copy, "login", "show"), /role ada: ldap, but it can't log in until/);
    await done(test, copy, "login", "ldap", directory.ldaps, ...simpleBind);
    const ada = { port: portOf(gatewayUrl(copy.open)), user: "ada", password: "of ada" };
    await becomes(test, () => ask(ada), /^ada$/, "in the branch");
  });

  const kept = ["--password-file", fileWith("kept", "kept"), "--dir", cluster.dir];
  test.match((await quorate("role", "password", "ada", ...kept)).stderr, /this password is not used/);
  test.match(await ask({ port: direct, user: "ada", password: "kept" }), /^28000 .*password does not count/);
  const atConsole = new pg.Client({
    host: "127.0.0.1",
    port,
    user: "ada",
    password: "of ada",
    database: "quorate",
  });
  await atConsole.on("error", () => {}).connect();
  const ended = once(atConsole, "error");
  await login("revoke", "ada");
  test.match(await asGateway(direct, key, "ada"), /^28000 the company login of role "ada" was revoked/);
  test.match(failure((await ended)[0]), /^57P01 .*was revoked/, "her session at the console ends, too");
  test.match(await ask({ port: direct, user: "ada", password: "kept" }), /^28P01/);
  await becomes(test, () => enter("ada", "of ada"), /^28P01 password authentication/, "revoked");
});

await t.test("one node: filters, and the trial of a directory", async (test) => {
  const cluster = await TestCluster.start(test, { nodes: 1, zones: "a" });
  const use = (...args: string[]) => quorate("login", "ldap", ...args, "--dir", cluster.dir);
  const ssl = { ca: await done(test, cluster, "secret", "authority"), host: "127.0.0.1" };
  const port = cluster.node("n1").ports.pooler ?? 0;
  const enter = (user: string) => ask({ port, ssl, user, password: `of ${user}` });
  for (const role of ["ada", "bob"]) {
    await done(test, cluster, "login", "allow", role, "ldap");
  }
  const withFilter = (filter: string) => use(directory.startTls, ...searchAndBind, "--search-filter", filter);
  test.match(await withFilter("(& (objectClass=person) (uid=$username))"), { code: 0 });
  await becomes(test, () => enter("bob"), /^bob$/, "a filter with spaces");
  test.match(await withFilter("(&(uid=$username)(!(ou=Gek\\c3\\bcndigt)))"), {
    code: 0,
    stderr: /These roles can't log in.*: bob\./,
  });
  await becomes(test, () => enter("bob"), /^28P01/, "a filter with escaped letters");

  const away = `ldaps://127.0.0.1:${await freePort()}`;
  const stranger = fileWith("stranger.pem", (await newAuthority("stranger")).cert);
  for (const [why = "", ...args] of [
    ["ECONNREFUSED", away, ...searchAndBind],
    ["certificate", directory.ldaps, ...searchAndBind, "--ca-file", stranger],
    ["the bind as", directory.ldaps, ...searchAndBind, "--password-file", fileWith("typo", "typo")],
    ["the search in", directory.ldaps, ...searchAndBind, "--search-base", `ou=typo,${suffix}`],
    ["not a valid DN", directory.startTls, "--ca-file", caFile, "--user-dn", "uid=$username,,dc=a"],
    ["not a condition", directory.ldaps, ...searchAndBind, "--search-filter", "($username)", "--force"],
  ]) {
    const { code, stderr } = await use(...args);
    test.not(code, 0, why);
    test.match(stderr, new RegExp(`${why}.*othing was changed`));
  }
  test.equal(await enter("ada"), "ada", "the working settings are still in force");
  test.match(await use(away, directory.ldaps, ...simpleBind), {
    code: 0,
    stderr: /One of the servers can't/,
  });
});

await t.test("one node: lines for pg_hba.conf", async (test) => {
  const cluster = await TestCluster.start(test, { asMachines: false, nodes: 1, zones: "a", gateway: true });
  const rules = (hba: string, ident = "") =>
    quorate(
      "login",
      "rules",
      "--hba",
      fileWith("hba", hba),
      "--ident",
      fileWith("ident", ident),
      "--dir",
      cluster.dir,
    );
  const direct = cluster.node("n1").ports.postgres;
  const enter = (user: string, password: string, port = direct) => ask({ port, user, password });
  await withClient(cluster.superuser("n1"), (client) =>
    client.query("create role ada login; create role bob login password 'of bob'"),
  );
  test.match((await rules("host all ada 10.0.0.0/99 reject")).stderr, /10.0.0.0\/99.*invalid CIDR mask/);
  test.match(
    (await rules("host all ada all ldap")).stderr,
    /ldapbasedn/,
    "or PostgreSQL was built without LDAP",
  );
  test.match((await rules("", "company /( ada")).stderr, /pg_ident.conf.*regular expression/);
  test.equal(await enter("bob", "of bob"), "bob", "nothing was stored");

  const byLdap = `host all ada all ldap ldapserver=127.0.0.1 ldapport=${directory.port} ldapprefix=uid= ldapsuffix=",${suffix}"`;
  const taken = await rules(
    [byLdap, "host all x all pam", "host all y all gss map=m", "host all all all reject"].join("\n"),
    "m y@A y",
  );
  test.equal(taken.code, 0, taken.stderr);
  await becomes(test, () => enter("bob", "of bob"), /^28000 pg_hba.conf rejects/, "the lines count");
  test.match(await enter("ada", "of ada"), /LDAP authentication failed/);
  test.match(cluster.log("n1", "postgres"), /Confidentiality required/, "Postgres has reached the directory");
  test.equal(await ask(cluster.superuser("n1"), "select map_name from pg_ident_file_mappings"), "m");

  await done(test, cluster, "cluster", "restart");
  const app = cluster.secret("app.password");
  test.same(
    [await enter("app", app), await enter("app", app, portOf(gatewayUrl(cluster.open)))],
    ["app", "app"],
  );
  test.match(await enter("app", "wrong"), /^28P01/);
  test.match(await enter("bob", "of bob"), /^28000/, "also after a restart");
  await cluster.waitUntilWhole();
  await done(test, cluster, "login", "rules", "--none");
  await becomes(test, () => enter("bob", "of bob"), /^bob$/, "they are gone");
});

await t.test(
  "machines: tokens and certificates, the read port, a rotation and a leader change",
  async (test) => {
    const cluster = await TestCluster.start(test, { asMachines: true });
    const command = (...args: string[]) => done(test, cluster, ...args);
    const ca = await command("secret", "authority");
    const leader = await cluster.leader();
    const { pooler: port = 0, poolerRead = 0 } = cluster.node(
      cluster.ids.find((id) => id !== leader) ?? "",
    ).ports;
    const ssl = { ca, host: "127.0.0.1" };
    await command(
      "login",
      "oauth",
      issuer,
      "--audience",
      audience,
      "--scope",
      "openid db",
      "--ca-file",
      caFile,
    );
    await command("login", "certificate", caFile);
    await command("login", "ldap", directory.ldaps, ...searchAndBind);
    await command("login", "rules", "--hba", fileWith("hba", "host all all all reject"));
    for (const [role, method] of Object.entries({
      ada: "ldap",
      bea: "oauth",
      cy: "certificate",
      dan: "token",
    })) {
      await command("login", "allow", role, method);
    }
    const byLdap = { port, user: "ada", password: "of ada", ssl };
    const byToken = { port, user: "dan", password: await token({ sub: "dan" }), ssl };
    const byCertificate = { port, user: "cy", ssl: { ...ssl, ...(await keyPair(authority, "cy")) } };
    const allGetIn = async (when: string): Promise<void> => {
      for (const config of [byLdap, byToken, byCertificate]) {
        // A server connection of its own shows that the server takes the login now.
        const fresh = { ...config, options: "-c quorate.pool=session" };
        await becomes(test, () => ask(fresh), new RegExp(`^${config.user}$`), `${config.user} ${when}`);
      }
    };
    await allGetIn("at first");
    await becomes(
      test,
      () => ask({ ...byToken, port: poolerRead }, "select pg_is_in_recovery()"),
      /^true$/,
      "reads",
    );

    const [program, prefix] = [path.join(scratch, "oauth-client"), path.dirname(cluster.bin)];
    const source = fileURLToPath(new URL("oauth-client.c", import.meta.url));
    await run("gcc", [
      source,
      `-I${prefix}/include`,
      `-L${prefix}/lib`,
      `-Wl,-rpath,${prefix}/lib`,
      "-lpq",
      "-o",
      program,
    ]);
    const conninfo = `host=127.0.0.1 port=${port} user=bea dbname=app sslmode=verify-full sslrootcert=${fileWith("own.pem", ca)} oauth_issuer=${issuer} oauth_client_id=test`;
    const byLibpq = async (sub: string) => (await run(program, [conninfo, await token({ sub })])).stdout;
    test.equal(await byLibpq("bea"), "scope openid db\nrole bea\n");
    test.match(await byLibpq("dan"), /OAuth bearer authentication failed for user "bea"/);

    const open = new pg.Client({ host: "127.0.0.1", database: "app", ...byLdap }).on("error", () => {});
    await open.connect();
    test.teardown(() => open.end());
    const password = () =>
      readFileSync(path.join(paths.node(cluster.dir, leader), "secrets/gateway.password"), "utf8");
    const before = password();
    await command("secret", "rotate", "gateway", "--now");
    test.not(password(), before);
    await command("switchover");
    test.equal(
      (await open.query("select session_user")).rows[0].session_user,
      "ada",
      "an open session goes on",
    );
    await allGetIn("after both");
    const { postgres } = cluster.node(await cluster.leader()).ports;
    test.equal(await asGateway(postgres, delegatePassword(password()), "ada"), "ada");
    test.match(
      await asGateway(postgres, delegatePassword(before), "ada"),
      /^28P01/,
      "the old credential has ended",
    );
    await cluster.waitUntilWhole();
    test.match(await command("login", "show"), /role ada: ldap.*pg_hba.conf: host all all all reject/s);
  },
);

await t.test("shards, also one that is added later", async (test) => {
  const cluster = await ShardedCluster.start(test, { shards: 2, nodes: 1, most: 3 });
  await cluster.run("login", "ldap", directory.ldaps, ...simpleBind);
  await cluster.run("login", "allow", "ada", "ldap");
  await cluster.run("login", "rules", "--hba", fileWith("hba", "host all bob all reject"));
  await cluster.sql("create table marks (id int); select quorate.shard_table('marks', 'id')");
  await cluster.sql("grant select, insert on marks to ada");
  const ada = { port: portOf(cluster.url), user: "ada", password: "of ada" };
  await becomes(test, () => ask(ada), /^ada$/, "at home");
  test.equal(
    await ask(ada, "insert into marks values (1), (2), (3), (4), (5), (6), (7), (8) returning 'in'"),
    "in",
  );
  test.equal(await ask(ada, "select count(*) from marks"), "8");
  await cluster.run("login", "allow", "bob", "ldap");
  await cluster.run("login", "revoke", "bob");
  await cluster.run("shard", "add");
  await becomes(test, () => ask({ ...ada, options: "-c quorate.shard=s3" }), /^ada$/, "on the new shard");
  const hasLine = "select count(*) from pg_hba_file_rules where user_name = '{bob}'";
  test.same(await cluster.query("s3", hasLine), [{ count: "1" }]);

  const mayLogIn = async (role: string): Promise<unknown[]> => {
    const sql = `select rolcanlogin from pg_roles where rolname = '${role}'`;
    return Promise.all(
      cluster.names.map(async (name) => (await cluster.query(name, sql))[0]?.["rolcanlogin"]),
    );
  };
  test.same(await mayLogIn("bob"), [false, false, false]);
  await cluster.run("role", "password", "bob");
  test.same(await mayLogIn("bob"), [true, true, true], "the new shard knows why he couldn't");

  const verifier = scramVerifier("of boss");
  for (const name of cluster.names) {
    await cluster.query(name, `create role boss superuser login password '${verifier}'`, "postgres");
  }
  for (const revoke of [
    () => cluster.run("login", "revoke", "ada"),
    () =>
      withClient(
        { ...ada, host: "127.0.0.1", database: "app", user: "boss", password: "of boss" },
        (client) => client.query("revoke quorate_login_ldap from ada"),
      ),
  ]) {
    await cluster.run("login", "allow", "ada", "ldap");
    const open = new pg.Client({ host: "127.0.0.1", database: "app", ...ada }).on("error", () => {});
    await open.connect();
    test.same((await open.query("select count(*) from marks")).rows, [{ count: "8" }]);
    await test.rejects(open.query("alter role ada password 'mine'"), { code: "42501" });
    await revoke();
    test.same(await mayLogIn("ada"), [false, false, false]);
    await test.rejects(open.query("select count(*) from marks"));
    await open.end();
    test.match(await ask(ada), /^28/);
  }
});
