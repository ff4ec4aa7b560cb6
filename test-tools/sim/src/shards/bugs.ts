/** The real decisions of a distributed commit, and seeded bugs: each takes one guard away. */
import {
  beginCommit,
  type CommitEvent,
  mayDecide,
  questionFor,
  stepCommit,
  verdictOf,
} from "@quorate/sharding";

/** `uniqueKey`: of the table of decisions. */
export const core = { beginCommit, stepCommit, questionFor, verdictOf, mayDecide, uniqueKey: true };
export type Core = typeof core;

/** In this phase, the gateway takes one answer for another. */
const mistakes = (phase: string, wrong: (event: CommitEvent) => CommitEvent | false): Partial<Core> => ({
  stepCommit: (state, event) => stepCommit(state, (state.phase.kind === phase && wrong(event)) || event),
});

const worked = ({ shard }: CommitEvent): CommitEvent => ({ kind: "tag", tag: "COMMIT", shard });

export const bugs: Readonly<Record<string, Partial<Core>>> = {
  "the tag of PREPARE isn't looked at": mistakes(
    "preparing",
    (event) => event.kind === "tag" && worked(event),
  ),
  "the tag of the decider's COMMIT isn't looked at": mistakes(
    "deciding",
    (event) => event.kind === "tag" && worked(event),
  ),
  "a lost PREPARE counts as done": mistakes("preparing", (event) => event.kind === "lost" && worked(event)),
  "a lost decision counts as aborted": mistakes(
    "deciding",
    ({ kind, shard }) => kind === "lost" && { kind: "error", shard },
  ),
  "a decider that doesn't answer has aborted": mistakes(
    "settling",
    ({ kind, shard }) => kind === "lost" && { kind: "settled", committed: false, shard },
  ),
  "the decision doesn't wait for every PREPARE": {
    stepCommit: (state, event) =>
      stepCommit(state.phase.kind === "preparing" ? { ...state, awaited: [event.shard] } : state, event),
  },
  "branches that only read aren't confirmed": {
    beginCommit: (branches, home) =>
      beginCommit(
        branches.filter(({ hasId }) => hasId),
        home,
      ),
  },
  "branches that only read end before the decision": {
    beginCommit(branches, home) {
      const { state, effects } = beginCommit(branches, home);
      const early = state.readers.map((shard) => ({ kind: "send", order: "release", shard }) as const);
      return { state, effects: [...effects, ...early] };
    },
  },
  "decisions have no unique key": { uniqueKey: false },
  "a gateway may decide after decisions were removed": { mayDecide: () => true },
  "a waiting reader aborts the transaction": {
    questionFor: (seenForMs, urgent) => (urgent ? "settle" : questionFor(seenForMs, urgent)),
  },
  "nobody ever aborts it": { questionFor: () => "ask" },
  "no row means aborted, without writing that": {
    verdictOf: (...asked) => (verdictOf(...asked) === "abort it" ? "aborted" : verdictOf(...asked)),
  },
  "a removed decision means aborted": {
    verdictOf: (doubt, question, asker, { cluster, row }) =>
      verdictOf(doubt, question, asker, { cluster, row, keptSinceMs: 0 }),
  },
  "a restored decider answers for the original": {
    verdictOf: (doubt, question, asker, { row, keptSinceMs }) =>
      verdictOf(doubt, question, asker, { cluster: doubt.decider, row, keptSinceMs }),
  },
  "a copy of a participant may abort": {
    verdictOf: (doubt, question, _, decisions) => verdictOf(doubt, question, doubt.participant, decisions),
  },
};
