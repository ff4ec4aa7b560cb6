/**
 * Which node makes the next backup. Pure: every sidecar computes it from what it sees, without asking others.
 *
 * All nodes that stream from the leader are sorted: observers, then followers, then the leader. Equal ones are sorted
 * by id, starting at another one each day, so that they take turns. The first node begins when a backup is due. If no
 * node is making one and the repository has none after `takeoverMs`, the second node begins, and so on. A node that
 * has failed at this backup comes after the others, and one with damaged pages comes last. Where its last backup was
 * damaged, a node also waits, twice as long after each attempt.
 *
 * Two sidecars that see different things may both begin. pgBackRest's lock, which a backup holds on the leader,
 * admits only one of them.
 */
import type { Due } from "./backup-schedule.ts";

export type SeenNode = {
  readonly id: string;
  readonly role: "leader" | "follower" | "observer";
  /** The node leads or streams from the leader, and its sidecar answers if it can be asked at all. */
  readonly healthy: boolean;
  /** This is false if the node can't make backups, because the repository is on another node's disk. */
  readonly able: boolean;
  /** The node is making a backup right now. */
  readonly busy: boolean;
  /**
   * This names the restore test or verification that the node is running. That may take long, so it keeps no other
   * node from a backup.
   */
  readonly checks?: string | undefined;
  /** This is when its last attempt failed. It is null if that succeeded, or if there was none. */
  readonly failedAtMs: number | null;
  /** A backup has found corrupt pages on this node, and they are still there. */
  readonly hasBadPages?: boolean;
};

/**
 * Describes the damaged backups since the last sound one. `nodes` says whose files each of them copied, oldest first.
 */
export type Attempts = { readonly nodes: readonly string[]; readonly endedAtMs: number };

export const noAttempts: Attempts = { nodes: [], endedAtMs: 0 };

export type TurnInput = {
  readonly self: string;
  readonly nodes: readonly SeenNode[];
  readonly due: Due | null;
  /** When this sidecar first saw that the backup is due. */
  readonly dueSeenAtMs: number;
  readonly nowMs: number;
  readonly takeoverMs: number;
  readonly attempts?: Attempts;
  /** This is the node whose files this one would copy. By default it copies its own. */
  readonly source?: string | undefined;
};

export type Turn =
  | { readonly kind: "idle" }
  | { readonly kind: "wait"; readonly why: string; readonly untilMs: number | null }
  | { readonly kind: "run"; readonly leader: string };

/** When this sidecar first saw each kind of work due. */
export class FirstSeen {
  readonly #seen = new Map<string, { readonly key: string; readonly atMs: number }>();

  atMs(kind: string, due: Due | null, nowMs: number): number {
    const key = due === null ? "" : `${due.type} ${due.sinceMs} ${due.reason}`;
    const known = this.#seen.get(kind);
    const atMs = known?.key === key ? known.atMs : nowMs;
    this.#seen.set(kind, { key, atMs });
    return atMs;
  }
}

const roleOrder = { observer: 0, follower: 1, leader: 2 } as const;
const dayMs = 86_400_000;

/** Before this time, no node whose backup was damaged is tried again. */
export function retryAtMs({ nodes, endedAtMs }: Attempts, takeoverMs: number): number {
  return nodes.length === 0 ? 0 : endedAtMs + Math.min(dayMs, takeoverMs * 2 ** (nodes.length - 1));
}

/** Untried nodes first, then the one that was tried longest ago. */
export function byDamage({ nodes }: Attempts): (a: SeenNode, b: SeenNode) => number {
  return (a, b) =>
    nodes.lastIndexOf(a.id) - nodes.lastIndexOf(b.id) ||
    Number(a.hasBadPages === true) - Number(b.hasBadPages === true);
}

/** The order in which nodes try, best first. */
export function turnOrder(nodes: readonly SeenNode[], due: Due, attempts = noAttempts): string[] {
  const healthy = nodes.filter((node) => node.healthy && node.able);
  const ids = healthy.map(({ id }) => id).sort();
  const shift = ids.length === 0 ? 0 : Math.floor(due.sinceMs / dayMs) % ids.length;
  const place = (id: string): number => (ids.indexOf(id) - shift + ids.length) % ids.length;
  const failed = (node: SeenNode): boolean => node.failedAtMs !== null && node.failedAtMs >= due.sinceMs;
  return [...healthy]
    .sort(
      (a, b) =>
        byDamage(attempts)(a, b) ||
        Number(failed(a)) - Number(failed(b)) ||
        roleOrder[a.role] - roleOrder[b.role] ||
        place(a.id) - place(b.id),
    )
    .map(({ id }) => id);
}

export function backupTurn(input: TurnInput): Turn {
  const { self, nodes, due, dueSeenAtMs, nowMs, takeoverMs, attempts = noAttempts, source = self } = input;
  if (due === null) {
    return { kind: "idle" };
  }
  const busy = nodes.find((node) => node.busy || node.checks === due.reason);
  if (busy !== undefined) {
    return { kind: "wait", why: `${busy.id} makes a ${busy.checks ?? "backup"}`, untilMs: null };
  }
  const leader = nodes.find((node) => node.role === "leader" && node.healthy);
  if (leader === undefined) {
    return { kind: "wait", why: "no leader", untilMs: null };
  }
  const order = turnOrder(nodes, due, attempts);
  const rank = order.indexOf(self);
  if (rank < 0) {
    return {
      kind: "wait",
      why: "this node doesn't stream from the leader, or can't reach the repository",
      untilMs: null,
    };
  }
  const own = nodes.find(({ id }) => id === self);
  const failedAtMs = own?.failedAtMs ?? null;
  const failedThis = failedAtMs !== null && failedAtMs >= due.sinceMs;
  const afterDamageMs = attempts.nodes.includes(source)
    ? retryAtMs(attempts, takeoverMs)
    : attempts.endedAtMs;
  const beginMs =
    Math.max(failedThis ? failedAtMs + takeoverMs : dueSeenAtMs, afterDamageMs) + rank * takeoverMs;
  if (nowMs >= beginMs) {
    return { kind: "run", leader: leader.id };
  }
  return { kind: "wait", why: `it is the turn of ${order[0]}`, untilMs: beginMs };
}
