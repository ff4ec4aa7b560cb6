/** About the leader: the first row whose time has come decides. Each looks at facts, and says when it applies. */

import { butChecksFail } from "./check-rows.ts";
import type { Facts, LeaderRow, LedFacts, RepairRow } from "./detector-types.ts";
import { backlogOf } from "./fitness.ts";
import {
  changeProblem,
  diskHangs,
  diskHangsAfterMs,
  hearingLeader,
  highestTerm,
  type LeaderFact,
  leaderCouldComplete,
  type Observation,
  type Observed,
  recruitable,
  rulesOfLeader,
  successors,
} from "./observation.ts";
import { leaderHandsOver, leaderStays } from "./page-rows.ts";
import { progressOf, timeToReadMs } from "./progress.ts";
import { cohortIds } from "./ruleset.ts";
import { leaderIgnoresMember } from "./set-back-row.ts";
import { describeHearing, lastHeardMs, mayHear, neededButUnheard, quietMs, vouchedFor } from "./silence.ts";
import { whyNoWrites } from "./spare.ts";
import { formatLsn, type NodeId, noLsn, type Term } from "./types.ts";
import { leaderDiskSlow, leaderTakesNoSessions } from "./useless-rows.ts";

/** Promises are never taken back: these nodes acknowledge nothing of this term any more. */
function promisedAbove({ nodes }: Observation, above: Term): ReadonlySet<NodeId> {
  const ids = [...nodes.values()]
    .filter(({ view }) => view !== null && view.promisedTerm > above)
    .map(({ id }) => id);
  return new Set(ids);
}

/** A promise above every claim to leadership, and since when it is known. */
function latestPromise({ observation, leader }: Facts): Observed | null {
  let latest: Observed | null = null;
  for (const observed of observation.nodes.values()) {
    if (
      observed.link === "connected" &&
      observed.view !== null &&
      observed.view.promisedTerm > (leader?.term ?? 0) &&
      observed.view.promisedTerm !== observation.endedTerm
    ) {
      latest = latest === null || observed.promiseRoseAtMs > latest.promiseRoseAtMs ? observed : latest;
    }
  }
  return latest;
}

/**
 * A node with room that can lead, if those with room can change the leader alone: a node without room can't write its
 * promise. Whoever lacked room a moment ago doesn't count, so that the leadership doesn't go back and forth.
 */
function successorWithRoom({ observation, options, since }: Facts, leader: LeaderFact): NodeId | null {
  const roomy = new Set<NodeId>();
  for (const { id, view } of observation.nodes.values()) {
    if (
      view !== null &&
      view.diskFull !== true &&
      view.diskRoom === undefined &&
      since(`room ${id}`) + options.diskRoomMs <= observation.nowMs
    ) {
      roomy.add(id);
    }
  }
  const able = new Set([...recruitable(observation)].filter((id) => roomy.has(id)));
  const hearing = hearingLeader(observation, leader, options.silentMs);
  const flushed = new Map(
    [...observation.nodes.values()].map(({ id, view }) => [id, view?.flushedLsn ?? noLsn]),
  );
  const [next] = successors(observation, leader.id, flushed).filter((id) => able.has(id) && hearing.has(id));
  return next !== undefined && changeProblem(observation.rulesets, able) === null ? next : null;
}

/** Could the nodes whose disks have lately been much better than the leader's go on without it? */
function betterDisksSuffice({ observation, options }: Facts, { view }: LeaderFact): boolean {
  const limitMs = ((view.diskStuckMs ?? 0) - diskHangsAfterMs) / 2;
  const better = [...recruitable(observation)].filter(
    (id) => Math.min(observation.nodes.get(id)?.view?.delays?.diskMs ?? 0, options.mostStrainMs) <= limitMs,
  );
  return changeProblem(observation.rulesets, new Set(better)) === null;
}

export function establishingSince({ since }: Facts, leader: LeaderFact): number {
  return since(`leader_establishing ${leader.id} ${leader.term}`);
}

/** When a node last advanced in the term. A candidate shows nothing while it reads its tail, so it gets time for that. */
function lastProgressMs(facts: Facts, leader: LeaderFact): number {
  const { observation, roseAt } = facts;
  const rose = [...observation.nodes.values()].map(({ id, view }) =>
    roseAt(`progress ${id} ${leader.term}`, view?.term === leader.term ? progressOf(view) : null),
  );
  const { state, flushedLsn } = leader.view;
  const readMs = state === "candidate" ? timeToReadMs(backlogOf(leader.view, flushedLsn ?? noLsn)) : 0;
  return Math.max(facts.since(`${state} ${leader.id} ${leader.term}`) + readMs, ...rose);
}

/** In the order in which they are looked at. Those that only guess wait for their time, and let the next ones look. */
export const leaderRows: readonly LeaderRow[] = [
  {
    name: "no_ruleset",
    situation: "no ruleset is known: the cluster was never bootstrapped, or no node has answered yet",
    decision: "nothing",
    patience: "",
    look: ({ observation }) =>
      observation.rulesets.length === 0 ? { reason: "no ruleset is known yet" } : null,
  },
  {
    name: "change_under_way",
    situation: "a node has just promised a term above the leader's: another coordinator is at work",
    decision: "wait",
    patience: "attemptMs",
    look: (facts) => {
      const latest = latestPromise(facts);
      if (latest === null) {
        return null;
      }
      const { observation, options } = facts;
      let untilMs = latest.promiseRoseAtMs + options.attemptMs;
      // A log that is being fetched may be long: as long as it grows, the attempt is alive.
      for (const { id, link, view } of observation.nodes.values()) {
        if (
          link === "connected" &&
          view?.state === "fetching" &&
          view.promisedTerm === latest.view?.promisedTerm
        ) {
          const at = formatLsn(view.flushedLsn ?? noLsn);
          const grewAtMs = facts.since(`fetching ${id} ${view.promisedTerm} ${at}`);
          untilMs = Math.max(untilMs, grewAtMs + options.attemptMs);
        }
      }
      const reason = `${latest.id} promised term ${latest.view?.promisedTerm} just now: another coordinator is at work`;
      return observation.nowMs < untilMs ? { reason, untilMs } : null;
    },
  },
  {
    name: "leader_establishing",
    situation: "a candidate has begun its term and waits for its quorum",
    decision: "wait",
    patience:
      "attemptMs, then tell the nodes to follow it; establishMs in which no node catches up, then change the leader",
    look: (facts) => {
      const { leader, observation, options } = facts;
      if (leader?.standing !== "establishing") {
        return null;
      }
      const { nowMs, rank } = observation;
      const since = establishingSince(facts, leader);
      const deadlineMs = lastProgressMs(facts, leader) + options.establishMs + rank * options.staggerMs;
      if (nowMs >= deadlineMs || leader.observed.link !== "connected") {
        return { reason: `${leader.id} did not establish term ${leader.term}`, untilMs: nowMs };
      }
      const helpAtMs = since + options.attemptMs;
      return {
        reason: `${leader.id} is establishing term ${leader.term}`,
        untilMs: nowMs < helpAtMs ? helpAtMs : deadlineMs,
      };
    },
  },
  {
    name: "leader_postgres_down",
    situation:
      "the leader's sidecar reports that Postgres has stopped, crashed, or restarted as a fenced follower",
    decision: "change the leader",
    patience: "none",
    look: ({ leader, observation }) => {
      if (leader === null || leader.standing !== "gone" || leader.observed.link !== "connected") {
        return null;
      }
      const what =
        leader.view.postgres === "running" ? "restarted and no longer leads" : leader.view.postgres;
      return {
        reason: `Postgres of ${leader.id}, leader of term ${leader.term}: ${what}`,
        holdMs: 0,
        startedAtMs: observation.nowMs,
      };
    },
  },
  {
    name: "leader_connection_broken",
    situation:
      "the connection to the leader's sidecar was reset, and too few followers for its rule still stream from it",
    decision: "change the leader",
    patience: "none",
    look: (facts) => {
      const { leader, observation, options } = facts;
      if (leader === null || leader.observed.link !== "reset") {
        return null;
      }
      const hearing = hearingLeader(observation, leader, options.silentMs);
      if (leaderCouldComplete(rulesOfLeader(facts), leader.id, hearing)) {
        return null;
      }
      return {
        reason: `the connection to ${leader.id}, leader of term ${leader.term}, was reset, and ${describeHearing(hearing)}`,
        holdMs: 0,
        startedAtMs: leader.observed.linkSinceMs,
      };
    },
  },
  {
    name: "leader_silent",
    situation: "the leader is silent, and too few followers for its rule hear it: it is isolated or frozen",
    decision: "change the leader",
    patience: "silentMs",
    look: (facts) => {
      const { leader, observation, options } = facts;
      if (leader === null || leader.observed.link === "connected" || leader.observed.link === "reset") {
        return null;
      }
      const hearing = mayHear(facts, leader);
      if (leaderCouldComplete(rulesOfLeader(facts), leader.id, hearing)) {
        return null;
      }
      const reason = `${leader.id}, leader of term ${leader.term}, is silent, and ${describeHearing(hearing)}`;
      const unheard = neededButUnheard(facts, leader, hearing);
      if (unheard.length > 0) {
        return {
          reason: `${reason}; but ${unheard.join(", ")} may be out of reach, too`,
          untilMs: observation.nowMs + options.silentMs,
        };
      }
      return {
        reason,
        inferred: true,
        strained: true,
        holdMs: options.silentMs,
        startedAtMs: lastHeardMs(observation, leader, hearing),
      };
    },
  },
  {
    name: "leader_without_quorum",
    situation:
      "the leader's followers can't stream from it, although its sidecar answers or isn't missed yet. A follower that still replays its own log, or waits for its own disk, isn't trying",
    decision: "change the leader",
    patience: "silentMs",
    look: (facts) => {
      const { leader, observation, options } = facts;
      if (leader === null || leader.standing !== "leads" || leader.observed.link !== "connected") {
        return null;
      }
      const hearing = mayHear(facts, leader);
      const trying = [...observation.nodes.values()].filter(
        (observed) =>
          observed.link === "connected" &&
          observed.view?.leader === leader.id &&
          observed.view.term === leader.term &&
          observed.view.state === "follower" &&
          // One that has just started replays its own log first: no other leader would have it sooner.
          observed.view.receiver !== null &&
          !hearing.has(observed.id),
      );
      // A receiver hears nothing while it writes.
      const writing = trying.filter(
        ({ view }) => view !== null && (view.diskStuckMs ?? 0) > options.silentMs / 2 && !diskHangs(view),
      );
      const helping = new Set([...hearing, ...writing.map(({ id }) => id), ...vouchedFor(facts, leader)]);
      if (trying.length === 0 || leaderCouldComplete(rulesOfLeader(facts), leader.id, helping)) {
        return null;
      }
      const names = trying.map((observed) => observed.id).join(", ");
      return {
        reason: `${names} can't stream from ${leader.id}, which has no quorum in term ${leader.term}`,
        inferred: true,
        strained: true,
        holdMs: options.silentMs,
        startedAtMs: observation.nowMs - Math.min(...trying.map((each) => quietMs(observation, each))),
      };
    },
  },
  {
    name: "leader_revoked",
    situation:
      "a node still claims to lead, but so many nodes of the cohort have promised a higher term that it can't reach a quorum any more, and the coordinator that asked for the promises doesn't continue (two coordinators met, or one died). Or the leader itself has promised a higher term, so it refuses every change, and gateways leave it",
    decision: "change the leader",
    patience: "none; attemptMs for a term of another coordinator",
    look: (facts) => {
      const { leader, observation } = facts;
      if (leader === null || leader.standing !== "leads") {
        return null;
      }
      const promised = promisedAbove(observation, leader.term);
      const free = observation.rulesets.flatMap(cohortIds).filter((id) => !promised.has(id));
      const rules = rulesOfLeader(facts);
      if (promised.size === 0 || rules.length === 0 || leaderCouldComplete(rules, leader.id, new Set(free))) {
        const reason = `${leader.id} leads term ${leader.term} and has promised term ${leader.view.promisedTerm} itself`;
        return leader.view.promisedTerm > leader.term ? { reason, holdMs: 0 } : null;
      }
      const reason = `${[...promised].join(", ")} promised a higher term than term ${leader.term} of ${leader.id}, which can't reach a quorum any more`;
      return { reason, holdMs: 0 };
    },
  },
  {
    name: "leader_disk_hangs",
    situation: "a small write to the leader's disk takes too long: nothing is flushed there any more",
    decision: "change the leader",
    patience:
      "2 s from the beginning of the write, plus twice the longest recent wait for the other disks that are needed",
    look: (facts) => {
      const { leader, observation } = facts;
      if (leader === null || leader.standing !== "leads" || leader.observed.link !== "connected") {
        return null;
      }
      if (!diskHangs(leader.view)) {
        return null;
      }
      const reason = `the disk of ${leader.id}, leader of term ${leader.term}, has accepted no write for ${leader.view.diskStuckMs} ms`;
      return betterDisksSuffice(facts, leader) || changeImpossible.look(facts) !== null
        ? { reason, holdMs: 0, startedAtMs: observation.nowMs }
        : {
            reason: `${reason}, but the other disks are no better`,
            untilMs: observation.nowMs + diskHangsAfterMs,
          };
    },
  },
  {
    name: "dead_promise",
    situation:
      "a node has promised a term above the leader's, but that term failed. So the node may not follow the leader",
    decision: "change the leader",
    patience: "deadPromiseMs; six times as long for a node outside the cohort",
    look: ({ leader, observation, options }) => {
      if (leader === null || leader.standing !== "leads") {
        return null;
      }
      const cohort = new Set(observation.rulesets.flatMap(cohortIds));
      const stuck = [...observation.nodes.values()].filter(
        (observed) =>
          observed.link === "connected" &&
          observed.view !== null &&
          // Also where Postgres can't start: what is there isn't repaired before.
          !observed.view.operatorStopped &&
          observed.view.promisedTerm > leader.term,
      );
      if (stuck.length === 0) {
        return null;
      }
      const names = stuck
        .map((observed) => `${observed.id} (term ${observed.view?.promisedTerm})`)
        .join(", ");
      // For the sake of an observer alone there is less hurry: it costs the clients a short pause.
      const factor = stuck.some((observed) => cohort.has(observed.id)) ? 1 : 6;
      return {
        inferred: true,
        reason: `${names} promised a higher term than term ${leader.term} of ${leader.id}, and can't follow it`,
        holdMs: factor * options.deadPromiseMs,
      };
    },
  },
  {
    name: "no_leader",
    situation: "no node leads or is about to lead",
    decision: "change the leader",
    patience:
      "none if the whole cohort can be reached, otherwise noLeaderHoldMs; mostStrainMs more if a node fell silent while it was being suspended",
    look: ({ leader, observation, options }) => {
      if (leader !== null && leader.standing !== "gone") {
        return null;
      }
      const cohort = observation.rulesets.flatMap(cohortIds);
      const reachable = recruitable(observation);
      const complete = cohort.every((id) => reachable.has(id));
      // On a busy host, a moment of silence would otherwise end a suspension that has just begun.
      const nodes = [...observation.nodes.values()];
      const fallsAsleep =
        nodes.some(
          ({ link, view }) =>
            link === "silent" &&
            view?.sleep === "suspended" &&
            view.postgres === "stopping" &&
            view.promisedTerm === highestTerm(observation),
        ) && nodes.every(({ view }) => view?.sleep !== "waking");
      const holdMs = options.noLeaderHoldMs + (fallsAsleep ? options.mostStrainMs : 0);
      return { reason: "no node leads", holdMs: complete ? 0 : holdMs };
    },
  },
  {
    name: "leader_disk_full",
    situation: "the leader's disk is full, so it refuses writes",
    decision: "change the leader",
    patience:
      "diskFullMs, and only to a node that has had room for diskRoomMs, if the nodes with room suffice for the change",
    look: (facts) => {
      const { leader, observation, options } = facts;
      if (leader?.standing !== "leads" || leader.observed.link !== "connected") {
        return null;
      }
      // Also while all is well: since when each of them has had room must be known before.
      const candidate = successorWithRoom(facts, leader);
      if (leader.view.diskFull !== true && leader.view.diskRoom !== "short") {
        return null;
      }
      const reason = `the disk of ${leader.id}, leader of term ${leader.term}, is full`;
      return candidate === null
        ? {
            reason: `${reason}, and too few other nodes have had room for ${options.diskRoomMs / 1_000} s`,
            untilMs: observation.nowMs + options.repairHoldMs,
          }
        : {
            reason: `${reason}; ${candidate} has room`,
            candidate,
            inferred: true,
            holdMs: options.diskFullMs,
          };
    },
  },
  leaderIgnoresMember,
  leaderTakesNoSessions,
  leaderHandsOver,
  {
    name: "leader_lacks_members",
    situation:
      "the leader leads, but too few members for its rule stream from it: no write is possible until more nodes are back",
    decision: "nothing",
    patience: "",
    look: ({ leader, observation, options }) => {
      if (leader?.standing !== "leads" || leader.observed.link !== "connected") {
        return null;
      }
      const why = whyNoWrites(observation, leader, options.silentMs);
      return why === null ? null : { reason: `no write is possible: ${why}` };
    },
  },
  leaderStays,
  leaderDiskSlow,
  {
    name: "leader_well",
    situation: "the leader leads and can write",
    decision: "nothing",
    patience: "",
    look: ({ leader }) => ({
      reason:
        leader === null
          ? "nothing is known"
          : `${leader.id} leads term ${leader.term}${butChecksFail(leader.view)}`,
    }),
  },
];

/** Looked at when another leader is needed. */
export const changeImpossible: LeaderRow = {
  name: "change_impossible",
  situation: "another leader is needed, but too few nodes can be reached to elect one",
  decision: "wait",
  patience: "until more nodes can be reached",
  look: ({ observation, options }) => {
    const reason = changeProblem(observation.rulesets, recruitable(observation));
    return reason === null ? null : { reason, untilMs: observation.nowMs + options.noLeaderHoldMs };
  },
};

/** A change of the cohort under way: reported, and continued if no coordinator does so. */
export const rulesetRows: readonly RepairRow<LedFacts>[] = [
  {
    name: "ruleset_pending",
    situation: "the leader's newest ruleset record is not durable yet under the old and the new rules",
    decision: "nothing",
    patience: "",
    look: ({ leader: { id, standing, view } }) =>
      standing === "leads" && view.ruleset !== null && view.pending
        ? {
            reason: `ruleset ${view.pending.version} is in the log of ${id} and not durable yet; ${view.ruleset.version} is in force`,
          }
        : null,
  },
  {
    name: "cohort_unfinished",
    situation: "the ruleset in force is only a step towards another one, and no coordinator continues",
    decision: "repair: finish",
    patience: "finishHoldMs",
    look: ({ leader, observation, options }) => {
      const { ruleset } = leader.view;
      if (leader.standing !== "leads" || !ruleset?.intent || observation.busy.has(leader.id)) {
        return null;
      }
      const wanted = ruleset.intent.nodes.map(({ id }) => id).join(", ");
      return {
        reason: `ruleset ${ruleset.version} is a step towards policy ${ruleset.intent.policy} on ${wanted}`,
        situation: `${ruleset.version} ${leader.term}`,
        holdMs: options.finishHoldMs,
      };
    },
  },
];
