/**
 * Which node makes the next backup. Pure: every sidecar computes it from what it sees, without asking others.
 *
 * All nodes that stream from the leader are sorted: observers, then followers, then the leader. Equal ones are sorted
 * by id, starting at another one each day, so that they take turns. The first node begins when a backup is due. If no
 * node is making one and the repository has none after `takeoverMs`, the second node begins, and so on. A node that
 * has failed at this backup counts as the last one.
 *
 * Two sidecars that see different things may both begin. pgBackRest's lock, which a backup holds on the leader,
 * admits only one of them.
 */
import type { Due } from "./backup-schedule.ts";

export type SeenNode = {
  readonly id: string;
  readonly role: "leader" | "follower" | "observer";
  /** Streams from the leader, or leads; and its sidecar, if one can ask it, answers. */
  readonly healthy: boolean;
  /** False: it is healthy, but can't make backups: the repository is on another node's disk. */
  readonly able: boolean;
  /** It makes a backup right now. */
  readonly busy: boolean;
  /** The check that it runs right now. That may take long, and keeps no other node from a backup. */
  readonly checks?: string | undefined;
  /** When its last attempt failed; null: it succeeded, or there was none. */
  readonly failedAtMs: number | null;
};

export type TurnInput = {
  readonly self: string;
  readonly nodes: readonly SeenNode[];
  readonly due: Due | null;
  /** When this sidecar first saw that the backup is due. */
  readonly dueSeenAtMs: number;
  readonly nowMs: number;
  readonly takeoverMs: number;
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

/** The order in which nodes try, best first. */
export function turnOrder(nodes: readonly SeenNode[], due: Due): string[] {
  const healthy = nodes.filter((node) => node.healthy && node.able);
  const ids = healthy.map(({ id }) => id).sort();
  const shift = ids.length === 0 ? 0 : Math.floor(due.sinceMs / dayMs) % ids.length;
  const place = (id: string): number => (ids.indexOf(id) - shift + ids.length) % ids.length;
  const failed = (node: SeenNode): boolean => node.failedAtMs !== null && node.failedAtMs >= due.sinceMs;
  return [...healthy]
    .sort(
      (a, b) =>
        Number(failed(a)) - Number(failed(b)) ||
        roleOrder[a.role] - roleOrder[b.role] ||
        place(a.id) - place(b.id),
    )
    .map(({ id }) => id);
}

export function backupTurn(input: TurnInput): Turn {
  const { self, nodes, due, dueSeenAtMs, nowMs, takeoverMs } = input;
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
  const order = turnOrder(nodes, due);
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
  const beginMs = (failedThis ? failedAtMs + takeoverMs : dueSeenAtMs) + rank * takeoverMs;
  if (nowMs >= beginMs) {
    return { kind: "run", leader: leader.id };
  }
  return { kind: "wait", why: `it is the turn of ${order[0]}`, untilMs: beginMs };
}
