/**
 * How a gateway commits a transaction that has a branch on several shards. One branch decides: its ordinary commit holds
 * the decision. The others are prepared before it, and finished after it. If the gateway stops, resolve.ts continues.
 *
 * S3: the transaction commits everywhere or nowhere.
 */
import type { ShardName } from "./map.ts";

/**
 * `hasId`: the server says that it has a transaction ID. It has written or locked rows, whatever the statements looked
 * like. NOTIFY and LISTEN take none before the commit, so the gateway must ask for one after them.
 *
 * `hasRead`: it is SERIALIZABLE, and has predicate locks.
 */
export type BranchState = { readonly shard: ShardName; readonly hasId: boolean; readonly hasRead?: boolean };

export type Order =
  /** PREPARE TRANSACTION, with a name that says who decides. */
  | "prepare"
  /**
   * For a branch without an ID. Its answer proves that the branch lives, and that no value it has drawn is given again.
   * In SERIALIZABLE it also proves that what the branch has read is still current.
   */
  | "confirm"
  /** COMMIT of such a branch. It comes last, because its locks guard what the others write. */
  | "release"
  /** COMMIT of the only branch with an ID. */
  | "commit"
  /** Writes the decision's row in the open transaction, and commits that. */
  | "decide"
  /** On a new connection: writes "aborted" unless there is a decision, and returns what stands. */
  | "settle"
  | "commit prepared"
  | "rollback prepared"
  | "rollback";

type Outcome = "committed" | "rolled back" | "unknown";

export type CommitEffect =
  | { readonly kind: "send"; readonly order: Order; readonly shard: ShardName }
  | { readonly kind: "tell"; readonly outcome: Outcome };

/** The answer to the last order for this shard. */
export type CommitEvent = { readonly shard: ShardName } & (
  | { readonly kind: "tag"; readonly tag: string }
  /** An ERROR: the server has rolled the branch back. */
  | { readonly kind: "error" }
  | { readonly kind: "settled"; readonly committed: boolean }
  /** No answer. The order may have been carried out, or may still be. */
  | { readonly kind: "lost" }
);

type Phase =
  | { readonly kind: "preparing"; readonly failed: boolean }
  | { readonly kind: "deciding" }
  | { readonly kind: "settling"; readonly attempt: number }
  | { readonly kind: "finishing" | "releasing"; readonly outcome: Outcome }
  | { readonly kind: "over" };

export type Commit = {
  /** Undefined: no branch has an ID. */
  readonly decider: ShardName | undefined;
  /** The other branches that must be durable: those with an ID, and those whose reads they depend on. */
  readonly participants: readonly ShardName[];
  /** The remaining branches. */
  readonly readers: readonly ShardName[];
  readonly awaited: readonly ShardName[];
  readonly phase: Phase;
};

export type CommitStep = { readonly state: Commit; readonly effects: readonly CommitEffect[] };

/** Each attempt waits for a leader as long as any request does. */
const maxSettlings = 3;

function sending(state: Commit, phase: Phase, orders: readonly (readonly [Order, ShardName])[]): CommitStep {
  const next = { ...state, phase, awaited: orders.map(([, shard]) => shard) };
  return orders.length === 0
    ? allAnswered(next)
    : { state: next, effects: orders.map(([order, shard]) => ({ kind: "send", order, shard })) };
}

const telling = (state: Commit, outcome: Outcome): CommitStep => ({
  state: { ...state, awaited: [], phase: { kind: "over" } },
  effects: [{ kind: "tell", outcome }],
});

function releasing(state: Commit, outcome: Outcome): CommitStep {
  const order = outcome === "committed" ? "release" : "rollback";
  return sending(
    state,
    { kind: "releasing", outcome },
    state.readers.map((shard) => [order, shard]),
  );
}

/** The client hears of it afterwards, so that it finds its own rows. A shard that doesn't answer gets the order again later. */
function finishing(state: Commit, committed: boolean, open: readonly ShardName[] = []): CommitStep {
  const order = committed ? "commit prepared" : "rollback prepared";
  return sending(state, { kind: "finishing", outcome: committed ? "committed" : "rolled back" }, [
    ...open.map((shard) => ["rollback", shard] as const),
    ...state.participants.map((shard) => [order, shard] as const),
  ]);
}

function allAnswered(state: Commit): CommitStep {
  const { phase, decider, participants } = state;
  if (phase.kind === "finishing") {
    return releasing(state, phase.outcome);
  }
  if (phase.kind === "releasing") {
    return telling(state, phase.outcome);
  }
  if (phase.kind === "preparing" && phase.failed) {
    return finishing(state, false, decider === undefined ? [] : [decider]);
  }
  return decider === undefined
    ? releasing(state, "committed")
    : sending(state, { kind: "deciding" }, [[participants.length === 0 ? "commit" : "decide", decider]]);
}

/**
 * `preferred` decides if it can, because its branch may have what can't be prepared. Usually that is home, with temporary
 * objects and NOTIFY.
 *
 * S9: what a SERIALIZABLE transaction has read must stay current until its decision. Predicate locks guard that, and
 * they survive a change of the leader only in a prepared branch. So such a branch commits like one that has written.
 */
export function beginCommit(branches: readonly BranchState[], preferred: ShardName): CommitStep {
  const writes = branches.some(({ hasId }) => hasId);
  const isDurable = ({ hasId, hasRead }: BranchState): boolean => hasId || (writes && hasRead === true);
  const writers = branches.filter(isDurable).map(({ shard }) => shard);
  const decider = writers.includes(preferred) ? preferred : writers[0];
  const participants = writers.filter((shard) => shard !== decider);
  const phase = { kind: "preparing", failed: false } as const;
  const others = branches.filter(({ shard }) => shard !== decider);
  return sending(
    {
      decider,
      participants,
      readers: branches.filter((each) => !isDurable(each)).map(({ shard }) => shard),
      awaited: [],
      phase,
    },
    phase,
    others.map((each) => [isDurable(each) ? "prepare" : "confirm", each.shard]),
  );
}

export function stepCommit(state: Commit, event: CommitEvent): CommitStep {
  const { phase, participants } = state;
  const { shard } = event;
  if (!state.awaited.includes(shard)) {
    return { state, effects: [] };
  }
  const awaited = state.awaited.filter((each) => each !== shard);
  // In a failed transaction, PREPARE and COMMIT succeed with the tag ROLLBACK.
  const worked = event.kind === "tag" && event.tag !== "ROLLBACK";
  switch (phase.kind) {
    case "preparing":
    case "finishing":
    case "releasing": {
      const next = {
        ...state,
        awaited,
        phase: phase.kind === "preparing" && !worked ? { ...phase, failed: true } : phase,
      };
      return awaited.length > 0 ? { state: next, effects: [] } : allAnswered(next);
    }
    case "deciding":
      if (event.kind !== "lost") {
        return finishing(state, worked);
      }
      return participants.length === 0
        ? releasing(state, "unknown")
        : sending(state, { kind: "settling", attempt: 1 }, [["settle", shard]]);
    case "settling":
      if (event.kind === "settled") {
        return finishing(state, event.committed);
      }
      return phase.attempt >= maxSettlings
        ? releasing(state, "unknown")
        : sending(state, { kind: "settling", attempt: phase.attempt + 1 }, [["settle", shard]]);
    case "over":
      return { state, effects: [] };
    default:
      return phase satisfies never;
  }
}
