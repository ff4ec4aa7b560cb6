/** What the sampler reads from a real PostgreSQL. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { ActivityReader } from "../src/history/activity.ts";
import { growthOf } from "../src/history/interval.ts";
import { pileUpsOf } from "../src/history/pile-ups.ts";

const postgres = await startPostgres({ autovacuum: "off" });
const config = { host: postgres.socket, port: postgres.port, user: "postgres", database: "postgres" };
const reader = new ActivityReader(() => config, "postgres");
const client = new pg.Client(config);
await client.connect();
t.teardown(async () => {
  reader.close();
  await client.end();
  await postgres.stop();
});

t.test("the reset of one table's counters is no burst of activity", async (t) => {
  await client.query("create table a as select generate_series(1, 50000) as id");
  await client.query("select pg_stat_force_next_flush()");
  const before = await poll(
    async () => {
      const { databases } = await reader.read();
      return growthOf({}, databases).rowsWritten >= 50_000 && databases;
    },
    { what: "the counters", timeoutMs: 60_000 },
  );
  await client.query("select pg_stat_reset_single_table_counters('a'::regclass)");
  t.equal(growthOf(before, (await reader.read()).databases).rowsWritten, 0);
});

t.test("two prepared transactions that block in turn are told apart", async (t) => {
  await client.query("create table b ()");
  const headWhilePrepared = async () => {
    await client.query("begin; lock b; prepare transaction 'x'");
    const read = client.query("select from b");
    const head = await poll(async () => pileUpsOf((await reader.read()).locks)[0]?.head, {
      what: "the wait",
      timeoutMs: 60_000,
      intervalMs: 200,
    });
    await postgres.sql("commit prepared 'x'");
    await read;
    return head;
  };
  const [first, second] = [await headWhilePrepared(), await headWhilePrepared()];
  t.has(first, { pid: 0, state: "prepared" });
  t.not(first.beganMs, second.beganMs);
});
