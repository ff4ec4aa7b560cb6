/**
 * Replays the archive into a restored backup: a Postgres of its own, that belongs to no quorum (quorate.restoring),
 * listens nowhere but on a socket in a private directory, archives nothing, and ends when it is done.
 *
 * Everything in the archive is committed (extension patch 0011), so all of it may be applied.
 */

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, createReadStream, mkdirSync, openSync, readFileSync, rmSync, statSync } from "node:fs";
import { chmod, chown, mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { text } from "node:stream/consumers";
import { isDeepStrictEqual } from "node:util";
import {
  asPostgres,
  cleanEnvironment,
  lowerPriority,
  messageOf,
  type PostgresOwner,
  poll,
  runAsPostgres,
  sendSignal,
  socketDirectorySetting,
  watchCheckpoint,
} from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import pg from "pg";
import { commandWord } from "./archive-command.ts";
import { type Limits, limitsIn } from "./control-file.ts";
import { EraCrossing } from "./era-crossing.ts";
import { backupErrors } from "./error-codes.ts";
import { defaultSegmentBytes, segmentNumber } from "./wal-archive.ts";

/** `timeline`: the target is in the history of the era that has written this timeline. Default: the target decides. */
export type ReplayTarget = { readonly timeline?: number | undefined } & (
  | { readonly kind: "standby" } // To the end of the archive, and no further decision: the node will follow a leader.
  | { readonly kind: "latest" }
  | { readonly kind: "time"; readonly time: string }
  | { readonly kind: "lsn"; readonly lsn: string }
  | { readonly kind: "name"; readonly name: string }
);

export type ReplayOptions = {
  readonly binDir: string;
  readonly data: string;
  readonly owner: PostgresOwner;
  readonly osUser: string;
  /** Text of the restore_command script (see getScript). */
  readonly getScript: string;
  readonly timeline: number;
  /** The names of the history files in the archive. Needed if an era begins between the data and `timeline`. */
  readonly histories?: readonly string[];
  readonly target: ReplayTarget;
  /** The end of the last segment in the archive. */
  readonly endLsn: bigint;
  /** Where new tablespaces go. Unset: to the places that the WAL names, as on a follower. */
  readonly tablespaces?: string | undefined;
  readonly logFile: string;
  readonly signal: AbortSignal;
  readonly niceness?: number | undefined;
  readonly onProgress?: (lsn: string) => void;
  /** Segments after this one are taken for missing. */
  readonly noLaterThan?: string | undefined;
  /** At the end, also after a failure. */
  readonly onLastFetched?: ((segment: string | undefined) => void) | undefined;
};

const port = 5432;
const scriptName = "pgbackrest-archive-get";
/** The names of the files that Postgres has got from the archive. */
const fetchedName = "fetched";
const logEndBytes = 16_384;
const pollIntervalMs = 100;
/** A replay takes as long as it advances. One record may copy a whole database. */
const stallTimeoutMs = 6 * 3_600_000;
const fetchEndMs = 5_000;
/** Of time in which the last checkpoint writes nothing. */
const stopTimeoutMs = 600_000;
const controlTimeoutMs = 60_000;

/** A restore runs beside a node, or on a smaller machine than the backup's. */
export const modestMemory = { shared_buffers: "256MB", huge_pages: "off" } as const;

/** Everything that was in the backup and must not work here. */
export const isolatedSettings: Readonly<Record<string, string>> = {
  ...modestMemory,
  listen_addresses: "",
  port: String(port),
  shared_preload_libraries: "quorate",
  // A check creates the extension amcheck. Triggers on that may need a library that isn't loaded, as pgaudit's do.
  event_triggers: "off",
  "quorate.restoring": "on",
  archive_mode: "off",
  archive_command: "",
  primary_conninfo: "",
  primary_slot_name: "",
  sync_replication_slots: "off",
  // A subscription would use the original's slot, and take its changes away.
  max_logical_replication_workers: "0",
  hot_standby: "on",
  fsync: "off",
  full_page_writes: "on",
  wal_level: "logical",
  restart_after_crash: "off",
  synchronous_standby_names: "",
  logging_collector: "off",
  log_destination: "stderr",
  log_min_messages: "warning",
  lc_messages: "C",
  external_pid_file: "",
  ssl: "off",
  // A standby that lacks a segment waits this long. `positionSql` sees that wait.
  wal_retrieve_retry_interval: "1h",
  recovery_end_command: "",
  archive_cleanup_command: "",
};

export const targetNames = [
  "recovery_target",
  "recovery_target_xid",
  "recovery_target_time",
  "recovery_target_lsn",
  "recovery_target_name",
] as const;

/** In this order: Postgres takes even an empty target behind another one for a second target. */
export function targetSettings(target: ReplayTarget, timeline: number): Record<string, string> {
  const base = {
    recovery_target_timeline: String(timeline),
    recovery_target_action: "promote",
    // A record that begins at an LSN comes after that position.
    recovery_target_inclusive: target.kind === "lsn" ? "off" : "on",
  };
  const only = (name: (typeof targetNames)[number] | null, value: string): Record<string, string> => ({
    ...base,
    ...Object.fromEntries(targetNames.filter((each) => each !== name).map((each) => [each, ""])),
    ...(name === null ? {} : { [name]: value }),
  });
  switch (target.kind) {
    case "standby":
    case "latest":
      return only(null, "");
    case "time":
      return only("recovery_target_time", target.time);
    case "lsn":
      return only("recovery_target_lsn", target.lsn);
    case "name":
      return only("recovery_target_name", target.name);
  }
}

/** A Postgres that replays; `work` may use it once it is where it should be. */
export async function replayArchive(
  options: ReplayOptions,
  work: (client: ReplayClient) => Promise<void> = async () => undefined,
): Promise<void> {
  const { data, owner } = options;
  const scratch = `${data}.replay`;
  await makePrivate(scratch, owner);
  const script = path.join(scratch, scriptName);
  await writeFile(script, options.getScript, { mode: 0o755 });
  await chmod(script, 0o755);
  const hbaFile = path.join(scratch, "pg_hba.conf");
  await writeFile(hbaFile, "local all all trust\n", { mode: 0o644 });
  try {
    await replayWithinLimits(options, scratch, work);
  } finally {
    await endFetches(data, scratch);
    options.onLastFetched?.(fetchedSegments(scratch).at(-1));
    await setSignalFile(options, undefined);
    rmSync(scratch, { recursive: true, force: true, maxRetries: 5 });
  }
}

async function setSignalFile(
  { data, owner }: ReplayOptions,
  mode: "standby" | "recovery" | undefined,
): Promise<void> {
  for (const file of ["standby.signal", "recovery.signal"]) {
    await rm(path.join(data, file), { force: true });
  }
  if (mode !== undefined) {
    const file = path.join(data, `${mode}.signal`);
    await writeFile(file, "", { mode: 0o600 });
    await (owner && chown(file, owner.uid, owner.gid));
  }
}

/**
 * Those that fetch ahead have left Postgres, and would make the directory again. Any pgBackRest may hang in its handler
 * of the signal that Postgres sends when it stops. They have their own process groups, so their arguments tell whose they are.
 */
async function endFetches(data: string, scratch: string): Promise<void> {
  const marks = [`--spool-path=${path.join(scratch, "spool")}`, `--lock-path=${path.join(scratch, "lock")}`];
  const isOurs = (args: readonly string[]): boolean =>
    marks.some((mark) => args.includes(mark)) ||
    (args[0] === "/bin/sh" && args[1] === path.join(scratch, scriptName)) ||
    (args.includes(`--pg1-path=${data}`) && args.includes("archive-get"));
  const areGone = async (): Promise<boolean> => {
    let found = false;
    for (const pid of (await readdir("/proc")).filter((name) => /^\d+$/.test(name))) {
      const args = await readFile(`/proc/${pid}/cmdline`, "utf8").catch(() => "");
      if (isOurs(args.split("\0"))) {
        found = true;
        sendSignal(Number(pid), "SIGKILL");
      }
    }
    return !found;
  };
  // One that hangs in the kernel does nothing more.
  await poll(areGone, { what: "fetches to end", timeoutMs: fetchEndMs }).catch(() => undefined);
}

/**
 * Postgres stops replaying where the leader's limits rise above its own, and notes the new ones in pg_control. It is
 * then started again with those. Limits only rise here, so this ends.
 */
async function replayWithinLimits(
  options: ReplayOptions,
  scratch: string,
  work: (client: ReplayClient) => Promise<void>,
): Promise<void> {
  const client = replayClient(scratch);
  const staysStandby = options.target.kind === "standby";
  const replay = {
    histories: [],
    ...options,
    scratch,
    staysStandby,
    restoreCommand: restoreCommand(options, scratch),
  };
  let control = await controlData(options);
  let limits = raisedLimits(control, {});
  for (;;) {
    const crossing = await EraCrossing.prepare(replay, control);
    await setSignalFile(options, staysStandby || crossing !== undefined ? "standby" : "recovery");
    const server = start(options, scratch, {
      ...limits,
      ...(!crossing && { restore_command: replay.restoreCommand }),
    });
    try {
      const stopped = await reachEnd(options, server, client, crossing);
      if (stopped === null) {
        checkComplete(options, scratch, crossing && (await positionOf(client))?.["bytes"]);
        await work(client);
        await server.stop("SIGINT");
        return;
      }
      await server.stop("SIGINT");
      control = await controlData(options);
      const raised = raisedLimits(control, limits);
      if (isDeepStrictEqual(raised, limits)) {
        throw backupErrors.error("replay_failed", `replaying the archive: ${stopped}`);
      }
      limits = raised;
    } finally {
      await server.stop("SIGQUIT");
      await crossing?.end();
    }
  }
}

async function controlData({ binDir, data, osUser }: ReplayOptions): Promise<string> {
  const options = { cwd: "/", env: { LC_ALL: "C" }, timeoutMs: controlTimeoutMs };
  return (await runAsPostgres(path.join(binDir, "pg_controldata"), ["-D", data], options, osUser)).stdout;
}

const raisedLimits = (control: string, atLeast: Limits): Limits =>
  Object.fromEntries(
    Object.entries(limitsIn(control)).map(([name, value]) => [name, Math.max(value, atLeast[name] ?? 0)]),
  );

async function makePrivate(directory: string, owner: PostgresOwner): Promise<void> {
  await rm(directory, { recursive: true, force: true });
  await mkdir(directory, { mode: 0o700 });
  if (owner !== undefined) {
    await chown(directory, owner.uid, owner.gid);
  }
}

type ReplayServer = {
  readonly problem: () => string | null;
  readonly send: (signal: NodeJS.Signals) => void;
  readonly stop: (signal: NodeJS.Signals) => Promise<void>;
};

/** A guard in front of restore_command. It ignores the timeline in a name, and lets history files pass. */
const onlyUpTo = (segment: string | undefined): string =>
  segment === undefined ? "" : `file=%f && [ ! "\${file#????????}" \\> ${segment.slice(8)} ] && `;

const restoreCommand = ({ noLaterThan }: ReplayOptions, scratch: string): string =>
  `${onlyUpTo(noLaterThan)}${commandWord(path.join(scratch, scriptName))} %f %p && echo %f >> ${commandWord(path.join(scratch, fetchedName))}`;

function start(
  options: ReplayOptions,
  scratch: string,
  more: Readonly<Record<string, string | number>>,
): ReplayServer {
  const { binDir, data, logFile, osUser, target, timeline } = options;
  const settings = {
    ...isolatedSettings,
    ...more,
    ...targetSettings(target, timeline),
    unix_socket_directories: socketDirectorySetting(scratch),
    "quorate.restoring_tablespaces": options.tablespaces ?? "",
    data_directory: path.resolve(data),
    hba_file: path.join(scratch, "pg_hba.conf"),
  };
  const args = [
    "-D",
    data,
    ...Object.entries(settings).flatMap(([name, value]) => ["-c", `${name}=${value}`]),
  ];
  mkdirSync(path.dirname(logFile), { recursive: true });
  const log = openSync(logFile, "w");
  const child: ChildProcess = spawn(
    path.join(binDir, "postgres"),
    args,
    asPostgres({ stdio: ["ignore", log, log], cwd: scratch, env: cleanEnvironment() }, osUser),
  );
  closeSync(log);
  lowerPriority(child.pid, options.niceness);
  let ended: string | null = null;
  const exited = new Promise<void>((resolve) => {
    child.once("error", (error) => {
      ended = error.message;
      resolve();
    });
    child.once("exit", (code, signal) => {
      ended ??=
        code === 0 ? "it ended" : `it ended with ${signal ?? `exit code ${code}`}: ${lastWords(logFile)}`;
      resolve();
    });
  });
  return {
    problem: () => ended,
    send: (signal) => void child.kill(signal),
    stop: async (signal) => {
      if (ended !== null) {
        return;
      }
      child.kill(signal);
      const advances = child.pid === undefined ? undefined : watchCheckpoint(child.pid);
      const late = setTimeout(
        () => (advances?.() === true ? late.refresh() : child.kill("SIGKILL")),
        stopTimeoutMs,
      );
      await exited.finally(() => clearTimeout(late));
    },
  };
}

/** The server's own reason, without the lines around it. */
function lastWords(logFile: string): string {
  return reasonIn(readFileSync(logFile, "utf8"));
}

/** That we asked before it could answer is no reason for anything. Pure. */
export function reasonIn(log: string): string {
  const lines = log.trimEnd().split("\n");
  const reasons = lines.filter(
    (line) =>
      /\b(FATAL|PANIC|ERROR|DETAIL|HINT):/.test(line) &&
      !/the database system is (?:starting up|shutting down|not (?:yet )?accepting connections)|Consistent recovery state has not been yet reached|Recovery snapshot is not yet ready|Hot standby mode is disabled/.test(
        line,
      ),
  );
  return (reasons.length > 0 ? reasons.slice(-3) : lines.slice(-3))
    .map((line) => line.replace(/^.*?(FATAL|PANIC|ERROR|DETAIL|HINT): +/, ""))
    .join("; ");
}

/** The replaying server, on its private socket. */
export type ReplayClient = LocalServer & {
  query(sql: string, database?: string): Promise<Record<string, unknown>[]>;
};

function replayClient(socketDirectory: string): ReplayClient {
  const server = { socketDirectory, port };
  // Statements take as long as they take: amcheck of a large table, for instance.
  const query = (sql: string, database = "postgres") =>
    localQuery(server, sql, { database, statementTimeoutMs: 0, options: ownSession });
  return { ...server, query };
}

/** In the order of the log. */
function fetchedSegments(scratch: string): string[] {
  const names = readFileSync(path.join(scratch, fetchedName), { encoding: "utf8", flag: "a+" });
  return [...(names.match(/^[0-9A-F]{24}$/gm) ?? [])].sort((a, b) =>
    a.slice(8) < b.slice(8) ? -1 : Number(a.slice(8) > b.slice(8)),
  );
}

/**
 * To Postgres, the first segment that it can't get is the end of the archive. `replayed`: its position, if it may have
 * taken the last segment from pg_wal, where an earlier replay has left it.
 */
function checkComplete({ target, endLsn }: ReplayOptions, scratch: string, replayed: unknown): void {
  if (target.kind !== "latest" && target.kind !== "standby") {
    return;
  }
  const fetched = fetchedSegments(scratch);
  const endOf = (name: string): bigint =>
    (segmentNumber(name, defaultSegmentBytes) + 1n) * BigInt(defaultSegmentBytes);
  const isInLast = typeof replayed === "string" && BigInt(replayed) > endLsn - BigInt(defaultSegmentBytes);
  if (!isInLast && !fetched.some((name) => endOf(name) >= endLsn)) {
    throw backupErrors.error(
      "replay_failed",
      `replaying the archive: it ends with segment ${fetched.at(-1)}, but the repository lists later ones: run "quorate backup verify"`,
    );
  }
}

/** `starved`: a record that crosses into a segment that isn't archived yet keeps a standby from the very end. */
const positionSql = `
  select pg_is_in_recovery() as recovering, lsn::text, (lsn - '0/0')::text as bytes,
    case when pg_is_in_recovery() then pg_is_wal_replay_paused() end as paused,
    exists (select from pg_stat_activity where wait_event = 'RecoveryRetrieveRetryInterval') as starved
  from coalesce(pg_last_wal_replay_lsn(), pg_current_wal_lsn()) as lsn`;

/** Undefined: the server is starting or ending, or replay has cancelled the query. Other refusals would last. */
async function positionOf(client: ReplayClient): Promise<Record<string, unknown> | undefined> {
  try {
    return (await client.query(positionSql))[0];
  } catch (error) {
    if (error instanceof pg.DatabaseError && !/^(57|40)/.test(error.code ?? "")) {
      throw backupErrors.error("replay_failed", `replaying the archive: ${messageOf(error)}`);
    }
    return undefined;
  }
}

async function waitsForWal(logFile: string, since: number): Promise<boolean> {
  const start = Math.max(since, statSync(logFile).size - logEndBytes);
  return (await text(createReadStream(logFile, { start }))).includes("waiting for WAL to become available");
}

/** Returns null at the end. Otherwise it returns why the replay has stopped. */
async function reachEnd(
  options: ReplayOptions,
  server: ReplayServer,
  client: ReplayClient,
  crossing: EraCrossing | undefined,
): Promise<string | null> {
  const { signal, target, endLsn, onProgress } = options;
  // Until the server opens, only the segments that it fetches show that it advances.
  const fetched = path.join(client.socketDirectory, fetchedName);
  let last = { place: "", atMs: performance.now() };
  const end = await poll<string | true>(
    async () => {
      signal.throwIfAborted();
      const problem = server.problem();
      if (problem !== null) {
        return problem;
      }
      await crossing?.advance(server.send);
      const fetchesSince = crossing === undefined ? 0 : crossing.fetchesSince;
      const row = await positionOf(client);
      const place = `${row?.["lsn"]} ${statSync(fetched, { throwIfNoEntry: false })?.size}`;
      if (place !== last.place) {
        last = { place, atMs: performance.now() };
      } else if (performance.now() - last.atMs > stallTimeoutMs) {
        return `it has not advanced for ${stallTimeoutMs / 3_600_000} hours`;
      }
      if (row === undefined) {
        // A transaction with many subtransactions keeps a standby closed until its end has been replayed.
        const closed =
          target.kind === "standby" &&
          fetchesSince !== undefined &&
          (await waitsForWal(options.logFile, fetchesSince)) &&
          (await positionOf(client)) === undefined;
        return closed && server.problem() === null ? "it has ended before the server could open" : undefined;
      }
      if (row["paused"] === true) {
        return `it has paused: ${lastWords(options.logFile)}`;
      }
      onProgress?.(String(row["lsn"]));
      return target.kind === "standby"
        ? BigInt(String(row["bytes"])) >= endLsn || (row["starved"] === true && fetchesSince !== undefined)
        : row["recovering"] === false;
    },
    { what: "the archive to be replayed", timeoutMs: Number.POSITIVE_INFINITY, intervalMs: pollIntervalMs },
  );
  return end === true ? null : end;
}
