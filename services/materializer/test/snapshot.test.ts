// needs: postgres
/** An exported snapshot may count a transaction as committed that its server doesn't yet. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";
import { connect } from "../src/server.ts";
import { takeSnapshot } from "../src/stream/slots.ts";
import { serverOf } from "./lib/shop.ts";

test("nobody reads with a snapshot before all its commits have ended", async (t) => {
  const postgres = await startPostgres({ synchronous_standby_names: "nobody", synchronous_commit: "local" });
  const over = new AbortController();
  t.teardown(() => postgres.stop().finally(() => over.abort()));
  await postgres.sql("create table t ()");
  const server = serverOf(postgres, "postgres");
  const until = (rows: string) =>
    poll(async () => (await postgres.sql(`select 1 from ${rows}`)) === "1", {
      what: rows,
      timeoutMs: 60_000,
    });
  const begin = async () => {
    const session = await connect(server, over.signal);
    await session.query("begin");
    const [{ xmin }] = (await session.query("insert into public.t default values returning xmin")).rows;
    return { session, isAwaited: () => until(`pg_locks where not granted and transactionid = '${xmin}'`) };
  };

  // A new slot waits twice for the open transactions, and not for those that begin later.
  const first = await begin();
  const snapshot = takeSnapshot(server, 1, over.signal);
  await first.isAwaited();
  const second = await begin();
  await first.session.query("rollback");
  await second.isAwaited();
  await begin();
  const stalled = (await begin()).session.query("commit");
  await until("pg_stat_activity where wait_event = 'SyncRep'");
  await second.session.query("rollback");

  // A server that has the fix waits by itself.
  const waits =
    until(`pg_stat_activity where query ~ '^select from pg_locks' and query_start > xact_start + '0.2 s'
    or pg_blocking_pids(pid) && array(select pid from pg_stat_activity where wait_event = 'SyncRep')`);
  t.equal(await Promise.race([snapshot.then(() => "it is used"), waits.then(() => "it waits")]), "it waits");
  await postgres.sql("select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'");
  await stalled;
  t.match(await (await snapshot).readers[0]?.query("table public.t"), { rowCount: 1 });
});
