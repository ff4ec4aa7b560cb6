/** Backup settings in the cluster's record: their secrets, a node's copy, and what is claimed while nodes differ. */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { type BackupReport, backupPicture } from "@quorate/backup/backup-report.ts";
import { writeCheckedJson } from "@quorate/common";
import { type BackupAccess, loadNodeConfig } from "@quorate/config/cluster-backup.ts";
import { type ClusterRecord, emptyRecord, type RecordedBackup } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { openWith } from "@quorate/config/sealing.ts";
import type { NodeStatus } from "@quorate/proto";
import { Registry } from "prom-client";
import t, { type Test } from "tap";
import { registerBackupMetrics } from "../../src/backup/backup-metrics.ts";
import {
  clusterBackups,
  openSecrets,
  resealed,
  withFirstKey,
  withSettings,
} from "../../src/backup/recorded-settings.ts";
import { whyNotUsable } from "../../src/backup/repository-check.ts";
import { asSeenFrom } from "../../src/backup/seen-nodes.ts";
import { refreshCopy } from "../../src/backup/settings-copy.ts";
import { restartDelayMs, SettingsFollower } from "../../src/backup/settings-follower.ts";

const ownSection = {
  pgbackrest: "/bin/sh",
  repository: { type: "posix", path: "old" },
  cipherKeyFile: "key",
};

const accessTo = (place: string, more: object = {}): BackupAccess => ({
  settings: { repository: { type: "posix", path: place }, cipherKeyFile: "secrets/repository.key", ...more },
  secrets: { cipherKey: `key of ${place}` },
});
const at = (revision: string) => ({ revision, at: `day ${revision}` });

function nodeIn(t: Test) {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  for (const [name, text] of Object.entries({
    replication: "of nodes",
    gateway: "of gateways",
    key: "old key",
  })) {
    writeFileSync(path.join(dir, name), `${text}\n`);
  }
  const file = path.join(dir, "sidecar.json");
  const write = (backup: object | undefined): void =>
    writeFileSync(
      file,
      JSON.stringify({
        cluster: "main",
        node: { id: "n1" },
        insecure: true,
        ports: { postgres: 1001, grpc: 1002, http: 1003 },
        postgres: { binDir: "/" },
        replication: { passwordFile: "replication" },
        app: { passwordFile: "gateway" },
        backup,
      }),
    );
  write(ownSection);
  mkdirSync(nodePaths(dir).state);
  const start = async (backup: RecordedBackup) => {
    await writeCheckedJson(nodePaths(dir).record, { ...emptyRecord, version: 1, backup });
    await refreshCopy(file);
    return loadNodeConfig(file).backup;
  };
  return { dir, write, start, config: loadNodeConfig(file) };
}

t.test("only the password of replication opens the secrets, also after its rotation", async (t) => {
  const { dir, config } = nodeIn(t);
  const recorded = withSettings(config, undefined, accessTo("/new"), at("1"));
  t.notMatch(JSON.stringify(recorded), /key of|old key/);
  t.equal(openWith(["of gateways"], "backup", recorded.sealed), undefined);
  t.equal(openWith(["of nodes"], "rest", recorded.sealed), undefined);
  const rotated = resealed(config, recorded, "next");
  writeFileSync(path.join(dir, "replication"), "next\n");
  t.equal(openSecrets(config, recorded), undefined, "control");
  t.same(openSecrets(config, rotated)?.secrets, { cipherKey: "key of /new" });
});

t.test("a repository that is left keeps its key, and only a move changes the repository's id", async (t) => {
  const { dir, config } = nodeIn(t);
  const old = path.join(dir, "old");
  const tuned = withSettings(config, undefined, accessTo(old, { takeoverSeconds: 5 }), at("1"));
  t.same([tuned.repositoryId, clusterBackups(config, tuned).former], [undefined, []]);
  const moved = withSettings(config, undefined, accessTo("/new"), at("2"));
  t.match(moved, { repositoryId: "2", movedAt: "day 2" });
  t.match(clusterBackups(config, moved).former, [
    { settings: { repository: { path: old } }, secrets: { cipherKey: "old key\n" }, until: "day 2" },
  ]);
  t.equal(withSettings(config, moved, accessTo("/new", { takeoverSeconds: 5 }), at("3")).repositoryId, "2");
  const back = clusterBackups(config, withSettings(config, moved, accessTo(old), at("4")));
  t.same(
    back.former.map(({ secrets }) => secrets),
    [{ cipherKey: "key of /new" }],
  );
});

t.test("the first key is stored once, and changes no settings", async (t) => {
  const { backup: _, ...config } = nodeIn(t).config;
  const recorded = withFirstKey(config, withFirstKey(config, undefined, "first"), "second");
  t.same(clusterBackups(config, recorded), { revision: null, present: null, former: [], firstKey: "first" });
});

t.test("the record replaces what a node's file said, and later edits override it", async (t) => {
  const { dir, write, start, config } = nodeIn(t);
  write({ ...ownSection, retention: { full: 3 }, processes: 1 });
  const first = withSettings(
    config,
    undefined,
    accessTo("/new", { retention: { full: 7 }, processes: 4 }),
    at("1"),
  );
  const taken = await start(first);
  t.match(taken, {
    repository: { path: "/new" },
    retention: { full: 7 },
    processes: 1,
    pgbackrest: "/bin/sh",
  });
  t.equal(readFileSync(taken?.cipherKeyFile ?? "", "utf8"), "key of /new");

  write({ ...ownSection, retention: { full: 9 } });
  const second = withSettings(config, first, accessTo("/third"), at("2"));
  t.match(await start(second), { repository: { path: "/third" }, retention: { full: 9 } });
  write(undefined);
  t.match(await start(second), {
    repository: { path: "/third" },
    retention: { full: 2 },
    pgbackrest: "/bin/sh",
  });

  write(ownSection);
  const newer = withSettings(config, second, accessTo("/fourth", { ofNewerRelease: true }), at("3"));
  t.match(
    await start(newer),
    { repository: { path: "/third" } },
    "it starts with the last that it understands",
  );
  writeFileSync(nodePaths(dir).backupSettings, "{");
  t.match(await start(second), { repository: { path: "/third" } }, "a damaged copy is written again");
});

const backup = {
  label: "F",
  type: "full",
  stoppedAt: "2026-01-01",
  databaseBytes: 1,
  repositoryBytes: 1,
} as const;
const idle = {
  lastArchived: null,
  lastArchivedAt: null,
  waitingSegments: 0,
  waitingBytes: 0,
  oldestWaitingAt: null,
  gap: null,
};

const reportOf = (more: Partial<BackupReport>): BackupReport => ({
  place: { dataDirectory: "/", socketDirectory: "/", tlsPort: null, conf: null, backsUp: true },
  running: null,
  lastRun: null,
  repository: { seenAt: "2026-01-03", count: 1, oldest: backup, newest: backup },
  archive: null,
  restoreTest: null,
  verify: null,
  alarms: [],
  ...more,
});

t.test("backups in one repository and a leader that archives to another restore nothing", async (t) => {
  const empty = { seenAt: "2026-01-02", count: 0, oldest: null, newest: null };
  const pictureWith = (leader: Partial<BackupReport>) =>
    backupPicture([
      { node: "n1", report: reportOf({}) },
      { node: "n2", report: reportOf({ repository: empty, archive: idle, ...leader }) },
    ]);
  t.match(pictureWith({ repositoryId: "new" }), { count: 0, last: null, restorable: null });
  t.match(pictureWith({}), { count: 1, restorable: { from: "2026-01-01" } }, "control");
});

t.test("a node takes turns only with those that archive to its repository", async (t) => {
  const counts = (more: Partial<BackupReport>): boolean =>
    asSeenFrom("new", { backup: JSON.stringify(reportOf(more)) } as NodeStatus).backup !== undefined;
  t.same(
    [counts({ repositoryId: "new" }), counts({}), counts({ repositoryId: "new", archives: false })],
    [true, false, false],
  );
});

t.test("a new repository must be empty or the cluster's own, and shared", async (t) => {
  const of = (systemIdentifier: string) =>
    ({ kind: "ok", locked: false, backups: [], archiveId: null, systemIdentifier }) as const;
  t.equal(whyNotUsable({ kind: "absent" }, "read", "1"), undefined);
  t.equal(whyNotUsable(of("1"), "find", "1"), undefined);
  t.match(whyNotUsable(of("2"), "read", "1"), /another cluster/);
  t.match(whyNotUsable({ kind: "absent" }, "find", "1"), /must share/);
});

t.test("sidecars restart one after the other, the leader last", async (t) => {
  const cohort = ["n1", "n2", "n3"];
  for (const leader of cohort) {
    const delays = new Map(cohort.map((id) => [restartDelayMs(id, id === leader, cohort), id]));
    t.same([delays.size, delays.get(Math.max(...delays.keys()))], [3, leader]);
  }
  t.equal(restartDelayMs("n1", true, ["n1"]), 0);
});

t.test("a key that nobody has saved is a warning and an alarm, again after each move", async (t) => {
  const { dir, config, start } = nodeIn(t);
  const recordStore = {
    record: emptyRecord,
    async change(edit: (stored: { record: ClusterRecord }) => { record: ClusterRecord }) {
      this.record = edit(this).record;
    },
  };
  const follower = (more: object = {}) =>
    new SettingsFollower({ config, recordStore, status: () => ({ state: "leader" }), ...more } as never);
  const registry = new Registry();
  const report = { alarms: [], lastRun: null, restoreTest: null, verify: null } as unknown as BackupReport;
  registerBackupMetrics(
    registry,
    () => report,
    () => follower().isKeyUnsaved,
  );
  const alarm = /^quorate_backup_alarm\{code="key_unsaved"\} 1$/m;

  t.match(follower().warnings, [/KEY OF THE BACKUPS.*"quorate secret backup"/]);
  t.match(await registry.metrics(), alarm);
  t.notOk(follower({ isOfFleet: true }).isKeyUnsaved);
  const withBackup = (more: object) => ({ ...config, backup: { ...config.backup, ...more } });
  const placed = (place: string) => ({ repository: { type: "posix", path: place } });
  const nested = {
    config: { ...withBackup(placed(path.join(dir, "backup"))), dir: path.join(dir, "nodes/n1") },
  };
  t.ok(follower(nested).isKeyUnsaved, "a machine whose paths look like those of a local cluster");
  writeFileSync(path.join(dir, "cluster.json"), "{}");
  t.notOk(follower(nested).isKeyUnsaved, "a local cluster");

  await follower().handlers.noteSavedKey({}, AbortSignal.abort());
  t.same(follower().warnings, []);
  t.notMatch(await registry.metrics(), alarm);

  await start(withSettings(config, undefined, accessTo("/new"), at("1")));
  t.ok(follower().isKeyUnsaved);

  const save = (more: object) =>
    follower({ config: withBackup(more) }).handlers.noteSavedKey({}, AbortSignal.abort());
  const lacks = (more: object) => follower({ config: withBackup(more) }).isKeyUnsaved;
  await save({});
  t.ok(lacks({ second: placed("/a") }), "a second repository was added");
  await save({ second: placed("/a") });
  t.same([lacks({ second: placed("/a") }), lacks({ second: placed("/b") }), lacks({})], [false, true, false]);

  process.env["QUORATE_POD"] = "{}";
  t.teardown(() => void delete process.env["QUORATE_POD"]);
  await save({});
  t.same([lacks({}), lacks(placed("/moved"))], [false, true], "a pod's repository moves with its spec");
});
