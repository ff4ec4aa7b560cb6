// needs: postgres
/** What operators have ordered outlives a restart: pauses and bans count in the process that takes over, too. */
import { poll } from "@quorate/common";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create database shop");

async function connect(port: number, database = "shop"): Promise<pg.Client> {
  const client = new pg.Client({ host: "127.0.0.1", port, user: "postgres", database });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

const console = (port: number) => connect(port, "quorate");

const connections = () =>
  postgres.sql(
    "select count(*) from pg_stat_activity where datname = 'shop' and backend_type = 'client backend'",
  );

async function settled(promise: Promise<unknown>): Promise<boolean> {
  const open = Symbol("open");
  return (await Promise.race([promise, Promise.resolve(open)])) !== open;
}

const untilWaiting = (operator: pg.Client, count: number) =>
  poll(
    async () => {
      const { rows } = await operator.query("show pools");
      return rows.reduce((sum, row) => sum + Number(row.waiting), 0) === count;
    },
    { what: `${count} clients to wait`, timeoutMs: 30_000 },
  );

async function ban(client: pg.Client, operator: pg.Client, text: string): Promise<void> {
  await client.query(text);
  const { rows } = await operator.query("show queries");
  await operator.query(`ban query ${rows.find(({ query }) => query === text).fingerprint} for 1h`);
}

for (const [transport, workers] of [
  ["native", 1],
  ["native", 2],
  ["net", 1],
] as const) {
  const name = `${transport}, ${workers} workers`;
  const start = (test: { teardown(end: () => Promise<void>): void }) => {
    const processes = new GatewayProcesses();
    test.teardown(() => processes.end());
    processes.configure({
      listen: { port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      authentication: { method: "trust" },
      transport,
      workers,
      drainMs: 600_000,
    });
    return processes;
  };

  t.test(`${name}: a paused database may be restarted while the gateway is`, async (t) => {
    const processes = start(t);
    const old = await processes.start();
    const [client, idle, operator] = [
      await connect(old.port),
      await connect(old.port),
      await console(old.port),
    ];
    await idle.query("select 1");
    await ban(client, operator, "select now()");
    await operator.query("pause");
    const held = client.query("select 'served' as answer");
    await untilWaiting(operator, 1);

    await processes.start("--take-over");
    t.equal(await old.ended, 0, "who waits for the end of the pause waits in the new process");
    const late = idle.query("select 'late' as answer");
    const second = await console(old.port);
    await untilWaiting(second, 2);
    t.equal(await connections(), "0");
    await postgres.kill();
    await postgres.start();
    t.notOk(await settled(Promise.race([held, late])));

    await second.query("resume");
    t.equal((await held).rows[0].answer, "served");
    t.equal((await late).rows[0].answer, "late");
    await t.rejects(idle.query("select now()"), { code: "57000" }, "the ban counts");
    t.equal((await second.query("show bans")).rows[0].banned_by, "postgres");
    await Promise.all([client, idle, second].map((each) => each.end()));
  });

  t.test(`${name}: what is ordered while clients still go over counts in both processes`, async (t) => {
    const processes = start(t);
    const old = await processes.start();
    const [busy, first] = [await connect(old.port), await console(old.port)];
    await busy.query("begin");
    await processes.start("--take-over");
    const fresh = await connect(old.port);
    const [second, third] = [await console(old.port), await console(old.port)];

    await ban(fresh, second, "select now()");
    await t.rejects(busy.query("select now()"), { code: "57000" }, "a ban");
    await busy.query("rollback; begin");
    const given = t.rejects(second.query("pause shop"), /RESUME came/);
    await poll(async () => (await connections()) === "1", { what: "the others to end", timeoutMs: 30_000 });
    const held = fresh.query("select 'served' as answer");
    await untilWaiting(third, 1);
    await first.query("resume shop");
    await given;
    t.equal((await held).rows[0].answer, "served", "RESUME on the old console");

    const paused = second.query("pause shop");
    await poll(async () => (await connections()) === "1", { what: "the others to end", timeoutMs: 30_000 });
    t.notOk(await settled(paused), "a transaction is open in the old process");
    await busy.query("commit");
    await paused;
    t.equal(await connections(), "0");
    await third.query("resume");
    t.equal(await old.ended, 0);
    await Promise.all([busy, fresh, second, third].map((each) => each.end()));
  });
}
