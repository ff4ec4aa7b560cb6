// needs: postgres
/**
 * What only a sharded database has: refusals, aiming by hand, old maps, deadlocks, and losses during a commit.
 */
import { createLogger, poll } from "@quorate/common";
import { txOpen } from "@quorate/wire/codec.ts";
import pg from "pg";
import { test } from "tap";
import type { Connection } from "../src/backend/connection.ts";
import { parseConfig } from "../src/config/config.ts";
import { startGateway } from "../src/start.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { readable, wire } from "./lib/raw-client.ts";
import { startShards, withoutGathering } from "./lib/shards.ts";

const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];
/** The SQLSTATE, or "ok". */
const codeOf = (client: pg.Client, text: string): Promise<string | undefined> =>
  client.query(text).then(
    () => "ok",
    (error: pg.DatabaseError) => error.code,
  );
/** Key 1 is on s1, and key 2 on s2. */
const add = (id: number) => `update t set n = n + 1 where id = ${id}`;

test("sessions of a sharded database", async (t) => {
  const { gateway, servers, addresses, client, raw, onEach } = await startShards(t, withoutGathering);
  const [a, b] = [await client(), await client()];
  await a.query("create table t (id int primary key, n int); select quorate.shard_table('t', 'id')");
  await a.query("insert into t values (1, 0), (2, 0)");
  const counts = () => onEach("select n from t");
  const until = (what: string, text: string) =>
    poll(async () => (await onEach(text)).some((each) => each !== undefined), { what, timeoutMs: 20_000 });
  const untilOneWaits = () => until("a wait for a lock", "select 1 from pg_locks where not granted");
  const another = async (config: Record<string, unknown>) => {
    const made = await startTestGateway(addresses.server, { ...addresses, ...config });
    t.teardown(() => made.close());
    return (options = {}) => made.client({ user: "app", database: "app", ...options });
  };
  t.beforeEach(() => a.query("update t set n = 0"));

  await t.test("what can't be done is refused", async (t) => {
    for (const text of [
      "update t set n = length(set_config('app.x', 'a', true))",
      "begin; prepare transaction 'x'",
      "set quorate.everywhere = on",
      "select set_config('quorate.map', '', false)",
      `begin isolation level repeatable read; set local quorate.snapshot = local; ${add(1)}; ${add(2)}`,
      "explain analyze update t set n = 1",
      "set client_encoding = 'LATIN1'; select 'é'",
      "set standard_conforming_strings = off; select 'a\\'",
    ]) {
      t.equal(await codeOf(a, text), "0A000", text);
      await a.query("rollback");
    }
    t.equal(await codeOf(a, `begin; ${add(1)}; ${add(2)}; fetch "<unnamed portal 1>"`), "34000");
    await a.query("rollback");
    await t.rejects(client({ options: "-c quorate.nested=allow" }), { code: "0A000" });
    t.same(await counts(), [0, 0]);
    t.equal(
      await codeOf(a, `begin isolation level serializable; set local app.x = 1; ${add(2)}; commit`),
      "ok",
    );
    await a.query("create function total() returns bigint language sql as 'select count(*) from t'");
    t.equal(await codeOf(a, "select total()"), "QR012");
    await a.query("create function own(k int) returns int language sql as 'select n from t where id = k'");
    await a.query("select quorate.shard_function('own(int)', 'k')");
    t.equal(await codeOf(a, "select own(2)"), "ok");
    t.equal(await codeOf(a, "select own(2), total()"), "QR012");
  });

  await t.test("a shard can be chosen, and a plan shown", async (t) => {
    t.equal(await value(a, "set quorate.shard = 's2'; select min(id) from t"), 2);
    t.equal(await value(a, "begin; set quorate.shard = s1; rollback; show quorate.shard"), "s2");
    t.equal(await codeOf(a, "set quorate.shard = 's9'"), "22023");
    t.equal(await value(a, "reset quorate.shard; select min(id) from t"), 1);
    await a.query("reset quorate.shard");
    t.match(JSON.stringify((await a.query(`explain (shards) ${add(2)}`)).rows), /s2/);
    t.same(await counts(), [0, 0]);
  });

  await t.test("a database that isn't sharded has ordinary sessions", async (t) => {
    const plain = await client({ database: "postgres" });
    t.equal(await value(plain, "prepare p as select 7; execute p"), 7);
    t.equal(await codeOf(plain, "explain (shards) select 1"), "42601");
    await plain.end();
  });

  await t.test("a session from before its database was sharded is ended", async (t) => {
    await servers[0]?.sql("create database late owner app");
    const early = await client({ database: "late" });
    const admin = await servers[0]?.connect("", "late");
    await admin?.query(`create extension quorate;
      select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
    t.equal(await value(await client({ database: "late" }), "show quorate.shard"), "");
    await t.rejects(early.query("select 1"));
  });

  await t.test("also if nobody logs in afterwards", async (t) => {
    await servers[0]?.sql("create database later owner app");
    const early = await client({ database: "later" });
    const admin = await servers[0]?.connect("", "later");
    await admin?.query(`create extension quorate;
      select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
    const hasEnded = () =>
      early.query("select 1").then(
        () => false,
        () => true,
      );
    await t.resolves(poll(hasEnded, { what: "the session to end", timeoutMs: 120_000 }));
  });

  await t.test("a startup parameter that was reset is there for a shard that joins late", async (t) => {
    const c = await client({ options: "-c app.n=1" });
    const read = "select current_setting('app.n') from t where id = 2";
    for (const text of ["begin", "reset app.n", "savepoint a", read, "rollback to a"]) {
      await c.query(text);
    }
    t.equal(await value(c, read), "1");
    await c.end();
  });

  await t.test("keys are drawn in the transaction, and a refused INSERT leaves nothing", async (t) => {
    await a.query(`
      create table counter (n int); insert into counter values (0);
      create function next_no() returns int language sql as 'update counter set n = n + 1 returning n';
      create table invoices (no int primary key default next_no(), total int);
      create table twos (id int default 2, total int);
      select quorate.shard_table('invoices', 'no'), quorate.shard_table('twos', 'id')`);
    const insert = "insert into invoices (total) values (1)";
    await a.query(`begin; ${insert}; rollback; ${insert}; begin; set local app.x = 1; ${insert}; commit`);
    t.equal(await value(a, "select n from counter"), 2);
    const c = await raw();
    t.teardown(() => c.close());
    const parse = wire.parse("", "insert into twos (total) values (1), (2) returning id");
    c.send(parse, wire.bind("", ""), wire.execute("", 1), wire.sync());
    t.match(readable(await c.until(1)).at(-2), /C0A000/);
    t.same(await onEach("select count(*)::int from twos"), [0, 0]);
  });

  await t.test("a login that fails while home is asked gives up its place", async (t) => {
    const connect = await another({ limits: { clients: 1 } });
    await t.rejects(connect({ database: "missing" }), { code: "3D000" });
    t.equal(await value(await connect(), "select 1"), 1);
  });

  await t.test("a number names only the shard sessions of the client that was told it", async (t) => {
    await b.query(add(2));
    const shardSessions = [...(gateway.worker.shards?.others[0]?.clients.values() ?? [])].filter(
      ({ gone }) => !gone,
    );
    t.ok(shardSessions.length > 1);
    for (const { processId, link } of shardSessions) {
      t.equal(gateway.worker.clients.branchOf(processId)?.link.whole === link.whole, true);
    }
  });

  await t.test("writers of one row of a reference table take turns", async (t) => {
    await a.query("create table r (id int primary key, n int); select quorate.reference_table('r')");
    await a.query("insert into r values (1, 0), (2, 0)");
    await a.query("begin; update r set n = 5 where id = 1");
    const copying = b.query("update r set n = n + 1 where id = 1");
    await untilOneWaits();
    await a.query("commit");
    await copying;
    t.same(await onEach("select n from r where id = 1"), [6, 6]);
  });

  await t.test("a gateway with an old map plans again, also with several workers", async (t) => {
    const config = parseConfig({
      ...addresses,
      listen: { port: 0 },
      workers: 2,
      authentication: { method: "trust" },
    });
    const other = await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
    t.teardown(() => other.close());
    const late = await client({ port: other.port });
    await a.query("create table u (id int)");
    await late.query("select from u");
    await a.query("select quorate.shard_table('u', 'id')");
    await late.query("begin; insert into u values (1), (2); commit");
    t.same(await onEach("select id from u"), [1, 2]);
  });

  await t.test("a password has one verifier on all shards", async (t) => {
    await a.query("create role clerk login password 'secret'; grant all on t to clerk; grant clerk to app");
    const [one, other] = await onEach("select rolpassword from pg_authid where rolname = 'clerk'");
    t.match(one, /^SCRAM/);
    t.equal(one, other);
    const clerk = await (await another({ authentication: { method: "scram" } }))({
      user: "clerk",
      password: "secret",
    });
    t.equal(await codeOf(clerk, add(2)), "ok");
    await a.query(`begin; set local role clerk; ${add(1)}; ${add(2)}; commit`);
    t.same(await counts(), [1, 2], "what another role has prepared is committed at once");
  });

  await t.test("a cancel request reaches the shard that works", async (t) => {
    await a.query(`begin; ${add(2)}`);
    const waiting = codeOf(b, `${add(1)}; ${add(2)}`);
    await untilOneWaits();
    const canceller = new pg.Client({ host: "127.0.0.1", port: gateway.port });
    const internals = b as unknown as { _getActiveQuery(): unknown };
    (canceller as unknown as { cancel(...args: unknown[]): void }).cancel(b, internals._getActiveQuery());
    t.equal(await waiting, "57014");
    await a.query("commit");
    t.same(await counts(), [0, 1]);
  });

  await t.test("a deadlock over shards ends the younger transaction", async (t) => {
    await a.query(`begin; ${add(1)}`);
    await b.query(`begin; ${add(2)}`);
    const [older, younger] = await Promise.allSettled([a.query(add(2)), b.query(add(1))]);
    t.equal(older.status, "fulfilled");
    t.match(younger, { reason: { code: "40P01", message: /^deadlock detected/ } });
    await Promise.all([a.query("commit"), b.query("rollback")]);
    t.same(await counts(), [1, 1]);
  });

  await t.test("two sessions don't wait for each other's last connection", async (t) => {
    const connect = await another({ pool: { size: 1, waitMs: 10_000 } });
    const [c, d] = [await connect(), await connect()];
    await c.query(`begin; ${add(1)}`);
    await d.query(`begin; ${add(2)}`);
    const read = (each: pg.Client, id: number) => codeOf(each, `select from t where id = ${id}; commit`);
    t.same(await Promise.all([read(c, 2), read(d, 1)]), ["ok", "ok"]);
  });

  await t.test("a shard that isn't used doesn't count as idle", async (t) => {
    const c = await (await another({ limits: { idleInTransactionMs: 700 } }))();
    t.equal(await codeOf(c, `begin; ${add(1)}; select pg_sleep(1.2) from t where id = 2; commit`), "ok");
    const closed = new Promise((resolve) => c.once("end", resolve));
    await c.query(`begin; ${add(1)}`);
    c.connection.stream.write(Buffer.concat([wire.parse("", "select 1"), wire.bind("", "")]));
    await closed; // silence behind a Bind is idle time, too
  });

  const endBackends = (at: number, state: string) =>
    servers[at]?.sql(
      `select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = 'app' and ${state}`,
    );

  await t.test("a lost member fails the transaction everywhere", async (t) => {
    const c = await client();
    await c.query(`begin; ${add(1)}; ${add(2)}`);
    await endBackends(1, "state = 'idle in transaction'");
    t.not(await codeOf(c, "commit"), "ok");
    t.same(await counts(), [0, 0]);
  });

  await t.test("a client that leaves gives up its locks", async (t) => {
    const c = await raw();
    await c.query(`begin; ${add(1)}; ${add(2)}`);
    c.socket.destroy();
    await a.query("update t set n = n + 10");
    t.same(await counts(), [10, 10]);
  });

  await t.test("COPY of much, to a client that reads late", async (t) => {
    await a.query("create table wide (id int, filler text); select quorate.shard_table('wide', 'id')");
    const c = await raw();
    t.teardown(() => c.close());
    const lines = Array.from({ length: 2_000 }, (_, id) => wire.copyData(`${id}\t${"x".repeat(10_000)}\n`));
    c.send(wire.query("copy wide from stdin"), ...lines, wire.copyDone());
    t.match(readable(await c.until(1, 120_000)).at(-2), "C COPY 2000");
    c.socket.pause();
    c.send(wire.query("copy wide to stdout"));
    await until(
      "a server that is stopped",
      "select 1 from pg_stat_activity where wait_event = 'ClientWrite'",
    );
    c.socket.resume();
    t.equal((await c.until(1, 120_000)).filter(({ type }) => type === "d").length, 2_000);
    c.send(wire.query("copy t from stdin"), wire.copyData("3\t0\n4\t0\n2\t0\n"), wire.copyDone());
    t.match(readable(await c.until(1)).at(-2), /C23505/, "the error of the shard that has failed");
    t.same(await onEach("select count(*)::int from t"), [1, 1]);
  });

  await t.test("PAUSE holds all shards", async (t) => {
    const admin = await client({ user: "postgres", database: "quorate" });
    t.teardown(() => admin.end());
    await admin.query("pause");
    const held = codeOf(a, add(2));
    t.same(await counts(), [0, 0]);
    await admin.query("resume");
    t.equal(await held, "ok");
  });

  await t.test("a commit whose answer is lost counts on all shards", async (t) => {
    const c = await client();
    await c.query(`begin; ${add(1)}; ${add(2)}`);
    const held = [...gateway.worker.pools.values()].flatMap((pool) => [...pool.servers]);
    const decider = held.find(({ status }) => status === txOpen) as Connection;
    const data = decider.data.bind(decider);
    decider.data = (bytes, start, end) =>
      bytes.subarray(start, end).includes("COMMIT")
        ? decider.close("cut by a test")
        : data(bytes, start, end);
    t.equal(await codeOf(c, "commit"), "ok");
    t.equal(decider.phase, "closed");
    t.same(await counts(), [1, 1]);
  });

  await t.test("a server that is lost while a portal is closed fails the transaction", async (t) => {
    const c = await raw();
    t.teardown(() => c.close());
    await c.query(`begin; ${add(1)}`);
    c.send(wire.parse("", "select from t where id = 1"), wire.bind("p", ""), wire.sync());
    await c.until(1);
    const held = [...gateway.worker.pools.values()].flatMap((pool) => [...pool.servers]);
    const server = held.find(({ status }) => status === txOpen) as Connection;
    server.data = () => server.close("cut by a test");
    c.send(wire.closePortal("p"), wire.sync());
    t.match(readable(await c.until(1)), [/C40001/, "Z E"]);
    t.match(readable(await c.query("commit")), ["C ROLLBACK", "Z I"]);
  });

  await t.test("a limit that ends the decider's session in its commit doesn't split it", async (t) => {
    const limited = await startTestGateway(addresses.server, {
      ...addresses,
      limits: { transactionMs: 4_000 },
    });
    t.teardown(() => limited.close());
    const c = await limited.client({ user: "app", database: "app" });
    await c.query(`begin; ${add(1)}; ${add(2)}`);
    const held = [...limited.worker.pools.values()].flatMap((pool) => [...pool.servers]);
    const decider = held.find(({ status }) => status === txOpen) as Connection;
    const data = decider.data.bind(decider);
    decider.data = (bytes, start, end) =>
      void (bytes.subarray(start, end).includes("COMMIT") || data(bytes, start, end));
    t.equal(await codeOf(c, "commit"), "25P04");
    await servers[1]?.untilValue("select count(*) from pg_prepared_xacts", "0");
    t.same(await counts(), [1, 1]);
  });

  await t.test("a decider that is lost in its commit is asked again", async (t) => {
    const [c, admin] = [await client(), await servers[0]?.connect("", "app")];
    await admin?.query("begin; lock quorate.decisions in share mode");
    const commit = codeOf(c, "update t set n = 9");
    await until("the commit", "select 1 from pg_locks where not granted");
    t.same(await onEach("select count(*)::int from pg_prepared_xacts"), [0, 1]);
    const [[pid] = []] = (await servers[0]?.sql("select pid from pg_locks where not granted")) ?? [];
    for (const pool of gateway.worker.pools.values()) {
      for (const server of [...pool.servers].filter(({ processId }) => processId === Number(pid))) {
        gateway.worker.options.transport.turn(() =>
          gateway.worker.clients.cancelAndClose(server, "cut by a test"),
        );
      }
    }
    await servers[0]?.untilValue(`select count(*) from pg_stat_activity where pid = ${pid}`, "0");
    await admin?.end();
    t.equal(await commit, "40001", "a certain answer");
    t.same(await onEach("select count(*)::int from pg_prepared_xacts"), [0, 0]);
    t.same(await counts(), [0, 0]);
    t.equal(await value(c, "select n from t where id = 1"), 0, "the session goes on");
  });
});
