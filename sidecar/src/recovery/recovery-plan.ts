/** What `cluster recover` or `region promote` would do now, as this node sees it. It decides nothing. */

import { hostPort } from "@quorate/common";
import type { ClusterRecord, RecordedRecovery } from "@quorate/config/cluster-record.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  cohortIds,
  formatRuleset,
  formatStandby,
  isSameEra,
  planEra,
  proposeEra,
  type Remnant,
  type Ruleset,
  standbyOf,
  withLife,
} from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { addressProperties } from "@quorate/proto/coordination/addresses.ts";
import type { ReplyOf } from "@quorate/proto/management.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import { leadsWithQuorum } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { archiveEnd } from "./archive-end.ts";
import { eraIn, recordAfter, rulesetsIn } from "./recorded-era.ts";
import { hasNoTail, lossOf, placesOf, type Sighted, sight, sightedBy, tailOf } from "./survey.ts";

export type Planner = {
  readonly config: SidecarConfig;
  readonly node: SidecarNode;
  readonly recordStore: RecordStore;
};

export type Plan = ReplyOf<"planRecovery">;
/** `decision` is the record that would begin the recovery. */
type Planned = { readonly plan: Plan; readonly decision?: ClusterRecord };
type Surveyed = Sighted & { readonly record?: ClusterRecord | undefined };

/**
 * A promotion waits only this long for other regions, which are expected to be silent, because clients wait
 * meanwhile.
 */
const farTimeoutMs = 1_500;

function planOf(stage: Plan["stage"], { ruleset, empty, lost, policy, witnesses }: RecordedRecovery): Plan {
  const survivors = rulesetsIn(ruleset).flatMap(cohortIds);
  return { stage, survivors, empty, lost, policy, ...(witnesses && { witnesses }) };
}

const rulesetsOf = (statuses: readonly NodeStatus[]): Ruleset[] =>
  rulesetsIn(...statuses.flatMap(({ ruleset, pending }) => [ruleset?.text, pending?.text]));

/** The nodes that this one knows, and then those that only they know. */
async function sightAll({ node, recordStore }: Planner, region: string | undefined): Promise<Sighted[]> {
  const own = node.status();
  const sighted = [sightedBy(own)];
  const tail = rulesetsIn(...(tailOf(own, node.commands.scanned) ?? []));
  for (;;) {
    const statuses = sighted.flatMap(({ status }) => status ?? []);
    const rulesets = [...rulesetsIn(recordStore.record.recovery?.ruleset), ...rulesetsOf(statuses), ...tail];
    const known = [...recordStore.record.nodes, ...rulesets.flatMap(({ cohort }) => cohort)];
    const isNear = (id: string): boolean =>
      region === undefined || known.some((each) => each.id === id && each.region === region);
    const places = placesOf(recordStore.record, rulesets).filter(
      ({ id }) =>
        !recordStore.record.formerIds.includes(id) && !sighted.some(({ remnant }) => remnant.id === id),
    );
    if (places.length === 0) {
      return sighted;
    }
    sighted.push(
      ...(await Promise.all(places.map((each) => sight(each, isNear(each.id) ? undefined : farTimeoutMs)))),
    );
  }
}

/** The records come last: each era that has left a term in a status or in the archive is in one of them. */
async function survey(planner: Planner, region: string | undefined) {
  const { config, node, recordStore } = planner;
  const { systemIdentifier, node: self } = node.status();
  const [sighted, archive] = await Promise.all([
    sightAll(planner, region),
    archiveEnd(config, systemIdentifier, region === undefined ? undefined : farTimeoutMs),
  ]);
  const others = await Promise.all(
    sighted.map(({ status }) =>
      status === undefined || status.node === self
        ? undefined
        : recordStore.exchange(hostPort(status.host, status.grpcPort)),
    ),
  );
  const nodes = sighted.map((each, at): Surveyed => {
    const record = each.remnant.id === self ? recordStore.record : others[at];
    if (each.status !== undefined && record === undefined) {
      throw refuse(`${each.remnant.id} has stopped answering: run the command again. Nothing was changed`);
    }
    const remnant: Remnant =
      "commits" in each.remnant ? { ...each.remnant, era: eraIn(record) } : each.remnant;
    return { ...each, remnant, record };
  });
  return { nodes, archive };
}

/** A repeated command finds its work done. */
function isDone(
  { recovery }: ClusterRecord,
  leader: NodeStatus | undefined,
  region: string | undefined,
): boolean {
  const [inForce] = rulesetsIn(leader?.ruleset?.text);
  if (recovery?.isDone !== true || recovery.region !== region || inForce === undefined) {
    return false;
  }
  return region === undefined
    ? inForce.version === rulesetsIn(recovery.ruleset)[0]?.version
    : standbyOf(inForce)?.primary === region;
}

export async function planRecovery(planner: Planner, region: string | undefined): Promise<Planned> {
  const { config, node, recordStore } = planner;
  if (node.hold !== undefined) {
    throw refuse(node.hold);
  }
  const { nodes, archive } = await survey(planner, region);
  const { record } = recordStore;
  const statuses = nodes.flatMap(({ status }) => status ?? []);
  const [own = node.status()] = statuses;
  const ahead = statuses.reduce(
    (highest, each) => ((each.ruleset?.version ?? 0) > (highest.ruleset?.version ?? 0) ? each : highest),
    own,
  );
  const tail = tailOf(ahead, ahead === own ? node.commands.scanned : undefined);
  // As in an election: a ruleset is durable if the log goes on to another one.
  const rulesets = rulesetsIn(ahead.ruleset?.text, ...(tail ?? [])).slice(-2);
  const remnants = nodes.map(({ remnant }) => remnant);
  const verdict = planEra(rulesets, remnants, region);
  switch (verdict.kind) {
    case "refused":
      throw refuse(`${verdict.reason}. Nothing was changed`);
    case "whole": {
      const none = { survivors: [], empty: [], lost: [], policy: "" };
      return record.recovery !== undefined && isDone(record, statuses.find(leadsWithQuorum), region)
        ? { plan: planOf("done", record.recovery) }
        : { plan: { ...none, stage: "needless", reason: verdict.reason } };
    }
    case "begun": {
      const begun = nodes.find((each) => isSameEra(verdict.era, eraIn(each.record)))?.record?.recovery;
      if (begun === undefined || begun.region !== region) {
        const command = begun?.region === undefined ? "cluster recover" : `region promote ${begun.region}`;
        throw refuse(`"quorate ${command}" has begun, and can finish. Nothing was changed`);
      }
      return { plan: planOf("begun", begun) };
    }
    case "possible":
      break;
    default:
      verdict satisfies never;
  }
  const { witnesses } = verdict;
  const survivors = statuses.filter((each) => verdict.survivors.includes(each.node));
  const founders = survivors.map(({ node: id, zone, region, host, pgPort, grpcPort, incarnation }) => {
    const known = rulesets.flatMap(({ cohort }) => cohort).findLast((each) => each.id === id);
    const properties = { ...known?.properties, ...addressProperties(host, pgPort, grpcPort) };
    return withLife({ ...known, id, zone, region, properties }, null, incarnation);
  });
  const highestTerm = typeof archive === "object" ? archive.term : 0;
  const era = proposeEra({ rulesets, nodes: remnants, region, founders, highestTerm, witnesses });
  const standby = rulesets[0] && standbyOf(rulesets[0]);
  const recovery: RecordedRecovery = {
    by: own.node,
    term: era.term,
    ruleset: formatRuleset(era.first),
    empty: [...verdict.empty],
    // Those of an unfinished recovery before this one were not asked again.
    lost: [
      ...new Set([...verdict.lost, ...(record.recovery?.isDone === false ? record.recovery.lost : [])]),
    ].filter((id) => !statuses.some((each) => each.node === id) || verdict.lost.some((each) => each === id)),
    policy: standby === undefined ? (rulesets[0]?.name ?? "majority") : formatStandby(standby),
    isDone: false,
    givenUp: [...era.givenUp],
    ...(era.knownTerm !== undefined && { knownTerm: era.knownTerm }),
    ...(witnesses && { witnesses: [...witnesses] }),
    dropsSlots: !verdict.isLossless,
    judgedVersion: rulesets.at(-1)?.version ?? 0,
    ...(region !== undefined && { region }),
  };
  // With witnesses, the rules in the rest of the log are checked before the era begins.
  const knowsRules =
    witnesses !== undefined ||
    (tail !== undefined &&
      survivors.every((each) => hasNoTail(each) || each.flushedLsn === ahead.flushedLsn));
  const byRules = !verdict.isLossless ? "some" : knowsRules ? "none" : "none unless they have changed";
  const loss = await lossOf(config, survivors, archive, byRules);
  return { plan: { ...planOf("possible", recovery), loss }, decision: recordAfter(record, recovery) };
}
