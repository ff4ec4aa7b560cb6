// needs: postgres
/** A database that is being imported: the gateway sends its clients to the side that serves, and holds them at a switch. */

import { readFile, rm } from "node:fs/promises";
import path from "node:path";
import { createLogger, makePostgresTempDirectory, poll, runAsPostgres } from "@quorate/common";
import { startPostgres, startWithWorkflows } from "@quorate/lab/servers/plain.ts";
import { importLocks, importSettings, type OldServer } from "@quorate/proto/tables/import-route.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import t, { type Test } from "tap";
import { parseConfig } from "../src/config/config.ts";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { startGateway } from "../src/start.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { makeImport } from "./lib/import.ts";
import { startProxy } from "./lib/proxy.ts";
import { RawClient, wire } from "./lib/raw-client.ts";
import { answerOf, told } from "./lib/scene.ts";

const directory = await makePostgresTempDirectory("gateway-import-");
const [cert, key] = [path.join(directory, "cert.pem"), path.join(directory, "key.pem")];
const request =
  "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=db.example";
await runAsPostgres("openssl", [...request.split(" "), "-keyout", key, "-out", cert], { timeoutMs: 20_000 });
const servers = {
  old: await startPostgres({ ssl: "on", ssl_cert_file: `'${cert}'`, ssl_key_file: `'${key}'` }),
  new: await startWithWorkflows(),
};
t.teardown(async () => {
  await Promise.all([servers.old.stop(), servers.new.stop()]);
  await rm(directory, { recursive: true, force: true });
});

const until = (what: string, holds: () => unknown) => poll(holds, { what, timeoutMs: 20_000 });
const where = "select name from side";

/** The gateway reaches our leader through a proxy, and the old server directly. */
async function scene(t: Test, overrides: Record<string, unknown> = {}, address: Partial<OldServer> = {}) {
  const imported = await makeImport(servers, address);
  const { database } = imported;
  const proxy = await startProxy(servers.new.port);
  const ours = { host: "127.0.0.1", port: proxy.port };
  const at = (term: number): View => ({
    leader: { node: "n1", term, ...ours },
    holding: false,
    followers: [{ node: "n2", term, ...ours, zone: "", appliedLsn: 0n, lagBytes: 0, seenAtMs: 0 }],
  });
  const leaders = new SettableLeaderSource(at(1));
  const gateway = await startTestGateway(ours, overrides, leaders);
  t.teardown(async () => {
    await gateway.close();
    proxy.close();
  });
  const pool = () => gateway.worker.pools.get(`${database}\0postgres`);
  return {
    ...imported,
    gateway,
    leaders,
    at,
    login: (more: Record<string, string> = {}, port = gateway.port) =>
      RawClient.login(port, { user: "postgres", database, ...more }),
    isHeld: () => until("the hold", () => pool()?.gate.open === false),
    waits: () => until("a client to wait", () => pool()?.waitingCount === 1),
    watches: () =>
      proxy.passages.filter(({ sent, down }) => sent.includes("LISTEN quorate") && !down.destroyed),
  };
}

const ask = async (client: RawClient, sql = where) => answerOf(await client.query(sql));

t.test("at a switch open transactions end, new ones wait, and sessions go on; also backwards", async (t) => {
  const { login, hold, isHeld, waits, serve, sql, switchTo } = await scene(t);
  const [open, next, other] = [await login(), await login(), await login({ database: "postgres" })];
  await next.query("set work_mem = '7MB'");
  next.send(wire.parse("where", `select name || current_setting('work_mem') from side`), wire.sync());
  await next.until(1);
  t.equal(await ask(open, `begin; ${where}`), "old");

  const held = await hold();
  let isQuiet = false;
  void held.quiet.then(() => {
    isQuiet = true;
  });
  await isHeld();
  next.send(wire.bind("", "where"), wire.execute(""), wire.sync());
  await waits();
  t.equal(await ask(other, "select 1"), "1", "another database doesn't wait");
  t.equal(told(await open.query("insert into notes values (1)")), "C Z");
  t.notOk(isQuiet, "the runner waits for a transaction that had only read");
  await open.query("commit");
  await held.quiet;
  await serve("new");
  await held.end();
  t.equal(answerOf(await next.until(1)), "new7MB");
  t.equal(await sql("old", "select count(*) from notes"), "1");

  await switchTo("old");
  t.equal(await ask(next), "old");
});

t.test("a copy of the cluster from a backup doesn't reach its original's old server", async (t) => {
  const { login, sql, database } = await scene(t);
  await sql("new", `alter database ${database} set ${importSettings.cluster} = '1'`);
  t.equal(await ask(await login()), "new");
});

t.test("a hold ends with the runner's session, also while a transaction is open", async (t) => {
  const { login, hold, isHeld, waits } = await scene(t);
  const [open, next] = [await login(), await login()];
  await open.query("begin");
  const held = await hold();
  await isHeld();
  next.send(wire.query(where));
  await waits();
  await held.end();
  t.equal(answerOf(await next.until(1)), "old");
  t.equal(told(await open.query("insert into notes values (1); commit")), "C C Z");
});

t.test("clients wait while both sides are closed, also without a runner, but not for ever", async (t) => {
  const { login, database, sql, isHeld, waits } = await scene(t);
  const closedAt = (seconds: number | "default") =>
    sql("new", `alter database ${database} set ${importSettings.closedAt} = ${seconds}`);
  const client = await login();
  for (const end of ["default", Date.now() / 1000 - 10, Date.now() / 1000 + 3_600] as const) {
    await closedAt(Date.now() / 1000);
    await isHeld();
    client.send(wire.query(where));
    await waits();
    await closedAt(end);
    t.equal(answerOf(await client.until(1)), "old");
  }
});

t.test("no other role can hold the clients, with locks or with notifications", async (t) => {
  const { login, database, watches, switchTo } = await scene(t, { pool: { waitMs: 1_500 } });
  await servers.new.sql("create role trusted login");
  const stranger = await RawClient.login(servers.new.port, { user: "trusted", database: "postgres" });
  const { hold, use } = importLocks(`'${database}'`);
  await stranger.query(`select pg_advisory_lock(${hold}), pg_advisory_lock(${use})`);
  const client = await login();
  t.equal(await ask(client), "old");
  t.equal(await ask(stranger, `select quorate.workflow_lock(${hold})`), "E42501");

  // Each of the watch's questions now meets a notification.
  const [watch] = watches();
  const notification = Buffer.from(`A\0\0\0\x0b\0\0\0\0x\0\0`);
  watch?.down.on("data", () => watch.down.write(notification));
  const untilMs = performance.now() + 3_000;
  const answers = new Set<string | undefined>();
  while (performance.now() < untilMs) {
    answers.add(await ask(client));
  }
  t.same([...answers], ["old"]);
  watch?.down.destroy();
  await switchTo("new");
});

t.test("a connection whose first query is cancelled doesn't reach the copy", async (t) => {
  const { login, database } = await scene(t, { pool: { size: 1 } });
  const locker = await RawClient.login(servers.new.port, { user: "postgres", database });
  // LOCK would also lock the view's tables, which logins need.
  await locker.query("set allow_system_table_mods = on; begin; alter view pg_roles rename to locked");
  const answer = login().then((client) => ask(client));
  const cancel = "select pg_cancel_backend(pid) from pg_locks where not granted";
  await until("the query to wait", async () => (await servers.new.sql(cancel)) !== "");
  await locker.query("rollback");
  t.equal(await answer, "old");
});

t.test("a gateway that is late repeats a refused write, but no part of a transaction", async (t) => {
  const { login, serve, sql, watches, waits } = await scene(t);
  const [single, open] = [await login(), await login()];
  await open.query("begin");
  watches()[0]?.stall();
  await serve("new");
  t.equal(await ask(open, "insert into notes values (1)"), "EQR020");
  await open.query("rollback");
  watches()[0]?.flow();
  await until("the new side", async () => (await ask(open)) === "new");

  watches()[0]?.stall();
  await serve("old");
  single.send(
    wire.parse("", "insert into notes values (2)"),
    wire.bind("", ""),
    wire.execute(""),
    wire.sync(),
  );
  await waits();
  watches()[0]?.flow();
  t.equal(told(await single.until(1)), "1 2 C Z");
  t.same([await sql("old", "select id from notes"), await sql("new", "select id from notes")], ["2", ""]);
});

t.test("a side that stays closed: the client gets its error in the end", async (t) => {
  const { login, sql } = await scene(t);
  const client = await login();
  await sql("old", "update side set is_open = false");
  t.equal(await ask(client, "insert into notes values (1)"), "EQR020");
  t.equal(await ask(client), "old");
});

t.test("a gateway that is cut off stops reading before a switch can pass it", async (t) => {
  const { login, hold, serve, watches, gateway, database } = await scene(t);
  const client = await login();
  const [watch] = watches();
  watch?.stall();
  watch?.up.pause(); // it doesn't hear that the server ends its session
  const held = await hold();
  await held.quiet;
  t.equal(gateway.worker.pools.get(`${database}\0postgres`)?.gate.open, false);
  client.send(wire.query(where));
  await serve("new");
  await held.end();
  t.equal(answerOf(await client.until(1)), "new");
});

t.test("while no node leads, clients wait; transactions on the old server go on", async (t) => {
  const { login, leaders, at, waits } = await scene(t, { pool: { waitMs: 1_500 } });
  const [open, next] = [await login(), await login()];
  await open.query("begin");
  leaders.set({ ...at(1), leader: undefined });
  t.match((await next.query(where))[0]?.body.toString(), /57P03.*unknown which side/s);
  next.send(wire.query(where));
  await waits();
  leaders.set(at(2));
  t.equal(answerOf(await next.until(1)), "old");
  t.equal(told(await open.query("insert into notes values (1); commit")), "C C Z");
});

t.test("the error says whether the old server is away, or the pool is in use", async (t) => {
  const proxy = await startProxy(servers.old.port);
  t.teardown(() => proxy.close());
  const { login } = await scene(t, { pool: { size: 1, waitMs: 500 } }, { port: proxy.port });
  const [open, next] = [await login(), await login()];
  const error = async () => (await next.query(where))[0]?.body.toString();
  await open.query("begin; select");
  t.match(await error(), /57P03.*no server connection was free/s);
  proxy.close();
  t.match(await error(), /57P03.*can't connect to 127\.0\.0\.1:\d+\/before.*ECONNREFUSED/s);
});

t.test("on the port for reads, followers answer only while the new side serves", async (t) => {
  const { login, switchTo, gateway, database } = await scene(t, { listen: { port: 0, readPort: 0 } });
  const client = await login({}, gateway.readPort);
  const follower = () => gateway.worker.pools.get(`${database}\0postgres\0n2`)?.servers.size ?? 0;
  t.same([await ask(client), follower()], ["old", 0]);
  await switchTo("new");
  await until("a follower to answer", async () => (await ask(client)) === "new" && follower() > 0);
  await switchTo("old");
  t.same([await ask(client), follower()], ["old", 0]);
});

t.test("a pinned session doesn't delay a switch, and ends with it", async (t) => {
  const { login, switchTo } = await scene(t);
  const [listener, other] = [await login(), await login()];
  await listener.query("listen news");
  await other.query("select pg_backend_pid()");
  await switchTo("new");
  t.match(told(await listener.until(1)), "E57P01");
  t.equal(await ask(other), "new");
});

t.test("prepared statements go on, though their types have other ids", async (t) => {
  for (const isControl of [false, true]) {
    const { login, switchTo, typeId, sql } = await scene(t, {}, isControl ? { types: [] } : {});
    const mood = await typeId("old", "mood");
    t.not(mood, await typeId("new", "mood"));
    const client = await login();
    const run = async (name: string, ...before: Buffer[]) => {
      client.send(...before, wire.bind("", name, ["glad"]), wire.execute(""), wire.sync());
      return answerOf(await client.until(1));
    };
    const typed = (name: string, mark: string) => wire.parse(name, `select $1::text -- ${mark}`, [mood]);
    await run("described", wire.parse("described", "select $1::mood"), wire.describe("S", "described"));
    await run("typed", typed("typed", "before"));
    for (const side of isControl ? (["new"] as const) : (["new", "old", "new"] as const)) {
      await switchTo(side);
      const answers = [await run("described"), await run("typed"), await run("", typed("", side))];
      t.match(answers, Array(3).fill(isControl ? /^E/ : "glad"), isControl ? "not without the ids" : side);
    }
    if (!isControl) {
      await switchTo("old");
      client.send(wire.parse("rows", "select mood from notes where $1 <> ''"), wire.describe("S", "rows"));
      await run("rows");
      await sql("new", "alter table notes alter mood type text");
      await switchTo("new");
      t.equal(await run("rows"), "E0A000", "rows of another type are still refused");
    }
  }
});

t.test("a cancel request reaches the old server", async (t) => {
  const { gateway, database, sql } = await scene(t);
  const client = await gateway.client({ database });
  const sleep = client.query("select pg_sleep(60)").catch((error: unknown) => error);
  await until("it to run", () => sql("old", "select 1 from pg_stat_activity where wait_event = 'PgSleep'"));
  const { worker } = gateway;
  worker.options.transport.turn(() =>
    worker.clients.cancelSession([...worker.clients.values()][0], () => {}),
  );
  t.match(await sleep, { code: "57014" });
});

t.test("a login needs the same verifier on both sides", async (t) => {
  const { gateway, database } = await scene(t, { authentication: { method: "scram" } });
  for (const server of [servers.old, servers.new]) {
    await server.sql(`create role app login password '${scramVerifier("secret")}'`);
  }
  const login = () => gateway.client({ database, user: "app", password: "secret" });
  await t.rejects(login(), { code: "28P01", message: /until its import is switched/, hint: /ALTER ROLE/ });
  const verifier = await servers.new.sql("select rolpassword from pg_authid where rolname = 'app'");
  await servers.old.sql(`alter role app password '${verifier}'`);
  const client = await login();
  t.same((await client.query("select name, user from side")).rows, [{ name: "old", user: "app" }]);

  await servers.new.sql(`alter database ${database} owner to app`);
  const owner = await gateway.client({ user: "app", password: "secret" });
  for (const change of [`set ${importSettings.oldServer} = '{}'`, `reset ${importSettings.serves}`]) {
    await t.rejects(
      owner.query(`alter database ${database} ${change}`),
      { code: "42501" },
      "not by its owner",
    );
  }
});

t.test("TLS to the old server checks what the import says", async (t) => {
  const ca = await readFile(cert, "utf8");
  for (const [tls, expected] of [
    [undefined, /^f$/],
    [{ checks: "nothing" }, /^t$/],
    [{ checks: "authority", ca }, /^t$/],
    [{ checks: "authority" }, /self-signed/],
    [{ checks: "name", ca }, /altnames/],
  ] as const) {
    const { gateway, database } = await scene(t, { pool: { waitMs: 1_500 } }, tls && { tls });
    const answer = await gateway
      .client({ database })
      .then((client) =>
        client.query("select left(ssl::text, 1) from pg_stat_ssl where pid = pg_backend_pid()"),
      )
      .then(
        ({ rows }) => rows[0].left,
        (error: pg.DatabaseError) => error.detail,
      );
    t.match(answer, expected);
  }
});

t.test("the old server of an ordinary import has no say in the logins of a major upgrade", async (t) => {
  const { gateway, sql } = await scene(t, {
    authentication: { method: "scram" },
    upgrade: { portOffset: 100, systemIdentifier: "1" },
  });
  await sql("new", "create role keeper login password 'ours'");
  await sql("old", "create role keeper login password 'theirs'");
  await t.resolves(gateway.client({ user: "keeper", password: "ours" }));
  await t.rejects(gateway.client({ user: "keeper", password: "theirs" }), { code: "28P01" });
});

t.test("when the import has ended, the gateway asks no more", async (t) => {
  const { login, switchTo, sql, database, watches } = await scene(t);
  const other = await login({ database: "postgres" });
  t.same([await ask(other, "select 1"), watches().length], ["1", 0], "nor for other databases");
  const client = await login();
  await switchTo("new");
  await client.query("begin");
  await sql("new", `alter database ${database} reset all`);
  await until("the watch to end", () => watches().length === 0);
  t.equal(told(await client.query("insert into notes values (1); commit")), "C C Z");
  t.equal(await ask(client), "new");
});

t.test("several workers under load: no error, and each write once", async (t) => {
  const { database, switchTo, sql } = await makeImport(servers);
  const config = parseConfig({
    server: { host: "127.0.0.1", port: servers.new.port },
    listen: { port: 0 },
    workers: 2,
    authentication: { method: "trust" },
  });
  const gateway = await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
  t.teardown(() => gateway.close());
  let isOver = false;
  let committed = 0;
  const load = Array.from({ length: 8 }, async () => {
    const client = new pg.Client({ host: "127.0.0.1", port: gateway.port, user: "postgres", database });
    await client.connect();
    while (!isOver) {
      await client.query("begin");
      await client.query({ name: "read", text: "select mood from notes limit 1" });
      await client.query({ name: "write", text: "insert into notes values (1, $1)", values: ["sad"] });
      await client.query("commit");
      committed++;
    }
    await client.end();
  });
  for (const side of ["new", "old", "new", undefined] as const) {
    const wanted = committed + 100;
    await Promise.race([until("commits", () => committed > wanted), ...load]);
    await (side && switchTo(side));
  }
  isOver = true;
  await Promise.all(load);
  const rows = async (side: "old" | "new") => Number(await sql(side, "select count(*) from notes"));
  t.equal((await rows("old")) + (await rows("new")), committed);
});
