// needs: postgres
/** A request that the gateway gives up stops on the server, too: PostgreSQL doesn't notice a closed connection. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t, { type Test } from "tap";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, wire } from "./lib/raw-client.ts";
import { extended, unsynced } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create table written (n int)");

const sleepers = "from pg_stat_activity where wait_event = 'PgSleep'";
const until = (what: string, holds: () => Promise<boolean>) => poll(holds, { what, timeoutMs: 20_000 });
const running = (count: number) =>
  until(`${count} run`, async () => (await postgres.sql(`select count(*) ${sleepers}`)) === `${count}`);
const hourMs = 3_600_000;
const slowWrite = "insert into written select 1 from pg_sleep(3600)";

/** A client in a write that takes an hour. */
async function runaway(t: Test, limits: object, messages = [wire.query(slowWrite)]) {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, { limits });
  const client = await RawClient.login(gateway.port, { user: "postgres", database: "postgres" });
  const operator = await gateway.client({ database: "quorate" });
  t.teardown(async () => {
    client.close();
    await operator.end();
    await gateway.close();
    await postgres.sql(`select pg_terminate_backend(pid, 20000) ${sleepers}`);
  });
  client.send(...messages);
  await running(1);
  const shown = async () => (await operator.query("show clients")).rows[0];
  const { clients, options } = gateway.worker;
  return {
    client,
    operator,
    shown,
    async leave() {
      client.close();
      await until("it has left", async () => (await shown())?.address === "gone");
    },
    /** Checks the limits as if this much time had passed. Not every sweep looks at clients that have left. */
    sweepAfter(ms: number) {
      clients.nowMs = () => gateway.worker.nowMs() + ms;
      for (let round = 0; round < 8; round++) {
        options.transport.turn(() => clients.sweep());
      }
    },
  };
}

for (const [what, column] of [
  ["client", "id"],
  ["server", "server"],
] as const) {
  t.test(`kill ${what} cancels the request`, async (t) => {
    const { operator, shown } = await runaway(t, { abandonedMs: hourMs });
    await operator.query(`kill ${what} ${(await shown())[column]}`);
    await t.resolves(running(0));
  });
}

for (const limit of ["abandonedMs", "requestMs", "transactionMs"]) {
  t.test(`${limit} cancels the request of a client that has left`, async (t) => {
    const { leave, shown, sweepAfter } = await runaway(t, { abandonedMs: 9 * hourMs, [limit]: hourMs });
    await leave();
    sweepAfter(0);
    t.ok(await shown(), "control: within the limit it continues");
    sweepAfter(2 * hourMs);
    await t.resolves(running(0));
  });
}

for (const abandonedMs of [hourMs, 0]) {
  t.test(`abandonedMs ${abandonedMs}: the time before the client left doesn't count`, async (t) => {
    const { leave, shown, sweepAfter } = await runaway(t, { abandonedMs });
    sweepAfter(2 * hourMs);
    await leave();
    sweepAfter(2.5 * hourMs);
    t.ok(await shown());
  });
}

t.test("a request without its Sync is cancelled when its client leaves", async (t) => {
  const { client } = await runaway(t, { abandonedMs: hourMs }, [unsynced(slowWrite)]);
  client.close();
  await t.resolves(running(0));
});

const pipeline = [extended(slowWrite), unsynced("insert into written values (2)")];

t.test("the limits apply to a whole request in front of it", async (t) => {
  const { leave, sweepAfter } = await runaway(t, { abandonedMs: hourMs }, pipeline);
  await leave();
  sweepAfter(0);
  sweepAfter(2 * hourMs);
  await t.resolves(running(0));
});

t.test("when that one has ended, the rest is dropped", async (t) => {
  const { leave, shown } = await runaway(t, { abandonedMs: hourMs }, pipeline);
  await leave();
  await postgres.sql(`select pg_cancel_backend(pid) ${sleepers}`);
  await until("it is forgotten", async () => (await shown()) === undefined);
  t.equal(await postgres.sql("select count(*) from written"), "0");
});

t.test("a whole request in front of a part of a message may finish, too", async (t) => {
  const part = wire.copyData("2\n3\n").subarray(0, 7);
  const messages = [wire.query(slowWrite), wire.query("copy written from stdin"), part];
  const { leave, shown } = await runaway(t, { abandonedMs: hourMs }, messages);
  await leave();
  t.equal(await postgres.sql(`select pg_cancel_backend(pid) ${sleepers}`), "t");
  await until("it is forgotten", async () => (await shown()) === undefined);
});
