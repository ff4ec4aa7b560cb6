/** Which nodes a shard has. A new node counts before the old one leaves, and a volume is deleted last. */
import { formatDuration } from "@quorate/common";
import { nodePrefixOf } from "@quorate/config/topology.ts";
import { annotations, mounts, printOf } from "../names.ts";
import { type RosterNode, regionOf, type Shard, withNode, withShard } from "../roster.ts";
import {
  cohortOf,
  type Facts,
  factsOf,
  isWell,
  isWhole,
  type LeaderFacts,
  type Step,
  type Steps,
  wait,
} from "./facts.ts";

/** Storage that never mounts would otherwise get new volumes without end. */
const maxFalseStarts = 2;

/** Above every seat of the cohort. */
const firstObserverSeat = 101;
const firstDelayedSeat = 201;

const active = ({ nodes }: Shard): RosterNode[] =>
  nodes.filter(({ stage }) => stage === "new" || stage === "member");
const seated = (shard: Shard): RosterNode[] => active(shard).filter(({ observer }) => observer !== true);

/** The newest node of each seat that is wanted. */
function holders({ roster }: Facts, shard: Shard): RosterNode[] {
  const newest = new Map(seated(shard).map((node) => [node.seat, node]));
  return [...newest.values()].filter(({ seat }) => seat <= roster.spec.nodes);
}

/** No new node could start there either. After a promotion, its volumes have the only copy of the lost commits. */
const isRegionAway = (facts: Facts, region: string | undefined): boolean =>
  region !== undefined &&
  facts.roster.shards
    .flatMap(({ nodes }) => nodes.filter((node) => node.region === region && node.stage === "member"))
    .every(({ id }, _, all) => all.length > 1 && factsOf(facts, id).state === "silent");

function isAway(facts: Facts, { id, region, stage }: RosterNode): boolean {
  const { pod, state } = factsOf(facts, id);
  if (stage === "member" && isRegionAway(facts, region)) {
    return false;
  }
  return state === "silent" && (pod?.awayMs ?? 0) >= facts.roster.spec.replaceAfterSeconds * 1_000;
}

const isFalseStart = (facts: Facts, shard: Shard, node: RosterNode): boolean =>
  isAway(facts, node) && !cohortOf(facts, shard).includes(node.id);

const isLastTry = (facts: Facts, shard: Shard, node: RosterNode): boolean =>
  isFalseStart(facts, shard, node) && (shard.falseStarts ?? 0) >= maxFalseStarts;

function* lastTries(facts: Facts, shard: Shard): Steps {
  for (const { id } of active(shard).filter((node) => isLastTry(facts, shard, node))) {
    yield wait(
      `${id} doesn't start, like the new nodes before it: see "kubectl events". For another volume, annotate the claim ${facts.name}-${id} with ${annotations.replace}=true`,
    );
  }
}

/** A shard that is added later begins empty. */
const originOf = ({ roster: { spec, isOpen } }: Facts): string =>
  printOf(isOpen ? [] : [spec.restore, spec.postgres.major]);

function whyUnfit(facts: Facts, shard: Shard, node: RosterNode): string | undefined {
  const { spec, zones } = facts.roster;
  const { pod, claim, state } = factsOf(facts, node.id);
  if (isAway(facts, node) && !isLastTry(facts, shard, node)) {
    return "its machine or volume has been away for too long";
  }
  const hasDiskError = new RegExp(`\\b(EIO|EROFS): .*${mounts.data}`).test(pod?.problem ?? "");
  // Only for a node that has worked. Broken storage would otherwise get new volumes without end.
  if (state === "silent" && hasDiskError && cohortOf(facts, shard).includes(node.id)) {
    return "its disk fails";
  }
  if (node.className !== spec.storage.className) {
    return "the storage class has changed";
  }
  const before = holders(facts, shard).filter(({ zone, seat }) => zone === node.zone && seat < node.seat);
  const isCrowded = node.observer !== true && before.length >= spec.nodes / zones.length;
  if (zones.length > 0 && (!zones.includes(node.zone ?? "") || isCrowded)) {
    return "it is needed in another zone";
  }
  if (node.region !== regionOf(spec, node.zone)) {
    return "the region of its zone has changed";
  }
  // If its pod goes, too, it gets an empty volume.
  return claim?.isDeleted && (pod?.state ?? "ending") === "ending" && !pod?.awayMs ? undefined : claim?.doom;
}

/** The emptiest one. Each shard begins with the preferred zone, or else with another one, so that the leaders are spread. */
function zoneFor(facts: Facts, shard: Shard, seat: number): string | undefined {
  const { zones, shards, spec } = facts.roster;
  const peers = seat < firstObserverSeat ? holders(facts, shard) : active(shard);
  const others = peers.filter((node) => node.seat !== seat);
  const count = (zone: string): number => others.filter((node) => node.zone === zone).length;
  const preferred = zones.indexOf(spec.leader?.zone ?? "");
  const first = preferred >= 0 ? preferred : shards.indexOf(shard) % zones.length;
  return [...zones.slice(first), ...zones.slice(0, first)].sort((a, b) => count(a) - count(b))[0];
}

function add(facts: Facts, shard: Shard, seat: number, why = ""): Step {
  const { shards, storage } = facts.roster.spec;
  const lastNumber = shard.lastNumber + 1;
  const id = `${shards === undefined ? "n" : nodePrefixOf(shard.name)}${lastNumber}`;
  const zone = zoneFor(facts, shard, seat);
  const origin = shard.stage === "founding" ? originOf(facts) : undefined;
  const role = seat >= firstObserverSeat && ({ observer: true } as const);
  const region = regionOf(facts.roster.spec, zone);
  const place = { zone, ...(region && { region }) };
  const node: RosterNode = {
    id,
    seat,
    ...place,
    origin,
    className: storage.className,
    stage: "new",
    ...role,
  };
  return {
    reason: "AddingNode",
    text: `Adding ${id}${zone === undefined ? "" : ` in zone ${zone}`}${why}`,
    note: (roster) => withShard(roster, shard, { lastNumber, nodes: [...shard.nodes, node] }),
  };
}

function retire(facts: Facts, shard: Shard, node: RosterNode, why: string): Step {
  const stage = shard.stage === "founding" ? "gone" : "leaving";
  const counted = isFalseStart(facts, shard, node) ? { falseStarts: (shard.falseStarts ?? 0) + 1 } : {};
  return {
    reason: "RetiringNode",
    text: `Giving up ${node.id}: ${why}`,
    note: (roster) => withNode(withShard(roster, shard, counted), node.id, { stage }),
  };
}

/** The first volume is prepared by a pod of its own. So no node's pod can ever make a second, empty database. */
export function* founding(facts: Facts, shard: Shard): Steps {
  const [first] = seated(shard);
  if (first === undefined) {
    return yield add(facts, shard, 1);
  }
  const { id, origin = originOf(facts) } = first;
  const { pod } = factsOf(facts, id);
  const why =
    origin === originOf(facts) ? whyUnfit(facts, shard, first) : "restore or postgres.major has changed";
  yield* lastTries(facts, shard);
  if (why !== undefined) {
    yield retire(facts, shard, first, why);
  } else if (pod?.state === "succeeded") {
    yield {
      reason: "Founded",
      text: `Starting ${id} as the first node`,
      note: (roster) => withNode(withShard(roster, shard, { stage: "founded" }), id, { stage: "member" }),
    };
  } else if (pod?.state === "failed" || (pod?.state === "waiting" && pod.isOutdated)) {
    yield { reason: "Restarting", text: `Preparing ${id} again`, action: { kind: "delete", node: id } };
  }
}

/** The cluster's record follows the roster. The leader brings recorded nodes into the cohort by itself. */
function* recording(facts: Facts, shard: Shard, { recordedIds, formerIds }: LeaderFacts): Steps {
  for (const node of shard.nodes.filter(({ stage }) => stage !== "gone")) {
    const { id, stage, host } = node;
    const isKnown = recordedIds.includes(id) || cohortOf(facts, shard).includes(id);
    if (!isKnown && (stage === "leaving" || formerIds.includes(id))) {
      yield {
        reason: "NodeRemoved",
        text: `Deleting the pod and the volume of ${id}`,
        note: (roster) => withNode(roster, id, { stage: "gone" }),
      };
    } else if (stage === "leaving") {
      const action = { kind: "operation", name: "node remove", input: { id }, shard: shard.name } as const;
      yield { reason: "RemovingNode", text: `Taking ${id} out of the cluster`, action };
    } else if (stage === "new" && host !== undefined) {
      yield {
        reason: "StartingNode",
        text: `Starting ${id}, which copies the data`,
        action: { kind: "record", shard: shard.name, node },
        note: (roster) => withNode(roster, id, { stage: "member" }),
      };
    }
  }
}

function* ofSeat(facts: Facts, shard: Shard, seat: number): Steps {
  const all = seated(shard).filter((node) => node.seat === seat);
  const well = ({ id }: RosterNode): boolean => isWell(facts, shard, id);
  const lasts = (node: RosterNode): boolean =>
    well(node) && factsOf(facts, node.id).claim?.doom === undefined;
  const isWanted = seat <= facts.roster.spec.nodes;
  const fit = all.find((node) => whyUnfit(facts, shard, node) === undefined);
  // Of two unfit nodes one goes first: three on one machine could be a majority.
  const staying = isWanted ? (fit ?? all.find(well)) : undefined;
  const isQuiet = isWhole(facts, shard) && shard.nodes.every(({ stage }) => stage !== "leaving");
  const needed = isWanted ? [staying] : holders(facts, shard);
  for (const node of all.filter((each) => each !== staying)) {
    const why = isWanted ? whyUnfit(facts, shard, node) : "fewer nodes are wanted";
    const counts = cohortOf(facts, shard).includes(node.id);
    const isSpare =
      needed.every((each) => each !== undefined && (isWanted ? well : lasts)(each)) &&
      (!well(node) || isQuiet);
    if (isSpare || (!counts && why !== undefined)) {
      yield retire(facts, shard, node, why ?? `${staying?.id} can stay`);
    }
  }
  // Nodes that work are replaced one at a time, and only while all others work, too.
  const isUrgent = !all.some(well);
  const old = all.at(-1);
  // Spare nodes go first, unless they wait for this very replacement.
  const ahead = seated(shard).filter((node) => node.seat <= facts.roster.spec.nodes || all.some(lasts));
  if (isWanted && fit === undefined && (isUrgent || (isQuiet && ahead.length <= facts.roster.spec.nodes))) {
    yield add(facts, shard, seat, old && `, to replace ${old.id}: ${whyUnfit(facts, shard, old)}`);
  }
}

/** No commit needs an observer, so an unfit one goes before its successor comes. The cohort is completed first. */
function* observing(facts: Facts, shard: Shard): Steps {
  const { observers = 0, delayedObservers, nodes } = facts.roster.spec;
  const seats = (first: number, length: number): number[] => Array.from({ length }, (_, at) => first + at);
  const wanted = [
    ...seats(firstObserverSeat, observers),
    ...seats(firstDelayedSeat, delayedObservers?.count ?? 0),
  ];
  for (const node of active(shard).filter(({ observer }) => observer === true)) {
    const why = wanted.includes(node.seat) ? whyUnfit(facts, shard, node) : "fewer observers are wanted";
    if (why !== undefined) {
      yield retire(facts, shard, node, why);
    }
  }
  const isFree = (seat: number): boolean =>
    shard.nodes.every((node) => node.seat !== seat || node.stage === "gone");
  const free = wanted.find(isFree);
  if (free !== undefined && isWhole(facts, shard) && cohortOf(facts, shard).length >= nodes) {
    yield add(facts, shard, free, free < firstDelayedSeat ? ", an observer" : ", a delayed observer");
  }
}

/** Once for each change of the spec. So the operator never lowers a delay by which somebody holds replay. */
function* delaying({ roster }: Facts, shard: Shard): Steps {
  const seconds = roster.spec.delayedObservers?.delaySeconds;
  for (const { id, seat, stage, delaySeconds } of shard.nodes) {
    if (seconds !== undefined && seat >= firstDelayedSeat && stage === "member" && delaySeconds !== seconds) {
      yield {
        reason: "Delaying",
        text: `Delaying the replay of ${id} by ${formatDuration(seconds * 1_000)}`,
        action: { kind: "operation", name: "node delay", input: { id, seconds }, shard: shard.name },
        note: (each) => withNode(each, id, { delaySeconds: seconds }),
      };
    }
  }
}

export function* seating(facts: Facts, shard: Shard, leader: LeaderFacts): Steps {
  yield* recording(facts, shard, leader);
  const last = Math.max(facts.roster.spec.nodes, ...seated(shard).map(({ seat }) => seat));
  for (let seat = 1; seat <= last; seat++) {
    yield* ofSeat(facts, shard, seat);
  }
  yield* delaying(facts, shard);
  yield* observing(facts, shard);
  yield* lastTries(facts, shard);
  if (
    shard.falseStarts &&
    shard.nodes.every(({ id, stage }) => stage === "gone" || isWell(facts, shard, id))
  ) {
    yield {
      reason: "Whole",
      text: `All nodes of ${shard.name} work again`,
      note: (roster) => withShard(roster, shard, { falseStarts: undefined }),
    };
  }
}
