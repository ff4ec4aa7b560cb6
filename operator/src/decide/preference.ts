/** `spec.leader`: which nodes the cluster's record prefers as leaders (docs/production.md). The leader hands over by itself. */
import { isDeepStrictEqual } from "node:util";
import type { RecordedPreference } from "@quorate/config/leadership.ts";
import { preferredTo } from "@quorate/consensus";
import type { Shard } from "../roster.ts";
import type { ClusterSpec } from "../spec.ts";
import { type Facts, factsOf, isWhole, type LeaderFacts, type Steps, wait } from "./facts.ts";

const nodeName = /^(s\d+)?n\d+$/;

export function whyNotLeader({ leader }: ClusterSpec, zones: readonly string[]): string | undefined {
  const choice = zones.length === 0 ? "the cluster has no zones" : `the zones are ${zones.join(", ")}`;
  if (leader?.zone !== undefined && !zones.includes(leader.zone)) {
    return `leader.zone: there is no zone ${leader.zone}; ${choice}`;
  }
  // A node that was replaced must not make the spec unusable.
  const stranger = Object.keys(leader?.priorities ?? {}).find(
    (name) => !zones.includes(name) && !nodeName.test(name),
  );
  return stranger === undefined
    ? undefined
    : `leader.priorities: ${stranger} is neither a zone nor a node's name like n1; ${choice}`;
}

/** A node's own entry counts before that of its zone. */
function ofSpec({ leader }: ClusterSpec, { ruleset }: LeaderFacts): RecordedPreference {
  const given = new Map(Object.entries(leader?.priorities ?? {}));
  const priorities = ruleset.cohort
    .map(({ id, zone }) => [id, given.get(id) ?? given.get(zone) ?? 0] as const)
    .filter(([, priority]) => priority !== 0);
  return {
    zone: leader?.zone,
    priorities: priorities.length === 0 ? undefined : Object.fromEntries(priorities),
    returnAfterSeconds: leader?.returnAfterSeconds,
  };
}

const partsOf = ({ zone, priorities = {}, returnAfterSeconds }: RecordedPreference) => [
  zone,
  { ...priorities },
  returnAfterSeconds,
];

function inWords({ zone, priorities = {} }: RecordedPreference): string {
  const ranked = Object.entries(priorities).map(([id, priority]) => `${id}=${priority}`);
  const parts = [
    ...(zone === undefined ? [] : [`zone ${zone}`]),
    ...(ranked.length === 0 ? [] : [`priority ${ranked.join(", ")}`]),
  ];
  return parts.join(", then ") || "none";
}

export function* preferring(facts: Facts, shard: Shard, leader: LeaderFacts): Steps {
  const { spec } = facts.roster;
  const { ruleset } = leader;
  const asked = ofSpec(spec, leader);
  // Otherwise the leadership would return to a node that the operator takes it from again.
  const stopping = ruleset.cohort
    .flatMap(({ id }) => preferredTo(asked, ruleset, id))
    .find((id) => factsOf(facts, id).pod?.isCordoned || factsOf(facts, id).pod?.isOutdated);
  const preference = stopping === undefined ? asked : { ...asked, returnAfterSeconds: 0 };
  if (!isDeepStrictEqual(partsOf(preference), partsOf(leader.preference))) {
    const held = stopping === undefined ? "" : `. No return while the pod of ${stopping} is about to stop`;
    yield {
      reason: "PreferredLeader",
      text: `Preferred leader of ${shard.name}: ${inWords(preference)}${held}`,
      action: { kind: "prefer", shard: shard.name, preference },
    };
  }
  const isComplete = ruleset.cohort.length === spec.nodes && isWhole(facts, shard);
  if (isComplete && asked.zone !== undefined && !ruleset.cohort.some(({ zone }) => zone === asked.zone)) {
    yield wait(
      `No node of ${shard.name} is in the zone ${asked.zone} of leader.zone: name fewer zones, or raise nodes`,
    );
  }
}
