/**
 * Which node leads, from what the sidecars report. Pure: statuses and lost streams in, a view out. A leader counts
 * only in the highest known term in which any node has led, and only while it doesn't obey a higher term itself.
 *
 * A leader whose sidecar has died keeps serving, and its connections show whether it lives. It stays the leader until
 * another node leads in a higher term. A gateway that hasn't heard that sidecar takes the followers' word for it.
 * A follower that can't be asked gets no reads, and a delayed one not even logins.
 *
 * A node whose release is too old would be misunderstood. Such a follower is left out, and such a leader has a refusal.
 */

import { isTooOld, waysOfCluster, whyNotBeside } from "@quorate/common/upgrade-window.ts";
import type { Check } from "@quorate/consensus";
import { eraOf, eraStep, isOfLaterEra } from "@quorate/consensus/era-terms.ts";
import { type ReplayDelays, replayDelayOf } from "@quorate/consensus/leadership.ts";
import type { Endpoint } from "./endpoint.ts";
import type { FollowerEndpoint, View } from "./leader-source.ts";

/** The part of a sidecar's status that routing looks at. */
export type SeenStatus = {
  readonly node: string;
  readonly zone: string;
  readonly host: string;
  readonly pgPort: number;
  readonly postgres: string;
  readonly state: string | null;
  readonly term: number;
  readonly fenceTerm: number;
  readonly promisedTerm: number;
  readonly consistent: boolean;
  readonly leader: string | null;
  readonly leaderEndpoint?: { readonly host: string; readonly port: number };
  readonly commitLsn: bigint | null;
  readonly appliedLsn: bigint | null;
  readonly quiesced: boolean;
  readonly sidecarVersion?: string;
  readonly sleep?: string;
  readonly checks?: readonly Check[];
  readonly replayDelays?: ReplayDelays;
};

type Entry = { readonly status: SeenStatus; readonly seenAtMs: number; readonly lost: boolean };

export type LeaderTable = {
  readonly entries: ReadonlyMap<string, Entry>;
  /** No node of a lower term is ever routed to again. */
  readonly highestTerm: number;
};

export const emptyTable: LeaderTable = { entries: new Map(), highestTerm: 0 };

export function statusSeen(table: LeaderTable, status: SeenStatus, nowMs = 0): LeaderTable {
  const entries = new Map(table.entries);
  entries.set(status.node, { status, seenAtMs: nowMs, lost: false });
  const leads =
    status.state === "leader" || status.state === "elected" || status.leaderEndpoint !== undefined;
  // An era needs no promise of the old leader, who may go on committing. So one promise in it ends that leader here.
  const least = leads ? status.term : eraOf(status.promisedTerm) * eraStep;
  return { entries, highestTerm: Math.max(table.highestTerm, least) };
}

/** The sidecar doesn't answer any more: what it said last counts only if its node led. */
export function streamLost(table: LeaderTable, node: string): LeaderTable {
  const entry = table.entries.get(node);
  if (entry === undefined) {
    return table;
  }
  const entries = new Map(table.entries);
  if (leads(table, entry.status)) {
    entries.set(node, { ...entry, lost: true });
  } else {
    entries.delete(node);
  }
  return { ...table, entries };
}

/** The node is no longer of the cluster. */
export function nodeForgotten(table: LeaderTable, node: string): LeaderTable {
  const entries = new Map(table.entries);
  entries.delete(node);
  return { ...table, entries };
}

function leads(table: LeaderTable, status: SeenStatus): boolean {
  return (
    status.state === "leader" &&
    status.postgres === "running" &&
    status.term === table.highestTerm &&
    (status.sleep === undefined || status.sleep === "draining") &&
    status.fenceTerm <= status.term &&
    status.promisedTerm <= status.term
  );
}

function follows(table: LeaderTable, { status, lost }: Entry): boolean {
  return (
    !lost &&
    status.sleep === undefined &&
    status.state === "follower" &&
    status.postgres === "running" &&
    status.consistent &&
    !isTooOld(status.sidecarVersion ?? "") &&
    replayDelayOf(status) === 0 &&
    status.term === table.highestTerm
  );
}

/** The leader that a follower hears, unless that node's own sidecar answers. */
function heardLeader(table: LeaderTable): View["leader"] {
  for (const { status } of table.entries.values()) {
    const { leader: node, leaderEndpoint, term } = status;
    if (node !== null && leaderEndpoint !== undefined && term === table.highestTerm) {
      return table.entries.get(node)?.lost === false ? undefined : { node, term, ...leaderEndpoint };
    }
  }
  return undefined;
}

function endpointOf({ node, term, host, pgPort: port, sidecarVersion: release = "" }: SeenStatus): Endpoint {
  const refusal = isTooOld(release) ? whyNotBeside([{ name: node, release }], waysOfCluster) : undefined;
  return { node, term, host, port, ...(refusal !== undefined && { refusal }) };
}

const stopsReads = ({ state, stops }: Check): boolean => state === "failed" && stops.includes("read");

export function viewOf(table: LeaderTable): View {
  const all = [...table.entries.values()];
  // A follower is suspended only after its leader, whose last words we may have missed.
  const isOver = all.some(
    ({ status }) => status.sleep === "suspended" && status.promisedTerm >= table.highestTerm,
  );
  const leader = all.find(({ status, lost }) => leads(table, status) && !(lost && isOver))?.status;
  const known = all.reduce((highest, { status }) => {
    const lsn = isOfLaterEra(table.highestTerm, status.term) ? 0n : (status.commitLsn ?? 0n);
    return lsn > highest ? lsn : highest;
  }, 0n);
  const followers: FollowerEndpoint[] = all
    .filter((entry) => follows(table, entry))
    .map(({ status, seenAtMs }) => ({
      node: status.node,
      term: status.term,
      host: status.host,
      port: status.pgPort,
      zone: status.zone,
      appliedLsn: status.appliedLsn ?? 0n,
      lagBytes: Number(known - (status.appliedLsn ?? 0n)),
      seenAtMs,
      ...(status.checks?.some(stopsReads) ? { isStale: true } : {}),
    }));
  // A leader whose sidecar has died stops draining, and can't say so.
  const drains = all.some(({ status, lost }) => status === leader && !lost && status.sleep === "draining");
  const sleeps = leader === undefined && all.some(({ status }) => status.sleep === "suspended");
  const heard = leader === undefined && !sleeps ? heardLeader(table) : undefined;
  return {
    leader: leader === undefined ? heard : endpointOf(leader),
    ...(leader?.commitLsn ? { commitLsn: leader.commitLsn } : {}),
    holding: leader?.sleep === "draining" ? drains : (leader?.quiesced ?? false),
    followers: sleeps ? [] : followers,
    ...(drains || sleeps ? { suspended: true } : {}),
  };
}

/** Positions change all the time, so changes of them are not reported. */
export function sameView(a: View, b: View): boolean {
  const text = (view: View) =>
    JSON.stringify([
      view.leader,
      view.holding,
      view.suspended,
      view.followers.map((each) => [each.node, each.term, each.host, each.port, each.isStale]),
    ]);
  return text(a) === text(b);
}
