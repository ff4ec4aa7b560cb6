/**
 * The life of a workflow: which step comes next, and what must be written down before it (docs/workflows.md). It is the
 * same for all kinds. Data is on two sides, of which one serves; streams keep the other one equal to it.
 */

export type Side = "old" | "new";
/** `since`: the turn that made it serve, or 0. */
export type Serving = {
  readonly side: Side;
  readonly since: number;
  /** The other side gets no changes, so there is nothing to compare and no way back. */
  readonly isFinal?: true;
  /** A schema change has removed the other side, so the workflow only has to clean up. */
  readonly isOver?: true;
};

export const otherSide = (side: Side): Side => (side === "old" ? "new" : "old");

export type WorkflowState =
  | "preparing"
  | "copying"
  | "indexing"
  | "following"
  | "switched"
  | "completing"
  | "complete"
  | "cancelling"
  | "cancelled";

export type OrderKind = "compare" | "switch" | "reverse" | "complete" | "cancel";

/** What a person has asked for. It stays in the record until it has an answer. */
export type Order = {
  readonly kind: OrderKind;
  /** A switch that comes much later than it was asked for is a surprise. */
  readonly isLate: boolean;
  readonly uncompared: boolean;
  /** A switch that does without the old side, if that doesn't answer. */
  readonly isForced?: boolean;
  /** A completion that would delete the old side's rows, and isn't forced. */
  readonly needsEqualSides?: boolean;
  /** The last comparison before this turn found differences, although the record may be waiting for another one. */
  readonly sidesDiffered?: boolean;
  /** Why an earlier turn of this process failed while the order stood. A switch may have happened all the same. */
  readonly failure?: string | undefined;
};

/** What is durable. Only the highest turn can change it. */
export type WorkflowRecord = {
  readonly state: WorkflowState;
  /** The result of the last comparison since the copy. */
  readonly compared: "equal" | "different" | null;
};

export type Step =
  | { readonly kind: "prepare" | "settle" | "end" }
  | { readonly kind: "cleanUp"; readonly keep: Side }
  | {
      readonly kind: "open" | "copy" | "index" | "compare" | "follow" | "force" | SwitchStep;
      readonly serving: Serving;
    };

/** The application waits from "fence" to the end of "decide". */
type SwitchStep = "ready" | "fence" | "drain" | "decide";

export type Outcome =
  | { readonly kind: "done" }
  | { readonly kind: "settled"; readonly serving: Serving }
  | { readonly kind: "compared"; readonly equal: boolean }
  /** The targets were emptied, because a stream was lost. */
  | { readonly kind: "emptied" }
  /** More must be copied, because the switch would take too long. */
  | { readonly kind: "incomplete" }
  /** The old side answers, so the switch is an ordinary one. */
  | { readonly kind: "needless" }
  | { readonly kind: "refused"; readonly text: string };

export type Answer = { readonly done: boolean; readonly text: string };

/** The record and the answer are written first. "settle" and "prepare" begin a new turn. */
export type Next = { readonly record: WorkflowRecord; readonly step: Step; readonly answer?: Answer };

/** Where a process begins, and where it begins again after any failure. */
export function firstStep(record: WorkflowRecord, order: Order | undefined): Next {
  switch (record.state) {
    case "preparing":
      return order?.kind === "cancel" ? ending(record, "old") : { record, step: { kind: "prepare" } };
    case "cancelling":
      return ending(record, "old");
    case "completing":
      return ending(record, "new");
    case "complete":
    case "cancelled":
      return { record, step: { kind: "end" } };
    default:
      return { record, step: { kind: "settle" } };
  }
}

function ending(record: WorkflowRecord, keep: Side): Next {
  return {
    record: { ...record, state: keep === "old" ? "cancelling" : "completing" },
    step: { kind: "cleanUp", keep },
  };
}

const wantedSide = { switch: "new", complete: "new", reverse: "old", cancel: "old" } as const;

/** Only what `settle` has just said may decide which side is kept: the record may be older than a switch. */
function afterSettle(before: WorkflowRecord, serving: Serving, order: Order | undefined): Next {
  if (serving.isOver === true) {
    return ending(before, serving.side);
  }
  const isFilled = before.state === "following" || before.state === "switched";
  const record = isFilled ? { ...before, state: stateWhile(serving) } : before;
  const step = { kind: "open", serving } as const;
  // It comes before "open", which needs the old side.
  if (order?.isForced === true && record.state === "following") {
    const refusal = whyNoSwitch(record, order);
    return refusal === undefined
      ? { record, step: { kind: "force", serving } }
      : { record, step, answer: { done: false, text: refusal } };
  }
  if (order?.kind !== "cancel" && order?.kind !== "complete") {
    return { record, step };
  }
  if (wantedSide[order.kind] === serving.side) {
    // The new side opens first, because a completion may wait long for the old one.
    return order.kind === "complete" ? { record, step } : ending(record, "old");
  }
  const text =
    order.kind === "cancel"
      ? "it is switched, so the new side has the application's writes: reverse it first, or complete it"
      : "it isn't switched: switch first, or cancel it";
  return { record, step, answer: { done: false, text } };
}

const stateWhile = ({ side }: Serving): WorkflowState => (side === "old" ? "following" : "switched");

function whyNoSwitch({ compared }: WorkflowRecord, order: Order): string | undefined {
  if (order.isLate) {
    return "it couldn't begin in time, and nothing has changed: try again";
  }
  if (compared === "equal" || order.uncompared) {
    return undefined;
  }
  return compared === null
    ? "the sides haven't been compared yet: wait for that, or switch with --uncompared"
    : "the last comparison found differences: compare again, or switch with --uncompared";
}

const whyNoCompletion =
  "the last comparison found differences, and the old side's rows would be deleted: compare again, or complete with --force";

/** Everything is copied and indexed. */
function whileFollowing(record: WorkflowRecord, serving: Serving, order: Order | undefined): Next {
  const follow = { kind: "follow", serving } as const;
  if (endsWorkflow(order?.kind)) {
    return { record, step: { kind: "settle" } };
  }
  if (serving.isFinal === true) {
    const text = "it goes one way, so the old side gets no changes: complete it";
    return { record, step: follow, ...(order && { answer: { done: false, text } }) };
  }
  if (order?.kind === "compare" || (record.compared === null && order?.uncompared !== true)) {
    return { record, step: { kind: "compare", serving } };
  }
  if (order === undefined) {
    return { record, step: follow };
  }
  const refusal = whyNoSwitch(record, order);
  return refusal === undefined
    ? { record, step: { kind: "ready", serving } }
    : { record, step: follow, answer: { done: false, text: refusal } };
}

/** `order`: what the record holds now. */
export function nextStep(
  record: WorkflowRecord,
  step: Step,
  outcome: Outcome,
  order: Order | undefined,
): Next {
  if (outcome.kind === "settled") {
    return afterSettle(record, outcome.serving, order);
  }
  if (!("serving" in step)) {
    return step.kind === "cleanUp"
      ? ended(record, step.keep, order)
      : firstStep({ ...record, state: "copying" }, order);
  }
  const { serving } = step;
  const to = (kind: typeof step.kind, changes: Partial<WorkflowRecord> = {}): Next => ({
    record: { ...record, ...changes },
    step: { kind, serving },
  });
  if (outcome.kind === "emptied" || outcome.kind === "incomplete") {
    return to("copy", { state: "copying", compared: null });
  }
  const hasArrived =
    (order?.kind === "switch" || order?.kind === "reverse") && wantedSide[order.kind] === serving.side;
  const arrived = { done: true, text: `the ${serving.side} side serves` };
  switch (step.kind) {
    case "open":
      if (order?.kind === "complete" && serving.side === "new") {
        return order.needsEqualSides === true &&
          (record.compared === "different" || order.sidesDiffered === true)
          ? { ...to("copy"), answer: { done: false, text: whyNoCompletion } }
          : ending(record, "new");
      }
      if (hasArrived) {
        return { ...to("copy"), answer: arrived };
      }
      return order?.failure === undefined
        ? to("copy")
        : { ...to("copy"), answer: { done: false, text: order.failure } };
    case "copy":
      return record.state === "copying" || record.state === "indexing"
        ? to("index", { state: "indexing" })
        : to("follow");
    case "index":
      return to("follow", { state: stateWhile(serving) });
    case "compare": {
      const equal = outcome.kind === "compared" && outcome.equal;
      const next = to("follow", { compared: equal ? "equal" : "different" });
      const text = equal ? "both sides have the same rows" : "the sides differ";
      return order?.kind === "compare" ? { ...next, answer: { done: equal, text } } : next;
    }
    case "follow":
      return hasArrived ? { ...to("follow"), answer: arrived } : whileFollowing(record, serving, order);
    case "force":
      if (outcome.kind === "refused") {
        return { ...to("open"), answer: { done: false, text: outcome.text } };
      }
      return outcome.kind === "needless" ? to("open") : { record, step: { kind: "settle" } };
    case "ready":
      return to("fence");
    case "fence":
      return to("drain");
    case "drain":
      return to("decide");
    case "decide":
      return { record, step: { kind: "settle" } };
    default:
      return step satisfies never;
  }
}

/** If a schema change has ended the workflow, the order that stands may have asked for something else. */
function ended(record: WorkflowRecord, keep: Side, order: Order | undefined): Next {
  const done = order === undefined || (order.kind !== "compare" && wantedSide[order.kind] === keep);
  const state = keep === "old" ? "cancelled" : "complete";
  return {
    record: { ...record, state },
    step: { kind: "end" },
    answer: { done, text: `it is ${state}` },
  };
}

export const endsWorkflow = (kind: OrderKind | undefined): boolean =>
  kind === "cancel" || kind === "complete";

/** "follow" lasts while this is false. */
export const hasWork = (record: WorkflowRecord, order: Order | undefined, serving?: Serving): boolean =>
  order !== undefined || (record.compared === null && serving?.isFinal !== true);
