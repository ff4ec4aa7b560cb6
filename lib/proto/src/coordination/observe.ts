/** Turns what the watcher has heard into the observation that the failure table reads. It is pure. */
import {
  type Delays,
  type Link,
  type NodeId,
  type NodeSet,
  type NodeView,
  type Observation,
  type Observed,
  parseRuleset,
  type Ruleset,
  rankOf,
  replayDelayOf,
  rulesetsInForce,
  type Term,
} from "@quorate/consensus";
import type { NodeStatus, WatchEnd } from "../index.ts";
import { speakers } from "./speakers.ts";

/** One address as the watcher sees it (shell/cohort-watcher.ts). */
export type WatchedFacts = {
  readonly reachable: boolean;
  readonly sinceMs: number;
  readonly heardAtMs: number | undefined;
  readonly status: NodeStatus | undefined;
  readonly lastEnd: WatchEnd | undefined;
};

/** This is carried from one observation to the next. */
export type Memory = {
  readonly promises: ReadonlyMap<NodeId, { readonly term: number; readonly roseAtMs: number }>;
  /** Texts that were read before: a ruleset rarely changes and is looked at often. */
  readonly rulesets: ReadonlyMap<string, Ruleset | null>;
};

export const noMemory: Memory = { promises: new Map(), rulesets: new Map() };

export function linkOf({ reachable, lastEnd }: WatchedFacts): Link {
  if (reachable) {
    return "connected";
  }
  switch (lastEnd?.reason) {
    case undefined:
      return "unknown";
    case "refused":
    case "reset":
    case "closed":
      return "reset";
    case "timeout":
    case "cancelled":
    case "protocol":
      return "silent";
  }
}

export function viewOf(status: NodeStatus, ruleset: Ruleset | null, pending: Ruleset | null): NodeView {
  const { receiver } = status;
  return {
    postgres: status.postgres,
    state: status.state ?? "",
    term: status.term,
    promisedTerm: status.promisedTerm,
    inRecovery: status.inRecovery,
    leader: status.leader,
    receiver: receiver === null ? null : { ...receiver },
    followers: status.followers,
    refused: status.refused,
    ruleset,
    ledTerm: status.ruleset?.recordedAt?.term,
    pending,
    wasLeader: status.wasLeader,
    operatorStopped: status.operatorStopped,
    sleep: status.sleep,
    flushedLsn: status.flushedLsn,
    appliedLsn: status.appliedLsn,
    slots: status.slots,
    oldestLsn: status.oldestLsn,
    diskStuckMs: status.diskStuckMs,
    delays: status.delays,
    diskFull: status.diskFull !== null,
    diskRoom: (["scarce", "short"] as const).find((level) => level === status.disk?.level),
    controlAgeMs: status.controlAgeMs,
    stalenessMs: status.stalenessMs,
    job: status.job,
    damage: status.damage,
    pages: status.pages,
    checks: status.checks,
    incarnation: status.incarnation,
    pid: status.pid,
    allSlots: status.allSlots,
    leadership: status.leadership,
    replayDelaySeconds: replayDelayOf(status),
  };
}

export type Look = {
  readonly nowMs: number;
  readonly watched: readonly WatchedFacts[];
  readonly zone: string;
  /** How many orchestrators of this zone act first. */
  readonly turn?: number | undefined;
  readonly busy: NodeSet;
  readonly endedTerm?: Term | undefined;
  readonly ownDelays?: Delays;
};

export type LookResult = {
  readonly memory: Memory;
  readonly observation: Observation;
  /** Rulesets that came as a text that can't be read. */
  readonly unreadable: readonly string[];
};

export function look(
  memory: Memory,
  { nowMs, watched, zone, turn = 0, busy, endedTerm, ownDelays }: Look,
): LookResult {
  const promises = new Map(memory.promises);
  const texts = new Map<string, Ruleset | null>();
  const nodes = new Map<NodeId, Observed>();
  for (const facts of speakers(watched)) {
    const { status } = facts;
    if (status === undefined) {
      continue;
    }
    const text = status.ruleset?.text;
    const ruleset = text === undefined ? null : (texts.get(text) ?? readText(memory, text));
    if (text !== undefined) {
      texts.set(text, ruleset);
    }
    const before = promises.get(status.node);
    if (before === undefined || status.promisedTerm > before.term) {
      // If a promise is first seen on a node that already takes part in that term, the request for it succeeded long
      // ago.
      const old = before === undefined && status.term >= status.promisedTerm;
      const roseAtMs = old ? Number.NEGATIVE_INFINITY : nowMs;
      promises.set(status.node, { term: status.promisedTerm, roseAtMs });
    }
    nodes.set(status.node, {
      id: status.node,
      link: linkOf(facts),
      linkSinceMs: facts.sinceMs,
      // A pending ruleset is not in force, so it is kept out of `texts`.
      view: viewOf(status, ruleset, status.pending === null ? null : readText(memory, status.pending.text)),
      // A node reports at once when an age grows. So only its own report counts, and not how late we hear or read it.
      viewAtMs: facts.reachable ? nowMs : (facts.heardAtMs ?? facts.sinceMs),
      heardAtMs: facts.heardAtMs,
      promiseRoseAtMs: promises.get(status.node)?.roseAtMs ?? nowMs,
    });
  }
  const rulesets = rulesetsInForce([...texts.values()].filter((ruleset) => ruleset !== null));
  const zones = new Set(rulesets.flatMap(({ cohort }) => cohort.map((member) => member.zone)));
  const rank = rankOf(zone, rulesets, [...nodes.values()]) + turn * zones.size;
  const unreadable = [...texts].filter(([, ruleset]) => ruleset === null).map(([text]) => text);
  return {
    memory: { promises, rulesets: texts },
    observation: {
      nowMs,
      nodes,
      rulesets,
      rank,
      busy,
      ownDelays,
      ...(endedTerm === undefined ? {} : { endedTerm }),
    },
    unreadable,
  };
}

function readText(memory: Memory, text: string): Ruleset | null {
  const known = memory.rulesets.get(text);
  if (known !== undefined) {
    return known;
  }
  const parsed = parseRuleset(text);
  return parsed.ok ? parsed.ruleset : null;
}
