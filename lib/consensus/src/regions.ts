/** What a ruleset says about regions (docs/regions.md). */
import type { CohortNode, Ruleset } from "./ruleset.ts";
import { compareIds, type NodeId } from "./types.ts";

export const standbyPolicy = "standby-region";

/** `sync`: a commit also needs a majority of each other region. */
export type Standby = { readonly primary: string; readonly sync: boolean };

/** In the order of their names. */
export function regionsOf(nodes: readonly Pick<CohortNode, "id" | "region">[]): Map<string, NodeId[]> {
  const names = [...new Set(nodes.map(({ region }) => region))].sort(compareIds);
  return new Map(names.map((name) => [name, nodes.flatMap(({ id, region }) => (region === name ? id : []))]));
}

/** Undefined: it is another policy. */
export function standbyIn(
  policy: string,
  options: Readonly<Record<string, unknown>> = {},
): Standby | undefined {
  return policy === standbyPolicy
    ? { primary: String(options["primary"]), sync: String(options["sync"]) === "true" }
    : undefined;
}

/** During a switch: its goal. */
export const standbyOf = ({ name, options, intent }: Ruleset): Standby | undefined =>
  intent === undefined ? standbyIn(name, options) : standbyIn(intent.policy, intent.options);

/** As `policy set` takes it. */
export const formatStandby = ({ primary, sync }: Standby): string =>
  `${standbyPolicy}:primary=${primary}${sync ? ",sync" : ""}`;
