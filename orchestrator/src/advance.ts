/** Pure: does a node copy, recover, catch up or stop? A command that waits for the cluster doesn't give up meanwhile. */
import { harmlessWalBytes, megabytes, type NodeId } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";

/** A copy or a stop that begins again and again doesn't advance. */
const mostBeginnings = 3;

type Mark = { readonly highest: bigint; readonly beginnings: number; readonly postgres: string };

export class Advance {
  readonly #marks = new Map<NodeId, Mark>();

  /** What has advanced since the last look, in words; undefined: nothing. */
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
      const done = clone === null ? "" : `: ${megabytes(clone.doneBytes)} of ${megabytes(clone.totalBytes)}`;
      const what =
        postgres === "cloning" ? `${node} is being copied${done}` : `Postgres of ${node} is stopping`;
      return beginnings <= mostBeginnings ? what : undefined;
    }
    if (!rose || before.highest === 0n || state === "leader") {
      return undefined;
    }
    const left = (leadersEnd ?? flushedLsn ?? appliedLsn) - appliedLsn;
    if (left > harmlessWalBytes) {
      return `${node} has ${megabytes(left)} of WAL to replay`;
    }
    // A follower that keeps up with its leader's writes is no work that will end.
    return receiver?.state === "streaming" ? undefined : `${node} replays its WAL`;
  }
}
