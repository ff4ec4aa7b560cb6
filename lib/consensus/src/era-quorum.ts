/** What a set of nodes can do under a ruleset, as the plans for an era ask it. */
import { canBlock, canFulfil } from "./rule.ts";
import type { Ruleset } from "./ruleset.ts";
import type { NodeId } from "./types.ts";

/** No leader of the ruleset can commit without one of these nodes. */
export const revokes = ({ leaders }: Ruleset, nodes: ReadonlySet<NodeId>): boolean =>
  [...leaders].every(([id, rule]) => nodes.has(id) || canBlock(rule, nodes));

export const elects = (ruleset: Ruleset, nodes: ReadonlySet<NodeId>): boolean =>
  revokes(ruleset, nodes) &&
  [...ruleset.leaders].some(([id, rule]) => nodes.has(id) && canFulfil(rule, nodes));
