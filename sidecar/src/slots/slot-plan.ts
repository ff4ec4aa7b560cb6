/** What a node has to do so that PostgreSQL copies the leader's logical slots to it. Pure. */
import { isOfWorkflow } from "@quorate/consensus";
import { copierSlot } from "@quorate/proto/coordination/slot-list.ts";

export { copierSlot };

export type Slot = {
  readonly name: string;
  readonly kind: "logical" | "physical";
  /** Its owner wants to find it on the next leader, too. */
  readonly failover: boolean;
  /** PostgreSQL's own copy of the leader's. */
  readonly synced: boolean;
  readonly active: boolean;
};

type SlotPlan = {
  readonly createCopierSlot: boolean;
  /** Failover slots that this node made while it led: where the leader has one of that name, they become its copy. */
  readonly blocking: readonly string[];
};

export function planSlots(own: readonly Slot[]): SlotPlan {
  return {
    createCopierSlot: !own.some(({ name, kind }) => kind === "physical" && name === copierSlot),
    blocking: own
      .filter(({ kind, failover, synced, active }) => kind === "logical" && failover && !synced && !active)
      .map(({ name }) => name),
  };
}

/** The materializer never returns to a slot that the leader lacks. A user's may be the only one of its name: it stays. */
export function slotsToDrop(own: readonly string[], ofLeader: ReadonlySet<string>): string[] {
  return own.filter((name) => isOfWorkflow(name) && !ofLeader.has(name));
}
