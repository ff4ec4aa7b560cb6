/** What the API takes and gives (docs/api.md). Its server, the page and the command line share these types. */

import type { Place, Role } from "@quorate/control/access/web-types.ts";
import type { Finding } from "@quorate/control/insight/live-types.ts";

export type { Place, Role };

export type Session = {
  readonly name: string;
  readonly role: Role;
  readonly expiresAt: string;
  /** The node or orchestrator that answers. */
  readonly server: string;
  /** What this login may do here. */
  readonly verbs: readonly Action["verb"][];
  readonly policies: readonly { readonly name: string; readonly summary: string }[];
};

/** `waiting`: writes have just stopped, and the nodes that are left can go on by themselves. */
export type Writes = "yes" | "suspended" | "waiting" | "stuck" | "no" | "unknown";

export type Margin = {
  /** Any so many more nodes may fail. */
  readonly nodes: number;
  /** The loss of any one of these stops writes. */
  readonly vitalNodes: readonly string[];
  readonly vitalZones: readonly string[];
  /** Not all checks of these nodes were made, so the margin may be smaller. */
  readonly unchecked?: readonly string[];
};

export type NodeView = {
  readonly id: string;
  readonly zone: string;
  readonly address: string;
  readonly role: string;
  /** It leads, or it follows the leader and counts. */
  readonly works: boolean;
  /** Their names. The shard's alarms say more. */
  readonly failedChecks?: readonly string[];
  /** Its disk is full, or has less than its minimum. */
  readonly lacksRoom?: true;
  readonly mayLead: boolean;
  readonly stopped: boolean;
  /** Committed WAL that it has not applied, or that a delayed replica has not received. */
  readonly lagBytes: number | null;
  /** A delayed replica replays each commit so much later. */
  readonly delaySeconds?: number;
  readonly note: string;
};

export type ShardView = {
  readonly name: string;
  readonly writes: Writes;
  /** Most attempts of this sort fail at a gateway, whatever the nodes say about themselves. */
  readonly failing?: "statements_fail" | "writes_fail" | "logins_fail";
  readonly margin: Margin | null;
  readonly leader: string | null;
  readonly term: number;
  readonly policy: string | null;
  readonly alarms: readonly string[];
  readonly advice: readonly string[];
  /** The alarms, the advice and the problems of backups, as `doctor` reports them. A cause may have several lines. */
  readonly findings?: readonly Finding[];
  readonly nodes: readonly NodeView[];
  readonly backup: {
    readonly count: number;
    readonly lastAt: string | null;
    readonly restorableFrom: string | null;
    readonly restorableTo: string | null;
    readonly problems: readonly string[];
    readonly lines: readonly string[];
  } | null;
};

export type Overview = {
  readonly at: string;
  /** A cluster without shards has one. */
  readonly shards: readonly ShardView[];
  /** All addresses of the page. */
  readonly places: readonly Place[];
};

export type Sessions = { readonly open: number; readonly active: number; readonly blocked: number };

export type WorkflowView = {
  readonly name: string;
  readonly kind: string;
  readonly state: string;
  readonly percent: number | null;
  readonly progress: string;
  readonly hasProblem: boolean;
  /** Empty for `look`: they may hold a query, or values of rows. */
  readonly lines: readonly string[];
};

export type ShardDetails = {
  readonly name: string;
  readonly at: string;
  readonly leading: { readonly term: number; readonly since: string } | null;
  /** Of the nodes that answer. */
  readonly sessions: Readonly<Record<string, Sessions>>;
  readonly warnings: readonly string[];
  /** The warnings, as `doctor` reports them. */
  readonly findings?: readonly Finding[];
  readonly opinions: readonly {
    readonly orchestrator: string;
    readonly answers: boolean;
    readonly decisions: readonly { readonly kind: string; readonly row: string; readonly reason: string }[];
  }[];
  /** Only the first shard has them. Null: its leader doesn't say. */
  readonly workflows: readonly WorkflowView[] | null;
  /** What automatic growth plans, and why. Only the first shard has it, and only unless that is off. */
  readonly growth?: { readonly state: string; readonly text: string } | undefined;
  /** Without their lines. */
  readonly jobs?: readonly Job[];
};

export type Story = {
  readonly id: string;
  readonly shard: string;
  readonly kind: "failover" | "switchover" | "wake" | "election" | "other";
  readonly at: string;
  readonly title: string;
  readonly ok: boolean;
  readonly by: string;
  readonly reason: string;
  /** It may show the values of settings, so a login that may only look doesn't get it. */
  readonly isForOperators?: true;
  /** What the orchestrator saw when it decided. */
  readonly seen: readonly { readonly node: string; readonly well: boolean; readonly text: string }[];
  readonly steps: readonly {
    readonly afterMs: number;
    readonly durationMs: number;
    readonly ok: boolean;
    readonly text: string;
  }[];
};

export type Action = { readonly shard: string; readonly acceptLoss?: "on" | undefined } & (
  | { readonly verb: "switchover" | "remove" | "start"; readonly node: string }
  | { readonly verb: "restart"; readonly node?: string | undefined }
  | { readonly verb: "add"; readonly zone: string }
  | { readonly verb: "policy"; readonly policy: string }
);

export type Preview = {
  readonly command: string;
  readonly steps: readonly string[];
  readonly warnings: readonly string[];
  /** Of the action, its steps, and the state that they were planned for. */
  readonly fingerprint: string;
};

export type Job = {
  readonly id: string;
  readonly by: string;
  readonly command: string;
  readonly startedAt: string;
  readonly state: "running" | "done" | "failed";
  readonly step?: string | null;
  /** This server's process for it has died. If it is a job of the cluster, it goes on. */
  readonly hasLostWorker?: boolean;
  /** Only for the operator who asked: they may hold an invitation. */
  readonly lines: readonly string[];
};

/** Each is a path below /api/v1/, and an event of the stream. */
export type Topics = {
  readonly session: Session;
  readonly overview: Overview;
  readonly details: readonly ShardDetails[];
  readonly stories: readonly Story[];
  readonly jobs: readonly Job[];
};
