/**
 * Who may begin an era (era.ts), and what may be lost by it. `cluster recover` goes on with all nodes that answer.
 * `region promote` also needs a majority of the region, and lets only that region lead.
 */
import {
  type Era,
  eraOfPromotion,
  eraOfRecovery,
  isBehind,
  isFounder,
  isLaterEra,
  isSameEra,
  outranks,
} from "./era.ts";
import { elects, revokes } from "./era-quorum.ts";
import { eraOf } from "./era-terms.ts";
import { failedElections, hasAllCommits, type Terms, withNewestLog } from "./era-witnesses.ts";
import { compilePolicy, findPolicy } from "./policy.ts";
import { regionsOf, standbyOf, standbyPolicy } from "./regions.ts";
import { type CohortNode, cohortIds, countsUnder, type Ruleset } from "./ruleset.ts";
import { assert, type NodeId, type Position } from "./types.ts";

type Heard = Terms & {
  readonly id: NodeId;
  /** `down`: it has data, but its Postgres can't report it. */
  readonly kind: "ready" | "down" | "empty";
  readonly incarnation: string | null;
  /** The lives of the data that it has put aside. */
  readonly aside: readonly (string | null)[];
  readonly commits: boolean;
  /** A failed check or a full disk may keep it from leading. */
  readonly isUnfit?: boolean | undefined;
  /** Where its log ends, as far as its status tells. */
  readonly position?: Position | null | undefined;
  /** The leader from which it streams now. */
  readonly hears?: NodeId | undefined;
  /** By an operator. */
  readonly isStopped?: boolean;
  /** As it has stored it. To be asked after all else, so that it explains every term that was seen. */
  readonly era?: Era | undefined;
};

/** A node as one of the remaining nodes sees it. */
export type Remnant =
  | { readonly id: NodeId; readonly kind: "silent" }
  /** Its sidecar doesn't answer, but one of its ports takes connections. */
  | { readonly id: NodeId; readonly kind: "alive"; readonly address: string }
  | Heard;

export type EraPlan =
  /** `whole`: no era is needed. */
  | { readonly kind: "refused" | "whole"; readonly reason: string }
  | { readonly kind: "begun"; readonly era: Era }
  | {
      readonly kind: "possible";
      readonly survivors: readonly NodeId[];
      /** They stay, and are copied. */
      readonly empty: readonly NodeId[];
      readonly lost: readonly NodeId[];
      /** No leader could commit without a survivor, so together they have everything. */
      readonly isLossless: boolean;
      /** With these, the only survivor is a quorum whose elections keep failing. They are in `empty`, too. */
      readonly witnesses?: readonly NodeId[];
    };

export { revokes };

const heardOf = (nodes: readonly Remnant[]): Heard[] => nodes.filter((node) => "commits" in node);

const latestEra = (heard: readonly Heard[]): Era | undefined =>
  heard.reduce<Era | undefined>((most, { era }) => (era && isLaterEra(era, most) ? era : most), undefined);

/** An era with witnesses that hasn't had a leader as far as is known. The logs of its nodes can still be compared. */
const isOpenAttempt = (era: Era | undefined): boolean => era?.witnesses !== undefined && era.stage !== "done";

/** Its logs haven't been compared, or its founder keeps failing to lead. A repeated command plans anew. */
function isStuckAttempt(era: Era | undefined, heard: readonly Heard[]): boolean {
  if (era === undefined || !isOpenAttempt(era)) {
    return false;
  }
  return era.stage === "proposed" || failedElections(heard, era.term) > 0;
}

/** An earlier attempt may have had a leader after all, and each node that took part in it may be that leader. */
const coversAttempt = (era: Era | undefined, nodes: readonly Heard[]): boolean =>
  era === undefined ||
  !isOpenAttempt(era) ||
  [...cohortIds(era.first), ...(era.witnesses ?? [])].every((id) => nodes.some((node) => node.id === id));

/** One that its founders will finish. Proposals that have split the founders need a higher number instead. */
function eraUnderWay(heard: readonly Heard[]): Era | undefined {
  const latest = latestEra(heard);
  const canEnd = (era: Era): boolean =>
    !isStuckAttempt(era, heard) &&
    cohortIds(era.first).every((id) => {
      const node = heard.find((each) => each.id === id);
      const agrees = isSameEra(era, node?.era) || outranks(era, node?.era);
      return node !== undefined && node.kind !== "empty" && isFounder(era, node) && agrees;
    });
  return heard
    .flatMap(({ era }) => era ?? [])
    .find((era) => era.stage !== "done" && latest !== undefined && !isLaterEra(latest, era) && canEnd(era));
}

type History = {
  readonly era: Era | undefined;
  /** Of the newest ruleset that a node has applied. */
  readonly version: number;
  readonly mayFound: (node: Remnant) => boolean;
};

/**
 * Logs of two eras can't be compared. So data from before an era counts only if no founder is left otherwise, and then
 * only that of the last era which is known to have had a leader.
 */
function ofOneHistory(nodes: readonly Remnant[], { era, version, mayFound }: History): readonly Remnant[] {
  if (era === undefined) {
    return nodes;
  }
  const holders = heardOf(nodes).filter(({ kind, isStopped }) => kind !== "empty" && isStopped !== true);
  const isLeft = holders.some((node) => !isBehind(era, node) && (era.stage === "done" || mayFound(node)));
  const isOlder = (node: Heard): boolean => eraOf(node.promisedTerm) < eraOf(version);
  const isWitness = ({ id }: Heard): boolean => isOpenAttempt(era) && era.witnesses?.includes(id) === true;
  const isOld = (node: Heard): boolean =>
    isLeft ? isBehind(era, node) && !isWitness(node) : isOlder(node) && !holders.every(isOlder);
  return nodes.map((node) =>
    "commits" in node && isOld(node) ? { ...node, kind: "empty", incarnation: null, aside: [] } : node,
  );
}

const counting = (nodes: readonly Heard[], ruleset: Ruleset, withAside = false): Set<NodeId> =>
  new Set(
    nodes.flatMap(({ id, kind, incarnation, aside }) => {
      const lives = [...(kind === "empty" ? [] : [incarnation]), ...(withAside ? aside : [])];
      return lives.some((life) => countsUnder(ruleset, id, life)) ? id : [];
    }),
  );

function whyNotLeaderless(heard: readonly Heard[]): EraPlan | null {
  const leader = heard.find(({ commits }) => commits);
  if (leader !== undefined) {
    return { kind: "whole", reason: `${leader.id} leads and can commit` };
  }
  const follower = heard.find(({ hears }) => hears !== undefined && !heard.some(({ id }) => id === hears));
  if (follower !== undefined) {
    const reason = `${follower.hears} isn't gone: ${follower.id} still streams from it. Bring its service back, or switch its machine off`;
    return { kind: "refused", reason };
  }
  return null;
}

/**
 * The newest log is preferred, and among equal ones a node that is fit and may lead under the present rules. After a
 * founder has failed for an unknown reason, all nodes that have every commit take turns.
 */
function founderAmong(
  nodes: readonly Heard[],
  rulesets: readonly Ruleset[],
  era: Era | undefined,
): Heard | undefined {
  const [failed] = era?.stage === "chosen" && isOpenAttempt(era) ? cohortIds(era.first) : [];
  if (failed !== undefined) {
    const inTurn = nodes.toSorted(
      (a, b) => Number(a.id <= failed) - Number(b.id <= failed) || (a.id < b.id ? -1 : 1),
    );
    return inTurn.find((node) => hasAllCommits(node, nodes, rulesets)) ?? withNewestLog(inTurn);
  }
  const doubt = ({ id, isUnfit }: Heard): number =>
    2 * Number(isUnfit === true) + Number(rulesets[0]?.leaders.has(id) !== true);
  return withNewestLog(nodes.toSorted((a, b) => doubt(a) - doubt(b)));
}

/** A node that has every commit goes on alone, if the ready nodes are a quorum whose elections keep failing. */
function planAlone(
  rulesets: readonly Ruleset[],
  nodes: readonly Remnant[],
  era: Era | undefined,
): EraPlan | null {
  const heard = heardOf(nodes);
  const isStuck = isOpenAttempt(era) || failedElections(heard) > 0;
  const ready = heard.filter(({ kind }) => kind === "ready");
  const quorum = ready.filter((node) => rulesets.some((each) => counting([node], each).size > 0));
  const founder = founderAmong(quorum, rulesets, era);
  const isQuorum = rulesets.length > 0 && rulesets.every((each) => elects(each, counting(quorum, each)));
  if (!isStuck || !isQuorum || !coversAttempt(era, quorum) || founder === undefined || quorum.length === 1) {
    return null;
  }
  const idsOf = (some: readonly Remnant[]): NodeId[] =>
    some.flatMap(({ id }) => (id === founder.id ? [] : id));
  return {
    kind: "possible",
    survivors: [founder.id],
    witnesses: idsOf(quorum),
    empty: idsOf(heard),
    lost: idsOf(nodes.filter((node) => !("commits" in node))),
    isLossless: true,
  };
}

/** As long as there may be a way that loses nothing. */
function whyNoNeed(rulesets: readonly Ruleset[], heard: readonly Heard[], isFenced: boolean): EraPlan | null {
  const haveQuorum = (withAside: boolean): boolean =>
    !isFenced &&
    rulesets.length > 0 &&
    rulesets.every((each) => elects(each, counting(heard, each, withAside)));
  if (haveQuorum(false)) {
    return {
      kind: "whole",
      reason: 'the nodes that answer are a quorum. "quorate status" says what they wait for',
    };
  }
  return haveQuorum(true)
    ? {
        kind: "refused",
        reason: 'with data that was put aside, there is a quorum. "quorate node lives" shows the way',
      }
    : null;
}

/** `cared`: the nodes that must be either gone or ready. */
function whyNotYet(cared: readonly Remnant[]): string | null {
  const alive = cared.find((node) => node.kind === "alive");
  if (alive !== undefined) {
    return `${alive.id} isn't gone: ${alive.address} takes connections. Bring its service back, or switch its machine off`;
  }
  const down = cared.find(({ kind }) => kind === "down")?.id;
  return down === undefined
    ? null
    : `${down} has data, but its Postgres isn't ready. "quorate logs ${down}" says why, and "quorate node start ${down}" starts it. To go on without that data, switch its machine off`;
}

function whyNotRegion(rulesets: readonly Ruleset[], region: string, ready: readonly NodeId[]): string | null {
  const inForce = rulesets[0];
  if (inForce === undefined || rulesets.every((each) => standbyOf(each) === undefined)) {
    return `only the policy ${standbyPolicy} has a region to promote. Use "quorate cluster recover"`;
  }
  const members = regionsOf(inForce.cohort).get(region) ?? [];
  const there = members.filter((id) => ready.includes(id));
  if (members.length === 0) {
    const other = standbyOf(inForce)?.primary;
    const advice = `. To go on with the data of region ${other}, run "quorate region promote ${other}"`;
    return `no node of the cohort is in region ${region}${other === undefined ? "" : advice}`;
  }
  return 2 * there.length > members.length
    ? null
    : `region ${region} needs a majority of ${members.join(", ")}, but has ${there.join(", ") || "none of them"}. If the others are gone for good, use "quorate cluster recover"`;
}

/** `rulesets`: the newest one that a node has applied, and one that is pending after it. */
export function planEra(rulesets: readonly Ruleset[], seen: readonly Remnant[], region?: string): EraPlan {
  const underWay = eraUnderWay(heardOf(seen));
  if (underWay !== undefined) {
    return { kind: "begun", era: underWay };
  }
  const era = latestEra(heardOf(seen));
  const version = rulesets[0]?.version ?? 0;
  // Its holders refuse all older terms, and nobody knows whether it has had a leader.
  const unsettled = era !== undefined && version < era.first.version ? [era.first] : [];
  const members = rulesets.flatMap(({ cohort }) => cohort);
  const mayFound = ({ id }: Remnant): boolean =>
    region === undefined || members.some((each) => each.id === id);
  const isCared = ({ id }: Remnant): boolean =>
    region === undefined || members.some((each) => each.id === id && each.region === region);
  // For a promotion, an operator's stop is as good as a machine that is off.
  const nodes = ofOneHistory(seen, { era, version, mayFound }).map(
    (node): Remnant =>
      "commits" in node && node.isStopped && !isCared(node) ? { id: node.id, kind: "silent" } : node,
  );
  const mayGoAlone = region === undefined && (unsettled.length === 0 || isOpenAttempt(era));
  const lossless =
    whyNotLeaderless(heardOf(nodes)) ??
    (mayGoAlone ? planAlone(rulesets, nodes, era) : null) ??
    whyNoNeed(rulesets, heardOf(nodes), unsettled.length > 0);
  if (lossless !== null) {
    return lossless;
  }
  const founders = heardOf(nodes).filter((node) => node.kind === "ready" && mayFound(node));
  const survivors = founders.map(({ id }) => id);
  const reason =
    whyNotYet(nodes.filter(isCared)) ??
    (survivors.length === 0 || rulesets.length === 0
      ? "no node that answers has the cluster's data. Restore a backup (docs/recover.md)"
      : null) ??
    (region === undefined ? null : whyNotRegion(rulesets, region, survivors));
  if (reason !== null) {
    return { kind: "refused", reason };
  }
  const others = nodes.filter(({ id }) => !survivors.includes(id));
  const isThere = ({ kind }: Remnant): boolean => kind === "empty" || kind === "ready";
  return {
    kind: "possible",
    survivors,
    empty: others.filter(isThere).map(({ id }) => id),
    lost: others.filter((node) => !isThere(node)).map(({ id }) => id),
    isLossless:
      coversAttempt(era, founders) &&
      [...rulesets, ...unsettled].every((each) => revokes(each, counting(founders, each))),
  };
}

export type Proposal = {
  /** As for planEra. */
  readonly rulesets: readonly Ruleset[];
  readonly nodes: readonly Remnant[];
  readonly region?: string | undefined;
  /** The plan's survivors, with their lives. */
  readonly founders: readonly CohortNode[];
  /** The highest term that is known otherwise, as from the archive. */
  readonly highestTerm?: number;
  /** The plan's. */
  readonly witnesses?: readonly NodeId[] | undefined;
};

/** Two that see the same founders propose the same era. */
export function proposeEra({ rulesets, nodes, region, founders, highestTerm = 0, witnesses }: Proposal): Era {
  const heard = heardOf(nodes);
  const before = latestEra(heard);
  const members = rulesets.flatMap(({ cohort }) => cohort);
  const highest = Math.max(
    highestTerm,
    before?.term ?? 0,
    ...heard.map(({ promisedTerm }) => promisedTerm),
    ...rulesets.map(({ version }) => version),
  );
  const ids = (some: readonly CohortNode[]): NodeId[] => some.map(({ id }) => id);
  const term =
    region === undefined
      ? eraOfRecovery(highest, ids(founders), ids(members))
      : eraOfPromotion(highest, Math.max(0, [...regionsOf(members).keys()].indexOf(region)));
  const policy = findPolicy(region === undefined ? "majority" : standbyPolicy);
  assert(policy !== undefined, "both policies are built in");
  const options = region === undefined ? {} : { primary: region };
  const compiled = compilePolicy({ policy, nodes: founders, options, version: term });
  assert(compiled.ok, "the founders of a plan fit its policy");
  const lives = [...members, ...(before?.first.cohort ?? [])].flatMap(({ incarnation }) => incarnation ?? []);
  const givenUp = [...new Set([...lives, ...(before?.givenUp ?? [])])].filter(
    (life) => !founders.some(({ incarnation }) => incarnation === life),
  );
  return {
    term,
    first: compiled.ruleset,
    stage: "proposed",
    givenUp,
    ...(region === undefined && { knownTerm: before?.term ?? 0 }),
    ...(witnesses !== undefined && { witnesses }),
  };
}
