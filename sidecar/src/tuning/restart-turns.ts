/** On the leader: followers that restart by themselves do so one after the other, so that commits go on. Pure. */
import type { NodeId } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { peerAddresses } from "../backup/peers.ts";
import { meetsRule, workingNodes } from "../roles.ts";

/** The turn of a node that doesn't come back ends after this time. */
const turnMs = 120_000;

export class RestartTurns {
  /** `pid` is that of the walsender that the node had before its restart. */
  #holder: { readonly node: string; readonly pid: number; readonly untilMs: number } | undefined;

  /**
   * `insists` means that the node has waited long enough for another one that is away. Commits then wait for its
   * restart.
   */
  take(leader: NodeStatus, node: string, insists: boolean, nowMs: number): boolean {
    const working = workingNodes(leader);
    const counting = leader.followers.filter(
      (each) =>
        each.member && each.ignored === null && each.flushedLsn !== null && working.includes(each.node),
    );
    const asker = counting.find((each) => each.node === node);
    if (asker === undefined) {
      return true;
    }
    const holder = this.#holder;
    const isBack = counting.some((each) => each.node === holder?.node && each.pid !== holder.pid);
    if (holder !== undefined && holder.node !== node && !isBack && nowMs < holder.untilMs) {
      return false;
    }
    const suffice = (nodes: readonly string[]): boolean =>
      meetsRule(leader, nodes.filter((each) => each !== node) as NodeId[]);
    const cohort = peerAddresses(leader.ruleset?.text).map(({ id }) => id);
    if (!insists && !suffice(counting.map((each) => each.node)) && suffice(cohort)) {
      return false;
    }
    this.#holder = { node, pid: asker.pid, untilMs: nowMs + turnMs };
    return true;
  }
}
