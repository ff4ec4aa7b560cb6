/** The pieces of work: a backup, a restore test, a verification. Each ends with an outcome, never with an exception. */
import { join } from "node:path";
import { libpqHost, messageOf, type PostgresOwner, run } from "@quorate/common";
import type { BackupConfig, BackupType } from "@quorate/config/backup-config.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ReplayClient } from "./archive-replay.ts";
import type { BackupFailure } from "./backup-failures.ts";
import { ownSession } from "./local-sql.ts";
import { BackupError, backgroundNiceness, type Pgbackrest } from "./pgbackrest.ts";
import { type BackupPaths, otherNodeOptions, type RemotePostgres } from "./pgbackrest-conf.ts";
import { parsePercent } from "./restore-data.ts";
import { testRestore } from "./restore-test.ts";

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

/** `reason`: why it is made now, for the log. */
export type WantedBackup = { readonly type: BackupType; readonly reason: string };

export type Outcome = {
  readonly run: {
    readonly at: string;
    readonly began: string;
    readonly ok: boolean;
    readonly what: string;
    readonly message: string;
  };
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

async function attempt(what: string, work: () => Promise<string>): Promise<Outcome> {
  const startedMs = performance.now();
  const began = new Date().toISOString();
  try {
    const message = await work();
    const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
    return {
      run: { at: new Date().toISOString(), began, ok: true, what, message: `${message} (${seconds} s)` },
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

/** `other`: the leader, or a follower if this is the leader; "self": only this one, which leads. */
export function runBackup(
  work: BackupWork,
  wanted: WantedBackup,
  other: RemotePostgres | "self",
): Promise<Outcome> {
  return attempt(`${wanted.type} backup`, async () => {
    const place = other === "self" ? [] : otherNodeOptions(work.paths, other);
    await work.pgbackrest.command(
      "making a backup",
      [...place, `--type=${wanted.type}`, "--log-level-console=detail", "backup"],
      {
        signal: work.signal,
        niceness: backgroundNiceness,
        onOutput: (chunk) => {
          const percent = parsePercent(chunk);
          if (percent !== null) {
            work.onPercent(percent);
          }
        },
      },
    );
    return `${wanted.type} backup made: ${wanted.reason}`;
  });
}

export function runVerify(work: BackupWork): Promise<Outcome> {
  return attempt("verify", async () => {
    const { stdout } = await work.pgbackrest.command(
      "verifying the repository",
      ["--output=text", "--verbose", "verify"],
      { signal: work.signal, niceness: backgroundNiceness },
    );
    return judgeVerify(stdout);
  });
}

/** pgBackRest's report as one line; throws when something is wrong with the repository. */
export function judgeVerify(report: string): string {
  const count = (pattern: RegExp): number =>
    [...report.matchAll(pattern)].reduce((sum, match) => sum + Number(match[1]), 0);
  const bad = [
    ...report.matchAll(
      /^.*\b(?:status: (?!valid|ok)\S+|missing: [1-9]|checksum invalid: [1-9]|size invalid: [1-9]|other: [1-9]).*$/gm,
    ),
  ];
  const sizes = `${count(/total WAL checked: (\d+)/g)} WAL segments, ${count(/total files checked: (\d+)/g)} files`;
  const failed = /^status: error/m.test(report) || bad.length > 0;
  if (!failed) {
    return `${sizes}: all checksums are right`;
  }
  throw new BackupError(
    {
      code: "verify_failed",
      message: `${bad.map(([line]) => line.trim()).join("; ") || report.trim()}`,
      todo: "make a new full backup and check the disk of the repository",
    },
    "verifying the repository",
  );
}

/** A function in an index may never return. */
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
      timeoutMs: checkTimeoutMs,
      ...(owner === undefined ? {} : { user: owner }),
    },
  );
}

export function runRestoreTest(work: BackupWork): Promise<Outcome> {
  return attempt("restore test", () =>
    testRestore(work, async (client, signal) => {
      await rollBackPrepared(client);
      await checkContents(work.config.postgres.binDir, client, work.owner, signal);
    }),
  );
}
