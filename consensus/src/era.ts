/**
 * Going on without a quorum (docs/decisions/0033). An operator declares nodes lost, and the others begin a new era: a
 * ruleset of their own, and an ordinary election that ignores all older rulesets. I1 to I9 hold within an era. Across
 * eras, I2 is given up for what only the lost nodes had.
 */
import type { Report } from "./recruitment.ts";
import { canBlock, canFulfil } from "./rule.ts";
import { countsUnder, type Ruleset } from "./ruleset.ts";
import type { NodeId } from "./types.ts";

/** Terms and versions jump to a multiple of this, so that lost nodes which go on by themselves never catch up. */
const eraStep = 100_000;

export const nextEra = (highest: number): number => Math.ceil(highest / eraStep + 0.5) * eraStep;

export const eraOf = (term: number): number => Math.floor(term / eraStep);

/** True if `term` is so far above `own` that an era lies between them. */
export const isOfLaterEra = (term: number, own: number): boolean => term >= nextEra(own);

/** The report as if the era's first ruleset had replaced all older ones. */
export function withinEra(report: Report, first: Ruleset | undefined): Report {
  if (first === undefined) {
    return report;
  }
  const belongs = ({ version }: Ruleset): boolean => version >= first.version;
  return {
    ...report,
    ruleset: report.ruleset !== null && belongs(report.ruleset) ? report.ruleset : first,
    tailRulesets: report.tailRulesets.filter(belongs),
  };
}

/** A node as one of the remaining nodes sees it. */
export type Remnant = { readonly id: NodeId } & (
  | { readonly kind: "silent" }
  /** Its sidecar doesn't answer, but one of its ports takes connections. */
  | { readonly kind: "alive"; readonly address: string }
  | {
      /** `down`: it has data, but its Postgres can't report it. */
      readonly kind: "ready" | "down" | "empty";
      readonly incarnation: string | null;
      /** The lives of the data that it has put aside. */
      readonly aside: readonly (string | null)[];
      readonly commits: boolean;
    }
);

export type EraPlan =
  | { readonly kind: "refused"; readonly reason: string }
  | {
      readonly kind: "possible";
      readonly survivors: readonly NodeId[];
      /** They stay, and are copied. */
      readonly empty: readonly NodeId[];
      readonly lost: readonly NodeId[];
      /** No leader could commit without a survivor, so together they have everything. */
      readonly isLossless: boolean;
    };

const revokes = ({ leaders }: Ruleset, nodes: ReadonlySet<NodeId>): boolean =>
  [...leaders].every(([id, rule]) => nodes.has(id) || canBlock(rule, nodes));

const elects = (ruleset: Ruleset, nodes: ReadonlySet<NodeId>): boolean =>
  revokes(ruleset, nodes) &&
  [...ruleset.leaders].some(([id, rule]) => nodes.has(id) && canFulfil(rule, nodes));

/** Refused as long as there may be a way that loses nothing. `rulesets`: the one in force, and one that is pending. */
export function planEra(rulesets: readonly Ruleset[], nodes: readonly Remnant[]): EraPlan {
  const refused = (reason: string): EraPlan => ({ kind: "refused", reason });
  const ids = (kind: Remnant["kind"]): NodeId[] =>
    nodes.flatMap((node) => (node.kind === kind ? node.id : []));
  const heard = nodes.flatMap((node) => ("commits" in node ? node : []));
  const counting = (ruleset: Ruleset, withAside: boolean): Set<NodeId> =>
    new Set(
      heard.flatMap(({ id, kind, incarnation, aside }) => {
        const lives = [...(kind === "empty" ? [] : [incarnation]), ...(withAside ? aside : [])];
        return lives.some((life) => countsUnder(ruleset, id, life)) ? id : [];
      }),
    );
  const leader = heard.find(({ commits }) => commits);
  if (leader !== undefined) {
    return refused(`${leader.id} leads and can commit. For a lost machine, use "quorate node replace"`);
  }
  if (rulesets.length > 0 && rulesets.every((each) => elects(each, counting(each, false)))) {
    return refused('the nodes that answer are a quorum. "quorate status" says what they wait for');
  }
  if (rulesets.length > 0 && rulesets.every((each) => elects(each, counting(each, true)))) {
    return refused('with data that was put aside, there is a quorum. "quorate node lives" shows the way');
  }
  const alive = nodes.find((node) => node.kind === "alive");
  if (alive !== undefined) {
    return refused(
      `${alive.id} isn't gone: ${alive.address} takes connections. Bring its service back, or switch its machine off`,
    );
  }
  const [down] = ids("down");
  if (down !== undefined) {
    return refused(
      `${down} has data, but its Postgres isn't ready. "quorate logs ${down}" says why, and "quorate node start ${down}" starts it. To go on without that data, switch its machine off`,
    );
  }
  if (ids("ready").length === 0 || rulesets.length === 0) {
    return refused("no node that answers has the cluster's data. Restore a backup (docs/recover.md)");
  }
  const isLossless = rulesets.every((each) => revokes(each, counting(each, false)));
  return { kind: "possible", survivors: ids("ready"), empty: ids("empty"), lost: ids("silent"), isLossless };
}
