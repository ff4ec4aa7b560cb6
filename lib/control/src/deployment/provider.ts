/**
 * Who supplies a deployment's nodes: a directory of this machine, machines that join, Kubernetes, or a fleet. Operations
 * know only these interfaces. target.ts chooses the provider.
 */
import type { Rotatable, SecretState } from "@quorate/config/secret-rotation.ts";
import type { Opinion } from "../status/explain.ts";
import type { ClusterNode, Deployment, Shard } from "./deployment.ts";

/** It has no state, so one serves all shards of a deployment. */
export interface Provider {
  /** For refusals and advice. */
  readonly kind: "local" | "machines" | "kubernetes" | "fleet";
  /** Refuses if nodes can't come or go now. A provider that has a lock holds it meanwhile. */
  changeNodes<T>(shard: Shard, work: (supply: NodeSupply) => Promise<T>): Promise<T>;
  /** Only if the cluster's files are on this machine. */
  files?(shard: Shard): ClusterFiles;
  /** Only if the command itself makes and stops shards. Otherwise their machines come with tokens. */
  shardFactory?(home: Deployment): Promise<ShardFactory>;
  /** Where the requests of unfinished jobs are kept. Without it, the shard's leader continues them. */
  jobsDir?(shard: Shard): string;
  /** If its orchestrators serve many clusters, and so are not the shard's own. */
  askOrchestrators?(shard: Shard): Promise<Opinion[]>;
  /** If its machines are shared with strangers: throws for a server that nothing may be imported from. */
  checkImportSource?(source: { readonly host: string; readonly port: number }): void;
}

/** Of one shard. Without them, an operation asks the nodes, or has nothing more to change. */
export interface ClusterFiles {
  readonly homeDir: string;
  /** Only these files list the nodes and the shards. Otherwise the cluster's record does. */
  readonly listsMembers: boolean;
  /** Refuses unless a supervisor runs that acts on these files. */
  needSupervisor(): void;
  /** Of the gateways that belong to no node. */
  gateways(): { readonly config: string; readonly pid: string }[];
  /** Sets or removes "upgrade" in their files. Returns how many of them will restart. */
  tellGatewaysOfUpgrade(upgrade: object | undefined): number;
  /** Those that belong to no node. Returns what says whether all run again. */
  restartOrchestrators(): () => boolean;
  /** From the nodes' own files. True if one of them was there. */
  unsetSettings(names: readonly string[]): boolean;
  /** The programs of PostgreSQL that the operator has named. */
  useBinDir(binDir: string): void;
  /** Those that the nodes say they run. Root refuses a directory that their user can change. */
  adoptBinDir(binDir: string): void;
  binDirOf(id: string): string;
  /** `ca`: the file of the authority. */
  appLogin(): { readonly password: string; readonly ca: string | undefined };
  gatewayUrl(): string | undefined;
  nodeUrl(node: ClusterNode): string;
  logOf(part: "sidecar" | "postgres" | "orchestrator" | "gateway" | "supervisor", id: string): string;
  /** For a `backup` section that names a new directory: only root may be able to make that. */
  makeRepository(section: Readonly<Record<string, unknown>>): void;
  storeSecret(name: Rotatable, state: SecretState): Promise<void>;
  /** The command line's own certificate, from an authority that the nodes keep. */
  storeCredential?(roots: string, credential: string): Promise<void>;
  /** If the authority is in these files, and not with the nodes. */
  readonly authority?: {
    renew(options: { readonly days?: number; readonly gatewayNames?: string[] }): Promise<object>;
    rotate(retire: boolean): Promise<object>;
    revoke(name: string): Promise<object>;
  };
}

export interface ShardFactory {
  /** Refuses a name that the cluster doesn't list, and can't use. Default: the next one. */
  checkName(name?: string): void;
  /** Without a name: one that is unfinished, or else the next. Returns the name when it is a member. */
  add(name: string | undefined): Promise<string>;
  /** After it has ceased to be a member. */
  stop(name: string): Promise<void>;
  /** For the first shard: the gateways that belong to no node begin to serve shards. */
  startGateways(): Promise<void>;
}

export type NodeSpec = {
  readonly id?: string | undefined;
  readonly zone?: string | undefined;
  readonly region?: string | undefined;
  readonly observer?: boolean | undefined;
  /** Of an observer's replay, in seconds. */
  readonly delay?: number | undefined;
};

/** All of it becomes one ruleset. */
export type MemberChange = {
  readonly add?: readonly ClusterNode[];
  readonly remove?: readonly ClusterNode[];
  /** The data of the removed nodes goes, too. */
  readonly purge?: boolean;
  readonly policy?: string;
};

/** The nodes of one shard, during one command. Each method may be repeated after an interruption. */
export interface NodeSupply {
  /** As it is now. */
  shard(): Shard;
  readonly source: NodeFactory | NodeInviter;
  /** What the provider's own files want. For all that is absent, the ruleset in force counts. */
  declared?(): { readonly nodes: readonly ClusterNode[]; readonly policy?: string };
  /** Refuses what this provider can't do. It changes nothing. */
  check?(change: MemberChange): Promise<void>;
  /** Before the cohort changes: stores the change, so that no other coordinator undoes it. */
  begin?(change: MemberChange): Promise<void>;
  /** After the node has left the cohort. */
  destroy(node: ClusterNode, purge: boolean): Promise<void>;
  /** What is left of a node whose `destroy` was interrupted, or had no purge. Returns what removes it. */
  remainsOf?(id: string): ((purge: boolean) => Promise<void>) | undefined;
  /** After a recovery without these nodes: they never start again. Their data stays. */
  abandon?(ids: readonly string[]): Promise<void>;
}

/** It knows a node's address before the node exists. The command brings the node into the cohort. */
export interface NodeFactory {
  /** Changes nothing. */
  plan(spec: NodeSpec): Promise<ClusterNode>;
  /** Lists the node, and starts it empty. Returns it with the ports that it has got. */
  create(node: ClusterNode): Promise<ClusterNode>;
  /** Until then, the shard lists the node as `adding`. */
  markAdded(id: string): Promise<void>;
  /** With it, a node is replaced by removing it and making it again. */
  readonly replacements?: ReplacementLog;
}

/** `replaces`: a node that doesn't answer. */
export type Invitation = { readonly spec: NodeSpec; readonly replaces?: string };

/** Nodes come with a token and their own address. The leader brings them into the cohort. */
export interface NodeInviter {
  /** A dry run returns its steps. */
  invite(request: Invitation, dryRun: boolean): Promise<{ steps: string[] } | undefined>;
}

/** A node that is being replaced: its former place and role, and whether its old data is gone. */
export type Replacement = ClusterNode & { readonly left: boolean };

export interface ReplacementLog {
  read(): Replacement | undefined;
  write(replacement: Replacement): void;
  remove(): void;
}
