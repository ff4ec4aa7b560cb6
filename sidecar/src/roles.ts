/** What a node is good for now, by its own status: for load balancers, and before the sidecar commits. Pure. */
import { canFulfil, type NodeId, parseRule } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";

const silentMs = 3_000;

const answers = ({ postgres, controlAgeMs }: NodeStatus): boolean =>
  postgres === "running" && controlAgeMs !== null && controlAgeMs < silentMs;

/** Recovery has reached a consistent state, so the node can be elected, whether or not it accepts sessions yet. */
export const hasComeUp = (status: { consistent: boolean; awaitsSnapshot?: boolean | undefined }): boolean =>
  status.consistent || status.awaitsSnapshot === true;

export function meetsRule({ node, rule }: NodeStatus, followers: readonly NodeId[]): boolean {
  const parsed = parseRule(rule ?? "");
  return parsed.ok && canFulfil(parsed.rule, new Set([node, ...followers]));
}

/** The leader, and the nodes that answer it. */
export function workingNodes({ node, followers }: NodeStatus): NodeId[] {
  return [node, ...followers.filter((each) => each.replyAgeMs < silentMs).map((each) => each.node)];
}

/** A leader that is cut off doesn't know that it was replaced, but it no longer hears its followers. */
export function leadsWithQuorum(status: NodeStatus): boolean {
  const heard = status.followers.filter(
    (each) => each.member && each.ignored === null && each.replyAgeMs < silentMs,
  );
  return (
    answers(status) &&
    status.state === "leader" &&
    meetsRule(
      status,
      heard.map(({ node }) => node),
    )
  );
}

export function followsLeader(status: NodeStatus): boolean {
  const { state, consistent, receiver } = status;
  const hears = receiver?.state === "streaming" && receiver.lastMessageAgeMs < silentMs;
  return answers(status) && state === "follower" && consistent && hears;
}
