// needs: postgres
/**
 * A transaction is prepared in a WAL segment in which two further timelines begin. A replay fetches only the last
 * timeline's copy of that segment, and has to find the prepared transaction there (patch 0090).
 */
import { readdirSync } from "node:fs";
import { appendFile } from "node:fs/promises";
import path from "node:path";
import { postgresUser, runAsPostgres } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { type ReplayTarget, replayArchive } from "../src/archive-replay.ts";

const segmentBytes = 16 * 1024 ** 2;
const server = await startPostgres({ wal_keep_size: "1GB", autovacuum: "off", max_prepared_transactions: 4 });
t.teardown(() => server.stop());
const { bin } = await ensurePostgres();
const inside = (...names: string[]): string => path.join(server.socket, ...names);
const currentSegment = () => server.sql("select pg_walfile_name(pg_current_wal_insert_lsn())");
const prepare = (name: string, work = "") =>
  server.sql(`begin; insert into story values ('${name}'); ${work}; prepare transaction '${name}'`);
/** The commit flushes the restore point. */
const mark = (name: string) => server.sql(`select pg_create_restore_point('${name}'), pg_current_xact_id()`);

async function beginTimeline(stopMode: "immediate" | "fast"): Promise<void> {
  const stop = ["stop", "-D", inside("data"), "-m", stopMode];
  await runAsPostgres(path.join(bin, "pg_ctl"), stop, { timeoutMs: 60_000 });
  await runAsPostgres("touch", [inside("data/standby.signal")]);
  await server.start();
  await server.sql("select pg_promote()");
}

await appendFile(inside("data/pg_hba.conf"), "local replication postgres trust\n");
await server.kill();
await server.start();
await server.sql("create table story (what text)");
const login = ["-h", server.socket, "-p", String(server.port), "-U", "postgres"];
const copy = ["-D", inside("backup"), "--checkpoint=fast", "--no-sync", "--wal-method=none"];
await runAsPostgres(path.join(bin, "pg_basebackup"), [...login, ...copy]);

await prepare("earlier segment");
const bytesLeft = `${segmentBytes} - (pg_current_wal_insert_lsn() - '0/0') % ${segmentBytes}`;
await server.sql(`do $$ begin while ${bytesLeft} > 20000 loop
  perform pg_logical_emit_message(true, 'filler', repeat('x', 8000)); end loop; end $$`);
const earlier = await currentSegment();
// The locks make its record longer than the rest of the segment.
await prepare("both segments", "select count(pg_advisory_xact_lock(key)) from generate_series(1, 2000) key");
const shared = await currentSegment();
await runAsPostgres("cp", [inside("data/pg_wal", shared), inside("incomplete")]);
await prepare("same segment");
const xids = await server.sql("select array_agg(transaction) from pg_prepared_xacts");
await mark("first timeline");
await beginTimeline("immediate");
await mark("second timeline");
// Its replay waits for a restartpoint, which reads all prepared transactions in the checkpointer.
await server.sql("create database copied strategy file_copy");
await prepare("after the restartpoint");
// The replay of a shutdown checkpoint reads all prepared transactions.
await beginTimeline("fast");
await mark("third timeline");
const last = await currentSegment();
await server.sql("select pg_switch_wal()");
await server.kill();

const archived = readdirSync(inside("data/pg_wal")).filter(
  (name) => name.endsWith(".history") || name < shared || name === last,
);
await runAsPostgres("mkdir", [inside("archive")]);
await runAsPostgres("cp", [...archived, inside("archive")], { cwd: inside("data/pg_wal") });

const cases: readonly { name: string; target: ReplayTarget; hasIncompleteCopy?: true }[] = [
  { name: "a restore to the first timeline", target: { kind: "name", name: "first timeline" } },
  { name: "a restore to the second timeline", target: { kind: "name", name: "second timeline" } },
  { name: "a restore past a shutdown", target: { kind: "latest" } },
  { name: "a new node", target: { kind: "standby" } },
  { name: "a node that left within that segment", target: { kind: "standby" }, hasIncompleteCopy: true },
];

t.test("all three timelines have written into one segment", async (test) => {
  test.not(shared, earlier, "and a record crosses into it");
  test.equal(last, `00000003${shared.slice(8)}`);
});

for (const [at, { name, target, hasIncompleteCopy }] of cases.entries()) {
  t.test(name, async (test) => {
    const data = inside(`restored${at}`);
    await runAsPostgres("cp", ["-a", inside("backup"), data]);
    if (hasIncompleteCopy) {
      await runAsPostgres("cp", [inside("incomplete"), `${data}/pg_wal/00000002${shared.slice(8)}`]);
    }
    const options = {
      binDir: bin,
      data,
      owner: postgresUser(),
      osUser: "postgres",
      getScript: `#!/bin/sh\nexec cp ${inside("archive")}/"$1" "$2"\n`,
      timeline: 3,
      target,
      endLsn: BigInt((Number.parseInt(last.slice(16), 16) + 1) * segmentBytes),
      logFile: `${data}.log`,
      signal: AbortSignal.timeout(240_000),
    };
    await replayArchive(options, async (client) => {
      const rows = "select what from public.story order by 1";
      test.same(await client.query(rows), [], "nothing is committed");
      const states = `select distinct pg_xact_status(id) as state from unnest('${xids}'::xid8[]) id`;
      test.same(await client.query(states), [{ state: "in progress" }], "and nothing is rolled back");
      if (target.kind !== "standby") {
        const expected = [{ what: "both segments" }, { what: "earlier segment" }, { what: "same segment" }];
        for (const { what } of expected) {
          await client.query(`commit prepared '${what}'`);
        }
        test.same(await client.query(rows), expected);
      }
    });
  });
}
