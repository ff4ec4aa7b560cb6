/**
 * What becomes of a prepared transaction whose gateway is gone. Its shard asks the decider. A decision is a row with the
 * transaction's id as its unique key, so the gateway's "committed" and a resolver's "aborted" can't both get in.
 *
 * Clusters are named by their system identifiers. A restored copy has another one, and so is a stranger to both sides.
 */

/** All that is needed to resolve it is in the name that PREPARE TRANSACTION gets. */
export type InDoubt = {
  /** 128 random bits, in hex. */
  readonly id: string;
  /** By the gateway's clock. No decision is wrong if that clock is. */
  readonly begunMs: number;
  readonly decider: string;
  readonly participant: string;
};

export const nameOf = ({ id, begunMs, decider, participant }: InDoubt): string =>
  `quorate:${id}:${begunMs}:${decider}:${participant}`;

/** Follows the name in COMMIT PREPARED (S4). "at": the transaction's stamp. "by": the decider's clock after the decision. */
export const stampSuffix = (kind: "at" | "by", stamp: bigint): string => `:${kind}:${stamp}`;

/** Undefined: somebody else has prepared it. */
export function parseName(name: string): InDoubt | undefined {
  const [, id, begun, decider = "", participant = ""] =
    /^quorate:([0-9a-f]{32}):(\d{1,15}):(\d+):(\d+)$/.exec(name) ?? [];
  return id === undefined ? undefined : { id, begunMs: Number(begun), decider, participant };
}

/** "ask" changes nothing. "settle" aborts the transaction if it has no decision yet. */
export type Question = "ask" | "settle";

/** A gateway has this long from a branch's PREPARE to its decision. */
export const settleAfterMs = 2_000;

/**
 * `seenForMs`: how long this leader has seen it prepared. `urgent`: somebody waits for it, or the leader is new. That is
 * no reason to abort it: its gateway may only be waiting for the slowest PREPARE.
 */
export function questionFor(seenForMs: number, urgent: boolean): Question | undefined {
  return seenForMs >= settleAfterMs ? "settle" : urgent ? "ask" : undefined;
}

/** What the decider's leader reads in one transaction. */
export type Decisions = {
  readonly cluster: string;
  /** The committed row of this id. */
  readonly row: "committed" | "aborted" | undefined;
  /** Rows of transactions that began earlier may have been removed. It rises in the commit that removes them. */
  readonly keptSinceMs: number;
};

export type Verdict =
  | "committed"
  | "aborted"
  | "undecided"
  /** Insert "aborted". That waits for a gateway's uncommitted row. Then read, and judge again. */
  | "abort it"
  /** Nobody can know any more, or not here. A person must decide. */
  | "unknowable";

export function verdictOf(doubt: InDoubt, question: Question, asker: string, decisions: Decisions): Verdict {
  if (decisions.row !== undefined) {
    return decisions.row;
  }
  // A restored decider may lack the row only because its archive ended before it.
  if (decisions.cluster !== doubt.decider || !mayDecide(doubt, decisions)) {
    return "unknowable";
  }
  // A copy of a participant must not abort what the original still works on.
  return question === "settle" && asker === doubt.participant ? "abort it" : "undecided";
}

/** Else a slow gateway could commit what was aborted, after that row has been removed. */
export const mayDecide = (
  { begunMs }: Pick<InDoubt, "begunMs">,
  { keptSinceMs }: Pick<Decisions, "keptSinceMs">,
): boolean => begunMs >= keptSinceMs;
