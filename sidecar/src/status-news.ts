/** Which statuses can wait for the next heartbeat. Pure. */
import { replayDelayOf, whyUnable } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";

/** Postgres reports every 250 ms, and a leader sends a heartbeat every 125 ms. */
export const overdueMs = 400;

/** While a suspended leader still stops, its silence must be noticed soon: no other node could be woken. */
export const isAtRest = ({ sleep, postgres }: NodeStatus): boolean =>
  sleep === "suspended" && postgres === "stopped";

/** No age in it is worth watching. */
export function isCalm({ controlAgeMs, diskStuckMs, followers, receiver, state }: NodeStatus): boolean {
  const hears =
    state === "leader"
      ? followers.every(({ member, replyAgeMs }) => !member || replyAgeMs < overdueMs)
      : state === "follower" && receiver?.state === "streaming" && receiver.lastMessageAgeMs < overdueMs;
  return hears && controlAgeMs !== null && controlAgeMs < overdueMs && diskStuckMs < overdueMs;
}

/** What decides where a gateway sends clients: its `SeenStatus`, without positions and without what never changes. */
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
  ].join();
}

/** They differ from one status to the next. */
const restless = new Set([
  "seq",
  "controlAgeMs",
  "diskStuckMs",
  "lastMessageAgeMs",
  "replyAgeMs",
  "ageMs",
  "leftMs",
]);

/** Has anything changed but ages? */
export function isNews(before: unknown, now: unknown): boolean {
  if (typeof before !== "object" || typeof now !== "object" || before === null || now === null) {
    return before !== now;
  }
  const keys = Object.keys(now);
  return (
    keys.length !== Object.keys(before).length ||
    keys.some((key) => !restless.has(key) && isNews(Reflect.get(before, key), Reflect.get(now, key)))
  );
}
