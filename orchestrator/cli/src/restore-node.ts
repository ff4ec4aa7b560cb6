/** A backup becomes the data of the first node of another cluster. */
import { randomInt } from "node:crypto";
import { mkdirSync, renameSync } from "node:fs";
import path from "node:path";
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { checkContents } from "@quorate/backup/backup-work.ts";
import { type RestoreSource, restoreData } from "@quorate/backup/restore-data.ts";
import { run, syncDirectory } from "@quorate/common";
import { clusterRecordSchema, recordTable } from "@quorate/config/cluster-record.ts";
import { readSecret } from "@quorate/config/config-file.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import type { BackupSource } from "./cluster/backup-source.ts";
import { giveNewIdentity, writeFirstPromise } from "./cluster/new-identity.ts";

export type FirstNodeRestore = {
  readonly source: BackupSource;
  readonly found: RestoreSource;
  /** The new node. */
  readonly into: SidecarConfig;
  readonly check: boolean;
  readonly say: (line: string) => void;
};

/** Returns the new identity, and the settings that the old cluster had at that moment. */
export async function restoreFirstNode({ source, found, into, check, say }: FirstNodeRestore) {
  const { config, owner } = source;
  const node = into.dir;
  const data = path.join(node, "data");
  const unfinished = `${data}.new`;
  let settings: Settings = {};
  let shown = 0;
  await restoreData({
    pgbackrest: source.pgbackrest,
    config: config.backup,
    stanza: source.stanza,
    conf: source.paths.conf,
    binDir: config.postgres.binDir,
    osUser: config.postgres.osUser,
    owner,
    source: found,
    data: unfinished,
    tablespaces: path.join(node, "tablespaces"),
    logFile: path.join(node, "log/restore.log"),
    signal: new AbortController().signal,
    onProgress: (progress) => {
      if (progress.kind !== "files" || Date.now() - shown < 1000) {
        return;
      }
      shown = Date.now();
      say(`restored ${formatBytes(progress.doneBytes)} of ${formatBytes(progress.totalBytes)}`);
    },
    work: async (client) => {
      settings = await becomeOther(client, into);
      if (check) {
        await checkContents(config.postgres.binDir, client, owner, new AbortController().signal);
        say("amcheck finds nothing");
      }
    },
  });
  const identity = await giveNewIdentity({
    data: unfinished,
    binDir: config.postgres.binDir,
    owner,
    nowMs: Date.now(),
    random: randomInt(4096),
  });
  const state = path.join(node, "state");
  mkdirSync(state, { recursive: true, mode: 0o700 });
  await writeFirstPromise(state, identity.timeline);
  const sync = ["--sync-only", "--sync-method=syncfs", `--pgdata=${unfinished}`];
  await run(path.join(config.postgres.binDir, "initdb"), sync, {
    cwd: "/",
    ...(owner === undefined ? {} : { user: owner }),
  });
  renameSync(unfinished, data);
  await syncDirectory(node);

  return { identity, settings };
}

/** The new cluster's passwords, none of the old one's nodes, and nothing that would reach out to others by itself. */
async function becomeOther(
  client: ReplayClient,
  { app, replication, monitor, gateway }: SidecarConfig,
): Promise<Settings> {
  const roles = (await client.query("select rolname from pg_roles")).map(({ rolname }) => rolname);
  const logins = [app, replication, monitor, gateway].filter((each) => each !== undefined);
  // The role of applications may have been renamed or dropped.
  for (const { user, passwordFile } of logins.filter((each) => roles.includes(each.user))) {
    await client.query(
      `alter role ${pg.escapeIdentifier(user)} password '${scramVerifier(readSecret(passwordFile, user))}'`,
    );
  }
  const subscriptions = await client.query(
    "select d.datname, s.subname from pg_subscription s join pg_database d on d.oid = s.subdbid where s.subenabled",
  );
  for (const { datname, subname } of subscriptions) {
    await client.query(`alter subscription ${pg.escapeIdentifier(String(subname))} disable`, String(datname));
  }
  const [table] = await client.query(`select to_regclass('${recordTable}') as name`);
  const [row] =
    table?.["name"] === null ? [] : await client.query(`delete from ${recordTable} returning record`);
  return row === undefined ? {} : clusterRecordSchema.parse(row["record"]).settings;
}
