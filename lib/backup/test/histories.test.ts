// needs: postgres
/** An archive with two histories, from real servers. The second has left the first at a timeline that is 500,000 higher. */
import { hash } from "node:crypto";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { appendFile } from "node:fs/promises";
import path from "node:path";
import { formatMoment, poll, postgresUser, runAsPostgres } from "@quorate/common";
import { testBackup } from "@quorate/lab/samples/backups.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { listBackups } from "../src/archive-histories.ts";
import { directoryOf } from "../src/archive-listing.ts";
import type { ReplayClient, ReplayTarget } from "../src/archive-replay.ts";
import { lookForRestore, replayFromArchive, restoreData, restoreFiles } from "../src/restore-data.ts";
import { historyFileName } from "../src/wal-archive.ts";

const server = await startPostgres({ autovacuum: "off", wal_init_zero: "on" });
t.teardown(() => server.stop());
const { bin } = await ensurePostgres();
const inside = (name: string): string => path.join(server.socket, name);
const now = (): Promise<string> => server.sql("select (clock_timestamp() at time zone 'UTC') || '+00'");
const era = 500_001;

async function archiveAll(): Promise<void> {
  const segment = await server.sql("select pg_walfile_name(pg_switch_wal() - 1)");
  // After the promotion old segments are archived again, so last_archived_wal can go backwards.
  await poll(() => existsSync(inside(`archive/${segment}`)), { what: segment, timeoutMs: 120_000 });
}

async function backUp(label: string) {
  const login = ["-h", server.socket, "-p", String(server.port), "-U", "postgres"];
  const copy = ["-D", inside(label), "--checkpoint=fast", "--no-sync", "--wal-method=none"];
  await runAsPostgres(path.join(bin, "pg_basebackup"), [...login, ...copy]);
  const [range] = JSON.parse(readFileSync(inside(`${label}/backup_manifest`), "utf8"))["WAL-Ranges"];
  const wal = await server.sql(`select pg_walfile_name('${range["End-LSN"]}')`);
  const lsns = { lsnStart: range["Start-LSN"], lsnStop: range["End-LSN"] };
  // The plan allows for pgBackRest's whole seconds.
  return testBackup({ label, walStart: wal, walStop: wal, ...lsns, stoppedAtMs: Date.now() - 1_000 });
}

await runAsPostgres("mkdir", [inside("archive")]);
await appendFile(inside("data/pg_hba.conf"), "local replication postgres trust\n");
// A file appears whole or not at all, even if the server is killed during the copy.
const push = `cp %p ${inside("part")} && mv ${inside("part")} ${inside("archive")}/%f`;
const archiving = `archive_mode = on\narchive_command = '${push}'\n`;
await appendFile(inside("data/postgresql.conf"), archiving);
await server.kill();
await server.start();
await server.sql("create table story (what text)");
const common = await backUp("common");
await server.sql("insert into story values ('both')");
const fork = await server.sql("select pg_create_restore_point('fork')");
await server.sql("insert into story values ('lost')");
await server.sql("select pg_create_restore_point('lost'), pg_create_restore_point('twice')");
const beforeDisaster = await now();
const lost = await backUp("lost");
for (const what of ["lost later", "lost last"]) {
  await server.sql(`insert into story values ('${what}')`);
  await archiveAll();
}
await server.kill();
const outageMs = Date.now() + 1_100;
const duringOutage = formatMoment(BigInt(outageMs) * 1_000n);
await poll(() => Date.now() > outageMs, { what: "the outage", timeoutMs: 60_000 });

// The server goes on from the fork. It takes the number after the timeline that it was told to follow.
await runAsPostgres(
  "sh",
  ["-c", "rm -r data && cp -a common data && cp archive/0* data/pg_wal && : > data/standby.signal"],
  {
    cwd: server.socket,
  },
);
writeFileSync(inside(`data/pg_wal/${historyFileName(era - 1)}`), "1\t1/0\tnever reached\n", { mode: 0o644 });
const recovery = `recovery_target_timeline = ${era - 1}\nrecovery_target_name = fork\nrecovery_target_action = promote\n`;
await appendFile(inside("data/postgresql.conf"), `${recovery}archive_mode = on\n`);
await server.start();
await poll(async () => (await server.sql("select pg_is_in_recovery()")) === "f", {
  what: "the era",
  timeoutMs: 120_000,
});
await server.sql("insert into story values ('new')");
const inEra = await now();
await server.sql("select pg_create_restore_point('twice'); insert into story values ('newest')");
await archiveAll();
await server.kill();
writeFileSync(inside(`archive/${historyFileName(era)}`), `1\t${fork}\tan era\n`);

const names = readdirSync(inside("archive")).sort();
const segments = names.filter((name) => /^[0-9A-F]{24}$/.test(name));
const directories = [...new Set(segments.map(directoryOf))];
const contentsOf = (name: string): Buffer => readFileSync(inside(`archive/${name}`));
const files = segments.map((name) => `${name}-${hash("sha1", contentsOf(name))}`);
const script = inside("pgbackrest");
writeFileSync(script, `#!/bin/bash\nexec cp ${inside("archive")}/"\${@: -2:1}" "\${@: -1}"`, { mode: 0o755 });

const pgbackrest = {
  stanza: "main",
  info: async () => ({ kind: "ok", archiveId: "18-1", backups: [common, lost] }),
  listDirectories: async () => directories,
  listFiles: async (_: string, take: (entry: object) => void) => files.map((name) => take({ name })),
  readHistory: async (_: string, name: string) => String(contentsOf(name)),
  async listArchive(_: string, choose: (all: string[]) => string[]) {
    const chosen = choose(directories);
    const listed = segments.filter((name) => chosen.includes(directoryOf(name)));
    const archivedAtMs = (name: string) => Date.parse(name < "00000002" ? beforeDisaster : inEra);
    return {
      histories: [historyFileName(era)],
      segments: listed.map((name) => ({ name, archivedAtMs: archivedAtMs(name) })),
    };
  },
  async command(_: string, args: string[], { onStdout }: { onStdout?: (chunk: Buffer) => void }) {
    const option = (name: string) => args.find((each) => each.startsWith(name))?.slice(name.length) ?? "";
    if (args.includes("restore")) {
      return runAsPostgres("cp", ["-a", `${inside(option("--set="))}/.`, option("--pg1-path=")]);
    }
    return args[0] === "repo-get"
      ? onStdout?.(contentsOf(path.basename(args.at(-1) ?? "").slice(0, 24)))
      : runAsPostgres(script, args);
  },
} as never;

let made = 0;

async function optionsFor(target: ReplayTarget, label?: string) {
  const data = inside(`it's 100%f restored${made++}`);
  return {
    binDir: bin,
    data,
    owner: postgresUser(),
    osUser: "postgres",
    tablespaces: `${data}.spaces`,
    logFile: `${data}.log`,
    // With one call of restore_command for each skipped timeline, a replay would take many times as long.
    signal: AbortSignal.timeout(120_000),
    config: { pgbackrest: script } as never,
    stanza: "main",
    conf: "conf",
    pgbackrest,
    source: await lookForRestore(pgbackrest, target, label),
    onProgress: () => undefined,
  };
}

const storyIn = async ({ query }: ReplayClient): Promise<string> =>
  (await query("select what from public.story")).map(({ what }) => what).join(", ");

const wholeOld = "both, lost, lost later, lost last";
const cases: readonly (readonly [string, ReplayTarget, string | undefined, string])[] = [
  ["a moment before the disaster", { kind: "time", time: beforeDisaster }, "common", "both, lost"],
  ["a moment of the outage", { kind: "time", time: duringOutage }, undefined, wholeOld],
  ["a moment of the new era", { kind: "time", time: inEra }, undefined, "both, new"],
  ["the end, although the abandoned log is longer", { kind: "latest" }, undefined, "both, new, newest"],
  ["a new node", { kind: "standby" }, undefined, "both, new, newest"],
  ["an abandoned restore point", { kind: "name", name: "lost" }, undefined, "both, lost"],
  ["a name that both histories have", { kind: "name", name: "twice" }, undefined, "both, new"],
];

for (const [title, target, label, expected] of cases) {
  t.test(title, async (t) => {
    const options = await optionsFor(target, label);
    let story = "";
    const work = async (client: ReplayClient): Promise<void> => {
      story = await storyIn(client);
    };
    await restoreData({ ...options, work });
    t.equal(story, expected);
    t.equal(options.source.isAbandoned, expected.includes("lost"));
    t.notMatch(readFileSync(path.join(options.data, "postgresql.auto.conf"), "utf8"), /restore_command/);
    await runAsPostgres("rm", ["-r", options.data]);
  });
}

t.test("a replay across the era still fails if its target isn't there", async (t) => {
  const options = await optionsFor({ kind: "name", name: "nowhere" });
  await t.rejects(restoreData(options), {
    code: "nothing_to_restore",
    message: /no restore point "nowhere"/,
  });
  await restoreFiles(options);
  const { plan, listing } = options.source;
  const beyond = { ...plan, lastSegment: `${plan.lastSegment.slice(0, -2)}FF` };
  await t.rejects(
    replayFromArchive({ ...options, onLsn: () => undefined }, beyond, listing, { kind: "latest" }),
    {
      message: /the repository lists later ones/,
    },
  );
});

/** The archive with one more history. Its segments are copies of `like`, under the names of `timeline`. */
function withHistory(timeline: number, history: string, like: readonly string[], archivedAtMs: number) {
  const added = new Map(like.map((name) => [historyFileName(timeline).slice(0, 8) + name.slice(8), name]));
  const all = [...segments, ...added.keys()].sort();
  const listed = [...new Set(all.map(directoryOf))];
  const contents = (name: string): Buffer => contentsOf(added.get(name) ?? name);
  const entries = [...files, ...[...added.keys()].map((name) => `${name}-${hash("sha1", contents(name))}`)];
  return {
    ...(pgbackrest as object),
    listDirectories: async () => listed,
    listFiles: async (_: string, take: (entry: object) => void) => entries.map((name) => take({ name })),
    readHistory: async (_: string, name: string) =>
      name === historyFileName(timeline) ? history : String(contentsOf(name)),
    async listArchive(_: string, choose: (all: string[]) => string[]) {
      const chosen = choose(listed);
      return {
        histories: [era, timeline].map(historyFileName),
        segments: all
          .filter((name) => chosen.includes(directoryOf(name)))
          .map((name) => ({ name, archivedAtMs: added.has(name) ? archivedAtMs : Date.parse(inEra) })),
      };
    },
    command: async (_: string, args: string[], { onStdout }: { onStdout: (chunk: Buffer) => void }) =>
      onStdout(contents(path.basename(args.at(-1) ?? "").slice(0, 24))),
  } as never;
}

const ofEra = segments.filter((name) => name > "00000002");
const ofLost = segments.filter((name) => name < "00000002" && name.slice(8) >= (ofEra[0]?.slice(8) ?? ""));
const forked = `1\t${fork}\tanother recovery\n`;

t.test("a later recovery with a lower number isn't passed over silently", async (t) => {
  const planOf = async (timeline: number, target: ReplayTarget, archivedAtMs = outageMs) =>
    (await lookForRestore(withHistory(timeline, forked, ofLost, archivedAtMs), target)).plan;
  const conflict = {
    code: "archive_conflict",
    message: /timeline 600001 since .* and timeline 500001 since/,
  };
  await t.rejects(planOf(600_001, { kind: "latest" }), conflict);
  await t.rejects(planOf(600_001, { kind: "standby" }), conflict);
  await t.rejects(planOf(600_001, { kind: "time", time: inEra }), conflict);
  t.match(await planOf(600_001, { kind: "time", time: beforeDisaster }), { timeline: 600_001 });
  t.match(await planOf(600_001, { kind: "latest", timeline: era }), { timeline: era });
  t.match(await planOf(400_001, { kind: "latest" }), { timeline: era }, "numbers in the order of time");
  t.match(
    await planOf(600_001, { kind: "latest" }, Date.now() + 2 * 86_400_000),
    { timeline: 600_001 },
    "the higher one has gone on for days",
  );
});

t.test("two recoveries with the same era aren't taken for one history", async (t) => {
  const mixed = withHistory(era + 1, forked, ofLost, Date.now());
  await t.rejects(lookForRestore(mixed, { kind: "latest" }), {
    code: "archive_conflict",
    message: new RegExp(`segment ${ofEra[0]} is not in the history of timeline 500002`),
  });
  t.match(await lookForRestore(mixed, { kind: "latest", timeline: era + 1 }), {
    plan: { timeline: era + 1 },
  });
});

t.test("a backup or a timeline decides the history", async (t) => {
  const planOf = async (target: ReplayTarget, label?: string) =>
    (await lookForRestore(pgbackrest, target, label)).plan;
  t.match(await planOf({ kind: "latest" }, "lost"), { timeline: 1, backup: { label: "lost" } });
  t.match(await planOf({ kind: "latest" }, "common"), { timeline: era });
  t.match(await planOf({ kind: "latest", timeline: 1 }), { timeline: 1, backup: { label: "lost" } });
  t.match(await planOf({ kind: "lsn", lsn: lost.lsnStop, timeline: 1 }), { timeline: 1 });
  await t.rejects(planOf({ kind: "latest", timeline: era }, "lost"), {
    message: /not in the history of timeline 500001/,
  });
  await t.rejects(planOf({ kind: "latest", timeline: 7 }), {
    message: /no WAL of timeline 7.*\(1, 500001\)/,
  });
  t.same(
    (await listBackups(pgbackrest)).map(({ abandoned }) => abandoned),
    [undefined, true],
  );
});
