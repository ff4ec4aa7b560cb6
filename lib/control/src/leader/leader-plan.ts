/** Pure: what a switchover or a failover would do, for --dry-run. */
import {
  describeTransactions,
  type HandOverFacts,
  harmlessWalBytes,
  megabytes,
  type NodeId,
} from "@quorate/consensus";
import type { Term } from "@quorate/consensus/types.ts";

export type LeaderPlanInput = {
  readonly verb: "switchover" | "failover";
  /** The present leader, or null. */
  readonly leader: { readonly id: NodeId; readonly term: Term } | null;
  readonly to: NodeId;
  /** In reach, without the next leader. */
  readonly others: readonly NodeId[];
  /** Of the present leader's log. */
  readonly lacksBytes: bigint;
  /** What the next leader has received and not replayed. */
  readonly unreplayedBytes?: bigint;
  /** Null or absent: the leader doesn't tell. */
  readonly facts?: HandOverFacts | null;
};

export type PlannedStep = {
  readonly kind: "replay" | "wait" | "checkpoint" | "quiesce" | "catchUp" | "recruit" | "elect" | "follow";
  readonly what: string;
};

/** Before the pause of a switchover. */
function preparation(leader: NodeId, facts: HandOverFacts | null): PlannedStep[] {
  const long = facts?.transactions.filter(({ excused }) => !excused) ?? [];
  const bytes = facts?.sinceCheckpointBytes ?? 0;
  const waits = `clients continue until long transactions have ended: ${describeTransactions(long)}`;
  const checkpoints = `${leader} makes a checkpoint of ${megabytes(bytes)} of WAL, while clients continue`;
  return [
    ...(long.length > 0 ? [{ kind: "wait", what: waits } as const] : []),
    ...(bytes > harmlessWalBytes ? [{ kind: "checkpoint", what: checkpoints } as const] : []),
  ];
}

export function leaderPlan(input: LeaderPlanInput): PlannedStep[] {
  const { verb, leader, to, others, lacksBytes, unreplayedBytes = 0n, facts = null } = input;
  const replay: PlannedStep[] =
    unreplayedBytes > harmlessWalBytes
      ? [{ kind: "replay", what: `${to} replays ${megabytes(unreplayedBytes)} of WAL` }]
      : [];
  const log =
    lacksBytes > 0n ? `${to} copies the rest of the log, now ${lacksBytes} bytes` : `${to} has the whole log`;
  const inOrder: PlannedStep[] =
    verb === "failover" || leader === null
      ? []
      : [
          ...replay,
          ...preparation(leader.id, facts),
          { kind: "quiesce", what: `${leader.id} holds new transactions and finishes the running ones` },
          { kind: "catchUp", what: log },
        ];
  const recruits = [to, ...others].join(", ");
  const term = leader === null ? "the next term" : `a term above ${leader.term}`;
  const ex = leader !== null && others.includes(leader.id) ? `; ${leader.id} restarts as a follower` : "";
  return [
    ...inOrder,
    { kind: "recruit", what: `${recruits} promise ${term} and leave older ones` },
    { kind: "elect", what: `${to} begins ${term} and leads as soon as its quorum has it` },
    ...(inOrder.length === 0 ? replay : []),
    ...(others.length === 0
      ? []
      : [{ kind: "follow" as const, what: `${others.join(", ")} follow ${to}${ex}` }]),
  ];
}
