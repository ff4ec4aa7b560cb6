/**
 * Pure: which machine speaks for a node. A machine that was replaced may be switched on again, at its old address, and
 * says that it is the same node: it must not be taken for the one that counts.
 */
import { memberOf, parseRuleset } from "@quorate/consensus";
import type { NodeStatus } from "../index.ts";

export type Heard = {
  readonly reachable: boolean;
  readonly heardAtMs: number | undefined;
  readonly status: NodeStatus | undefined;
};

/**
 * Chooses one machine for each node. A reachable one is preferred, then the one whose incarnation the newest ruleset
 * counts, and then the one that was heard last.
 */
export function speakers<T extends Heard>(watched: readonly T[]): readonly T[] {
  const nodes = watched.flatMap(({ status }) => status?.node ?? []);
  if (new Set(nodes).size === nodes.length) {
    return watched;
  }
  const newest = watched
    .flatMap(({ status }) => status?.ruleset ?? [])
    .reduce((best, each) => (each.version > best.version ? each : best), { version: 0, text: "" });
  const parsed = parseRuleset(newest.text);
  const counts = ({ status }: Heard): boolean =>
    status !== undefined &&
    parsed.ok &&
    memberOf(parsed.ruleset, status.node)?.incarnation === status.incarnation;
  const best = new Map<string, T>();
  for (const each of watched) {
    if (each.status === undefined) {
      continue;
    }
    const other = best.get(each.status.node);
    const order =
      other === undefined
        ? 1
        : Number(each.reachable) - Number(other.reachable) ||
          Number(counts(each)) - Number(counts(other)) ||
          (each.heardAtMs ?? 0) - (other.heardAtMs ?? 0);
    if (order > 0) {
      best.set(each.status.node, each);
    }
  }
  return watched.filter((each) => each.status === undefined || best.get(each.status.node) === each);
}
