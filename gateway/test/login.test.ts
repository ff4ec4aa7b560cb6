// needs: postgres
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf, poll, run } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { needs18 } from "@quorate/lab/version.ts";
import { startup } from "@quorate/wire/build.ts";
import type pg from "pg";
import t from "tap";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql(
  "create role alice login password 'wonderland'; create role nologin password 'x'; " +
    "create role late login password 'y' valid until '2001-01-01'; create role nopass login; " +
    "create role repl login replication password 'stream'; create database other owner alice",
);

const directory = mkdtempSync(path.join(tmpdir(), "gateway-tls-"));
t.teardown(() => rmSync(directory, { recursive: true }));
const certFile = path.join(directory, "cert.pem");
const keyFile = path.join(directory, "key.pem");
execFileSync(
  "openssl",
  [
    ..."req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost".split(
      " ",
    ),
    "-keyout",
    keyFile,
    "-out",
    certFile,
  ],
  { stdio: "ignore" },
);

const gateway = await startTestGateway(
  { host: "127.0.0.1", port: postgres.port },
  { authentication: { method: "scram", user: "postgres", keepMs: 0 }, tls: { certFile, keyFile } },
);
t.teardown(() => gateway.close());

const leading: View = {
  leader: { node: "n1", term: 1, host: "127.0.0.1", port: postgres.port },
  holding: false,
  followers: [],
};

const psql = async (conninfo: string, sql: string, password: string): Promise<string> => {
  const program = path.join(postgres.build.bin, "psql");
  const args = ["-X", "-A", "-t", "-d", `host=127.0.0.1 port=${gateway.port} ${conninfo}`, "-c", sql];
  return (await run(program, args, { env: { PGPASSWORD: password }, timeoutMs: 20_000 })).stdout.trim();
};
const failure = async (conninfo: string, password: string): Promise<string> => {
  try {
    await psql(conninfo, "select 1", password);
  } catch (error) {
    return messageOf(error);
  }
  return "it succeeded";
};

t.test("SCRAM is passed through: the server sees the user, no one keeps a password", async (t) => {
  t.equal(
    await psql("user=alice dbname=other sslmode=disable", "select current_user", "wonderland"),
    "alice",
  );
  t.equal(
    await psql("user=alice dbname=other sslmode=disable", "select current_user", "wonderland"),
    "alice",
  );
  t.match(
    await failure("user=alice dbname=other", "wrong"),
    /password authentication failed for user "alice"/,
  );
  t.match(await failure("user=nobody dbname=other", "x"), /password authentication failed for user "nobody"/);
  t.match(await failure("user=nologin dbname=other", "x"), /not permitted to log in/);
  t.match(await failure("user=late dbname=other", "y"), /password authentication failed/);
  t.match(await failure("user=nopass dbname=other", "z"), /password authentication failed/);
  t.match(await failure("user=alice dbname=missing", "wonderland"), /database "missing" does not exist/);
});

t.test("a new password counts at once", async (t) => {
  await postgres.sql("alter role alice password 'mirror'");
  t.match(await failure("user=alice dbname=other", "wonderland"), /password authentication failed/);
  t.equal(await psql("user=alice dbname=other", "select 1", "mirror"), "1");
});

t.test("an open session whose password has expired is told so when it needs a new connection", async (t) => {
  await postgres.sql("create role leaver login password 'old'");
  const client = await gateway.client({ user: "leaver", password: "old" });
  await client.query("select 1");
  await postgres.sql("alter role leaver valid until '2001-01-01'");
  await client.query("select 1"); // control: it goes on as long as it has one
  gateway.worker.pools.get("postgres\0leaver")?.reconnect();
  await t.rejects(client.query("select 1"), {
    code: "28P01",
    message: /no longer accepts the password/,
    hint: /has expired/,
  });
  await client.end();
});

t.test("what was changed anywhere counts for the next login", async (t) => {
  const leaders = new SettableLeaderSource(leading);
  const remembering = await startTestGateway(
    { host: "127.0.0.1", port: postgres.port },
    { authentication: { method: "scram", user: "postgres", keepMs: 3_600_000 } },
    leaders,
  );
  t.teardown(() => remembering.close());
  const logIn = async (user: string, password: string, database = "postgres"): Promise<pg.Client> =>
    remembering.client({ user, password, database });
  /** In a session that leaves its server connection behind for the next one. */
  const ask = async (user: string, password: string, sql: string, database?: string): Promise<string> => {
    const client = await logIn(user, password, database);
    try {
      const { rows } = await client.query<Record<string, unknown>>(sql);
      return String(Object.values(rows[0] ?? {})[0]);
    } finally {
      await client.end();
    }
  };

  await postgres.sql("create role bob login password 'one'");
  t.equal(await ask("bob", "one", "select current_user"), "bob");
  await postgres.sql("alter role bob password 'two'");
  t.equal(await ask("bob", "two", "select current_user"), "bob", "a password");
  await t.rejects(logIn("bob", "one"), /password authentication failed/);

  await postgres.sql("create role boss login superuser password 'one'");
  t.equal(await ask("boss", "one", "select current_setting('is_superuser')"), "on");
  const before = await logIn("boss", "one");
  await postgres.sql("alter role boss rename to boss_old; create role boss login password 'two'");
  t.equal(await ask("boss", "two", "select session_user"), "boss", "a name that another role had");
  await t.rejects(ask("boss", "two", "select count(rolpassword) from pg_authid"), { code: "42501" });
  await t.rejects(before.query("select 1"), /has been replaced/, "nor does the old one get the new one's");
  await before.end();

  t.equal(await ask("bob", "two", "select 1"), "1");
  await postgres.sql("drop role bob; create role bob login password 'two'");
  t.equal(await ask("bob", "two", "select session_user"), "bob", "a role that was made anew");

  const refusals: [string, string, RegExp][] = [
    [
      "revoke connect on database other from public",
      "grant connect on database other to public",
      /permission denied for database "other"/,
    ],
    [
      "alter database other allow_connections false",
      "alter database other allow_connections true",
      /"other" is not currently accepting connections/,
    ],
    [
      "alter database other connection limit 0",
      "alter database other connection limit -1",
      /too many connections for database "other"/,
    ],
    [
      "alter role bob connection limit 0",
      "alter role bob connection limit -1",
      /too many connections for role "bob"/,
    ],
    ["alter role bob nologin", "alter role bob login", /role "bob" is not permitted to log in/],
  ];
  for (const [change, back, refusal] of refusals) {
    t.equal(await ask("bob", "two", "select 1", "other"), "1");
    await postgres.sql(change);
    await t.rejects(logIn("bob", "two", "other"), refusal, change);
    await postgres.sql(back);
  }

  await postgres.sql("update pg_database set datconnlimit = -2 where datname = 'other'");
  await t.rejects(logIn("bob", "two", "other"), /cannot connect to invalid database "other"/);
  await postgres.sql("update pg_database set datconnlimit = -1 where datname = 'other'");

  const many = await Promise.all([1, 2, 3, 4].map(() => logIn("bob", "two")));
  await Promise.all(many.map((each) => each.query("begin; select 1")));
  await Promise.all(many.map((each) => each.query("commit")));
  const open = "select count(*) from pg_stat_activity where usename = 'bob' and datname = 'postgres'";
  t.ok(Number(await postgres.sql(open)) >= 4, "more than the new limit");
  await postgres.sql("alter role bob connection limit 2");
  t.equal(await ask("bob", "two", "select 1"), "1");
  await poll(async () => (await postgres.sql(open)) === "2", {
    what: "connections beyond a new limit to end",
    timeoutMs: 20_000,
  });
  await Promise.all(many.map((each) => each.end()));
  await postgres.sql("alter role bob connection limit -1");

  leaders.set({ ...leading, leader: undefined });
  const waiting = await logIn("bob", "two");
  const answer = waiting.query("select 'served'");
  leaders.set(leading);
  t.equal(
    (await answer).rows.length,
    1,
    "who is known comes in while nobody leads, and waits with his request",
  );
  await waiting.end();
});

t.test("a database that clients have left can be dropped, renamed and copied", async (t) => {
  await postgres.sql("create role visitor login password 'v'; create database visited");
  for (const database of ["visited", "template1"]) {
    t.equal(await psql(`user=visitor dbname=${database}`, "select 1", "v"), "1");
  }
  // Past the gateway; PostgreSQL itself waits 5 s for others to leave.
  await postgres.sql("alter database visited rename to left_behind");
  await postgres.sql("create database copied template template1");
  await postgres.sql("drop database left_behind");
});

t.test("the cluster's own roles don't come in", async (t) => {
  await postgres.sql("create role quorate_replication login replication password 'stream'");
  t.match(await failure("user=quorate_replication dbname=other", "stream"), /the cluster's own/);
  t.match(await failure("user=quorate_replication replication=true", "stream"), /the cluster's own/);
});

t.test("TLS: asked for, direct, with channel binding", async (t) => {
  t.equal(
    await psql("user=alice dbname=other sslmode=require channel_binding=require", "select 1", "mirror"),
    "1",
  );
  t.equal(
    await psql("user=alice dbname=other sslmode=require sslnegotiation=direct", "select 2", "mirror"),
    "2",
  );
  t.equal(
    await psql(
      `user=alice dbname=other sslmode=verify-ca channel_binding=require sslrootcert=${certFile}`,
      "select 3",
      "mirror",
    ),
    "3",
  );
  const big = await psql("user=alice dbname=other sslmode=require", "select repeat('x', 3000000)", "mirror");
  t.equal(big.length, 3_000_000);
});

t.test("protocol 3.2", needs18, async (t) => {
  t.equal(await psql("user=alice dbname=other max_protocol_version=latest", "select 1", "mirror"), "1");
});

t.test("startup parameters", async (t) => {
  const options = "options='-c work_mem=7MB --statement_timeout=12s' application_name=here";
  t.equal(await psql(`user=alice dbname=other ${options}`, "show work_mem", "mirror"), "7MB");
  t.equal(await psql(`user=alice dbname=other ${options}`, "show statement_timeout", "mirror"), "12s");
  t.equal(await psql(`user=alice dbname=other ${options}`, "reset work_mem", "mirror"), "RESET");
  t.equal(await psql("user=alice dbname=other", "show work_mem", "mirror"), "4MB");
  t.match(
    await failure("user=alice dbname=other options='-c nonsense=1'", "mirror"),
    /unrecognized configuration parameter "nonsense"/,
  );
});

t.test("replication connections are passed through", async (t) => {
  const repl = (sql: string) => psql("user=repl dbname=other replication=database", sql, "stream");
  t.match(await repl("IDENTIFY_SYSTEM"), /\|other$/);
  t.match(await psql("user=repl dbname=other replication=true", "SHOW wal_level", "stream"), /logical/);
});

t.test("who may not use the console commands nothing, however early he speaks", async (t) => {
  const open = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  t.teardown(() => open.close());
  const known = await open.client();
  for (const user of ["alice", "postgres"]) {
    const client = await RawClient.open(open.port);
    client.send(startup(Object.entries({ user, database: "quorate" })), wire.query("pause postgres"));
    if (user === "alice") {
      t.match(readable(await client.until(1)).join(), /may not use the console/);
      t.notOk(open.worker.pools.get("postgres\0postgres")?.gate.paused);
    } else {
      await client.until(2);
      t.ok(open.worker.pools.get("postgres\0postgres")?.gate.paused, "control: an administrator does");
    }
    client.close();
  }
  await known.end();
});

t.test("who may only look at the console's tables commands nothing", async (t) => {
  const open = await startTestGateway(
    { host: "127.0.0.1", port: postgres.port },
    { admin: { users: ["postgres"], viewers: ["alice"] } },
  );
  t.teardown(() => open.close());
  const known = await open.client();
  const alice = await open.client({ user: "alice", database: "quorate" });
  t.same((await alice.query("show pools")).rows, [], "the only pool is another role's");
  for (const command of ["pause", "shutdown", "reload", "kill client 1", "show pools; pause"]) {
    await t.rejects(alice.query(command), { code: "42501" }, command);
  }
  t.notOk(open.worker.pools.get("postgres\0postgres")?.gate.paused);
  await alice.end();
  await known.end();
});

t.test("replication that nobody could serve takes up no room", async (t) => {
  const leaders = new SettableLeaderSource({ ...leading, leader: undefined });
  const open = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, {}, leaders);
  t.teardown(() => open.close());
  const client = await RawClient.login(open.port, {
    user: "repl",
    database: "other",
    replication: "database",
  });
  client.close();
  t.equal(open.worker.shared.tally.connections, 1);
  t.equal(open.worker.clients.tunnels.size, 0);
});

t.test("versions and options of the protocol are negotiated in the server's bytes", needs18, async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  t.teardown(() => gateway.close());
  for (const minor of [0, 1, 2, 3, 9999]) {
    for (const options of [[], ["_pq_.one"], ["_pq_.test_protocol_negotiation", "_pq_.two"]]) {
      const packet = startup([["user", "postgres"], ...options.map((name) => [name, ""] as const)]);
      packet.writeUInt16BE(minor, 6);
      const answerAt = async (port: number): Promise<unknown[]> => {
        const client = await RawClient.open(port);
        client.send(packet);
        const received = await client.until(1);
        client.close();
        return [received[0], received.find(({ type }) => type === "K")?.body.length];
      };
      t.same(await answerAt(gateway.port), await answerAt(postgres.port), `3.${minor} ${options}`);
    }
  }
});
