/** A node with several repositories: the queue of each, and the one that the backups have left. No server runs. */
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { explainFailure } from "@quorate/backup/backup-failures.ts";
import { BackupError } from "@quorate/backup/pgbackrest.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { createLogger } from "@quorate/common";
import type { BackupConfigInput } from "@quorate/config/backup-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import { testBackupConfig, testReport } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { keepLast, prepareFormer } from "../../src/backup/last-repository.ts";
import { combinedReport, NodeBackups } from "../../src/backup/node-backups.ts";
import { WalQueue } from "../../src/backup/wal-queue.ts";
import { queuesMustBeEmpty } from "../../src/in-place/last-wal.ts";
import { neededSinceMs } from "../../src/shards/old-decisions.ts";

test("a queue shows what its repository lacks, until that has taken all", async (t) => {
  const root = t.testdir({ backup: { "stanza.ready": "", queue: { "02": "", "01": "", ".new": "" } } });
  const paths = backupPaths(root, testBackupConfig(), "h");
  let [isDown, nowMs] = [true, 0];
  const pushed: string[] = [];
  const command = async (what: string, args: readonly string[]) => {
    if (isDown) {
      throw new BackupError(explainFailure(49, "unable to connect"), what);
    }
    pushed.push(path.basename(args.at(-1) ?? ""));
    return { code: 0, stdout: "", stderr: "" } as never;
  };
  const queue = new WalQueue({ paths, pgbackrest: { command }, processes: 1, clock: () => nowMs });
  const well = {
    lastArchived: "03",
    lastArchivedAtMs: 5,
    lastFailedAtMs: null,
    waitingSegments: 0,
    oldestWaitingAtMs: null,
    failure: null,
    dropped: false,
    commits: null,
  };
  await queue.drain();
  t.match(await queue.seenThrough(well), {
    lastArchived: null,
    waitingSegments: 2,
    failure: { code: "repository_unreachable" },
  });
  t.same(await queue.lastDrain(), ["01", "02"]);
  [isDown, nowMs] = [false, 60_000];
  await queue.drain();
  t.same([pushed, readdirSync(paths.queue), queue.isEmpty], [["01", "02"], [".new"], true]);
  t.same(
    await queue.seenThrough(well),
    { ...well, lastArchivedAtMs: 60_000 },
    "the leader looks at the archive again",
  );
});

test("after a move, the former repository keeps getting WAL, with its own keys", async (t) => {
  const dir = t.testdir({ key: "cipher\n", "azure.key": "b2xk\n", backup: {} });
  const at = (name: string): string => path.join(dir, name);
  const configWith = (container: string, more: Partial<BackupConfigInput> = {}) => {
    const repository = {
      type: "azure",
      account: "a",
      container,
      endpoint: "127.0.0.1",
      keyFile: at("azure.key"),
    } as const;
    const backup = testBackupConfig({
      pgbackrest: "/bin/false",
      repository,
      cipherKeyFile: at("key"),
      ...more,
    });
    const account = { passwordFile: at("key") };
    const node = { cluster: "main", node: { id: "n1" }, dir, ports: { postgres: 1, grpc: 2, http: 3 } };
    return {
      ...sidecarConfigSchema.parse({
        ...node,
        postgres: { binDir: "/" },
        replication: account,
        app: account,
      }),
      backup,
    };
  };
  const prepare = async (config: ReturnType<typeof configWith>) => {
    const logger = createLogger({ name: "test", level: "silent" });
    const backups = new NodeBackups({ config, paths: nodePaths(dir), owner: undefined, logger });
    await backups.end();
    const script = readFileSync(at("backup/pgbackrest-archive-push"), "utf8");
    return ["second", "former"].filter(
      (role) => role in backups.report() && script.includes(`${role}/push-here`),
    );
  };
  t.same(await prepare(configWith("wrong")), []);
  t.same(await prepare(configWith("old")), [], "a place without a backup is just left");
  await keepLast(configWith("old"), "2026-01-01T00:00:00.000Z");
  t.same(await prepare(configWith("old")), []);
  t.same(await prepare(configWith("old", { stanza: "upgraded" })), [], "another stanza is another cluster");
  t.equal(
    prepareFormer({ ...configWith("new"), dir: `${dir}/.` }),
    undefined,
    "so is a copy of the directory",
  );
  mkdirSync(at("backup/queue"), { recursive: true });
  writeFileSync(at("backup/queue/01"), "");
  writeFileSync(at("azure.key"), "bmV3\n");
  const second = { repository: { type: "posix", path: at("second") } } as const;
  t.same(await prepare(configWith("new", { second })), ["second", "former"]);
  t.match(
    readFileSync(at("backup/former/pgbackrest.conf"), "utf8"),
    /container=old\n.*azure-key=b2xk\n.*cipher-pass=cipher\n/s,
  );
  t.same([readdirSync(at("backup/former/queue")), readdirSync(at("backup/queue"))], [["01"], []]);
  t.same(await prepare(configWith("old")), [], "a move back");
  t.same(readdirSync(at("backup/queue")), ["01"], "what waited for it still does");
  await t.rejects(queuesMustBeEmpty(dir, "n1", 0), { message: /first repository .* from 01 on/ });
  rmSync(at("backup/queue/01"));
  await t.resolves(queuesMustBeEmpty(dir, "n1", 0), "a major upgrade in place needs empty queues");
  t.same(await prepare(configWith("new", { second })), ["second", "former"]);
  await keepLast(configWith("new"), "2026-01-02T00:00:00.000Z");
  t.same(await prepare(configWith("new")), []);
  t.same([existsSync(at("backup/former")), existsSync(at("backup/second"))], [false, false]);
});

test("alarms and old backups of the second repository count for the node", async (t) => {
  const oldest = {
    label: "l",
    type: "full",
    stoppedAt: new Date(1_000).toISOString(),
    databaseBytes: 1,
    repositoryBytes: 1,
  } as const;
  const seen = { seenAt: "", count: 0, oldest: null, newest: null };
  const second = testReport({
    repository: { ...seen, oldest },
    alarms: [{ code: "archive_gap", message: "m", todo: "t", since: "" }],
  });
  const report = combinedReport(testReport({ repository: seen }), [["second", second]]);
  t.match(report.alarms, [{ repository: "second", message: "second repository: m" }]);
  t.equal(neededSinceMs(9_000, 9_000, report), 1_000, "decisions stay for its oldest backup");
});
