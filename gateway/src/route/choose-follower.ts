/** Which follower answers a read. Pure. */
import type { FollowerEndpoint } from "./leader-source.ts";

export type ReadLevel =
  | { readonly kind: "leader" }
  /** Every commit that was acknowledged before the request is seen. */
  | { readonly kind: "current" }
  /** What the session wrote or read before is seen. */
  | { readonly kind: "session" }
  /** No older than so many milliseconds; the server sees to it. */
  | { readonly kind: "bounded"; readonly ms: number }
  | { readonly kind: "eventual" };

export const leaderLevel: ReadLevel = { kind: "leader" };

const unitsMs: Readonly<Record<string, number>> = {
  us: 0.001,
  ms: 1,
  s: 1_000,
  min: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};

/** The value of `quorate.read`; what isn't understood means the leader. */
export function parseReadLevel(text: string | undefined): ReadLevel {
  if (text === "current" || text === "session" || text === "eventual") {
    return { kind: text };
  }
  const found = /^bounded\(\s*(\d+(?:\.\d+)?)\s*(?:(us|ms|s|min|h|d)\s*)?\)$/.exec(text ?? "");
  if (found === null) {
    return leaderLevel;
  }
  return { kind: "bounded", ms: Math.ceil(Number(found[1]) * (unitsMs[found[2] ?? "ms"] ?? 1)) };
}

export const sameLevel = (a: ReadLevel, b: ReadLevel): boolean =>
  a.kind === b.kind && (a.kind !== "bounded" || (b.kind === "bounded" && a.ms === b.ms));

/** Settings that the server needs for this level: reports of positions, or a limit of age and how long to wait for it. */
function levelSettings(level: ReadLevel, waitMs: number): ReadonlyMap<string, string> {
  switch (level.kind) {
    case "session":
      return new Map([
        ["quorate.report_commit_lsn", "on"],
        ["quorate.report_read_lsn", "on"],
      ]);
    case "bounded":
      return new Map([
        ["quorate.max_staleness", String(level.ms)],
        ["quorate.staleness_timeout", String(waitMs)],
      ]);
    default:
      return new Map();
  }
}

export const isLevelSetting = (name: string): boolean =>
  /^quorate\.(report_(commit|read)_lsn|max_staleness|staleness_timeout)$/.test(name);

/** What has to be set, or go back to its default (null), when a session's level changes. */
export function levelChanges(
  from: ReadLevel,
  to: ReadLevel,
  waitMs: number,
): readonly { readonly name: string; readonly value: string | null }[] {
  const wanted = levelSettings(to, waitMs);
  const gone = [...levelSettings(from, waitMs).keys()].filter((name) => !wanted.has(name));
  return [
    ...gone.map((name) => ({ name, value: null })),
    ...[...wanted].map(([name, value]) => ({ name, value })),
  ];
}

export type FollowerPreferences = {
  readonly zone: string | undefined;
  /** The node that the gateway belongs to, if it belongs to one. */
  readonly home?: string | undefined;
  /** What the follower must have applied; it is waited for if need be. */
  readonly lsn: bigint;
  /** Followers that lag by more are not asked. */
  readonly mostLagBytes: number;
  /** The one that answered last. */
  readonly last: string | undefined;
};

/** `busy`: requests under way on that node, by this gateway. */
export function chooseFollower(
  followers: readonly FollowerEndpoint[],
  preferences: FollowerPreferences,
  busy: (follower: FollowerEndpoint) => number,
): FollowerEndpoint | undefined {
  // A follower that lacks the wanted position, and isn't the most advanced one, may be stuck. Waiting for it would
  // fail each time.
  const furthest = followers.reduce(
    (highest, { appliedLsn }) => (appliedLsn > highest ? appliedLsn : highest),
    0n,
  );
  let best: FollowerEndpoint | undefined;
  let bestCost = Number.POSITIVE_INFINITY;
  for (const each of followers) {
    if (each.isStale === true || each.lagBytes > preferences.mostLagBytes) {
      continue;
    }
    let cost = busy(each);
    if (preferences.home !== undefined && each.node !== preferences.home) {
      cost += 2_000_000;
    }
    if (preferences.zone !== undefined && each.zone !== preferences.zone) {
      cost += 1_000_000;
    }
    if (each.appliedLsn < preferences.lsn) {
      cost += each.appliedLsn < furthest ? 1_010 : 1_000;
    }
    if (each.node !== preferences.last) {
      cost += 2;
    }
    if (cost < bestCost) {
      best = each;
      bestCost = cost;
    }
  }
  return best;
}
