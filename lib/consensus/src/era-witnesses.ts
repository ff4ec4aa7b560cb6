/**
 * The way back when a quorum has its data, but every election fails (docs/internals/decisions.md#0033-eras). A node that has every commit
 * begins an era alone, which needs no connection between two servers. The other nodes of that quorum are its witnesses.
 * Storing the era fences them for good, and only then are the logs compared, so no leader can commit in between.
 */
import { type Era, isSameEra } from "./era.ts";
import { revokes } from "./era-quorum.ts";
import { eraOf, eraStep } from "./era-terms.ts";
import type { RulesetText } from "./node-types.ts";
import { cohortIds, countsUnder, type Ruleset } from "./ruleset.ts";
import { comparePositions, type NodeId, type Position } from "./types.ts";

/** One failure is ordinary, because two coordinators may interrupt each other. */
const failuresUntilStuck = 2;

export type Terms = {
  readonly promisedTerm: number;
  /** The term of the newest ruleset record that the node has applied. Every leader writes one. */
  readonly ledTerm?: number | undefined;
  /** A quorum has confirmed its election, so it leads as soon as it has replayed its log. */
  readonly isAboutToLead?: boolean | undefined;
};

type Status = Pick<Terms, "promisedTerm"> & {
  readonly ruleset: RulesetText | null;
  readonly state: string | null;
  readonly commitLsn: bigint | null;
  readonly termStartLsn: bigint | null;
};

export const termsOf = ({ promisedTerm, ruleset, state, commitLsn, termStartLsn }: Status): Terms => ({
  promisedTerm,
  ledTerm: ruleset?.recordedAt?.term,
  isAboutToLead: state === "elected" && termStartLsn !== null && (commitLsn ?? 0n) >= termStartLsn,
});

/**
 * How many elections have failed since the last leader, or 0 if they are too few to worry about. Each attempt takes a
 * term, and the latest may still succeed. Terms up to `afterTerm` don't count.
 */
export function failedElections(nodes: readonly Terms[], afterTerm = 0): number {
  const ledTerm = Math.max(afterTerm, ...nodes.map((node) => node.ledTerm ?? 0));
  const promisedTerm = Math.max(0, ...nodes.map((node) => node.promisedTerm));
  // The terms jump when an era begins.
  const failed = ledTerm === 0 ? 0 : promisedTerm - Math.max(ledTerm, eraOf(promisedTerm) * eraStep) - 1;
  return failed >= failuresUntilStuck && !nodes.some((node) => node.isAboutToLead) ? failed : 0;
}

type Log = {
  readonly id: NodeId;
  readonly position?: Position | null | undefined;
  readonly incarnation: string | null;
};

/** The first of those whose log is newest. A log whose end isn't known comes last. */
export function withNewestLog<Node extends Log>(nodes: readonly Node[]): Node | undefined {
  const isNewer = ({ position: a }: Log, { position: b }: Log): boolean =>
    a !== undefined && a !== null && (b === undefined || b === null || comparePositions(a, b) > 0);
  return nodes.find((node) => !nodes.some((other) => isNewer(other, node)));
}

/**
 * Whether `own` has every commit although other logs may be newer. As in an election, it does if the logs that end no
 * later suffice, because what only the others have was never committed. But the founder of an earlier attempt commits alone.
 */
export function hasAllCommits(own: Log, logs: readonly Log[], rulesets: readonly Ruleset[]): boolean {
  const end = own.position;
  if (
    end === undefined ||
    end === null ||
    logs.some(({ position }) => eraOf(position?.term ?? 0) > eraOf(end.term))
  ) {
    return false;
  }
  const covered = logs.filter(({ position }) => position && comparePositions(position, end) <= 0);
  return rulesets.every((ruleset) => {
    const counted = covered.filter(({ id, incarnation }) => countsUnder(ruleset, id, incarnation));
    return revokes(ruleset, new Set(counted.map(({ id }) => id)));
  });
}

/** What a node has read from its log after it had stored the era. */
export type FencedLog = Log & {
  readonly position: Position;
  readonly era: Era | undefined;
  /** The applied one, and then those in the rest of the log. */
  readonly rulesets: readonly Ruleset[];
};

/** Why the founder may lack an acknowledged commit, or null if it has them all. */
export function whyNotNewest(era: Era, logs: readonly FencedLog[]): string | null {
  const wanted = [...cohortIds(era.first), ...(era.witnesses ?? [])];
  const fenced = wanted.flatMap((id) => logs.find((log) => log.id === id && isSameEra(era, log.era)) ?? []);
  const [founder] = fenced;
  if (founder === undefined || fenced.length < wanted.length) {
    return `no answer from ${wanted.filter((id) => !fenced.some((log) => log.id === id)).join(", ")}`;
  }
  // As in an election: a ruleset is durable if the log goes on to another one.
  if (hasAllCommits(founder, fenced, founder.rulesets.slice(-2))) {
    return null;
  }
  const newest = withNewestLog(fenced);
  return newest === founder
    ? `${wanted.join(", ")} are no quorum of the latest rules`
    : `${newest?.id} has a newer log than ${founder.id}`;
}
