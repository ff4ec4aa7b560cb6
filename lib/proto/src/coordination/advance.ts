/**
 * Finds out whether a node is being copied, recovers, catches up or stops. A command that waits for the cluster
 * doesn't give up meanwhile. It is pure.
 */
import { harmlessWalBytes, megabytes, type NodeId, replayDelayOf } from "@quorate/consensus";
import type { NodeStatus } from "../index.ts";

/** A copy or a stop that begins again and again doesn't advance. */
const maxBeginnings = 3;
/** Nor does a follower that replays no faster than its leader writes, after so many rounds that gained nothing. */
const maxSetbacks = 3;

/** A follower replays up to where its leader was when it had `left` bytes before it. */
type Round = { readonly goal: bigint; readonly left: bigint; readonly setbacks: number };

type Mark = { readonly highest: bigint; readonly beginnings: number; readonly postgres: string };

export class Advance {
  readonly #marks = new Map<NodeId, Mark>();
  readonly #rounds = new Map<NodeId, Round>();

  /** Says in words what has advanced since the last call, or returns undefined. */
  look(statuses: readonly NodeStatus[]): string | undefined {
    const end = statuses.find(({ state }) => state === "leader")?.commitLsn ?? null;
    return statuses.flatMap((status) => this.#lookAt(status, end) ?? [])[0];
  }

  #lookAt(status: NodeStatus, leadersEnd: bigint | null): string | undefined {
    const { node, postgres, state, clone, appliedLsn, flushedLsn, receiver } = status;
    const before = this.#marks.get(node) ?? { highest: 0n, beginnings: 0, postgres: "" };
    // The node's own sidecar ends these two when they stand still.
    const isWatched = postgres === "cloning" || postgres === "stopping";
    const beginnings = before.beginnings + Number(isWatched && postgres !== before.postgres);
    const rose = appliedLsn !== null && appliedLsn > before.highest;
    this.#marks.set(node, { highest: rose ? appliedLsn : before.highest, beginnings, postgres });
    if (isWatched) {
      // The size is unknown until the source has made its checkpoint.
      const done =
        clone === null || clone.totalBytes === 0
          ? ""
          : `: ${megabytes(clone.doneBytes)} of ${megabytes(clone.totalBytes)}`;
      const what =
        postgres === "cloning" ? `${node} is being copied${done}` : `Postgres of ${node} is stopping`;
      return beginnings <= maxBeginnings ? what : undefined;
    }
    const isDelayed = replayDelayOf(status) > 0 && status.consistent;
    if (!rose || before.highest === 0n || state === "leader" || isDelayed) {
      return undefined;
    }
    const left = (leadersEnd ?? flushedLsn ?? appliedLsn) - appliedLsn;
    if (left > harmlessWalBytes) {
      const mayEnd = leadersEnd === null || this.#gains(node, appliedLsn, leadersEnd);
      return mayEnd ? `${node} has ${megabytes(left)} of WAL to replay` : undefined;
    }
    // A follower that keeps up with its leader's writes is no work that will end.
    return receiver?.state === "streaming" ? undefined : `${node} replays its WAL`;
  }

  #gains(node: NodeId, applied: bigint, leadersEnd: bigint): boolean {
    let round = this.#rounds.get(node);
    if (round === undefined || applied >= round.goal) {
      const left = leadersEnd - applied;
      const setbacks = round === undefined ? 0 : round.setbacks + Number(left >= round.left);
      round = { goal: leadersEnd, left, setbacks };
      this.#rounds.set(node, round);
    }
    return round.setbacks <= maxSetbacks;
  }
}
