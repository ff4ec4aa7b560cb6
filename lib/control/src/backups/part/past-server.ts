/**
 * A private server with one database as it was at a past moment. Like every replay, it listens only on a socket of its
 * own, archives nothing, and loads no library that could run jobs or subscriptions.
 */
import { writeFileSync } from "node:fs";
import path from "node:path";
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { type RestoreDataOptions, type RestoreSource, restoreData } from "@quorate/backup/restore-data.ts";
import { codeOf } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { recordTable } from "@quorate/config/cluster-record.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";
import { PrivateServer } from "../../adopt/private-server.ts";
import { showing } from "../../long-work.ts";
import { say } from "../../report.ts";
import { postgresPrograms } from "../../upgrades/installation.ts";
import { endPlainAlters } from "../../workflows/copied-alters.ts";
import type { BackupSource } from "../backup-source.ts";
import { linkCheckedView, makeCheckedView, takeBundles } from "../copied-bundles.ts";
import { refused, withShards } from "./part.ts";
import { otherDisk } from "./scratch.ts";

export type PastRequest = {
  readonly source: BackupSource;
  readonly found: RestoreSource;
  readonly dir: string;
  readonly database: string;
  /** What the cluster's other databases have now. Undefined: they are restored, too. */
  readonly otherBytes: number | undefined;
  readonly signal: AbortSignal;
};

export type PastServer = LocalServer & {
  readonly binDir: string;
  readonly endedAt: "target" | "archive";
  readonly lastCommit: string | undefined;
};

/** Restoring the other databases wouldn't help against these. */
const finalCodes = ["no_room", "refused", "nothing_to_restore", "archive_gap"];

export const roomFor = ({
  found,
  dir,
  otherBytes = 0,
}: Pick<PastRequest, "found" | "dir" | "otherBytes">) => ({
  what: "the restored backup",
  directory: dir,
  bytes: Math.max(0, found.plan.backup.databaseBytes - otherBytes),
  // A node may run on the same disk.
  isOptional: true,
  todo: otherDisk,
});

async function openDatabase({ query }: ReplayClient, database: string): Promise<void> {
  const rows = await query("select datname, datconnlimit from pg_database order by 1");
  const found = rows.find(({ datname }) => datname === database);
  if (found === undefined) {
    const names = rows.map(({ datname }) => String(datname)).filter((name) => !/^template[01]$/.test(name));
    throw refused(`there was no database ${database} at that moment. The databases were ${names.join(", ")}`);
  }
  if (found["datconnlimit"] === -2) {
    throw refused(`the DROP of the database ${database} had begun at that moment: choose an earlier one`);
  }
  await query(`alter database ${quoteIdentifier(database)} allow_connections true`);
  if ((await query(isShardedSql, database)).length > 0) {
    throw withShards(`the database ${database} was sharded at that moment`);
  }
  // They were not committed then, and would keep their locks.
  for (const { gid } of await query(
    "select gid from pg_prepared_xacts where database = current_database()",
    database,
  )) {
    await query(`rollback prepared ${quoteLiteral(String(gid))}`, database);
  }
  await endPlainAlters(async (sql, where = "postgres") =>
    [database, "postgres"].includes(where) ? query(sql, where) : [],
  );
}

async function recordedSettings({ query }: ReplayClient): Promise<Settings> {
  const [table] = await query(`select to_regclass('${recordTable}') as name`);
  const [row] =
    table?.["name"] === null ? [] : await query(`select record->'settings' as s from ${recordTable}`);
  return (row?.["s"] ?? {}) as Settings;
}

/** The server runs until the directory is swept. */
export async function startPastServer(request: PastRequest): Promise<PastServer> {
  const { source, found, dir, database, signal } = request;
  const { config, owner } = source;
  const installed = await postgresPrograms(found.plan.backup.major);
  // Values of the types of added extensions can be read only with their libraries.
  const like = { ...config, dir, postgres: { ...config.postgres, binDir: installed } };
  const view = await makeCheckedView(like);
  const [data, logFile] = [path.join(dir, "data"), path.join(dir, "restore.log")];
  writeFileSync(logFile, "", { mode: 0o600 });
  let [progress, lastCommit]: [string, string?] = [""];
  const options: RestoreDataOptions = {
    ...source,
    config: config.backup,
    conf: source.paths.conf,
    binDir: view.binDir,
    osUser: config.postgres.osUser,
    owner,
    source: found,
    data,
    tablespaces: path.join(dir, "tablespaces"),
    logFile,
    signal,
    onProgress(now) {
      progress =
        now.kind === "files"
          ? `read ${formatBytes(now.doneBytes)} of the backup's ${formatBytes(now.totalBytes)}`
          : `replayed the WAL up to ${now.lsn}`;
    },
    async work(client) {
      const [row] = await client.query("select pg_last_xact_replay_timestamp() as at");
      lastCommit = row?.["at"] instanceof Date ? row["at"].toISOString() : undefined;
      const settings = await recordedSettings(client);
      await takeBundles(client, like, settings);
      await linkCheckedView(view, like, settings);
      await openDatabase(client, database);
    },
  };
  const restore = (otherBytes: number | undefined) =>
    showing(
      () => progress,
      restoreData({
        ...options,
        room: roomFor({ ...request, otherBytes }),
        ...(otherBytes !== undefined && { onlyDatabase: database }),
      }),
    );
  say(`restoring the backup in ${dir}`);
  // If the database had another name in the backup, or none, its files are missing, and it refuses every session.
  const endedAt = await restore(request.otherBytes).catch((error: unknown) => {
    if (request.otherBytes === undefined || signal.aborted || finalCodes.includes(codeOf(error) ?? "")) {
      throw error;
    }
    say(
      `the database ${database} can't be restored alone, perhaps because it is newer than the backup: restoring all of them`,
    );
    return restore(undefined);
  });
  const server = new PrivateServer({ binDir: view.binDir, data, run: path.join(dir, "run") }, "postgres");
  // Otherwise the first reading of a page would write it to the WAL.
  await server.start({ fsync: "off", full_page_writes: "off" });
  server.sql.end();
  return { socketDirectory: server.place.run, port: 5432, binDir: view.binDir, endedAt, lastCommit };
}
