/** Does replay advance, and if not, why? */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { type Limits, limitNames, limitsOf } from "@quorate/backup/control-file.ts";
import { messageOf, readLog } from "@quorate/common";
import { formatLsn, noLsn, replayDelayOf } from "@quorate/consensus";
import type { Facts, Failure } from "./probe.ts";
import { stallMs } from "./stall.ts";

type Recovery = {
  readonly isPaused: boolean;
  /** The wait event of the startup process. */
  readonly waitsFor: string | null;
  readonly delayMs: number;
  /** This is the oldest transaction of a client, which is probably the one in the way. */
  readonly oldest: string | null;
};

const recoverySql = `select
  case when pg_is_in_recovery() then pg_get_wal_replay_pause_state() <> 'not paused' else false end as "isPaused",
  (select concat_ws('/', wait_event_type, wait_event) from pg_stat_activity where backend_type = 'startup') as "waitsFor",
  (select setting::int from pg_settings where name = 'recovery_min_apply_delay') as "delayMs",
  (select format('%s (%s in database %s)', pid, usename, datname) from pg_stat_activity
    where backend_type = 'client backend' and pid <> pg_backend_pid() and xact_start is not null
    order by xact_start limit 1) as oldest,
  pg_current_logfile() as "logFile"`;

async function readRecovery({ sql, watch, paths }: Facts): Promise<Recovery> {
  const [row] = await sql<Recovery & { logFile: string | null }>(recoverySql);
  if (row === undefined) {
    throw new Error("Postgres says nothing about its recovery");
  }
  if (row.logFile !== null) {
    watch(row.logFile.startsWith("/") ? row.logFile : join(paths.data, row.logFile));
  }
  return row;
}

export function limitsBelow(own: Limits, needed: Limits): string[] {
  return limitNames
    .filter((name) => Number(own[name]) < Number(needed[name]))
    .map(
      (name) =>
        `${name} = ${own[name]} is a lower setting than on the primary server, where its value was ${needed[name]}`,
    );
}

/** Replay writes the leader's values to pg_control, and pauses if one is too high. So only a paused one can have any. */
async function readLowLimits({ once, sql, paths }: Facts): Promise<string[]> {
  if (!(await once(readRecovery)).isPaused) {
    return [];
  }
  const rows = await sql<{ name: string; value: number }>(
    "select name, setting::int as value from pg_settings where name = any ($1)",
    [limitNames],
  );
  const needed = limitsOf(await readFile(join(paths.data, "global", "pg_control")));
  return limitsBelow(Object.fromEntries(rows.map(({ name, value }) => [name, value])), needed);
}

const restartFor = (node: string): string =>
  `It restarts with the leader's values by itself. If it doesn't: "quorate node restart ${node}". Don't resume replay: that ends its Postgres.`;

export async function limits({ once, status }: Facts): Promise<Failure | null> {
  const low = await once(readLowLimits);
  return low.length === 0 ? null : { reason: low.join("; "), mend: restartFor(status.node) };
}

export async function replayDelay({ once, status }: Facts): Promise<Failure | null> {
  const { delayMs } = await once(readRecovery);
  return !status.inRecovery || delayMs < stallMs || replayDelayOf(status) > 0
    ? null
    : {
        reason: `recovery_min_apply_delay keeps its data ${Math.round(delayMs / 1_000)} s behind`,
        mend: `Run "quorate cluster set --unset recovery_min_apply_delay", or remove it from postgresql.auto.conf on ${status.node}, and run there as the superuser: SELECT pg_reload_conf();`,
      };
}

/** Matches the messages with which the WAL reader rejects a record. */
const badRecord =
  /LOG: {2}((?:incorrect resource manager data checksum|invalid (?:record|magic|info|contrecord|resource manager)|record with |unexpected pageaddr|there is no contrecord|contrecord is requested|out-of-sequence timeline).{0,200})/;

/**
 * Postgres logs such a message once at the end of the WAL whenever it starts. Only damage makes it repeat the
 * message.
 */
export function damagedRecordIn(lines: readonly string[]): string | undefined {
  const found = lines.slice(-60).flatMap((line) => badRecord.exec(line)?.[1] ?? []);
  return found.length > 1 && found.at(-1) === found.at(-2) ? found.at(-1) : undefined;
}

export function whyStalled(
  node: string,
  at: string,
  { waitsFor, oldest }: Pick<Recovery, "waitsFor" | "oldest">,
  damage: string | undefined,
): Failure {
  const stands = `replay stands still at ${at}`;
  if (/^(Lock\/|BufferPin|IPC\/RecoveryConflict)/.test(waitsFor ?? "")) {
    const pid = oldest?.split(" ")[0] ?? "PID";
    return {
      reason: `${stands}: a query is in its way (${waitsFor})${oldest === null ? "" : `, probably process ${oldest}`}`,
      mend: `As the superuser on ${node}: SELECT pg_terminate_backend(${pid}); or lower max_standby_streaming_delay.`,
      // An election cancels such queries.
      stops: ["read"],
    };
  }
  if (damage !== undefined) {
    return {
      reason: `${stands}: ${damage}`,
      mend: `Run "quorate node restart ${node}". If that doesn't help: "quorate node replace ${node}".`,
    };
  }
  return {
    reason: `${stands}${waitsFor ? `, and waits for ${waitsFor}` : ""}`,
    mend: `The cause is unknown: read "quorate logs ${node} --postgres", and check its disk. A long record, such as that of a large CREATE DATABASE, only needs time.`,
  };
}

const walPageBytes = 8_192n;

/**
 * While nothing commits, a leader flushes only whole pages, so the commit LSN can rest in the middle of a record. Replay
 * has then done all that it can, although it stands before that position.
 */
export function awaitsRestOfRecord(
  { commitLsn, flushedLsn }: Pick<Facts["status"], "commitLsn" | "flushedLsn">,
  { waitsFor }: Pick<Recovery, "waitsFor">,
): boolean {
  const hasAll = commitLsn !== null && flushedLsn !== null && flushedLsn >= commitLsn;
  return hasAll && commitLsn % walPageBytes === 0n && waitsFor === "Activity/RecoveryWalStream";
}

export async function replay(facts: Facts): Promise<Failure | null> {
  const { status, isStalled, once, paths } = facts;
  const { node } = status;
  const at = formatLsn(status.appliedLsn ?? noLsn);
  const readDamage = async (): Promise<string | undefined> =>
    damagedRecordIn((await readLog(paths.postgresLog, null).catch(() => ({ lines: [] }))).lines);
  let recovery: Recovery;
  try {
    recovery = await once(readRecovery);
  } catch (error) {
    if (!isStalled) {
      throw error;
    }
    // The stall was seen without a session, so it counts. But only the log can tell its cause now.
    const damage = await readDamage();
    const found = whyStalled(node, at, { waitsFor: null, oldest: null }, damage);
    const mend = damage === undefined ? `The cause couldn't be looked for: ${messageOf(error)}` : found.mend;
    return { ...found, mend, isSure: true };
  }
  if (recovery.isPaused) {
    const low = await once(readLowLimits);
    const how = { isSure: isStalled, stops: isStalled ? (["lead", "read"] as const) : (["lead"] as const) };
    return low.length > 0
      ? {
          reason: `recovery has paused at ${at} because of insufficient parameter settings`,
          mend: restartFor(node),
          ...how,
        }
      : {
          reason: `recovery has paused at ${at}`,
          mend: `As the superuser on ${node}: SELECT pg_wal_replay_resume(); or run "quorate node restart ${node}".`,
          ...how,
        };
  }
  if (!isStalled || (recovery.waitsFor === "Timeout/RecoveryApplyDelay" && recovery.delayMs >= stallMs)) {
    return null;
  }
  const damage = await readDamage();
  return damage === undefined && awaitsRestOfRecord(status, recovery)
    ? null
    : { ...whyStalled(node, at, recovery, damage), isSure: true };
}
