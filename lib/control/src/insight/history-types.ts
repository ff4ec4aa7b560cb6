/** The input and the result of `quorate history` (docs/monitoring.md). Times in the result are ISO 8601 in UTC. */
import type { Figure, FigureInfo } from "@quorate/proto/history-figures.ts";

export type { Figure, FigureInfo };

/** Each time is a moment such as "03:00", "2026-11-21 03:00 +01", an ISO time, or "2h" for two hours ago. */
export type HistoryInput = {
  /** The moment whose before and after are compared. By default it is where the figures changed most. */
  readonly moment?: string;
  /** The default is 15 minutes before `moment`, or else an hour before `until`. */
  readonly since?: string;
  /** The default is 15 minutes after `moment`, or else now. */
  readonly until?: string;
  /** For a viewer's login: tenant keys and the arguments of jobs are left out. */
  readonly hideValues?: boolean;
};

/** One value for each step from `since` on. Null means that nothing is known, which is not the same as 0. */
export type Series = readonly (number | null)[];

export type FigureHistory = Pick<FigureInfo, "label" | "unit"> & {
  readonly name: Figure;
  /** The values of the whole cluster. */
  readonly values: Series;
  /** These are the mean, or for a peak such as `lockWaits` the maximum, on each side of `at`. */
  readonly before: number | null;
  readonly after: number | null;
  /** The difference is large, both in proportion and in amount. */
  readonly hasChanged: boolean;
};

export type NodeHistory = {
  readonly shard: string;
  readonly node: string;
  readonly figures: Readonly<Partial<Record<Figure, Series>>>;
};

/** What a query or a tenant has cost on one side of `at`, over all gateways. */
export type Usage = {
  readonly callsPerSecond: number;
  readonly meanMs: number;
  /** The seconds that it took in each second. */
  readonly load: number;
  /** Its part of the time of all statements, from 0 to 1. */
  readonly share: number;
};

/** A side is null if the query or tenant was never among the costliest there. */
export type UsageChange = {
  readonly database: string;
  /** This is the normalised text of a query, or a tenant such as "key 42" or "role app, application shop". */
  readonly text: string;
  readonly before: Usage | null;
  readonly after: Usage | null;
};

/** A session that others have waited for, and that waited for nobody itself. */
export type Blocker = {
  readonly shard: string;
  readonly node: string;
  readonly from: string;
  readonly to: string;
  /** It is 0 for a prepared transaction. */
  readonly pid: number;
  readonly user: string;
  readonly database: string;
  readonly application: string;
  readonly state: string;
  /** Its last statement, normalised. */
  readonly query: string;
  /** The normalised statement that has waited longest for it. */
  readonly waitingQuery: string;
  /** The largest number of sessions that waited for it, directly or not, and their longest wait. */
  readonly waiting: number;
  readonly waitSeconds: number;
};

export type Mark = {
  readonly at: string;
  /** A later release may add kinds. `event` is a repair or another entry of the audit trail. */
  readonly kind: "leader" | "restart" | "job" | "setting" | "ddl" | "warning" | "backup" | "event";
  readonly text: string;
  /** What several nodes or shards have noted at about the same time is one mark. */
  readonly shards: readonly string[];
  readonly nodes: readonly string[];
};

/** `not_sampled`: the sidecar didn't run, or the node was suspended. `no_postgres`: its PostgreSQL didn't answer. */
export type Gap = {
  readonly shard: string;
  readonly node: string;
  readonly from: string;
  readonly to: string;
  readonly reason: "not_sampled" | "no_postgres";
};

export type History = {
  readonly since: string;
  readonly at: string;
  readonly until: string;
  /** No moment was given, and `at` was chosen from the figures. */
  readonly isAtChosen: boolean;
  /** A series has at most about 240 steps of this length. */
  readonly stepSeconds: number;
  readonly figures: readonly FigureHistory[];
  readonly nodes: readonly NodeHistory[];
  /** Those whose time changed most come first. */
  readonly queries: readonly UsageChange[];
  readonly tenants: readonly UsageChange[];
  /** These three lists are in the order of time. */
  readonly blockers: readonly Blocker[];
  readonly marks: readonly Mark[];
  readonly gaps: readonly Gap[];
  /** The number of marks that were left out because there are too many. DDL is left out first. */
  readonly omittedMarks: number;
  /** The nodes that didn't answer. `hasCopy` means that other nodes had samples of them. */
  readonly missing: readonly {
    readonly shard: string;
    readonly node: string;
    readonly problem: string;
    readonly hasCopy: boolean;
  }[];
};
