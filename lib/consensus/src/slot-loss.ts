/** Replication slots belong to one node. Which of the leader's would a leader change lose? */
import type { NodeId } from "./types.ts";

export type SlotReport = {
  readonly name: string;
  readonly kind: "logical" | "physical";
  /** Empty for a physical one. */
  readonly database: string;
  /** PostgreSQL's option. A logical slot is copied without it, too. */
  readonly failover: boolean;
  /** On a follower: PostgreSQL's copy of the leader's. */
  readonly copy: boolean;
  /** It ends with its session. A copy is temporary until it can be used. */
  readonly temporary: boolean;
  readonly active: boolean;
  /** Why it can't be used any more, in PostgreSQL's words, such as "wal_removed". Empty: it can. */
  readonly invalid: string;
  /** The WAL that it keeps. */
  readonly walBytes: number;
  /** For how many transactions it has held back vacuum: of the catalog, if it is a logical one. */
  readonly xidAge: number;
  /** Since its consumer left, or Postgres started. 0 for a copy. */
  readonly idleSeconds: number;
};

export type SlotLoss = {
  readonly name: string;
  /** Only `not_copied` may pass by itself. */
  readonly why: "not_copied" | "physical";
};

/** Each is absent if it isn't known. */
export type NodeSlots = {
  /** The logical slots that it could serve as the leader. */
  readonly slots?: readonly string[] | undefined;
  readonly allSlots?: readonly SlotReport[] | undefined;
};

export type SlotOfLeader = Pick<SlotReport, "name" | "kind" | "temporary" | "invalid">;

/** Until its sidecar has listed all slots, a status names only the logical ones. */
export function slotsInStatus({ slots = [], allSlots }: NodeSlots): readonly SlotOfLeader[] {
  return allSlots ?? slots.map((name) => ({ name, kind: "logical", temporary: false, invalid: "" }));
}

export const isOfWorkflow = (name: string): boolean => /^quorate_[0-9a-f]{12}_\d+_\d+$/.test(name);

function whyLost({ name, kind }: SlotOfLeader, heir: NodeSlots): SlotLoss["why"] | undefined {
  if (kind === "physical") {
    const isThere = heir.allSlots?.some(
      (each) => each.name === name && each.kind === kind && !each.temporary && each.invalid === "",
    );
    return isThere === true ? undefined : "physical";
  }
  return heir.slots?.includes(name) === true ? undefined : "not_copied";
}

/** A copy that isn't known counts as missing. */
export function lostSlots(ofLeader: readonly SlotOfLeader[], heir: NodeSlots): SlotLoss[] {
  return ofLeader
    .filter(({ temporary, invalid }) => !temporary && invalid === "")
    .flatMap((slot) => {
      const why = whyLost(slot, heir);
      return why === undefined ? [] : [{ name: slot.name, why }];
    });
}

export function describeSlotLoss({ name, why }: SlotLoss, to: NodeId): string {
  const lost = `The slot is lost when ${to} leads`;
  switch (why) {
    case "not_copied":
      return `${to} has no copy of the logical slot ${name}. ${lost}. A copy is made when its consumer reads on`;
    case "physical":
      return `${to} has no physical slot ${name}. ${lost}. Make one of that name there, or drop it`;
    default:
      return why satisfies never;
  }
}
