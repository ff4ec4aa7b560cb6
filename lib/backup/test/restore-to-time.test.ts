// needs: postgres
/** A restore to a moment, from the WAL of a real server. It has nothing that was done later, also not before its commit. */
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { appendFile } from "node:fs/promises";
import path from "node:path";
import { messageOf, parseMoment, postgresUser, runAsPostgres } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t, { type Test } from "tap";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import type { ReplayClient } from "../src/archive-replay.ts";
import { crc32c } from "../src/control-file.ts";
import { replayFromArchive, restoreData, restoreFiles } from "../src/restore-data.ts";
import { findStop } from "../src/stop-position.ts";
import { defaultSegmentBytes, lsnOf, segmentName, segmentNumber } from "../src/wal-archive.ts";
import { EventReader, type WalEvent } from "../src/wal-events.ts";
import { WalReader } from "../src/wal-records.ts";
import { microsUntil2000, timedRecords } from "../src/wal-times.ts";

const server = await startPostgres({ wal_keep_size: "1GB", autovacuum: "off" });
t.teardown(() => server.stop());
const { bin } = await ensurePostgres();
const inside = (name: string): string => path.join(server.socket, name);
const wal = inside("data/pg_wal");
const now = (): Promise<string> => server.sql("select (clock_timestamp() at time zone 'UTC') || '+00'");
const closeSegment = (): Promise<string> => server.sql("select pg_walfile_name(pg_switch_wal() - 1)");

await appendFile(inside("data/pg_hba.conf"), "local replication postgres trust\n");
await server.sql("select pg_reload_conf()");
await server.sql("create database shop");
await server.sql("create table story (n int); create sequence numbers start 1000; select nextval('numbers')");
const login = ["-h", server.socket, "-p", String(server.port), "-U", "postgres"];
const copy = ["-D", inside("backup"), "--checkpoint=fast", "--no-sync", "--wal-method=none"];
await runAsPostgres(path.join(bin, "pg_basebackup"), [...login, ...copy]);
const [{ "Start-LSN": lsnStart, "End-LSN": lsnStop }] = JSON.parse(
  readFileSync(inside("backup/backup_manifest"), "utf8"),
)["WAL-Ranges"];
const first = lsnOf(lsnStart) / BigInt(defaultSegmentBytes);

const beforeSetval = await now();
await server.sql("select setval('numbers', 1)");
await runAsPostgres("mkdir", [inside("space")]);
await server.sql(`create tablespace space location '${inside("space")}'`);
// Commits of many lengths lie across the ends of pages, and of a segment.
await server.sql(`select pg_logical_emit_message(false, '', repeat('x', 16000000))`);
await server.sql(`do $$ begin for n in 1..6000 loop
  insert into story values (n); perform pg_logical_emit_message(true, '', repeat('x', n % 97));
  if n % 10 = 0 then rollback; else commit; end if; end loop; end $$`);
await server.sql("begin; insert into story values (0); prepare transaction 'open'");
const beforeDrop = await now();
await closeSegment();
await server.sql("drop database shop");
await server.sql("commit prepared 'open'");
const beforeDropOfSpace = await now();
await server.sql("drop tablespace space");
const beforeLast = await closeSegment();
await server.sql("insert into story values (-1)");
const lastSegment = await closeSegment();
const last = segmentNumber(lastSegment, defaultSegmentBytes);

let made = 0;

/** The repository has listed the segments up to `listed`. It has later ones by now. */
async function restoreTo(
  time: string,
  work: (client: ReplayClient) => Promise<unknown>,
  { listed = lastSegment, missing = [] as string[], restore = restoreData } = {},
): Promise<string> {
  const data = inside(`restored${made++}`);
  const script = `${data}.pgbackrest`;
  writeFileSync(script, `#!/bin/bash\nexec cp ${wal}/"\${@: -2:1}" "\${@: -1}"`, { mode: 0o755 });
  const command = (_: string, args: string[]) =>
    args.includes("restore")
      ? runAsPostgres("cp", ["-a", `${inside("backup")}/.`, data])
      : runAsPostgres(script, args);
  const plan = {
    backup: { label: "F", databaseBytes: 0, lsnStop, stoppedAtMs: 0 },
    timeline: 1,
    firstSegment: segmentName(1, first, defaultSegmentBytes),
    lastSegment: listed,
    missing,
    target: { kind: "time", time },
  };
  const options = {
    binDir: bin,
    data,
    owner: postgresUser(),
    osUser: "postgres",
    tablespaces: `${data}.spaces`,
    logFile: `${data}.log`,
    signal: AbortSignal.timeout(240_000),
    config: { pgbackrest: script },
    stanza: "main",
    conf: "conf",
    pgbackrest: { command },
    source: { plan, listing: { histories: [], segments: [] } },
    onProgress: () => undefined,
    work,
  };
  return restore(options as never);
}

const countSql = "select count(*)::int from public.story";

t.test("before DROP DATABASE", async (t) => {
  const ended = await restoreTo(beforeDrop, async ({ query }) => {
    t.same(await query("select 1 as one", "shop"), [{ one: 1 }]);
    t.same(await query(countSql), [{ count: 5_400 }]);
    t.same(await query("select gid from pg_prepared_xacts"), [{ gid: "open" }]);
  });
  t.equal(ended, "target");
});

t.test("control: with its own target, Postgres drops the database", async (t) => {
  const restore: typeof restoreData = async (options) => {
    const { plan, listing } = options.source;
    const work = ({ query }: ReplayClient) => t.rejects(query("select 1", "shop")).then(() => undefined);
    await restoreFiles(options);
    await replayFromArchive({ ...options, work, onLsn: () => undefined }, plan, listing, plan.target);
    return "target";
  };
  await restoreTo(beforeDrop, async () => undefined, { restore });
});

t.test("before DROP TABLESPACE", async (t) => {
  await restoreTo(beforeDropOfSpace, async ({ query }) => {
    await t.resolves(query("create table public.there () tablespace space"));
    t.same(await query(countSql), [{ count: 5_401 }]);
  });
});

t.test("before setval(), with no commit since the backup", async (t) => {
  await restoreTo(beforeSetval, async ({ query }) => {
    t.same(await query("select nextval('public.numbers') > 1000 as fresh"), [{ fresh: true }]);
  });
});

t.test("after the last commit that the repository has listed", async (t) => {
  const [future, listed] = ["2999-01-01 00:00:00+00", beforeLast];
  const count = async ({ query }: ReplayClient) => t.same(await query(countSql), [{ count: 5_401 }]);
  t.equal(await restoreTo(future, count, { listed }), "archive");
  await t.rejects(restoreTo(future, count, { listed, missing: [lastSegment] }), { code: "archive_gap" });
});

t.test("the times are those that pg_waldump shows, and the search finds each", async (t) => {
  const segments = new Map<bigint, Buffer>();
  for (let number = first; number <= last; number++) {
    segments.set(number, readFileSync(path.join(wal, segmentName(1, number, defaultSegmentBytes))));
  }
  const all = [...segments].flatMap(
    ([number, segment]) => timedRecords(segment, number << 24n, segments.get(number + 1n)).records,
  );
  const major = Math.floor(Number(await server.sql("show server_version_num")) / 10_000);
  const events: WalEvent[] = [];
  const eventReader = new EventReader({ major, decisions: new Set() }, (event) => events.push(event));
  const reader = new WalReader((record) => eventReader.read(record));
  for (const [number, segment] of segments) {
    reader.read(segment, number << 24n);
  }
  t.equal(
    events.flatMap((each) => ("micros" in each ? `${each.lsn} ${each.micros}` : [])).join(),
    all.map(({ lsn, micros }) => `${lsn} ${micros}`).join(),
    "the reader of whole records finds the same",
  );
  t.same(
    events.flatMap((each) => ("name" in each ? `${each.kind} ${each.name}` : [])),
    ["prepare open", "commit prepared open"],
  );
  t.equal(events.findLast((each) => each.kind === "sequence")?.value, 1n);
  const range = [segmentName(1, first, defaultSegmentBytes), lastSegment];
  const { stdout } = await runAsPostgres(
    path.join(bin, "pg_waldump"),
    ["-p", wal, "-r", "Transaction", ...range],
    {
      env: { TZ: "UTC" },
    },
  );
  const shown = stdout.matchAll(
    /lsn: (\S+), .*desc: (?:COMMIT|ABORT|PREPARE).*? (\d{4}-\S+) (\S{8})\.(\d{6}) UTC/g,
  );
  t.equal(
    all.map(({ lsn, micros }) => `${lsn} ${micros}`).join(),
    [...shown]
      .map(([, lsn = "", day, time, rest]) => `${lsnOf(lsn)} ${Date.parse(`${day}T${time}Z`) / 1_000}${rest}`)
      .join(),
  );
  t.ok(all.length > 6_000);
  const read = async (number: bigint): Promise<Buffer> => segments.get(number) as Buffer;
  for (const { lsn, micros } of all.filter((_, at) => at % 1_000 === 0 || at >= all.length - 6)) {
    const stop = await findStop({ micros, first, last, minLsn: 0n, read });
    t.same([stop.lsn, stop.isPassed], [lsn + 1n, lsn !== all.at(-1)?.lsn]);
  }
});

/** Gives the commit with this number in a closed segment another time. */
function redate(name: string, at: number, micros: bigint): void {
  const segment = readFileSync(path.join(wal, name));
  const startLsn = segmentNumber(name, defaultSegmentBytes) * BigInt(defaultSegmentBytes);
  const offset = Number((timedRecords(segment, startLsn).records.at(at)?.lsn ?? 0n) - startLsn);
  const record = segment.subarray(offset, offset + segment.readUInt32LE(offset));
  record.writeBigInt64LE(micros - microsUntil2000, 26);
  record.writeUInt32LE(crc32c(Buffer.concat([record.subarray(24), record.subarray(0, 20)])), 20);
  writeFileSync(path.join(wal, name), segment);
}

const microsOf = (time: string): bigint => parseMoment(time) ?? 0n;
const hourMicros = 3_600_000_000n;
const insert = (n: number): Promise<string> => server.sql(`insert into story values (${n})`);
const lowest =
  (t: Test, n: number) =>
  async ({ query }: ReplayClient) =>
    t.same(await query("select min(n) from public.story"), [{ min: n }]);

t.test("swapped times across the end of a segment stop the restore before the later commit", async (t) => {
  await insert(-2);
  await server.sql("select setval('numbers', 77)");
  const swapped = await closeSegment();
  await insert(-3);
  const moment = await now();
  await insert(-4);
  const listed = await closeSegment();
  redate(swapped, -1, microsOf(moment) + 1n);
  const work = async (client: ReplayClient) => {
    await lowest(t, -2)(client);
    t.same(await client.query("select last_value::int from public.numbers"), [{ last_value: 1 }]);
  };
  // The search begins with the later segment, and so it doesn't see the earlier one.
  const segments = [{ name: listed, archivedAtMs: Date.now() }];
  const restore: typeof restoreData = ({ source, ...options }) =>
    restoreData({ ...options, source: { ...source, listing: { ...source.listing, segments } as never } });
  t.equal(await restoreTo(moment, work, { listed, restore }), "target");
});

t.test(
  "a clock that was set back fails the restore, which names a time and a position instead",
  async (t) => {
    for (const n of [-5, -6, -7]) {
      await insert(n);
    }
    const moment = await now();
    await insert(-8);
    const listed = await closeSegment();
    redate(listed, 1, microsOf(moment) + hourMicros);
    redate(listed, 2, microsOf(moment) - hourMicros);
    const refusal = await restoreTo(moment, lowest(t, -7), { listed }).catch(messageOf);
    t.match(refusal, /clock was set back.*--to-lsn \S+ --timeline 1 .*includes commits that are dated after/);

    const time = /to the time "(.*?)"/.exec(refusal)?.[1] ?? "";
    t.equal(await restoreTo(time, lowest(t, -5), { listed }), "target");

    const lsn = /--to-lsn (\S+)/.exec(refusal)?.[1] ?? "";
    const restore: typeof restoreData = ({ source, ...options }) =>
      restoreData({
        ...options,
        source: { ...source, plan: { ...source.plan, target: { kind: "lsn", lsn } } },
      });
    await restoreTo(moment, lowest(t, -7), { listed, restore });
  },
);

t.test("an older minor restores a newer one's data only if it has been running on that data", async (t) => {
  const major = Number.parseInt(await server.sql("show server_version"), 10);
  const binDir = inside("older");
  mkdirSync(binDir);
  symlinkSync(path.join(bin, "pg_controldata"), path.join(binDir, "pg_controldata"));
  const script = `[ "$1" = --version ] && exec echo 'postgres (PostgreSQL) ${major}.1'\nexec ${bin}/postgres "$@"`;
  writeFileSync(path.join(binDir, "postgres"), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  // This stands for the catalog of a database in which a newer minor has given columns versions.
  mkdirSync(inside("backup/base/99"));
  writeFileSync(inside("backup/base/99/pg_filenode.map"), Buffer.alloc(8));
  writeFileSync(inside("backup/base/99/1249"), "pg_attver=1");
  const madeBy = (postgres: string) => {
    const restore: typeof restoreData = ({ source, ...options }) => {
      const plan = { ...source.plan, backup: { ...source.plan.backup, postgres } };
      return restoreData({ ...options, binDir, source: { ...source, plan } });
    };
    return restoreTo(beforeSetval, async () => undefined, { restore }).catch(messageOf);
  };
  t.match(await madeBy(`${major}.99`), /can't restore backup F: .*or later has written.*QUORATE_BIN_DIR/);
  t.equal(await madeBy(`${major}.1`), "target");
});
