/** The five limits that a follower needs at least as high as the log that it replays: which values a start gets. Pure. */

import { type Limits, limitNames } from "@quorate/backup/control-file.ts";
import { readLastExit } from "@quorate/common";
import {
  defaultReservedConnections,
  ignoredLimits,
  minimumLimits,
  reservedConnectionsIn,
  type Settings,
} from "@quorate/config/postgres-settings.ts";

/** PostgreSQL's defaults, where we have none. */
export const stockLimits: Limits = {
  max_worker_processes: 8,
  max_prepared_transactions: 0,
  max_locks_per_transaction: 64,
};

/** What a file of PostgreSQL sets itself, without those that it includes. */
export function settingsIn(conf: string): Settings {
  const entries = conf.split("\n").flatMap((line) => {
    const [, name, quoted, plain = ""] =
      /^([\w.]+)[ \t=]+(?:'((?:[^']|'')*)'|([^\s#'=]+))/.exec(line.trim()) ?? [];
    return name === undefined ? [] : [[name.toLowerCase(), quoted?.replaceAll("''", "'") ?? plain]];
  });
  return Object.fromEntries(entries);
}

/** A value that is no number is left out, so that PostgreSQL reads it, and says what is wrong. */
export function limitsAmong(settings: Settings): Limits {
  const numbers = limitNames.map((name): [string, number] => {
    const text = String(settings[name]).trim() || "empty";
    return [name, /^0[0-7]+$/.test(text) ? Number.parseInt(text, 8) : Math.round(Number(text))];
  });
  return Object.fromEntries(numbers.filter(([, value]) => value >= 0));
}

/** From postmaster.opts, which has the arguments of the last start. */
export function limitsInArguments(options: string): Limits {
  return limitsAmong(
    Object.fromEntries([...options.matchAll(/"(\w+)=(\d+)"/g)].map(([, name, value]) => [name, value])),
  );
}

/** The names of those that are higher in `limits`. */
export const higherThan = (limits: Limits, other: Limits): string[] =>
  limitNames.filter((name) => (limits[name] ?? 0) > (other[name] ?? Number.POSITIVE_INFINITY));

/** How replay fails when a limit really is too low. pg_control doesn't always know: it may have been lowered. */
const shortages: Readonly<Record<string, RegExp>> = {
  max_connections: /^too many KnownAssignedXids/,
  max_locks_per_transaction: /^out of shared memory$/,
  max_prepared_transactions: /^maximum number of prepared transactions reached/,
};

const shortageIn = (lastExit: string | null): string | undefined =>
  limitNames.find((name) => shortages[name]?.test(readLastExit(lastExit ?? "").error));

/** Tells whether Postgres has ended over too low a limit, which the next start fixes by itself. */
export const endedOverLimits = (lastExit: string | null): boolean =>
  shortageIn(lastExit) !== undefined || /insufficient parameter settings/.test(lastExit ?? "");

export type StartFacts = {
  readonly wanted: Limits;
  /** These are in pg_control, from the WAL as far as it was replayed. */
  readonly logged: Limits;
  /** These are the limits of the previous start. */
  readonly previous?: Limits;
  readonly lastExit?: string | null;
};

/** After a start whose limits were too low, none goes down: replay begins before the records that it has passed. */
export function limitsForStart({ wanted, logged, previous = {}, lastExit = null }: StartFacts): Limits {
  const shortage = shortageIn(lastExit);
  const kept = shortage !== undefined || higherThan(logged, previous).length > 0 ? previous : {};
  return Object.fromEntries(
    Object.entries(wanted).map(([name, value]) => {
      const raised = name === shortage ? Math.max(16, 2 * (previous[name] ?? value)) : 0;
      return [name, Math.max(value, logged[name] ?? 0, kept[name] ?? 0, raised)];
    }),
  );
}

/**
 * Returns the limits for pg_control of the node that goes below its leader, and will lead next. A new leader logs its
 * limits only if they differ from pg_control, and the others need that record. So one value is lower than the node
 * will have.
 */
export function loweredLog({ wanted, logged }: StartFacts, names: readonly string[]): Limits {
  const lower = higherThan(logged, wanted).filter((name) => names.includes(name));
  if (lower.length === 0) {
    return logged;
  }
  const lowered: Limits = {
    ...logged,
    ...Object.fromEntries(lower.map((name) => [name, wanted[name] ?? 0])),
  };
  return { ...lowered, max_wal_senders: Math.max(0, (lowered["max_wal_senders"] ?? 0) - 1) };
}

export type LimitNeeds = {
  readonly nodes: number;
  /** PostgreSQL and the sidecar keep this many connections from the gateways. */
  readonly reservedConnections: number;
  readonly preparedTransactions: number;
  readonly isShard: boolean;
};

/** Why a limit can't be lowered to its value among `limits`. */
export function whyTooLow(name: string, limits: Limits, needs: LimitNeeds): string | undefined {
  const { nodes, reservedConnections: reserved, preparedTransactions: prepared } = needs;
  const ofShard = needs.isShard ? (limits["max_connections"] ?? 0) : 0;
  const leasts: Record<string, readonly [number, string]> = {
    ...minimumLimits(nodes, reserved),
    max_prepared_transactions:
      ofShard > prepared
        ? [ofShard, "each connection of a shard may prepare a transaction"]
        : [prepared, "so many transactions are prepared now"],
  };
  const [least = 0, why] = leasts[name] ?? [];
  return (limits[name] ?? least) < least ? `${name} must be at least ${least}: ${why}` : undefined;
}

/**
 * Keeps only the limits with which a node can work at all. A restored node has no WAL that would keep it from taking
 * the others.
 */
export function usableLimits(settings: Settings): Limits {
  const limits = limitsAmong(settings);
  const least = { nodes: 1, reservedConnections: 0, preparedTransactions: 0, isShard: false };
  return Object.fromEntries(
    Object.entries(limits).filter(([name]) => whyTooLow(name, limits, least) === undefined),
  );
}

/**
 * Returns the configured limits that are below those of initdb, as arguments. No start goes below the limits in
 * pg_control, so a new cluster would ignore them unless its single-user sessions have recorded them there.
 */
export function limitsBelowInitdb(logged: Limits, settings: Settings, reservedBySidecar: number): string[] {
  const wanted = limitsAmong(settings);
  const ignored = ignoredLimits({ ...settings, ...wanted }, reservedBySidecar);
  return higherThan(logged, wanted)
    .filter((name) => !ignored.has(name))
    .map((name) => `${name}=${wanted[name]}`);
}

/**
 * Returns higher values for those limits in a cluster's settings with which no cluster works. They can be there because
 * they were ignored when the cluster was made. A restored cluster has no pg_control that would keep it from taking them.
 */
export function raisedToMinimum(settings: Settings, reservedBySidecar: number): Limits {
  const limits = limitsAmong(settings);
  // Reserving more connections than usual later on is no reason to change a limit.
  const reserved = Math.min(
    reservedConnectionsIn(settings, reservedBySidecar),
    reservedConnectionsIn({}, defaultReservedConnections),
  );
  return Object.fromEntries(
    Object.entries(minimumLimits(1, reserved)).flatMap(([name, [least]]) =>
      (limits[name] ?? least) < least ? [[name, least]] : [],
    ),
  );
}
