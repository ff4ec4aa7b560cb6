/** The steps of a commit on several shards: how each is held, and what the shards must show then. */

export type Order = "prepare" | "decide" | "finish";
/** "request": the server doesn't get the order. "answer": it carries it out, and the gateway doesn't hear of that. */
export type Hold = "request" | "answer";
/** `prepared`: on how many of the participants. */
export type State = { readonly prepared: "none" | "some" | "all"; readonly decided: boolean };

export type Step = State & {
  readonly name: string;
  readonly order: Order;
  /** "both": the answer of one participant, and the request to the other. */
  readonly hold: Hold | "both";
  /**
   * What a server waits for, once it is let go. "row": an uncommitted row with the transaction's id among the decisions.
   * "quorum": followers that get no WAL.
   */
  readonly obstacle?: "row" | "quorum";
  /** The gateway stands still until the resolvers have got so far. */
  readonly resolver?: true;
};

const prepare = { order: "prepare", decided: false } as const;
const decide = { order: "decide", prepared: "all", decided: false } as const;
const finish = { order: "finish", decided: true } as const;

export const steps: readonly Step[] = [
  { ...prepare, name: "before PREPARE", hold: "request", prepared: "none" },
  { ...prepare, name: "PREPARE waits for its quorum", hold: "request", prepared: "none", obstacle: "quorum" },
  { ...prepare, name: "between two PREPAREs", hold: "both", prepared: "some" },
  { ...prepare, name: "after PREPARE", hold: "answer", prepared: "all" },
  { ...decide, name: "before the decision", hold: "request" },
  { ...decide, name: "the decision is being written", hold: "request", obstacle: "row" },
  { ...decide, name: "the decision waits for its quorum", hold: "request", obstacle: "quorum" },
  { ...decide, name: "after the decision", hold: "answer", decided: true },
  { ...finish, name: "before COMMIT PREPARED", hold: "request", prepared: "all" },
  {
    ...finish,
    name: "COMMIT PREPARED waits for its quorum",
    hold: "request",
    prepared: "all",
    obstacle: "quorum",
  },
  { ...finish, name: "between two COMMIT PREPAREDs", hold: "both", prepared: "some" },
  { ...finish, name: "after COMMIT PREPARED", hold: "answer", prepared: "none" },
  { ...decide, name: "a resolver is aborting", hold: "request", obstacle: "row", resolver: true },
  {
    ...decide,
    name: "one of two resolvers has committed",
    hold: "answer",
    prepared: "some",
    decided: true,
    resolver: true,
  },
];
