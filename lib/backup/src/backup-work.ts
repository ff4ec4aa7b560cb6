/** The pieces of work: a backup, a restore test, a verification. Each ends with an outcome, never with an exception. */
import { join } from "node:path";
import { libpqHost, messageOf, type PostgresOwner, run } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { versionOfPrograms } from "@quorate/common/postgres/newer-minor.ts";
import type { BackupConfig, BackupType } from "@quorate/config/backup-config.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ReplayClient } from "./archive-replay.ts";
import type { BackupFailure } from "./backup-failures.ts";
import { noteOptions } from "./backup-notes.ts";
import { damageFailure, nameBadFiles, PageWarnings } from "./bad-pages.ts";
import { expireBackups } from "./expiry.ts";
import { labelShortfall, zoneAhead } from "./label-order.ts";
import { BackupError, backgroundNiceness, type Pgbackrest } from "./pgbackrest.ts";
import { type BackupPaths, otherNodeOptions, type RemotePostgres } from "./pgbackrest-conf.ts";
import type { Backup } from "./repository-info.ts";
import { Restartpoints } from "./restartpoints.ts";
import { parsePercent } from "./restore-data.ts";
import { testRestore } from "./restore-test.ts";
import { damagedAttempts, typeToMake } from "./retention.ts";
import { verifyScheduled, verifyWhole } from "./verification.ts";

export type BackupWork = {
  readonly pgbackrest: Pgbackrest;
  readonly config: SidecarConfig & { readonly backup: BackupConfig };
  readonly stanza: string;
  readonly paths: BackupPaths;
  readonly nodePaths: NodePaths;
  readonly owner: PostgresOwner;
  readonly signal: AbortSignal;
  readonly onPercent: (percent: number) => void;
};

export { judgeVerify } from "./verification.ts";

export type WantedBackup = {
  readonly type: BackupType;
  /** Why it is made now, for the log. */
  readonly reason: string;
  /** The node whose files are copied. Default: this one. */
  readonly from?: string;
  /** The leader's files are copied, although a follower takes part. */
  readonly fromLeader?: boolean;
};

export type Outcome = {
  readonly run: {
    readonly at: string;
    readonly began: string;
    readonly ok: boolean;
    readonly what: string;
    readonly message: string;
  };
  /** The message of a success without its reason and duration, for which an event has fields of its own. */
  readonly result?: string;
  readonly problem: BackupFailure | null;
  /** Nothing is wrong, it is only too early: another backup runs, or the leader is new. */
  readonly retry: boolean;
};

const keptCharacters = 2_000;

/** It goes into every status of the node. In a restore test, a function in an index chooses the words. */
const shortened = (text: string): string =>
  text.length > 2 * keptCharacters
    ? `${text.slice(0, keptCharacters)} ... ${text.slice(-keptCharacters)}`
    : text;

function failureOf(error: unknown): BackupFailure {
  if (error instanceof BackupError) {
    return { ...error.failure, message: shortened(error.failure.message) };
  }
  return { code: "backup_failed", message: shortened(messageOf(error)), todo: "read the sidecar's log" };
}

type Success = { readonly result: string; readonly withReason?: string };

async function attempt(what: string, work: () => Promise<Success>): Promise<Outcome> {
  const startedMs = performance.now();
  const began = new Date().toISOString();
  try {
    const { result, withReason = result } = await work();
    const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
    return {
      run: { at: new Date().toISOString(), began, ok: true, what, message: `${withReason} (${seconds} s)` },
      result,
      problem: null,
      retry: false,
    };
  } catch (error) {
    const problem = failureOf(error);
    const tooEarly = /does not match pg_control timeline|unable to find primary/.test(problem.message);
    return {
      run: { at: new Date().toISOString(), began, ok: false, what, message: problem.message },
      problem,
      retry: problem.code === "backup_running" || tooEarly,
    };
  }
}

/** What the log of a backup says last is enough for a failure's message. */
const logEndBytes = 1 << 20;

const ownServer = ({ nodePaths, config }: BackupWork): LocalServer => ({
  socketDirectory: nodePaths.run,
  port: config.ports.postgres,
});

async function backupsIn({ pgbackrest }: BackupWork): Promise<readonly Backup[]> {
  const info = await pgbackrest.info();
  return info.kind === "ok" ? info.backups : [];
}

/** Into the repository, where every node sees it. If that fails, the backup is known to be damaged all the same. */
async function noteBadFiles(work: BackupWork, backup: Backup, warnings: PageWarnings): Promise<Backup> {
  const { pgbackrest, signal } = work;
  const paths = await pgbackrest.damagedFiles(backup.label).catch(() => []);
  const badFiles = await nameBadFiles(ownServer(work), paths, warnings.pages);
  await pgbackrest
    .command("noting the damage", [`--set=${backup.label}`, ...noteOptions({ badFiles }), "annotate"], {
      signal,
    })
    .catch(() => undefined);
  return { ...backup, badFiles };
}

/** pgBackRest writes the names of databases into a manifest without escaping them, so a line break spoils it. */
const badNamesSql =
  "select datname::text as name from pg_database where strpos(datname, chr(10)) > 0 order by 1";

/** Loads a new backup's manifest. If that fails, the backup is noted as broken, so that no restore chooses it. */
async function readBack(work: BackupWork, backup: Backup): Promise<Backup> {
  const { pgbackrest, signal } = work;
  const load = () => pgbackrest.manifestFault(backup.label);
  // A sound backup must not be given up for one request that has failed.
  const fault = await load().catch(load).catch(messageOf);
  if (fault === null) {
    return backup;
  }
  signal.throwIfAborted();
  const rows = await localQuery(ownServer(work), badNamesSql, { options: ownSession }).catch(() => []);
  const names = rows.map(({ name }) => JSON.stringify(name)).join(" and ");
  const broken = shortened(
    names === ""
      ? `its manifest can't be read (${fault.replace(/\s+/g, " ")})`
      : `pgBackRest can't read a manifest with a line break in a name, so rename the database ${names}`,
  );
  await pgbackrest.command(
    "noting an unreadable backup",
    [`--set=${backup.label}`, ...noteOptions({ broken }), "annotate"],
    { signal },
  );
  return { ...backup, damaged: true, broken };
}

/** Words for the outcome. Throws BackupError. */
async function expireAfter(work: BackupWork, { label }: Backup): Promise<string> {
  const unknown = await work.pgbackrest.versionFailure();
  if (unknown !== null) {
    return `; ${unknown.message}`;
  }
  try {
    const { length } = await expireBackups(work, label);
    return length === 0 ? "" : `; ${length} expired`;
  } catch (error) {
    const { code, message, todo } = failureOf(error);
    // The backup that holds the lock will do it.
    if (code === "backup_running") {
      return "";
    }
    const words = `backup ${label} was made, but old ones could not be removed: ${message}`;
    throw new BackupError({ code: "expiry_failed", message: words, todo }, "removing old backups");
  }
}

/**
 * How long a backup waits for a follower's replay, and for its WAL to be archived. pgBackRest doesn't look whether they
 * advance. A small backup is soon made again, but hours of work must not be lost to a backlog of some minutes.
 */
export function archiveWaitSeconds(earlier: readonly Pick<Backup, "databaseBytes">[]): number {
  const bytes = earlier.reduce((most, { databaseBytes }) => Math.max(most, databaseBytes), 0);
  return Math.min(3_600, Math.max(60, Math.ceil(bytes / (32 * 2 ** 20))));
}

/** Runs `pgbackrest backup`, a second time if its label would not be the latest (label-order.ts). */
async function backUpInOrder(
  work: BackupWork,
  what: string,
  options: readonly string[],
  warnings: PageWarnings,
  restartpoints: Restartpoints,
): Promise<void> {
  let outputEnd = "";
  const backUp = (env: Record<string, string>) =>
    work.pgbackrest.command(what, [...options, "--log-level-console=detail", "backup"], {
      env,
      signal: work.signal,
      niceness: backgroundNiceness,
      maxOutputBytes: logEndBytes,
      onOutput: (chunk) => {
        outputEnd = (outputEnd + chunk).slice(-keptCharacters);
        warnings.read(chunk);
        restartpoints.follow(outputEnd);
        const percent = parsePercent(chunk);
        if (percent !== null) {
          work.onPercent(percent);
        }
      },
    });
  await backUp({}).catch(async (error: unknown) => {
    const shortfall = labelShortfall(outputEnd);
    if (shortfall === undefined) {
      throw error;
    }
    const localOffset = -60 * new Date().getTimezoneOffset();
    await backUp({ TZ: await zoneAhead(work.paths.root, localOffset + shortfall) });
  });
}

/**
 * Makes a backup, accepts it or not, and removes what it replaces.
 * `other`: the leader, or a follower if this is the leader; "self": only this one, which leads.
 * `checkpointOn` runs CHECKPOINT on another node, which is needed if that is a follower that lags.
 */
export function runBackup(
  work: BackupWork,
  wanted: WantedBackup,
  other: RemotePostgres | "self",
  checkpointOn?: (node: string) => Promise<unknown>,
): Promise<Outcome> {
  return attempt(`${wanted.type} backup`, async () => {
    const what = "making a backup";
    const before = await backupsIn(work);
    const type = typeToMake(wanted.type, before);
    const node = wanted.from ?? work.config.node.id;
    const damagedBefore = damagedAttempts(before);
    const postgres = await versionOfPrograms(work.config.postgres.binDir);
    const notes = noteOptions({
      node,
      ...(postgres && { postgres }),
      ...(damagedBefore.length === 0 ? {} : { damagedBefore }),
    });
    const place = other === "self" ? [] : otherNodeOptions(work.paths, other, wanted.fromLeader);
    const wait = `--archive-timeout=${archiveWaitSeconds(before)}`;
    const warnings = new PageWarnings();
    const restartpoints = new Restartpoints(async () =>
      node === work.config.node.id ? localQuery(ownServer(work), "checkpoint") : checkpointOn?.(node),
    );
    const options = [...place, ...notes, wait, `--type=${type}`];
    await backUpInOrder(work, what, options, warnings, restartpoints).finally(() => restartpoints.stop());
    const known = new Set(before.map(({ label }) => label));
    const made = (await backupsIn(work)).findLast((each) => !known.has(each.label) && each.node === node);
    if (made === undefined) {
      throw new Error("pgBackRest has ended well, but the repository doesn't list the backup");
    }
    const judged = made.damaged ? await noteBadFiles(work, made, warnings) : await readBack(work, made);
    if (judged.damaged) {
      // The damage is what somebody must hear of. The next backup tries to expire again.
      await expireAfter(work, made).catch(() => undefined);
      throw new BackupError(damageFailure(judged), what);
    }
    const expired = await expireAfter(work, made);
    const read = (await backupsIn(work)).find(({ label }) => label === made.label);
    if (read?.damaged === true) {
      throw new BackupError(damageFailure(read), what);
    }
    return {
      result: `${type} backup made from ${node}${expired}`,
      withReason: `${type} backup made: ${wanted.reason}${expired}`,
    };
  });
}

/** All of the repository. */
export function runVerify(work: BackupWork): Promise<Outcome> {
  return attempt("verify", async () => ({ result: await verifyWhole(work) }));
}

/** What is new, and from time to time all. */
export function runScheduledVerify(work: BackupWork, nowMs: number): Promise<Outcome> {
  return attempt("verify", async () => ({ result: await verifyScheduled(work, nowMs) }));
}

/** For one table. A function in an index may never return. */
const checkTimeoutMs = 24 * 3_600_000;

/** In a copy, nobody ends prepared transactions, so their locks would block the check. */
export async function rollBackPrepared(client: ReplayClient): Promise<void> {
  for (const { gid, database } of await client.query(
    "select quote_literal(gid) as gid, database from pg_prepared_xacts",
  )) {
    await client.query(`rollback prepared ${gid}`, String(database));
  }
}

/** amcheck of every table and B-tree, heap contents against the indexes. */
export async function checkContents(
  binDir: string,
  client: ReplayClient,
  owner: PostgresOwner,
  signal: AbortSignal,
): Promise<void> {
  await run(
    join(binDir, "pg_amcheck"),
    [
      `--host=${libpqHost(client.socketDirectory)}`,
      `--port=${client.port}`,
      "--username=postgres",
      "--all",
      "--install-missing",
      "--heapallindexed",
      "--no-password",
    ],
    {
      signal,
      niceness: backgroundNiceness,
      cwd: "/",
      env: { PGOPTIONS: `${ownSession} -c lock_timeout=1min` },
      idleTimeoutMs: checkTimeoutMs,
      maxOutputBytes: logEndBytes,
      ...(owner === undefined ? {} : { user: owner }),
    },
  );
}

export function runRestoreTest(work: BackupWork): Promise<Outcome> {
  return attempt("restore test", async () => ({
    result: await testRestore(work, async (client, signal) => {
      await rollBackPrepared(client);
      await checkContents(work.config.postgres.binDir, client, work.owner, signal);
    }),
  }));
}
