/** An era as the cluster's record has it. Pure. */

import { formats, stamped } from "@quorate/common";
import type { ClusterRecord, RecordedRecovery } from "@quorate/config/cluster-record.ts";
import { withReplayDelay } from "@quorate/config/leadership.ts";
import {
  cohortIds,
  type Era,
  isSameEra,
  nextEra,
  nodeId,
  outranks,
  parseRuleset,
  type Ruleset,
} from "@quorate/consensus";
import { withGivenUp } from "./given-up.ts";

export function rulesetsIn(...texts: readonly (string | undefined)[]): Ruleset[] {
  return texts.map((text) => parseRuleset(text ?? "")).flatMap((each) => (each.ok ? each.ruleset : []));
}

export function eraIn({ recovery }: Pick<ClusterRecord, "recovery"> = {}): Era | undefined {
  const [first] = rulesetsIn(recovery?.ruleset);
  if (recovery === undefined || first === undefined) {
    return undefined;
  }
  const { term, isDone, givenUp = [], knownTerm, witnesses } = recovery;
  const isChosen = witnesses === undefined ? recovery.isChosen : recovery.isCompared;
  return {
    term,
    first,
    givenUp,
    knownTerm,
    ...(witnesses && { witnesses: witnesses.map(nodeId) }),
    stage: isDone ? "done" : isChosen === true ? "chosen" : "proposed",
  };
}

/** Versions of two eras say nothing about each other. */
export function isNewer(record: ClusterRecord, own: ClusterRecord): boolean {
  const [era, ownEra] = [eraIn(record), eraIn(own)];
  if (era === undefined || ownEra === undefined || (isSameEra(era, ownEra) && era.stage === ownEra.stage)) {
    return record.version > own.version;
  }
  return outranks(era, ownEra);
}

/**
 * The new record's version outranks all that the lost machines may still write. After a promotion they may come back.
 */
export function recordAfter(record: ClusterRecord, recovery: RecordedRecovery): ClusterRecord {
  const members: readonly string[] = rulesetsIn(recovery.ruleset).flatMap(cohortIds);
  const nodes = record.nodes.map((node) => {
    const { observer: _, leaving: __, ...member } = node;
    return members.includes(node.id) ? member : node;
  });
  const removes = nodes.length > 0 && recovery.region === undefined;
  const left = removes ? withGivenUp({ ...record, nodes }, recovery.lost) : { ...record, nodes };
  const version = nextEra(record.version);
  // A pause and a delay were meant for the nodes as they were.
  const undelayed = members.reduce<ClusterRecord>((each, id) => withReplayDelay(each, id, 0), left);
  const { pause: _, ...leadership } = { ...record.leadership, version };
  return stamped(formats.record, {
    ...undelayed,
    ...(record.leadership && { leadership }),
    version,
    recovery,
  });
}
