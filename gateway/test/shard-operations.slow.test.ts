// needs: postgres, alone
/** What an operator does with the gateway of a sharded database. */
import { freePort, poll } from "@quorate/common";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import pg from "pg";
import { test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import type { SettableLeaderSource } from "../src/route/leader-source.ts";
import { startShards } from "./lib/shards.ts";

/** Key 1 is on s1, and key 2 on s2. */
const add = (id: number) => `update t set n = n + 1 where id = ${id}`;
const value = async (client: pg.Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: "array" })).rows[0]?.[0];
const until = (what: string, happened: () => boolean | Promise<boolean>) =>
  poll(happened, { what, timeoutMs: 60_000 });

test("the gateway of a sharded database", async (t) => {
  const { gateway, addresses, client, onEach } = await startShards(t);
  const [a, b, admin] = [
    await client(),
    await client(),
    await client({ user: "postgres", database: "quorate" }),
  ];
  t.teardown(() => admin.end());
  const show = async (what: string) => (await admin.query(`show ${what}`)).rows;
  const untilOneWaits = () =>
    until("a wait for a lock", async () =>
      (await onEach("select 1 from pg_locks where not granted")).includes(1),
    );
  const waitsForS2 = () =>
    until("a wait for s2", async () =>
      (await show("pools")).some(({ shard, waiting }) => shard === "s2" && waiting === "1"),
    );
  await a.query("create table t (id int primary key, n int); select quorate.shard_table('t', 'id')");
  await a.query("insert into t values (1, 0), (2, 0)");
  t.beforeEach(() => a.query("update t set n = 0"));

  await t.test("the console and the metrics show every shard", async (t) => {
    await a.query(`begin; ${add(2)}`);
    const blocked = b.query(add(2)).catch((error: pg.DatabaseError) => error.code);
    await untilOneWaits();
    const ofApp = async (what: string) => (await show(what)).filter(({ database }) => database === "app");
    t.match(await ofApp("pools"), [
      { shard: "home", clients: "2" },
      { shard: "s2", active: "2" },
    ]);
    t.match(await ofApp("databases"), [{ clients: "2" }]);
    t.equal(
      (await ofApp("servers")).filter(({ shard, state }) => shard === "s2" && state === "active").length,
      2,
    );
    t.match(await show("leader"), [{ shard: "home" }, { shard: "s2" }]);
    t.match(await show("leases"), [{ shard: "home" }, { shard: "s2" }]);
    const [one, two, ...away] = await ofApp("clients");
    t.match(away, [
      { id: one.id, shard: "s2", state: "idle in transaction" },
      { id: two.id, shard: "s2", state: "active" },
    ]);
    const metrics = (await gateway.metrics()).text;
    t.match(metrics, /^quorate_gateway_pool_servers\{.*database="app".*shard="s2"\} [2-9]$/m);
    t.match(metrics, /^quorate_gateway_shard_has_leader\{.*shard="s2"\} 1$/m);
    t.match(metrics, /^quorate_gateway_shard_commits_total\{.*outcome="committed"\} [1-9]/m);
    t.match(metrics, /^quorate_gateway_lease_used\{.*shard="s2"\} [2-9]$/m);
    t.same((await admin.query(`kill query ${away[1].query}`)).rows, [{ cancelled: "1" }]);
    t.equal(await blocked, "57014");
    await a.query("rollback");
  });

  await t.test("PAUSE lets a transaction reach a further shard, and commit", async (t) => {
    await a.query(`begin; ${add(1)}`);
    const other = await client({ user: "postgres", database: "quorate" });
    const paused = other.query("pause");
    await until("the pause", async () => (await show("databases")).some((row) => row.paused === "t"));
    const held = b.query(add(2));
    await waitsForS2();
    await a.query(`${add(2)}; commit`);
    await paused;
    t.same(await onEach("select n from t"), [1, 1], "a new transaction waits");
    t.same(
      (await show("servers")).filter(({ database }) => database === "app"),
      [],
    );
    await admin.query("resume");
    await Promise.all([held, other.end()]);
  });

  await t.test("a deadlock over shards doesn't keep PAUSE waiting", async (t) => {
    await a.query(`begin; ${add(1)}`);
    await b.query(`begin; ${add(2)}`);
    const other = await client({ user: "postgres", database: "quorate" });
    const paused = other.query("pause");
    await until("the pause", async () => (await show("databases")).some((row) => row.paused === "t"));
    const older = a.query(`${add(2)}; commit`);
    await t.rejects(b.query(`set local lock_timeout = '30s'; ${add(1)}`), { code: "40P01" });
    await Promise.all([older, b.query("rollback"), paused]);
    t.same(
      (await show("servers")).filter(({ database }) => database === "app"),
      [],
    );
    await admin.query("resume");
    await other.end();
  });

  await t.test("a shard that hands over gets only transactions that have begun on another one", async (t) => {
    const leaders = gateway.worker.options.shards[0]?.leaders as SettableLeaderSource;
    await a.query("create role clerk; grant clerk to app; grant all on t to clerk");
    const pinned = await client();
    await pinned.query("set role clerk");
    await pinned.query("select from t where id = 2");
    await a.query(`begin; ${add(1)}`);
    leaders.set({ ...leaders.view, holding: true });
    const held = [b.query(add(2)), pinned.query(add(2))];
    await waitsForS2();
    await a.query(`${add(2)}; commit`);
    t.same(await onEach("select n from t"), [1, 1]);
    leaders.set({ ...leaders.view, holding: false });
    await Promise.all(held);
    await pinned.end();

    const home = gateway.worker.options.leaders as SettableLeaderSource;
    await a.query(`begin; ${add(1)}`);
    home.set({ ...home.view, holding: true });
    const sinceMs = performance.now();
    await t.rejects(a.query("update t set n = length(set_config('app.x', 'a', true))"), { code: "0A000" });
    assertWithin(
      t,
      performance.now() - sinceMs,
      gateway.worker.config.pool.waitMs,
      "the map is read meanwhile",
    );
    home.set({ ...home.view, holding: false });
    await a.query("rollback");
  });

  await t.test("another process takes over clients between their transactions", async (t) => {
    const processes = new GatewayProcesses();
    t.teardown(() => processes.end());
    const config = {
      listen: { port: await freePort() },
      authentication: { method: "trust" },
      drainMs: 600_000,
    };
    processes.configure({ ...config, ...addresses });
    const old = await processes.start();
    const login = (options = {}) => client({ port: old.port, ...options });
    const there = async () => {
      const console = await login({ user: "postgres", database: "quorate" });
      const { rows } = await console.query("show clients").finally(() => console.end());
      return rows.filter(({ shard }) => shard === "home").length;
    };
    const [idle, aimed, open, busy, pinned] = [
      await login({ options: "-c work_mem=5MB" }),
      await login(),
      await login({ options: "-c role=clerk" }),
      await login(),
      await login(),
    ];
    const named = { name: "n", text: "select n from t where id = $1", values: [2] };
    await idle.query("set work_mem = '6MB'; set timezone = 'Asia/Tokyo'; set app.tenant = '7'");
    await idle.query(named);
    await idle.query("prepare p (int) as select id from t where id = $1");
    const told: string[] = [];
    (idle as unknown as { connection: NodeJS.EventEmitter }).connection.on("parameterStatus", (each) =>
      told.push(each.parameterName),
    );
    await open.query("set role none");
    t.equal(await value(open, "select current_user from t where id = 1"), "app");
    t.equal(await value(open, "select current_user from t where id = 2"), "app");
    await aimed.query("set quorate.shard = 's2'");
    await pinned.query("create temp table mine (id int)");
    await open.query(`begin; update t set n = 5 where id = 1`);
    let stops = false;
    const working = (async () => {
      while (!stops) {
        await busy.query("select pg_sleep(0.02)");
      }
    })();

    const next = await processes.start("--take-over");
    await until("three clients to move", async () => (await there()) === 3);
    stops = true;
    await t.resolves(working, "a client that is always busy");
    await idle.query("begin");
    t.same((await idle.query(named)).rows, [{ n: 0 }], "a prepared statement");
    const settings =
      "select current_setting('work_mem') || current_setting('app.tenant') from t where id = 2";
    t.equal(await value(idle, settings), "6MB7");
    await idle.query("commit; reset work_mem");
    t.equal(await value(idle, settings), "5MB7", "what RESET goes back to");
    t.same(told, []);
    t.equal(await value(idle, "execute p (2)"), 2);
    t.equal(await value(aimed, "select id from t"), 2);

    await open.query("update t set n = 5 where id = 2");
    const blocked = idle.query(add(2)).catch((error: pg.DatabaseError) => error.code);
    await untilOneWaits();
    const canceller = new pg.Client({ host: "127.0.0.1", port: next.port }) as unknown as {
      cancel(...args: unknown[]): void;
    };
    canceller.cancel(idle, (idle as unknown as { _getActiveQuery(): unknown })._getActiveQuery());
    t.equal(await blocked, "57014", "its cancel key");
    await open.query("commit");
    await until("the transaction's client to follow", async () => (await there()) === 4);
    t.equal(await value(open, "select n from t where id = 2"), 5);
    t.equal(await value(open, "select current_user"), "app", "the role that it has dropped");
    await t.resolves(pinned.query("table mine"), "a pinned client stays");
    await pinned.end();
    t.equal(await old.ended, 0);

    processes.configure({ ...config, server: addresses.server });
    await processes.start("--take-over");
    await until("the takeover", () => next.lines.some((line) => line.includes("clients follow")));
    t.equal(await value(aimed, "select id from t"), 2, "a gateway without shards takes none");
    t.equal(await value(open, "select n from t where id = 2"), 5);
  });
});
