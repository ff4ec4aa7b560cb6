/**
 * Decides what `quorate status` warns of. It is pure. Unlike a failed check, a warning says nothing about a node's
 * fitness, so no orchestrator reads it. Each change of a text is sent to all watchers, so the texts have times of day
 * and rounded amounts instead of ages.
 */
import type { NodeWarning } from "@quorate/proto";
import type { FullPool } from "@quorate/proto/query-usage.ts";
import type { Activity, LockSession, SessionFacts, Unread } from "./activity.ts";
import { type PileUp, waitSecondsOf } from "./pile-ups.ts";

export const warningKinds = [
  "lock_table_full",
  "statements_fail",
  "writes_fail",
  "logins_fail",
  "gateway_silent",
  "writers_stuck",
  "lock_waits",
  "clients_stuck",
  "clients_wait",
  "long_transaction",
  "many_connections",
  "disk_filling",
  "figures_missing",
  "databases_closed",
] as const;
export type Warning = NodeWarning & { readonly kind: (typeof warningKinds)[number] };

const stuckMs = 8_000;
const idleTransactionSeconds = 300;
const longTransactionSeconds = 3_600;

export const timeOf = (ms: number): string =>
  `${new Date(ms).toISOString().slice(0, 19).replace("T", " ")} UTC`;

const quoted = (name: string): string => `"${name.replace(/\p{Cc}/gu, "?")}"`;

type Named = Pick<SessionFacts, "pid" | "user" | "database" | "application"> & { readonly state?: string };

export function describeSession({ pid, user, database, application, state }: Named): string {
  if (pid === 0) {
    return "a prepared transaction";
  }
  const names = Object.entries({ role: user, database, application }).filter(([, name]) => name !== "");
  const facts = [...names.map(([what, name]) => `${what} ${quoted(name)}`), ...(state ? [state] : [])];
  return facts.length === 0 ? `process ${pid}` : `process ${pid} (${facts.join(", ")})`;
}

/** Applications wait for advisory locks on purpose, and so does CREATE INDEX CONCURRENTLY for older transactions. */
const isHeldUp = ({ isClient, wait }: LockSession): boolean =>
  isClient && wait !== null && wait.type !== "advisory" && wait.type !== "virtualxid";

/** A lock that keeps readers from a table keeps its writers away too. Stronger modes are those of DDL. */
const showsStuckWrites = ({ wait }: LockSession): boolean =>
  wait?.type === "relation"
    ? ["AccessShareLock", "RowShareLock", "RowExclusiveLock"].includes(wait.mode)
    : ["transactionid", "tuple", "spectoken"].includes(wait?.type ?? "");

/** For each transaction that holds others up, the time since when it does. */
export type BlockedSince = ReadonlyMap<string, number>;

const keyOf = ({ head }: PileUp): string => `${head.pid} ${head.beganMs}`;

/** Clients with a timeout give up and try again, so that none of them waits long. That is why the head is tracked. */
export function blockedSinceAfter(
  before: BlockedSince,
  pileUps: readonly PileUp[],
  nowMs: number,
): BlockedSince {
  return new Map(
    pileUps.flatMap((pileUp) => {
      const longest = pileUp.waiters.find(isHeldUp);
      const key = keyOf(pileUp);
      return longest === undefined ? [] : [[key, before.get(key) ?? nowMs - 1_000 * waitSecondsOf(longest)]];
    }),
  );
}

export type LockFacts = {
  readonly sessions: readonly LockSession[];
  readonly pileUps: readonly PileUp[];
  readonly blockedSince: BlockedSince;
  readonly leads: boolean;
  readonly nowMs: number;
};

export function lockWarning({ sessions, pileUps, blockedSince, leads, nowMs }: LockFacts): Warning[] {
  const sinceMs = (pileUp: PileUp): number => blockedSince.get(keyOf(pileUp)) ?? nowMs;
  const lasting = pileUps.filter((pileUp) => nowMs - sinceMs(pileUp) >= stuckMs);
  const stuck = lasting.find(({ waiters }) => leads && waiters.filter(isHeldUp).some(showsStuckWrites));
  const worst = stuck ?? lasting[0];
  if (worst === undefined) {
    return [];
  }
  const count = sessions.filter(isHeldUp).length;
  return [
    {
      kind: stuck === undefined ? "lock_waits" : "writers_stuck",
      reason: `${count === 1 ? "1 session waits" : `${count} sessions wait`} for locks. Since ${timeOf(sinceMs(worst))}, the queue has been held up by ${describeSession(worst.head)}`,
      advice: '"quorate locks" shows who blocks whom, and the command that ends the blocking session.',
    },
  ];
}

/** A pool that is full of running statements may empty by itself, but one that is full of idle sessions won't. */
export function poolWarning(pools: readonly FullPool[]): Warning[] {
  const total = (some: readonly FullPool[], count: "waiting" | "kept" | "unused"): number =>
    some.reduce((sum, pool) => sum + pool[count], 0);
  // Each worker of a gateway has its own pool for a role and a database.
  const merged = Map.groupBy(pools, ({ shard, database, user }) => JSON.stringify([shard, database, user]));
  const [worst] = [...merged.values()]
    .map((all) => ({ all, isStuck: 2 * total(all, "unused") > total(all, "kept") }))
    .sort(
      (a, b) => Number(b.isStuck) - Number(a.isStuck) || total(b.all, "waiting") - total(a.all, "waiting"),
    );
  if (worst === undefined) {
    return [];
  }
  const { all, isStuck } = worst;
  const [{ shard, database, user }] = all as [FullPool];
  const [waiting, held] = [total(all, "waiting"), total(all, isStuck ? "unused" : "kept")];
  const pool = `role ${quoted(user)}, database ${quoted(database)}${shard === null ? "" : `, shard ${shard}`}`;
  const holders = isStuck ? "sessions that are idle in a transaction or pinned" : "long transactions";
  return [
    {
      kind: isStuck ? "clients_stuck" : "clients_wait",
      reason: `${waiting === 1 ? "1 client waits" : `${waiting} clients wait`} for a server connection (${pool}), because ${holders} keep ${held} of the pool's connections`,
      advice:
        '"quorate sessions" shows which application keeps them, and "quorate session end-all" ends its sessions.',
    },
  ];
}

export function transactionWarning({ oldest, idlest }: Pick<Activity, "oldest" | "idlest">): Warning[] {
  const idle = (idlest?.seconds ?? 0) >= idleTransactionSeconds ? idlest : null;
  const session = (oldest?.seconds ?? 0) >= longTransactionSeconds ? oldest : idle;
  if (session === null || session.beganMs === null) {
    return [];
  }
  // A busy transaction changes its state all the time, which would be news each time.
  const state = session.pid === idle?.pid ? session.state : "still working";
  return [
    {
      kind: "long_transaction",
      reason: `${describeSession({ ...session, state })} has had a transaction open since ${timeOf(session.beganMs)}`,
      advice:
        'It keeps its locks, and may hold vacuum back on all nodes. See "quorate vacuum" and "quorate sessions".',
    },
  ];
}

/**
 * Gateways fill their share of the connections under ordinary load. So this warns only if others have more than the
 * `reserved` connections that the gateways leave to them.
 */
export function connectionWarning(
  { connections, maxConnections }: Pick<Activity, "connections" | "maxConnections">,
  { pooled, reserved }: { readonly pooled: number; readonly reserved: number },
): Warning[] {
  return connections < 0.8 * maxConnections || connections - pooled <= Math.max(reserved, maxConnections / 4)
    ? []
    : [
        {
          kind: "many_connections",
          reason: `at least 80 % of the ${maxConnections} connections are taken, many of them by clients that don't use a gateway`,
          advice: '"quorate sessions" shows which application has them.',
        },
      ];
}

export function diskWarning(fullInSeconds: number): Warning[] {
  const within = [
    [3_600, "an hour"],
    [6 * 3_600, "6 hours"],
  ] as const;
  const [, words] = within.find(([seconds]) => fullInSeconds < seconds) ?? [];
  return words === undefined
    ? []
    : [
        {
          kind: "disk_filling",
          reason: `at the present rate, the disk will have no room for writes within ${words}`,
          advice: 'Enlarge the disk, or find what grows with "quorate tables" and "quorate history".',
        },
      ];
}

const partNames: Readonly<Record<keyof Unread, string>> = {
  sessions: "what its sessions do",
  locks: "who waits for locks",
  tempFiles: "the size of its temporary files",
  settings: "its settings",
};

export function missingFiguresWarning(unread: Unread): Warning[] {
  const parts = Object.entries(unread).map(([part, why]) => `${partNames[part as keyof Unread]}: ${why}`);
  if (parts.length === 0) {
    return [];
  }
  return [
    {
      kind: "figures_missing",
      reason: `the sidecar can't read from PostgreSQL ${parts.join("; ")}`,
      advice:
        'The metrics and warnings that depend on this are missing, so look yourself with "quorate sessions" and "quorate locks".',
    },
  ];
}
