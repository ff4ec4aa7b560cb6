/**
 * Going on without a quorum (docs/internals/decisions.md#0033-eras). An operator gives up some nodes, and the others, the founders, begin
 * a new era: a ruleset of their own, and an ordinary election that ignores all older rulesets. I1 to I9 hold within an
 * era. Across eras, I2 is given up for what no founder had. era-plan.ts decides who the founders are.
 */
import { eraStep, isOfLaterEra } from "./era-terms.ts";
import type { FenceReport, NodeRequest, NodeState } from "./node-types.ts";
import type { Report } from "./recruitment.ts";
import { all, node } from "./rule.ts";
import { cohortIds, countsUnder, memberOf, type Ruleset, sameRuleset } from "./ruleset.ts";
import type { NodeId } from "./types.ts";

export const nextEra = (highest: number): number => Math.ceil(highest / eraStep + 0.5) * eraStep;

/** The numbers of eras come in rounds. Each round has some for promoted regions, and then some for recovering nodes. */
const numbersInRound = { regions: 4, nodes: 16 };

/** The number at that place of the first round which is wholly above `highest`. */
function eraInRound(highest: number, place: number): number {
  const length = numbersInRound.regions + numbersInRound.nodes;
  const round = Math.ceil((nextEra(highest) / eraStep - 1) / length);
  return (round * length + 1 + place) * eraStep;
}

/** Each region has its own numbers, so two that are promoted without hearing each other share no term. */
export const eraOfPromotion = (highest: number, regionPlace: number): number =>
  eraInRound(highest, regionPlace % numbersInRound.regions);

/**
 * Each node has its own numbers, and a recovery takes the lowest of its founders'. So recoveries on disjoint nodes share
 * no term. A node's place comes from the number in its id, because two nodes may remember different `members`.
 */
export function eraOfRecovery(
  highest: number,
  founders: readonly NodeId[],
  members: readonly NodeId[],
): number {
  const { regions, nodes } = numbersInRound;
  const owners = new Map<number, NodeId>();
  for (const id of [...new Set([...members, ...founders])].sort()) {
    let place = (Number(/\d{1,9}$/.exec(id)?.[0] ?? 1) + nodes - 1) % nodes;
    while (owners.has(place) && owners.size < nodes) {
      place = (place + 1) % nodes;
    }
    // With more nodes than places, the further ones use later rounds.
    const round = Math.floor(owners.size / nodes);
    owners.set(round === 0 ? place : round * (regions + nodes) + (owners.size % nodes), id);
  }
  const places = [...owners].flatMap(([place, id]) => (founders.includes(id) ? place : []));
  return eraInRound(highest, regions + Math.min(...places));
}

/** `chosen`: all founders have stored it. `done`: its leader has committed that. */
const stages = ["proposed", "chosen", "done"] as const;

export type Era = {
  /** Its terms are above this. */
  readonly term: number;
  /** Its cohort are the founders. */
  readonly first: Ruleset;
  readonly stage: (typeof stages)[number];
  /** The lives that counted before, and are no founders. */
  readonly givenUp: readonly string[];
  /** Of a recovery: the number of the latest era that its proposer knew of, or 0. */
  readonly knownTerm?: number | undefined;
  /** If there is only one founder because elections kept failing: the nodes whose logs it must cover (era-witnesses.ts). */
  readonly witnesses?: readonly NodeId[] | undefined;
};

export const isSameEra = (a: Era, b: Era | undefined): boolean =>
  a.term === b?.term && sameRuleset(a.first, b.first);

export function isLaterEra(other: Era, own: Era | undefined): boolean {
  if (other.term !== own?.term) {
    return other.term > (own?.term ?? 0);
  }
  return stages.indexOf(other.stage) > stages.indexOf(own.stage);
}

/**
 * Whether a node that has `own` takes `other`. Of two proposals with one number, it keeps the first. Two recoveries have
 * different numbers even if they share a founder. That node refuses the one that was planned without knowing its era,
 * because it may have WAL of that era by now, which can't be compared with the other founders'.
 */
export function outranks(other: Era, own: Era | undefined): boolean {
  const isUnaware = other.stage === "proposed" && (other.knownTerm ?? other.term) < (own?.term ?? 0);
  return !isUnaware && isLaterEra(other, own);
}

/** The founders of two promotions of one region share a node, so only one of them is chosen. */
export const isChosen = (era: Era, storedBy: (id: NodeId) => Era | undefined): boolean =>
  cohortIds(era.first).every((id) => isSameEra(era, storedBy(id)));

/** A node with data. */
export type Holder = {
  readonly id: NodeId;
  readonly incarnation: string | null;
  readonly promisedTerm: number;
};

export const isFounder = ({ first }: Era, { id, incarnation }: Omit<Holder, "promisedTerm">): boolean =>
  memberOf(first, id) !== undefined && countsUnder(first, id, incarnation);

/** Only founders and nodes without data promise a term of the era. But an old volume may be mounted afterwards. */
const hasEntered = (era: Era, { incarnation, promisedTerm }: Holder): boolean =>
  promisedTerm > era.term && !era.givenUp.includes(incarnation ?? "");

/** Its data is from before the era, and the era may lack something that it has applied. */
export const isBehind = (era: Era, holder: Holder): boolean =>
  !isFounder(era, holder) && !hasEntered(era, holder);

/** Undefined: it has no data, or has never taken part. A copy under way counts as data of the promised term. */
function holderOf({ id, postgres, promise, incarnation, operations }: NodeState): Holder | undefined {
  const promisedTerm = promise?.term ?? 0;
  const isEmpty =
    postgres === "absent" && [...operations.values()].every(({ stage }) => stage !== "preparing");
  const isCopying = postgres === "absent" || postgres === "cloning";
  return isEmpty || promisedTerm === 0
    ? undefined
    : { id, promisedTerm, incarnation: isCopying ? null : incarnation };
}

export function isLeftBehind(state: NodeState): boolean {
  const holder = holderOf(state);
  return state.era !== undefined && holder !== undefined && isBehind(state.era, holder);
}

/** A node that knows of an era takes no further part in older terms. 0: it has nothing to leave. */
export function eraFence(state: NodeState): number {
  const holder = holderOf(state);
  return state.era === undefined || holder === undefined || hasEntered(state.era, holder)
    ? 0
    : state.era.term;
}

/**
 * Why the node refuses this term. A high term alone would not do: old coordinators take the highest term plus one, and
 * would elect a leader of the old history with it.
 */
export function eraProblem(state: NodeState, asked: number): string | null {
  const { id, era } = state;
  const holder = holderOf(state);
  if (holder === undefined) {
    return null;
  }
  if (isOfLaterEra(asked, Math.max(holder.promisedTerm, era?.term ?? 0))) {
    return `term ${asked} is of a recovery that ${id} doesn't know. If this lasts, run "quorate node replace ${id}"`;
  }
  if (era === undefined || hasEntered(era, holder)) {
    return null;
  }
  if (!isFounder(era, holder)) {
    return `the data of ${id} is from before a recovery or a promotion`;
  }
  return era.stage !== "proposed" && asked > era.term ? null : `${id} waits for the first election of an era`;
}

/** Old data stays until the era has a leader from which the node can be copied. */
export function putsDataAside(state: NodeState, request: NodeRequest): boolean {
  const { era, postgres } = state;
  const isInvited = request.kind === "follow" && era?.stage === "done" && request.term > era.term;
  return isInvited && postgres !== "absent" && postgres !== "cloning" && isLeftBehind(state);
}

/**
 * Once an era is done, its first ruleset is durable and in each founder's log. A founder may not have replayed it, or may
 * have forgotten in a crash that it is committed. It says so all the same, or elections would need the lost nodes.
 */
export function settledRuleset(state: NodeState): Ruleset | undefined {
  const { era } = state;
  const holder = holderOf(state);
  return era?.stage === "done" && holder !== undefined && isFounder(era, holder) ? era.first : undefined;
}

export function withSettledRuleset(state: NodeState, report: FenceReport): FenceReport {
  const least = settledRuleset(state)?.version ?? 0;
  const at = report.tailRulesets.findIndex(({ version }) => version === least);
  const ruleset = report.tailRulesets[at];
  return ruleset === undefined || (report.ruleset?.version ?? 0) >= least
    ? report
    : { ...report, ruleset, tailRulesets: report.tailRulesets.slice(at + 1) };
}

/**
 * The report as if a ruleset that needs every founder had replaced all older ones, and the era's first one came next. So
 * the era begins with the newest log of all founders, and each of them has its first records.
 */
export function withinEra(report: Report, first: Ruleset | undefined): Report {
  if (first === undefined) {
    return report;
  }
  const belongs = ({ version }: Ruleset): boolean => version >= first.version;
  if (report.ruleset !== null && belongs(report.ruleset)) {
    return report;
  }
  const everyFounder = all(cohortIds(first).map(node));
  const leaders = new Map([...first.leaders.keys()].map((id) => [id, everyFounder]));
  const tail = report.tailRulesets.filter(belongs);
  return {
    ...report,
    ruleset: first.cohort.length === 1 ? first : { ...first, version: first.version - 1, leaders },
    tailRulesets: tail.length > 0 ? tail : [first],
  };
}
