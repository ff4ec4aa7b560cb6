/**
 * A running leader on this machine becomes the first node of another cluster. It is PostgreSQL's base backup with `cp`
 * as the copier, so a file system that can copy on write shares the blocks. The WAL of that time makes the copy consistent.
 */

import { readdir, rm } from "node:fs/promises";
import path from "node:path";
import { type ReplayClient, replayArchive } from "@quorate/backup/archive-replay.ts";
import { shellQuote } from "@quorate/backup/pgbackrest-conf.ts";
import { lsnOf, timelineOf } from "@quorate/backup/wal-archive.ts";
import { postgresUser, run, withinRoom, writeDurable } from "@quorate/common";
import { ownSession } from "@quorate/common/postgres/local-sql.ts";
import { lifeFile, nodePaths } from "@quorate/config/node-paths.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import pg from "pg";
import { endPlainAlters } from "../workflows/copied-alters.ts";
import { type CopiedSection, copyGatewaySection } from "./copied-gateway.ts";
import type { Filled } from "./origin.ts";
import { asOnlyShard, type Born, finishFirstNode, leaveOriginal } from "./restore-node.ts";

const emptied = [
  "pg_wal",
  "pg_replslot",
  "pg_dynshmem",
  "pg_notify",
  "pg_serial",
  "pg_snapshots",
  "pg_stat_tmp",
  "pg_subtrans",
];
const leftOut = [...emptied, "postmaster.pid", "postmaster.opts", lifeFile];
const timeoutMs = 86_400_000;

/** A table that is dropped meanwhile is no failure: the WAL drops it, too. */
const tolerant = `said=$(cp "$@" 2>&1) && exit
[ $? = 1 ] && ! echo "$said" | grep -Ev "^cp: cannot (stat|open|access) .*: No such file or directory$" >&2`;

/** Otherwise a password of one copy would open the original and all its other copies, at the same gateway. */
export async function forgetPasswords(client: ReplayClient): Promise<void> {
  await client.query("update pg_authid set rolpassword = null where rolpassword is not null");
}

/** Nothing, where the file system shares the blocks. */
async function bytesOfCopy(from: SidecarConfig, into: SidecarConfig): Promise<number> {
  const [{ data }, probe] = [nodePaths(from.dir), path.join(into.dir, "probe")];
  const { code } = await run("cp", ["--reflink=always", path.join(data, "PG_VERSION"), probe], {
    okCodes: [0, 1],
  });
  await rm(probe, { force: true });
  if (code === 0) {
    return 0;
  }
  // Files may vanish meanwhile.
  const { stdout } = await run("du", ["-s", "-B1", "--exclude=pg_wal", data], { okCodes: [0, 1], timeoutMs });
  return Number.parseInt(stdout, 10);
}

/** Other clusters run on that disk. */
export async function copyLeader(from: SidecarConfig, into: SidecarConfig): Promise<Filled> {
  const copy = { what: "the branch", directory: into.dir, bytes: await bytesOfCopy(from, into) };
  return withinRoom(copy, AbortSignal.timeout(timeoutMs), (signal) => copyAndReplay(from, into, signal));
}

async function copyAndReplay(from: SidecarConfig, into: SidecarConfig, signal: AbortSignal): Promise<Filled> {
  const owner = postgresUser(into.postgres.osUser);
  const { dataNew, log } = nodePaths(into.dir);
  const wal = path.join(into.dir, "wal.new");
  const end = await copyFiles(from, dataNew, wal, signal);
  let section: CopiedSection = {};
  let settings: Settings = {};
  let born: Born | undefined;
  await replayArchive(
    {
      ...into.postgres,
      ...end,
      data: dataNew,
      owner,
      getScript: `#!/bin/sh\nexec cp --reflink=auto ${shellQuote(wal)}/"$1" "$2"\n`,
      target: { kind: "latest" },
      tablespaces: path.join(into.dir, "tablespaces"),
      logFile: path.join(log, "restore.log"),
      signal,
    },
    async (client) => {
      await endPlainAlters(client.query);
      born = await asOnlyShard(client, into.cluster);
      await forgetPasswords(client);
      section = await copyGatewaySection(client, into);
      settings = await leaveOriginal(client, into);
    },
  );
  await rm(wal, { recursive: true });
  return {
    identity: await finishFirstNode(into, owner, born),
    settings,
    section,
    isOnlyShard: born !== undefined,
  };
}

async function copyFiles(from: SidecarConfig, data: string, wal: string, signal: AbortSignal) {
  const source = nodePaths(from.dir);
  const owner = postgresUser(from.postgres.osUser);
  const copy = (cwd: string, names: readonly string[], to: string) =>
    run("sh", ["-c", tolerant, "cp", "-a", "--reflink=auto", "--", ...names, to], {
      cwd,
      signal,
      env: { LC_ALL: "C" },
      ...(owner && { user: owner }),
    });
  const directories = [wal, data, ...emptied.map((name) => path.join(data, name))];
  await run("install", [
    "-d",
    "-m700",
    ...(owner ? [`-o${owner.uid}`, `-g${owner.gid}`] : []),
    ...directories,
  ]);
  const client = new pg.Client({
    host: source.run,
    port: from.ports.postgres,
    user: "postgres",
    database: "postgres",
    application_name: "fleet branch", // it counts as a client, so the original stays awake
    options: ownSession,
    connectionTimeoutMillis: 10_000,
  }).on("error", () => undefined);
  await client.connect();
  try {
    // The slot keeps the WAL. Both it and the backup end with this connection.
    await client.query(
      "select pg_create_physical_replication_slot('quorate_branch_' || pg_backend_pid(), true, true)",
    );
    const [start] = (
      await client.query("select pg_walfile_name(pg_backup_start('quorate branch', true)) as file")
    ).rows;
    await copy(
      source.data,
      (await readdir(source.data)).filter((name) => !leftOut.includes(name)),
      data,
    );
    if ((await readdir(path.join(data, "pg_tblspc"))).length > 0) {
      throw new Error("the original has tablespaces: branch it from its backups, with --at now");
    }
    const [stop] = (
      await client.query("select lsn, labelfile, pg_walfile_name(lsn - 1) as file from pg_backup_stop(false)")
    ).rows;
    // This commit lies behind the last segment of the copy. So the copy has nothing that lacks a quorum (I2).
    await client.query("select pg_logical_emit_message(true, 'quorate branch', '')");
    const isNeeded = (name: string): boolean =>
      name.endsWith(".history") || (name.length === 24 && name >= start.file && name <= stop.file);
    const log = path.join(source.data, "pg_wal");
    await copy(log, (await readdir(log)).filter(isNeeded), wal);
    await writeDurable(path.join(data, "backup_label"), stop.labelfile, owner && { owner });
    return { timeline: timelineOf(start.file), endLsn: lsnOf(stop.lsn) };
  } finally {
    await client.end();
  }
}
