/** What an orchestrator sees of the nodes, and the facts that follow from it. Ages and times are data. */

import { isUnable, lowest, negligibleBytes, soonestReady } from "./fitness.ts";
import { byPreference, type Leadership, newestLeadership, type Preference, type Told } from "./leadership.ts";
import type {
  Delays,
  ExtensionState,
  Follower,
  JobReport,
  PostgresState,
  Receiver,
  RefusedNode,
  SleepPhase,
} from "./node-status.ts";
import { canBlock, canFulfil, type NodeSet, type Rule } from "./rule.ts";
import { cohortIds, countsUnder, distinctRulesets, memberOf, type Ruleset } from "./ruleset.ts";
import type { SlotReport } from "./slot-loss.ts";
import { type SlotHolder, withMostSlots } from "./slot-preference.ts";
import { compareIds, type Lsn, type NodeId, noTerm, type Term, term } from "./types.ts";

/** The parts of NodeStatus (lib/proto/quorate.proto) that decisions depend on. */
export type NodeView = SlotHolder & {
  readonly postgres: PostgresState;
  readonly state: ExtensionState;
  readonly term: Term;
  readonly promisedTerm: Term;
  readonly inRecovery: boolean;
  /** The leader that it follows; itself when it leads. */
  readonly leader: NodeId | null;
  readonly receiver: Receiver | null;
  readonly followers: readonly Follower[];
  /** On a leader: nodes that asked for log which it has removed, and got a refusal. */
  readonly refused?: readonly RefusedNode[];
  readonly ruleset: Ruleset | null;
  /** The term in which that ruleset was written. A node writes one as soon as it leads. */
  readonly ledTerm?: number | undefined;
  /** On a leader: a ruleset whose record is in the log and not durable under the old and the new rules yet. */
  readonly pending?: Ruleset | null;
  /** Which life of the node this is; a cohort entry of another one doesn't mean it. */
  readonly incarnation?: string | null;
  /** For how long a small write to the node's disk has been waiting; 0 or absent: none is. */
  readonly diskStuckMs?: number;
  readonly delays?: Delays | undefined;
  /** There is no room for its next file of WAL, or for a promise. */
  readonly diskFull?: boolean;
  /** `short`: as a leader it refuses writes. `scarce`: it soon would. */
  readonly diskRoom?: "scarce" | "short" | undefined;
  /** Age of the last word of Postgres to its sidecar; null or absent: not known. */
  readonly controlAgeMs?: number | null;
  /** On a follower: it has all that was committed this long ago, when a quorum last confirmed its leader. */
  readonly stalenessMs?: number | undefined;
  /** On a leader: a job works on this shard, and has last advanced this long ago. */
  readonly job?: JobReport | undefined;
  /** End of the log on this node's disk; null while it replays its own log and doesn't know yet. */
  readonly flushedLsn?: Lsn | null;
  /** On a leader: where the log that it still has begins. */
  readonly oldestLsn?: Lsn | null;
  /** Led `term` until its Postgres stopped or crashed. */
  readonly wasLeader: boolean;
  readonly operatorStopped: boolean;
  /** In its promised term; absent: it is awake. */
  readonly sleep?: SleepPhase | undefined;
  /** Its Postgres fails at every start, and its sidecar has seen that the data is the reason: what is wrong with it. */
  readonly damage?: string | null;
  /** Another one after each start of Postgres. */
  readonly pid?: number | null;
  readonly allSlots?: readonly SlotReport[] | undefined;
  /** Absent: its release knows no such thing. */
  readonly leadership?: Leadership | undefined;
  /** It is an observer that replays so much later on purpose. */
  readonly replayDelaySeconds?: number | undefined;
};

/** The orchestrator's connection to the sidecar. `reset`: broken by the other side; `silent`: open, but nothing arrives. */
export type Link = "connected" | "reset" | "silent" | "unknown";

export type Observed = {
  readonly id: NodeId;
  readonly link: Link;
  readonly linkSinceMs: number;
  /** The last status; may be old when the link is not connected. */
  readonly view: NodeView | null;
  readonly viewAtMs: number;
  /** When the node last spoke, if that was before `viewAtMs`: the word of a resting node counts for seconds. */
  readonly heardAtMs?: number | undefined;
  /** When this node's promised term was last seen to rise. */
  readonly promiseRoseAtMs: number;
};

export type Observation = {
  readonly nowMs: number;
  readonly nodes: ReadonlyMap<NodeId, Observed>;
  /** The rulesets that this orchestrator believes to be in force, oldest first; usually one. */
  readonly rulesets: readonly Ruleset[];
  /** 0 acts first; each further orchestrator waits a little longer. */
  readonly rank: number;
  /** The term of this orchestrator's own last failed attempt: no coordinator is at work behind promises to it. */
  readonly endedTerm?: Term;
  /** What this orchestrator has waited for: a processor, and the quickest node's durable promise. */
  readonly ownDelays?: Delays | undefined;
  /** Nodes that a repair of this orchestrator is working on. */
  readonly busy: NodeSet;
};

/** The newest claim to leadership, alive or dead. */
export type LeaderFact = {
  readonly id: NodeId;
  readonly term: Term;
  readonly observed: Observed;
  readonly view: NodeView;
  readonly standing: "leads" | "establishing" | "gone";
};

const claimingStates: ReadonlySet<ExtensionState> = new Set(["leader", "elected", "candidate"]);

export function leaderOf(observation: Observation): LeaderFact | null {
  let best: LeaderFact | null = null;
  for (const observed of observation.nodes.values()) {
    const { view } = observed;
    if (view === null) {
      continue;
    }
    const runs = claimingStates.has(view.state);
    if (!runs && !view.wasLeader) {
      continue;
    }
    if (
      best === null ||
      view.term > best.term ||
      (view.term === best.term && runs && best.standing === "gone")
    ) {
      const standing = !runs ? "gone" : view.state === "leader" ? "leads" : "establishing";
      best = { id: observed.id, term: view.term, observed, view, standing };
    }
  }
  return best;
}

/** What a coordinator may know of the newest claim to leadership when it begins. */
export type LeaderClaim = {
  readonly node: NodeId;
  readonly term: Term;
  /**
   * Its sidecar says that the Postgres that led this term has ended, or the extension itself that it does not lead any
   * more: so has whatever lease it held.
   */
  readonly ended?: boolean;
};

const noPostgres: ReadonlySet<PostgresState> = new Set(["absent", "stopped", "crashed", "failed"]);
const notLeading: ReadonlySet<ExtensionState> = new Set(["starting", "fenced", "follower", "fetching"]);

/**
 * A Postgres that stops still answers existing connections. If the sidecar knows only that it exists, it was adopted,
 * or its control connection was lost: it may still lead.
 */
function hasEnded({ observed, standing, view }: LeaderFact): boolean {
  return (
    standing === "gone" &&
    observed.link === "connected" &&
    (noPostgres.has(view.postgres) || notLeading.has(view.state))
  );
}

/** A node that has said this never leads the term again, so it holds however old the report is. */
export function hasSaidItsTermIsOver(view: NodeView, ofTerm: Term): boolean {
  const stops = view.postgres === "stopping" || view.state === "stopping";
  const hasStopped = stops || noPostgres.has(view.postgres) || (view.wasLeader && notLeading.has(view.state));
  return view.promisedTerm > ofTerm || (view.term === ofTerm && hasStopped);
}

export function claimOf(observation: Observation): LeaderClaim | null {
  const leader = leaderOf(observation);
  return leader === null ? null : { node: leader.id, term: leader.term, ended: hasEnded(leader) };
}

/** A cohort node without data, or with data of a later life than the ruleset counts: it forgot what it acknowledged. */
export function isLost(view: NodeView, rulesets: readonly Ruleset[], id: NodeId): boolean {
  const counting = rulesets.filter((ruleset) => memberOf(ruleset, id) !== undefined);
  if (counting.length === 0) {
    return false;
  }
  return (
    view.postgres === "absent" ||
    (view.incarnation !== undefined &&
      counting.some((ruleset) => !countsUnder(ruleset, id, view.incarnation)))
  );
}

/** A write that has taken this long counts as one that never ends: the node can make no promise. */
export const diskHangsAfterMs = 2_000;

export function diskHangs(view: NodeView): boolean {
  return (view.diskStuckMs ?? 0) > diskHangsAfterMs;
}

/** Postgres speaks to its sidecar four times a second. After this time of silence it counts as frozen or stuck. */
export const frozenAfterMs = 1_000;

export function isFrozen(view: NodeView): boolean {
  return view.postgres === "running" && (view.controlAgeMs ?? 0) > frozenAfterMs;
}

/** Connected, with a Postgres that answers on its control socket and a disk that takes promises. */
export function canBeRecruited(observed: Observed | undefined): boolean {
  return (
    observed?.link === "connected" &&
    observed.view !== null &&
    !diskHangs(observed.view) &&
    !isFrozen(observed.view) &&
    (observed.view.postgres === "running" || observed.view.postgres === "starting")
  );
}

export function recruitable(observation: Observation): Set<NodeId> {
  return new Set([...observation.nodes.values()].filter(canBeRecruited).map((observed) => observed.id));
}

/** Which leaders could continue, and whether any node could lead, if exactly these nodes were recruited. */
export function changeProblem(rulesets: readonly Ruleset[], nodes: ReadonlySet<NodeId>): string | null {
  if (rulesets.length === 0) {
    return "no ruleset is known";
  }
  for (const ruleset of rulesets) {
    for (const [leader, rule] of ruleset.leaders) {
      if (!nodes.has(leader) && !canBlock(rule, nodes)) {
        const missing = cohortIds(ruleset).filter((id) => !nodes.has(id));
        return `${leader} could still lead (ruleset ${ruleset.version}); out of reach: ${missing.join(", ")}`;
      }
    }
  }
  const first = rulesets[0];
  const candidates = [...(first?.leaders.keys() ?? [])].filter((id) => nodes.has(id));
  const able = candidates.some((id) =>
    rulesets.every((ruleset) => {
      const rule = ruleset.leaders.get(id);
      return rule !== undefined && canFulfil(rule, nodes);
    }),
  );
  return able
    ? null
    : `no reachable node has a quorum among the reachable nodes (${[...nodes].sort(compareIds).join(", ") || "none"})`;
}

/** Followers in reach that say they stream from this leader in its term, and the leader itself. */
export function hearingLeader(
  observation: Observation,
  leader: Pick<LeaderFact, "id" | "term">,
  silentMs: number,
): Set<NodeId> {
  const hearing = new Set<NodeId>();
  for (const observed of observation.nodes.values()) {
    const receiver = observed.view?.receiver;
    if (
      observed.link === "connected" &&
      observed.view?.leader === leader.id &&
      observed.view.term === leader.term &&
      receiver?.state === "streaming" &&
      receiver.lastMessageAgeMs + (observation.nowMs - observed.viewAtMs) <= silentMs
    ) {
      hearing.add(observed.id);
    }
  }
  return hearing;
}

export function rulesOfLeader({
  observation,
  leader,
}: {
  observation: Observation;
  leader: LeaderFact | null;
}): Rule[] {
  if (leader === null) {
    return [];
  }
  return observation.rulesets
    .map((ruleset) => ruleset.leaders.get(leader.id))
    .filter((rule) => rule !== undefined);
}

/** Could the leader still complete a request with the nodes out of our sight and those that hear it? */
export function leaderCouldComplete(
  rules: readonly Rule[],
  leader: NodeId,
  hearing: ReadonlySet<NodeId>,
): boolean {
  const nodes = new Set(hearing).add(leader);
  return rules.length > 0 && rules.every((rule) => canFulfil(rule, nodes));
}

export function highestTerm(observation: Observation): Term {
  const seen = [...observation.nodes.values()].flatMap(({ view }) =>
    view === null ? [] : [view.promisedTerm, view.term],
  );
  return term(Math.max(noTerm, ...seen));
}

/** A node reports what it has applied, which is committed: the highest version is in force, older ones were replaced. */
export function rulesetsInForce(seen: readonly Ruleset[]): Ruleset[] {
  const version = seen.reduce((highest, ruleset) => Math.max(highest, ruleset.version), 0);
  return distinctRulesets(seen.filter((ruleset) => ruleset.version === version));
}

/** Also the last word of a node that is out of reach. */
export function toldIn({ nodes, nowMs }: Observation): Told[] {
  return [...nodes.values()].map(({ view, viewAtMs, heardAtMs = viewAtMs }) => ({
    leadership: view?.leadership,
    ageMs: nowMs - heardAtMs,
  }));
}

/** As a leader change takes it. */
export function preferenceIn(observation: Observation): {
  readonly preferZone?: string;
  readonly priorities?: NonNullable<Preference["priorities"]>;
} {
  const { zone, priorities } = newestLeadership(toldIn(observation)) ?? {};
  return { ...(zone !== undefined && { preferZone: zone }), ...(priorities !== undefined && { priorities }) };
}

/** What every leader change must know about earlier observations. */
export function seenBefore(observation: Observation): {
  readonly rulesets: readonly Ruleset[];
  readonly highestTerm: Term;
  readonly leader?: LeaderClaim;
} & ReturnType<typeof preferenceIn> {
  const leader = claimOf(observation);
  const { rulesets } = observation;
  return {
    rulesets,
    highestTerm: highestTerm(observation),
    ...(leader === null ? {} : { leader }),
    ...preferenceIn(observation),
  };
}

/**
 * The nodes that may lead under every ruleset in force and can be recruited, in the order in which a failover would
 * choose them (fitness.ts, slot-preference.ts). Those that stream come first.
 */
export function successors(
  observation: Observation,
  leader: NodeId | undefined,
  flushed: ReadonlyMap<NodeId, bigint>,
): NodeId[] {
  const { nodes, rulesets } = observation;
  const preference = newestLeadership(toldIn(observation)) ?? {};
  const may = (id: NodeId): boolean => rulesets.every((ruleset) => ruleset.leaders.has(id));
  const able = [...nodes.values()].filter(
    (each) => each.id !== leader && may(each.id) && canBeRecruited(each),
  );
  const end = able.reduce(
    (most, { id }) => ((flushed.get(id) ?? 0n) > most ? (flushed.get(id) ?? 0n) : most),
    0n,
  );
  let left = able
    .map(({ id, view }) => {
      const streams = view?.leader === leader && view?.receiver?.state === "streaming";
      // Which of two current followers is ahead changes from moment to moment, and a dry run must name the same one.
      const [own, applied] = [flushed.get(id) ?? 0n, view?.appliedLsn ?? null];
      const isCurrent = streams && applied !== null && applied <= own && end - applied <= negligibleBytes;
      const has = isCurrent ? end : own;
      const { zone = "", priority = 0 } = rulesets.map((ruleset) => memberOf(ruleset, id)).at(-1) ?? {};
      return { ...view, id, streams, has, zone, priority };
    })
    .sort((a, b) => Number(b.has - a.has) || byPreference(preference, a, b) || compareIds(a.id, b.id));
  const order: NodeId[] = [];
  for (;;) {
    const [first, ...others] = lowest(left, (each) => 2 * Number(!each.streams) + Number(isUnable(each)));
    if (first === undefined) {
      return order;
    }
    const next = withMostSlots(soonestReady(first, others, end), [first, ...others], end);
    order.push(next.id);
    left = left.filter((each) => each !== next);
  }
}

/**
 * Members are the nodes of the cohort, and those that an intent or pending rules name. While the pending rules aren't
 * durable, the earlier ones hold, too, and a new leader's first record must meet them. So a node that knows only
 * rules that name it stays a member. All others are observers.
 */
export function isMember({ rulesets, nodes }: Observation, node: NodeId): boolean {
  const own = nodes.get(node)?.view?.ruleset;
  const underWay = [...nodes.values()].flatMap(({ view }) =>
    view?.pending ? [view.pending, ...(view.ruleset === null ? [] : [view.ruleset])] : [],
  );
  return [...rulesets, ...underWay, ...(own ? [own] : [])].some(
    (ruleset) =>
      cohortIds(ruleset).includes(node) || ruleset.intent?.nodes.some(({ id }) => id === node) === true,
  );
}
