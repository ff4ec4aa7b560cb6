/** What the operator knows at one look, and what it can decide to do. */

import type { RecordedPreference } from "@quorate/config/leadership.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { Ruleset } from "@quorate/consensus";
import type { Role } from "@quorate/control/declared/schema.ts";
import type { JobStatus } from "@quorate/control/jobs/view.ts";
import type { Call } from "@quorate/control/operations/index.ts";
import type { Roster, RosterNode, Shard } from "../roster.ts";

export type PodFacts = {
  /** waiting: its container doesn't run. ending: it is being deleted. */
  readonly state: "waiting" | "running" | "ready" | "ending" | "succeeded" | "failed";
  readonly isOutdated: boolean;
  readonly isCordoned: boolean;
  /** For how long its machine hasn't reported, or it has had no machine with its volume. Otherwise 0. */
  readonly awayMs: number;
  readonly problem?: string | undefined;
};

export type ClaimFacts = {
  /** As requested. */
  readonly bytes: number;
  /** Present while the volume is smaller than that, and this takes too long or has failed. */
  readonly stuck?: { readonly hasBytes: number; readonly why: string } | undefined;
  /** Its volume goes when its pod stops. */
  readonly isDeleted?: boolean;
  /** Why the volume must be given up. */
  readonly doom?: string | undefined;
};

export type NodeFacts = {
  readonly pod?: PodFacts | undefined;
  readonly claim?: ClaimFacts | undefined;
  /** By its sidecar. working: it leads, or follows closely. busy: it starts, copies or catches up. */
  readonly state: "silent" | "broken" | "busy" | "working" | "suspended";
  /** Why its Postgres accepts no session, if its sidecar has found that. */
  readonly refusal?: string | undefined;
  readonly disk?: { readonly totalBytes: number; readonly freeBytes: number } | undefined;
};

/** From a leader that has its quorum. */
export type LeaderFacts = {
  readonly id: string;
  readonly major: number;
  /** It runs an earlier version of the SQL than this release has. Undefined: its PostgreSQL hasn't answered. */
  readonly isEarlier?: boolean | undefined;
  readonly ruleset: Ruleset;
  /** Of the cluster's record. */
  readonly recordedIds: readonly string[];
  readonly formerIds: readonly string[];
  readonly settings: Settings;
  readonly preference: RecordedPreference;
  readonly isSettingUnfinished: boolean;
  /** At home, while automatic growth waits for a shard: how many it wants in all. */
  readonly wantedShards?: number | undefined;
  readonly jobs: readonly JobStatus[];
};

export type Facts = {
  readonly name: string;
  readonly roster: Roster;
  readonly nodes: ReadonlyMap<string, NodeFacts>;
  /** By shard. */
  readonly leaders: ReadonlyMap<string, LeaderFacts>;
  /** By shard: a leader that has its quorum, but hasn't described the cluster in time. It isn't among `leaders`. */
  readonly lateLeaders?: ReadonlyMap<string, Pick<LeaderFacts, "id" | "ruleset">>;
  /** By shard, if it is suspended and can wake: what its next leader will say. Its `id` is empty. */
  readonly sleepers?: ReadonlyMap<string, LeaderFacts>;
  /** By role: a print of the password that it should have. */
  readonly passwords: ReadonlyMap<string, string>;
  readonly hasBackupSecret: boolean;
  /** A gateway that takes new clients has another image than the spec. */
  readonly hasOutdatedGateway?: boolean;
  /** Why the pause of an upgrade must not begin: it would lose rows, and the spec doesn't accept that. */
  readonly unacceptedLoss?: string | undefined;
  /** Of `spec.rest` and its secrets, once the gateways' secret has those. */
  readonly restPrint?: string | undefined;
  /** The same of `spec.logins`, without its roles. */
  readonly loginsPrint?: string | undefined;
};

export type Action =
  | ({ readonly kind: "operation"; readonly shard?: string } & Call)
  | { readonly kind: "record"; readonly shard: string; readonly node: RosterNode }
  | { readonly kind: "prefer"; readonly shard: string; readonly preference: RecordedPreference }
  /** Only into the cluster's record: each node takes them at its next start. */
  | { readonly kind: "storeSettings"; readonly shard: string; readonly settings: Settings }
  /** An eviction respects the budget, so it can't meet a drain. `isRolling`: the leader will restart, too. */
  | { readonly kind: "evict" | "delete"; readonly node: string; readonly isRolling?: true }
  | { readonly kind: "role"; readonly role: Role }
  | { readonly kind: "database"; readonly name: string; readonly owner: string; readonly locale?: string }
  /** All at the same time. */
  | { readonly kind: "together"; readonly actions: readonly Action[] }
  | { readonly kind: "wake" }
  | { readonly kind: "rest" }
  | { readonly kind: "logins" }
  | { readonly kind: "saveBackupAccess" };

/** First the action, then the note in the roster. With neither, it only says what the operator waits for. */
export type Step = {
  /** One word, for the event. */
  readonly reason: string;
  readonly text: string;
  readonly action?: Action;
  readonly note?: (roster: Roster) => Roster;
};

export type Steps = Generator<Step, void>;

export const wait = (text: string): Step => ({ reason: "Waiting", text });
/** The operator can't tell whether anything is left to do. */
export const lateLeaderText = (id: string): string =>
  `Waiting for ${id}, which leads, to answer the operator`;
export const isWait = ({ action, note }: Step): boolean => action === undefined && note === undefined;

export const factsOf = ({ nodes }: Facts, id: string): NodeFacts => nodes.get(id) ?? { state: "silent" };

export const cohortOf = ({ leaders, lateLeaders }: Facts, { name }: Shard): readonly string[] =>
  (leaders.get(name) ?? lateLeaders?.get(name))?.ruleset.cohort.map(({ id }) => id) ?? [];

/** Both Kubernetes and the cluster say so. */
export function isWell(facts: Facts, shard: Shard, id: string): boolean {
  const { state, pod } = factsOf(facts, id);
  const isObserver = shard.nodes.some((node) => node.id === id && node.observer === true);
  return state === "working" && pod?.state === "ready" && (isObserver || cohortOf(facts, shard).includes(id));
}

export const isWhole = (facts: Facts, shard: Shard): boolean =>
  facts.leaders.has(shard.name) && cohortOf(facts, shard).every((id) => isWell(facts, shard, id));
