/** Decides which changes of a status can wait for the next heartbeat. It is pure. */
import { replayDelayOf, whyUnable } from "@quorate/consensus";
import { missedBy, type NodeStatus, overdueMs } from "@quorate/proto";

export { overdueMs };

/**
 * A suspended leader counts only when its Postgres has stopped. Until then its silence must be noticed soon, because
 * no other node could be woken.
 */
export const isAtRest = ({ sleep, postgres }: NodeStatus): boolean =>
  sleep === "suspended" && postgres === "stopped";

/** Tells whether the node has waited too long for its Postgres, its disk, its leader or a member. */
export function isOverdue(status: NodeStatus): boolean {
  return missedBy(status).length > 0 || Math.max(status.controlAgeMs ?? 0, status.diskStuckMs) >= overdueMs;
}

/** The node leads or streams, and nothing is overdue. */
export function isCalm(status: NodeStatus): boolean {
  const { controlAgeMs, postgres, receiver, state } = status;
  const works = state === "leader" || (state === "follower" && receiver?.state === "streaming");
  return works && postgres === "running" && controlAgeMs !== null && !isOverdue(status);
}

/**
 * Returns a key of everything that decides where a gateway sends clients. That is its `SeenStatus`, without positions
 * and without what never changes.
 */
export function routeOf(status: NodeStatus): string {
  const { postgres, state, term, fenceTerm, promisedTerm, consistent, leader, quiesced, sleep } = status;
  const isStale = whyUnable(status, "read") !== undefined || replayDelayOf(status) > 0;
  return [
    postgres,
    state,
    term,
    fenceTerm,
    promisedTerm,
    consistent,
    leader,
    quiesced,
    sleep,
    isStale,
    status.leaderEndpoint !== undefined,
  ].join();
}

/** These fields differ from one status to the next, so their change is no news. */
const ages = new Set([
  "seq",
  "controlAgeMs",
  "stalenessMs",
  "diskStuckMs",
  "freeBytes",
  "freeInodes",
  "totalBytes",
  "totalInodes",
  "lastMessageAgeMs",
  "replyAgeMs",
  "ageMs",
  "leftMs",
]);

/**
 * These fields change all the time under load, like positions. The backup report names the newest restorable commit.
 */
const tallies = new Set(["waiting", "backup"]);

/**
 * `progress` means that only the tallies have changed, and positions by at most `bytes`. `news` means that something
 * else has changed.
 */
export type Change = { readonly kind: "none" | "progress" | "news"; readonly bytes: number };

/** Compares two statuses, and ignores their ages. */
export function changeBetween(before: unknown, now: unknown): Change {
  let [hasProgress, bytes] = [false, 0];
  const hasNews = (old: unknown, value: unknown): boolean => {
    if (typeof old === "bigint" && typeof value === "bigint" && value > old) {
      hasProgress = true;
      bytes = Math.max(bytes, Number(value - old));
      return false;
    }
    if (typeof old !== "object" || typeof value !== "object" || old === null || value === null) {
      return old !== value;
    }
    const [was, is] = [old as Record<string, unknown>, value as Record<string, unknown>];
    const keys = Object.keys(is);
    for (const key of keys) {
      if (was[key] === is[key] || ages.has(key)) {
        continue;
      }
      if (tallies.has(key)) {
        hasProgress = true;
      } else if (hasNews(was[key], is[key])) {
        return true;
      }
    }
    return keys.length !== Object.keys(was).length;
  };
  return { kind: hasNews(before, now) ? "news" : hasProgress ? "progress" : "none", bytes };
}
