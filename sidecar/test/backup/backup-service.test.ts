// needs: time
/** What a node's backups say when time has passed or tests of the repository fail: alarms, events, metrics. */
import { chmod, mkdir, readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { createLogger, makePostgresTempDirectory, poll, postgresUser } from "@quorate/common";
import { repositoryPlace } from "@quorate/config/cluster-backup.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import { testBackupConfig } from "@quorate/lab/samples/backups.ts";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { Registry } from "prom-client";
import { type Test, test } from "tap";
import { registerBackupMetrics } from "../../src/backup/backup-metrics.ts";
import { BackupService } from "../../src/backup/backup-service.ts";
import { turnOrder } from "../../src/backup/backup-turn.ts";
import { seenNodes } from "../../src/backup/seen-nodes.ts";
import { TaskMemory } from "../../src/backup/task-memory.ts";

const dayMs = 86_400_000;
const owner = postgresUser();
const waitMs = 30_000;

type Told = { readonly row: string; readonly ok: boolean; readonly code?: string; readonly outcome: string };

/** pgBackRest's answers: a repository with one full backup, and files that can't be read. */
function info(startedAtMs: number): string {
  const at = Math.floor(startedAtMs / 1000);
  const ok = { code: 0, message: "ok" };
  const backup = {
    label: "20261115-010005F",
    type: "full",
    error: false,
    archive: { start: "000000020000000000000005", stop: "000000020000000000000005" },
    lsn: { start: "0/5000028", stop: "0/5000120" },
    timestamp: { start: at, stop: at + 5 },
    database: { id: 1 },
    info: { size: 1000, repository: { delta: 100 } },
  };
  const stanza = {
    name: "main",
    status: { ...ok, lock: { backup: { held: false } } },
    repo: [{ status: ok }],
    archive: [{ id: "18-1", database: { id: 1 } }],
    db: [{ id: 1, "system-id": 7000 }],
    backup: [backup],
  };
  return JSON.stringify([stanza]);
}

type Peer = () => Partial<ReturnType<BackupService["report"]>>;
type Others = {
  repository?: string;
  peer?: Peer;
  observers?: string[];
  leaderHost?: string;
  version?: string;
  /** The directory of an earlier service, for a restart. */
  dir?: string;
};

async function service(
  t: Test,
  startedAtMs: number,
  clock: () => number,
  schedule: object,
  {
    repository = info(startedAtMs),
    peer = () => ({}),
    observers = [],
    leaderHost,
    version = "2.60.0",
    dir,
  }: Others = {},
) {
  const root = dir ?? (await makePostgresTempDirectory("quorate-service-"));
  t.teardown(() => rm(root, { recursive: true, force: true }));
  await chmod(root, 0o755);
  const at = (name: string): string => path.join(root, name);
  await writeFile(at("info.json"), repository);
  const script = [
    "#!/bin/sh",
    'case " $* " in',
    `  " version ") echo pgBackRest ${version} ;;`,
    `  *" info "*) cat ${at("info.json")} ;;`,
    '  *" verify "*) echo "status: error"; echo "  backup: 20261115-010005F, status: invalid, checksum invalid: 1" ;;',
    "  *) echo 'P00  ERROR: [055]: unable to open missing file for read' >&2; exit 55 ;;",
    "esac",
    "",
  ];
  await writeFile(at("pgbackrest"), script.join("\n"));
  await chmod(at("pgbackrest"), 0o755);
  await writeFile(at("key"), "a key\n");
  await mkdir(at("backup-repository"), { recursive: true });
  const backup = testBackupConfig({
    pgbackrest: at("pgbackrest"),
    repository: { type: "posix", path: at("backup-repository") },
    cipherKeyFile: at("key"),
    stanza: "main",
    ...schedule,
  });
  const config = sidecarConfigSchema.parse({
    cluster: "main",
    node: { id: "n2" },
    dir: root,
    ports: { postgres: 5502, grpc: 5512, http: 5522 },
    postgres: { binDir: "/nowhere" },
    replication: { passwordFile: at("key") },
    app: { passwordFile: at("key") },
    backup,
  });
  const told: Told[] = [];
  const others = [
    leaderStatus("n1", leaderHost === undefined ? {} : { host: leaderHost }),
    ...observers.map((id) => followerStatus(id, "n1")),
  ];
  const made = new BackupService({
    config: { ...config, backup },
    paths: nodePaths(root),
    owner,
    logger: createLogger({ name: "test", level: "silent" }),
    clock,
    peers: {
      ask: async () =>
        others.map((other) => ({ ...other, backup: JSON.stringify({ ...made.report(), ...peer() }) })),
      tell: async () => undefined,
      close: () => undefined,
    },
  });
  made.prepare();
  const registry = new Registry();
  registerBackupMetrics(registry, () => made.report());
  made.start({
    status: () => ({ ...followerStatus("n2", "n1"), backup: JSON.stringify(made.report()) }),
    changed: () => undefined,
    record: async (event) => void told.push(JSON.parse(event) as Told),
  });
  t.teardown(() => made.end());
  const alarm = (code: string) =>
    poll(() => made.report().alarms.find((each) => each.code === code), { what: code, timeoutMs: waitMs });
  // From what was told, not from what is so now: the next alarm may follow at once.
  const over = (code: string) =>
    poll(() => told.find((each) => each.row === "backup_alarm_over" && each.code === code), {
      what: `the end of ${code}`,
      timeoutMs: waitMs,
    });
  const answer = (text: string): Promise<void> => writeFile(at("info.json"), text);
  const isSeen = () => readFile(at("backup/repository.seen"), "utf8").catch(() => undefined);
  return { root, made, alarm, over, told, answer, isSeen, metrics: () => registry.metrics() };
}

test("a backup that an operator has made is seen without waiting for the next regular look", async (t) => {
  const startedAtMs = Date.parse("2026-11-15T01:00:00Z");
  const { made, answer } = await service(t, startedAtMs, () => startedAtMs + 60_000, {});
  const newest = () => made.report().repository?.newest?.label;
  const first = await poll(newest, { what: "the first look", timeoutMs: waitMs });
  await answer(info(startedAtMs).replace(first, "20261115-010030F"));
  made.madeElsewhere();
  await t.resolves(poll(() => newest() === "20261115-010030F", { what: "the next look", timeoutMs: waitMs }));
});

test("the leader doesn't wait for the turn of a follower that can't reach its data", async (t) => {
  const { made } = await service(t, 0, () => 0, {});
  const backup = JSON.stringify(made.report());
  const leader = { ...leaderStatus("n1"), backup };
  const orderWith = (host: string) => {
    const nodes = seenNodes(leader, [{ ...followerStatus("n2", "n1"), host, backup }], false);
    return turnOrder(nodes, { type: "full", sinceMs: 0, reason: "" });
  };
  t.same(orderWith("10.9.9.9"), ["n1"]);
  t.same(orderWith(leader.host), ["n2", "n1"], "control: on the same machine");
});

test("a check that this node can never run doesn't keep the cluster awake", async (t) => {
  const isBusy = async (others: Others): Promise<boolean> => {
    let nowMs = Date.parse("2026-11-15T01:00:30Z");
    const { made } = await service(t, nowMs, () => nowMs, { verify: "5 1 * * *" }, others);
    await poll(() => made.report().repository?.newest?.label, { what: "the first look", timeoutMs: waitMs });
    nowMs += 600_000;
    return made.isBusy;
  };
  t.equal(await isBusy({ leaderHost: "10.9.9.9" }), false);
  t.equal(await isBusy({}), true, "control");
});

test("a backup that is too old", async (t) => {
  const startedAtMs = Date.parse("2026-11-15T01:00:00Z");
  const clock = () => startedAtMs + 3 * dayMs;
  const { alarm, told, metrics } = await service(t, startedAtMs, clock, { takeoverSeconds: 86_400 });
  t.match(await alarm("backup_too_old"), {
    message: "the newest backup was made at 2026-11-15T01:00:00.000Z",
    todo: /schedule in sidecar\.json/,
  });
  t.match(told, [{ row: "backup_alarm", code: "backup_too_old", ok: false }], "an event");
  t.match(await metrics(), /^quorate_backup_alarm\{code="backup_too_old"\} 1$/m, "a metric");
});

test("a verification and a restore test that fail", async (t) => {
  const startedAtMs = Date.parse("2026-11-15T01:00:00Z");
  let nowMs = startedAtMs + 1000;
  const { alarm, told, metrics } = await service(t, startedAtMs, () => nowMs, {
    schedule: { full: "0 1 1 * *", diff: null, incr: null },
    restoreTest: "0 3 * * *",
    verify: "0 4 * * *",
    takeoverSeconds: 1,
  });
  nowMs = startedAtMs + dayMs / 2;
  t.match(await alarm("restore_test_failed"), { message: /can't be reached/ });
  nowMs += dayMs / 24;
  t.match(await alarm("verify_failed"), { message: /checksum invalid: 1/, todo: /new full backup/ });
  const rows = (row: string) => told.filter((event) => event.row === row);
  t.match(rows("restore_test"), [{ ok: false, code: "repository_unreachable" }]);
  t.match(rows("verify"), [{ ok: false, code: "verify_failed" }]);
  const page = await metrics();
  for (const line of [/^quorate_restore_test_ok 0$/m, /^quorate_verify_ok 0$/m]) {
    t.match(page, line);
  }
  t.match(page, /^quorate_backup_alarm\{code="verify_failed"\} 1$/m);
});

test("a failed restore test or verification is still known after a restart", async (t) => {
  const startedAtMs = Date.now();
  let nowMs = startedAtMs;
  const settings = {
    schedule: { full: "0 1 31 2 *", diff: null, incr: null },
    restoreTest: "0 3 * * *",
    verify: "0 4 * * *",
  };
  const first = await service(t, startedAtMs, () => nowMs, { ...settings, restoreTest: null });
  const failAndEnd = async ({ made, alarm }: typeof first, code: string) => {
    nowMs += dayMs;
    await alarm(code);
    await made.end();
    nowMs = Date.now();
  };
  await failAndEnd(first, "verify_failed");
  const restart = (change = {}, others: Others = {}) =>
    service(t, startedAtMs, () => nowMs, { ...settings, ...change }, { dir: first.root, ...others });
  await failAndEnd(await restart(), "restore_test_failed");

  const alarmsAfterRestart = async (change = {}) => {
    const { made } = await restart(change);
    await poll(() => made.report().repository !== null, { what: "the first look", timeoutMs: waitMs });
    await made.end();
    return made
      .report()
      .alarms.map(({ code }) => code)
      .filter((code) => /^(restore_test|verify)_/.test(code))
      .sort();
  };
  t.same(await alarmsAfterRestart(), ["restore_test_failed", "verify_failed"]);
  t.same(await alarmsAfterRestart({ restoreTest: null }), ["verify_failed"], "unless it is switched off");
  t.same(await alarmsAfterRestart({ restoreTest: "0 1 31 2 *" }), ["verify_failed"], "in either way");
  const repository = { type: "posix", path: first.root };
  t.same(await alarmsAfterRestart({ repository }), [], "or the backups have moved");

  const restoreTest = { at: new Date(nowMs + 1).toISOString(), ok: true, what: "restore test", message: "" };
  const cleared = await restart({}, { peer: () => ({ restoreTest }) });
  await cleared.over("restore_test_failed");
  t.match(await cleared.metrics(), /^quorate_verify_ok 0$/m);
  await cleared.made.end();
  t.same(await alarmsAfterRestart(), ["verify_failed"], "an alarm that has ended doesn't return");

  nowMs += 2 * dayMs;
  const late = await restart();
  await t.resolves(
    poll(() => late.told.find(({ row }) => row === "verify"), { what: "a verification", timeoutMs: waitMs }),
    "a run that was missed during downtime is made",
  );
});

test("a stored success that is dated in the future doesn't count as a recent one", async (t) => {
  const nowMs = Date.now();
  const first = await service(t, nowMs, () => nowMs, {});
  await first.made.end();
  const { config, paths } = first.made.archive;
  const memory = new TaskMemory(paths.root, repositoryPlace(config, "main"), createLogger({ name: "test" }));
  const passedAt = (atMs: number) => ({
    at: new Date(atMs).toISOString(),
    ok: true,
    what: "",
    message: "",
    problem: null,
  });
  memory.store("verify", passedAt(nowMs));
  memory.store("restoreTest", passedAt(nowMs + 30 * dayMs));
  await memory.end();
  const { made } = await service(t, nowMs, () => nowMs, {}, { dir: first.root });
  await poll(() => made.report().verify !== null, { what: "the stored results", timeoutMs: waitMs });
  t.equal(made.report().restoreTest, null);
});

test("a verification is taken over from a node that doesn't begin it", async (t) => {
  const startedAtMs = Date.parse("2026-11-15T01:00:00Z");
  // On this day it is the turn of the first name.
  let aheadMs = 1000;
  const schedule = {
    schedule: { full: "0 1 1 * *", diff: null, incr: null },
    verify: "0 4 * * *",
    restoreTest: null,
    takeoverSeconds: 1,
  };
  const { alarm } = await service(t, startedAtMs, () => startedAtMs + aheadMs + performance.now(), schedule, {
    observers: ["n0"],
  });
  aheadMs = dayMs / 2;
  await t.resolves(alarm("verify_failed"));
});

test("a repository that is empty here only", async (t) => {
  const startedAtMs = Date.parse("2026-11-15T01:00:00Z");
  const empty = JSON.stringify([]);
  const picture = { seenAt: new Date(startedAtMs).toISOString(), oldest: null, newest: null };
  let count = 1;
  const peer: Peer = () => ({ repository: { ...picture, count } });
  const { alarm, over, told } = await service(
    t,
    startedAtMs,
    () => startedAtMs + 1000,
    {},
    { repository: empty, peer },
  );
  t.match(await alarm("repository_unreachable"), {
    message: /empty here, but n1 sees backups in it/,
    todo: /^mount the repository.s disk/,
  });
  t.notOk(told.some(({ row }) => row === "backup_alarm_over"));
  count = 0;
  t.ok(await over("repository_unreachable"), "nobody sees any: it is the cluster's, and may be begun");
});

test("a repository that is empty everywhere at once, and was not before", async (t) => {
  const startedAtMs = Date.parse("2026-11-15T01:00:00Z");
  let nowMs = startedAtMs + 1000;
  const { alarm, over, answer, isSeen } = await service(
    t,
    startedAtMs,
    () => nowMs,
    {},
    { peer: () => ({ repository: null }) },
  );
  await poll(isSeen, { what: "the backups to be seen", timeoutMs: waitMs });
  await answer(JSON.stringify([]));
  nowMs += dayMs / 24;
  t.match(await alarm("repository_unreachable"), {
    message: /^the repository is empty, but was not empty before/,
    todo: /^mount the repository.s disk/,
  });
  await answer(info(startedAtMs));
  nowMs += dayMs / 24;
  t.ok(await over("repository_unreachable"), "it is mounted again");
});

test("a pgBackRest of an unknown version", async (t) => {
  const { alarm } = await service(t, 0, () => 0, {}, { version: "9.0.0" });
  t.match(await alarm("pgbackrest_version"), {
    message: /9\.0\.0 is newer/,
    todo: /^install pgBackRest 2\.57 to/,
  });
});
