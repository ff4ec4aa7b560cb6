/** About a node that isn't the leader: the first row that applies decides. */

import { nodeCheckFailed } from "./check-rows.ts";
import type { LedFacts, NodeFacts, RepairRow } from "./detector-types.ts";
import { backlogOf } from "./fitness.ts";
import type { Follower } from "./node-status.ts";
import { hearingLeader, isFrozen, type Observed } from "./observation.ts";
import { nodeBadPages, pagesUnchecked } from "./page-rows.ts";
import { whyAsked, whyNeeded } from "./spare.ts";
import { formatLsn, noLsn } from "./types.ts";
import { nodeTakesNoSessions } from "./useless-rows.ts";

/** Nothing is known of it, so nothing else can be said. */
export const outOfReach: RepairRow<LedFacts & { readonly node: Observed }> = {
  name: "node_out_of_reach",
  situation: "the sidecar of a node can't be reached",
  decision: "nothing",
  patience: "",
  look: ({ node: { id, link, view } }) =>
    view === null || link !== "connected" ? { reason: `${id} is out of reach` } : null,
};

/** Only where the others suffice is data put aside: the sign may be false, and several may show it at once. */
function whyKept({ observation, leader, node, options }: NodeFacts): string | null {
  const needed = whyNeeded(observation, leader, node.id, options.silentMs);
  return needed === null ? null : `no data is put aside or copied again: ${needed}`;
}

/** A node asks again every few seconds. */
const refusedForMs = 15_000;

/**
 * The leader has refused it the WAL that it needs next, because that has been removed. No node can bring it up to
 * date.
 */
function lacksRemovedLog({ leader, node, observation, view }: NodeFacts): boolean {
  const { refused, oldestLsn } = leader.view;
  const refusal = refused?.find((each) => each.node === node.id);
  const follows = view.state === "follower" && view.leader === leader.id && view.term === leader.term;
  if (leader.standing !== "leads" || !refusal || !follows || view.receiver?.state === "streaming") {
    return false;
  }
  const end = view.flushedLsn ?? null;
  const contradicts = end !== null && typeof oldestLsn === "bigint" && end >= oldestLsn;
  return !contradicts && refusal.ageMs + observation.nowMs - leader.observed.viewAtMs <= refusedForMs;
}

/** Another life beside the one that counts is no trouble of this node. */
function whyIgnored({ ignored }: Follower): string | null {
  switch (ignored) {
    case "two_machines":
      return "two machines stream with its data, one of them from a copied disk";
    case "set_back":
      return "it lacks what it has acknowledged, so its disk was set back to an older state, or has damaged its WAL";
    default:
      return null;
  }
}

function streams({ node, observation, options, view }: NodeFacts): boolean {
  const ageMs = (view.receiver?.lastMessageAgeMs ?? 0) + (observation.nowMs - node.viewAtMs);
  return view.receiver?.state === "streaming" && ageMs <= options.silentMs;
}

function missingBytes({ leader, view }: NodeFacts): bigint {
  const end = leader.view.flushedLsn ?? noLsn;
  const flushed = view.flushedLsn ?? end;
  return end > flushed ? end - flushed : 0n;
}

/** Its replay is slow, or waits: for a reader, a delay or an operator. A restart would only lose ground. */
function unreplayedBytes({ view }: NodeFacts): bigint {
  return backlogOf(view, view.flushedLsn ?? noLsn) ?? 0n;
}

/** After a start it asks for no WAL until it has replayed its own. */
function recovers({ node, observation, options, since, view }: NodeFacts): boolean {
  return (
    view.receiver === null &&
    typeof view.appliedLsn === "bigint" &&
    since(`recovers ${node.id} ${view.appliedLsn}`) + options.stuckMs > observation.nowMs
  );
}

const claimsToLead: ReadonlySet<string> = new Set(["leader", "elected", "candidate"]);

/** As the reasons call it. */
const present = ({ leader }: NodeFacts): string =>
  `${leader.id} ${leader.standing === "leads" ? "leads" : "begins"} term ${leader.term}`;

/** Whatever Postgres there is, runs or not. */
const rowsAboutData: readonly RepairRow<NodeFacts>[] = [
  {
    name: "operator_stopped",
    situation: "an operator stopped this Postgres",
    decision: "nothing",
    patience: "",
    look: ({ node, view }) =>
      view.operatorStopped ? { reason: `${node.id} was stopped by an operator` } : null,
  },
  {
    // Before anything is done to its data: that may be newer than the leader's.
    name: "dead_promise",
    situation: "a node has promised a term above the leader's",
    decision: "nothing",
    patience: "",
    look: ({ leader, node, view }) =>
      view.promisedTerm > leader.term ? { reason: `${node.id} promised term ${view.promisedTerm}` } : null,
  },
  {
    name: "node_damaged",
    situation: "Postgres of a node can't be started because its data is damaged",
    decision: "repair: discard",
    patience: "damagedMs, and only if the other nodes suffice",
    // A copy that doesn't count yet may be damaged, too, or outdated before it has ever streamed.
    look: (facts) => {
      const { node, options, view } = facts;
      return view.postgres !== "absent" && typeof view.damage === "string"
        ? {
            reason: `the data of ${node.id} is damaged (${view.damage})`,
            hindered: whyKept(facts),
            holdMs: options.damagedMs,
            // Its delay continues to run, but nothing can be put aside yet.
            busy: view.postgres === "failed" ? null : "Postgres is being started again",
          }
        : null;
    },
  },
  {
    name: "node_lacks_wal",
    situation:
      "a node was away for so long that it can't stream: the leader has removed the WAL that it needs, and refused it",
    decision: "repair: remake",
    patience: "lacksWalMs, and only if the other nodes suffice",
    look: (facts) => {
      const { leader, node, observation, options } = facts;
      if (!lacksRemovedLog(facts)) {
        return null;
      }
      const asked = whyAsked(observation, leader, node.id);
      return {
        reason: `${leader.id} has removed WAL that ${node.id} needs, and refused it`,
        hindered: asked === null ? whyKept(facts) : `nothing is put aside: ${asked}`,
        holdMs: options.lacksWalMs,
      };
    },
  },
  {
    name: "node_lost_data",
    situation:
      "a cohort node has no data, or another incarnation than the ruleset counts: it can't know what it acknowledged and promised",
    decision: "repair: replace",
    patience: "lostDataMs without data, otherwise none; without data only if the other nodes suffice",
    look: (facts) => {
      const { leader, lost, node, observation, options, view } = facts;
      if (!lost) {
        return null;
      }
      if (view.postgres === "absent") {
        return {
          reason: `${node.id} is in the cohort but has no data`,
          hindered: whyKept(facts),
          holdMs: options.lostDataMs,
        };
      }
      const reason = `${node.id} is in the cohort, but the ruleset counts on other data`;
      const needed = whyNeeded(observation, leader, node.id, options.silentMs);
      if (needed === null) {
        return { reason };
      }
      // No ruleset could name it now. Until one can, or until an operator accepts it, it should stream like any
      // other.
      return hearingLeader(observation, leader, options.silentMs).has(node.id)
        ? { reason, hindered: `${needed}; see "quorate node lives"` }
        : null;
    },
  },
  {
    name: "node_without_data",
    situation: "a node outside the cohort has no data",
    decision: "repair: create",
    patience: "none, but only if the other nodes suffice",
    look: (facts) =>
      facts.view.postgres === "absent"
        ? { reason: `${facts.node.id} has no data`, hindered: whyKept(facts) }
        : null,
  },
];

const rowsAboutPostgres: readonly RepairRow<NodeFacts>[] = [
  {
    name: "node_postgres_down",
    situation: "Postgres of a node is down, and its sidecar starts it",
    decision: "nothing",
    patience: "",
    look: ({ node, view }) =>
      view.postgres === "running" ? null : { reason: `Postgres of ${node.id} is ${view.postgres}` },
  },
  {
    name: "node_frozen",
    situation:
      "Postgres of a node runs but doesn't answer its sidecar: it is frozen or stuck, and doesn't count",
    decision: "nothing",
    patience: "",
    look: ({ node, view }) =>
      isFrozen(view)
        ? { reason: `Postgres of ${node.id} has not answered its sidecar for ${view.controlAgeMs} ms` }
        : null,
  },
  {
    name: "node_older_leader",
    situation: "a node claims to lead an older term",
    decision: "repair: follow",
    patience: "none",
    look: (facts) => {
      const { node, view } = facts;
      return claimsToLead.has(view.state)
        ? { reason: `${node.id} claims to lead term ${view.term}, but ${present(facts)}` }
        : null;
    },
  },
  {
    name: "node_fenced",
    situation: "a node is fenced and follows no leader",
    decision: "repair: follow",
    patience: "none; damagedMs without progress if it is still recovering",
    look: (facts) => {
      const { node, options, view } = facts;
      const reason = `${node.id} follows no leader; ${present(facts)}`;
      if (view.state !== "starting") {
        return view.state === "fenced" ? { reason } : null;
      }
      // If its own WAL is damaged, it becomes consistent only with the leader's.
      return {
        reason,
        situation: `${reason} ${view.appliedLsn}`,
        holdMs: options.damagedMs,
        meanwhileBelow: true,
      };
    },
  },
  {
    name: "node_wrong_leader",
    situation: "a node follows another leader or an older term, or still fetches a log for it",
    decision: "repair: follow",
    patience: "none",
    look: (facts) => {
      const { leader, node, view } = facts;
      if (view.state === "fetching") {
        return { reason: `${node.id} still fetches a log in term ${view.term}, but ${present(facts)}` };
      }
      return view.state === "follower" && (view.leader !== leader.id || view.term !== leader.term)
        ? { reason: `${node.id} follows ${view.leader} in term ${view.term}, but ${present(facts)}` }
        : null;
    },
  },
];

/** It follows the leader, or is on its way to. */
const rowsAboutStreaming: readonly RepairRow<NodeFacts>[] = [
  nodeTakesNoSessions,
  {
    name: "node_disk_full",
    situation:
      "a follower doesn't stream, because its disk is full. It continues by itself when there is room",
    decision: "nothing",
    patience: "",
    look: (facts) =>
      facts.view.state === "follower" && facts.view.diskFull === true && !streams(facts)
        ? { reason: `the disk of ${facts.node.id} is full, so it doesn't stream from ${facts.leader.id}` }
        : null,
  },
  {
    name: "node_not_streaming",
    situation: "a follower of the current leader doesn't stream",
    decision: "repair: follow",
    patience: "repairHoldMs; not while it replays its own log",
    look: (facts) =>
      facts.view.state === "follower" && !streams(facts)
        ? {
            reason: `${facts.node.id} doesn't stream from ${facts.leader.id}`,
            hindered: recovers(facts) ? "it replays its own log first" : null,
            holdMs: facts.options.repairHoldMs,
          }
        : null,
  },
  {
    name: "node_not_member",
    situation: "a cohort node streams as an observer: it gets only committed WAL, so it can't help to commit",
    decision: "repair: follow",
    patience: "none",
    look: ({ leader, member, node, view }) =>
      view.state === "follower" &&
      member &&
      leader.view.followers.some((each) => each.node === node.id && !each.member)
        ? { reason: `${node.id} gets only committed WAL from ${leader.id}` }
        : null,
  },
  {
    name: "node_ignored",
    situation:
      "a cohort node streams, but the leader ignores its acknowledgements: two machines have its incarnation, or its disk was set back",
    decision: "nothing",
    patience: "",
    look: ({ leader, member, node, view }) => {
      const ignored = leader.view.followers.find(
        (each) => each.node === node.id && whyIgnored(each) !== null,
      );
      return view.state === "follower" && member && ignored !== undefined
        ? { reason: `${node.id} doesn't count: ${whyIgnored(ignored)}` }
        : null;
    },
  },
  {
    name: "node_stuck",
    situation: "a node streams, but neither receives nor replays anything, although the leader has more WAL",
    decision: "repair: restart",
    patience: "stuckMs",
    look: (facts) => {
      const { leader, node, options, view } = facts;
      const missing = missingBytes(facts);
      if (view.state !== "follower" || missing === 0n) {
        return null;
      }
      // The clock runs as long as these very positions are seen while the leader has more.
      const stuck = `${node.id} is stuck at ${formatLsn(view.flushedLsn ?? noLsn)}`;
      return {
        reason: `${stuck}, ${missing} bytes behind ${leader.id}`,
        situation: `${stuck} ${view.appliedLsn} ${leader.id} ${leader.term}`,
        holdMs: options.stuckMs,
        meanwhileBelow: true,
      };
    },
  },
  {
    name: "node_wrong_ruleset",
    situation:
      "a node streams and has nothing to replay, but lacks the ruleset that is in force on the leader",
    decision: "repair: restart",
    patience: "stuckMs without progress",
    look: (facts) => {
      const { leader, node, options, view } = facts;
      const inForce = leader.view.ruleset;
      return view.state === "follower" &&
        inForce !== null &&
        view.ruleset !== null &&
        view.ruleset.version < inForce.version &&
        unreplayedBytes(facts) === 0n
        ? {
            reason: `${node.id} has applied ruleset ${view.ruleset.version}, ${inForce.version} is in force`,
            situation: `${node.id} ${view.appliedLsn} ${leader.id} ${leader.term}`,
            holdMs: options.stuckMs,
          }
        : null;
    },
  },
  nodeBadPages,
  pagesUnchecked,
  nodeCheckFailed,
  {
    name: "node_lagging",
    situation:
      "a node or observer streams, but has more than lagBytes to receive and replay. For a delayed observer only the first counts",
    decision: "nothing",
    patience: "",
    look: (facts) => {
      const unreplayed = facts.view.replayDelaySeconds ? 0n : unreplayedBytes(facts);
      const behind = missingBytes(facts) + unreplayed;
      const inReplay =
        unreplayed === 0n ? "" : `; it has received ${unreplayed} of them, but not replayed them`;
      return facts.view.state === "follower" && behind > BigInt(facts.options.lagBytes)
        ? { reason: `${facts.node.id} is ${behind} bytes behind ${facts.leader.id}${inReplay}` }
        : null;
    },
  },
  {
    name: "node_well",
    situation: "a node streams from the leader",
    decision: "nothing",
    patience: "",
    look: ({ leader, node, view }) => ({
      reason:
        view.state === "follower"
          ? `${node.id} streams from ${leader.id}${view.replayDelaySeconds ? `, and replays ${view.replayDelaySeconds} s later` : ""}`
          : `${node.id} is ${view.state || "busy"}`,
    }),
  },
];

export const nodeRows: readonly RepairRow<NodeFacts>[] = [
  ...rowsAboutData,
  ...rowsAboutPostgres,
  ...rowsAboutStreaming,
];
