/**
 * A provider supplies the nodes of a deployment: a directory of this machine, machines that join, Kubernetes, or a
 * fleet. Operations know only the interfaces in this file, and target.ts chooses the implementation.
 */

import type { CachedBuild } from "@quorate/config/builds.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import type { Rotatable, SecretState } from "@quorate/config/secret-rotation.ts";
import type { ReplyOf } from "@quorate/proto/management.ts";
import type { ShardBackups } from "../shards/point-list.ts";
import type { ClusterNode, Deployment, Shard } from "./deployment.ts";

/** A provider has no state, so the same object serves all shards of a deployment. */
export interface Provider {
  /** Only the table of capabilities reads this. An operation asks for the member that it needs instead. */
  readonly kind: "local" | "machines" | "kubernetes" | "fleet";
  /** True if `node add` creates the node itself. Otherwise it only makes a token, with which a machine joins. */
  readonly createsNodes: boolean;
  /** True if the nodes run on hosts that also have the databases of other tenants. */
  readonly sharesHosts: boolean;
  /** The commands that advice names, without the leading "quorate". */
  readonly commands: { readonly url: string; readonly upgradeGroup: string };
  /** Refuses if nodes can't be added or removed now. A provider that has a lock holds it while `work` runs. */
  changeNodes<T>(shard: Shard, work: (supply: NodeSupply) => Promise<T>): Promise<T>;
  files(shard: Shard): ClusterFiles;
  processes(shard: Shard): StandaloneProcesses;
  programs(shard: Shard): PostgresPrograms;
  connections(shard: Shard): ClientConnections;
  /** Returns undefined for a process whose log this machine can't read. */
  logOf(shard: Shard, part: NodeLog | ProcessLog, id: string): LogLocation | undefined;
  /** Present if the command itself creates and stops shards. Otherwise their machines join with tokens. */
  shardFactory?(home: Deployment): Promise<ShardFactory>;
  /** True if the provider adds a shard by itself when the record says that automatic growth wants one. */
  readonly suppliesShards?: true;
  /** The directory for the requests of unfinished jobs. Without one, the shard's leader continues them. */
  jobsDir?(shard: Shard): string;
  /** Present if the orchestrators serve many clusters, so that the shard doesn't list them. */
  askOrchestrators?(shard: Shard): Promise<Opinion[]>;
  /** Throws for a server that nothing may be imported from, because the hosts are shared with other tenants. */
  checkImportSource?(source: { readonly host: string; readonly port: number }): void;
  /** Throws for a secret that the provider derives itself, and that therefore can't be rotated. */
  checkRotation?(name: Rotatable): void;
  /** Throws if the provider would overwrite a leader preference that a command has set. */
  checkPreferenceChange?(): void;
}

export const clusterCommands: Provider["commands"] = { url: "url", upgradeGroup: "cluster" };

/** The part of an orchestrator's /status that `quorate explain` shows. */
export type OrchestratorStatus = {
  readonly decisions: readonly { readonly kind: string; readonly row: string; readonly reason: string }[];
};

export type Opinion = OrchestratorStatus & {
  readonly orchestrator: string;
  readonly zone: string;
  readonly answers: boolean;
  readonly problem?: string;
};

export type NodeLog = "sidecar" | "postgres";
export type ProcessLog = "orchestrator" | "gateway" | "supervisor";

/** The path of a file on this machine, or the sidecar that serves the log. */
export type LogLocation = string | { readonly address: string; readonly of: NodeLog };

/**
 * What a provider stores about one shard outside of the cluster's record. An operation that changes the cluster keeps
 * these copies up to date.
 */
export interface ClusterFiles {
  /** The directory of the home shard, or the empty string if it isn't on this machine. */
  readonly homeDir: string;
  /** True if only these files list the nodes and the shards. Otherwise the cluster's record does. */
  readonly listsMembers: boolean;
  /** True if the files name a policy, to which the next change of members would return. */
  readonly holdsPolicy: boolean;
  /** True if the command can edit the PostgreSQL settings in each node's own configuration file. */
  readonly holdsSettings: boolean;
  /** Removes settings from the nodes' own files, and returns whether any of them was there. */
  unsetSettings(names: readonly string[]): boolean;
  /** Creates a new directory that a `backup` section names, because the nodes may lack the right. Returns what it has made. */
  makeRepository(section: Readonly<Record<string, unknown>>): string[];
  storeSecret(name: Rotatable, state: SecretState): Promise<void>;
  /** Present if the files have a certificate for the command line from an authority that the nodes keep. */
  storeCredential?(roots: string, credential: string): Promise<void>;
  /** Present if the certificate authority is in these files, and not with the nodes. */
  readonly authority?: {
    renew(options: { readonly days?: number; readonly gatewayNames?: string[] }): Promise<object>;
    rotate(retire: boolean): Promise<object>;
    revoke(name: string): Promise<object>;
  };
}

/** The gateways and orchestrators that the provider runs beside the nodes. There are none if sidecars run them all. */
export interface StandaloneProcesses {
  /** Refuses if the provider needs a supervisor to start processes, and that isn't running. */
  needSupervisor(): void;
  /** Returns the paths of each gateway's configuration file and pid file. */
  gateways(): { readonly config: string; readonly pid: string }[];
  /** Sets or removes "upgrade" in the gateways' files, and returns how many of them will restart. */
  tellGatewaysOfUpgrade(upgrade: object | undefined): number;
  /** Begins the restart, and returns a function that says whether all orchestrators run again. */
  restartOrchestrators(): () => boolean;
}

/** Which build of PostgreSQL the nodes start. A machine finds its own, and then nothing is stored here. */
export interface PostgresPrograms {
  /** Finds or builds that major version, and returns its directory. Undefined means that each node looks for its own. */
  binDirFor(major: number): Promise<string | undefined>;
  /** Returns the build that the nodes use, if it is in this machine's cache. */
  cachedBuild(): CachedBuild | undefined;
  /** Stores the directory that the operator has named. */
  useBinDir(binDir: string): void;
  /** Stores a directory that the nodes have reported. Root refuses one that the nodes' user could change. */
  adoptBinDir(binDir: string): void;
  /** Does the same with the directory in that node's own configuration. */
  adoptBinDirOf(id: string): void;
}

/** How the application's role connects to a shard. */
export interface ClientConnections {
  /** `ca` is the path of the certificate authority's file. */
  appLogin(): Promise<{ readonly password: string; readonly ca: string | undefined }>;
  /**
   * Returns undefined if there is no gateway, so that clients connect to the leader. A local cluster's URL lists all
   * gateways only if `listsAll` is set, and any other URL always does.
   */
  gatewayUrl(listsAll?: boolean): Promise<string | undefined>;
  nodeUrl(node: ClusterNode): Promise<string>;
  /** Returns a URL that lists every node, or undefined if the gateways' URL serves that purpose. */
  allNodesUrl(): string | undefined;
}

/** The backups of one shard. Only the home shard has restore points. */
export interface Backups extends ShardBackups {
  list(): Promise<Readonly<ReplyOf<"listBackups">>>;
  verify(): Promise<ReplyOf<"verifyBackups">>;
  /** Where the backups are, with their keys. */
  access(): Promise<Pick<Shared, "cluster" | "backup" | "secrets">>;
  keepRequested(point: Point): Promise<void>;
  /** Refuses if a request for the second repository would be answered from the first one. */
  checkSecondRepository?(): Promise<void>;
}

/** The parts of messages that depend on whether the nodes are in a directory of this machine. */
export interface Advice {
  /** How to add a node, as the object of "run". */
  readonly addNode: string;
  /** What else the operator must know after a recovery that has given up nodes. */
  readonly afterLostNodes: readonly string[];
  /** How to get rid of a standalone gateway of an earlier release, when the shards are to be upgraded. */
  readonly replaceGateway: string;
  /** Why a cluster without gateways can't get shards. */
  readonly withoutGateways: string;
  /** The verb of the `quorate shard` command that continues an unfinished shard. */
  addShardVerb(home: Shard): "add" | "join";
  /** Present if a single command restores all shards to the point of this name. */
  restoreAllShards?(point: string): string;
}

export interface ShardFactory {
  /** Refuses a new name that the cluster can't use. Without a name, it checks the next default name. */
  checkName(name?: string): void;
  /** Without a name, it continues an unfinished shard or adds the next one. It returns the name once that is a member. */
  add(name: string | undefined): Promise<string>;
  /** Stops the processes of a shard that is no longer a member. */
  stop(name: string): Promise<void>;
  /** Makes the standalone gateways serve shards. It is called when the cluster gets its first shard. */
  startGateways(): Promise<void>;
}

export type NodeSpec = {
  readonly id?: string | undefined;
  readonly zone?: string | undefined;
  readonly region?: string | undefined;
  readonly observer?: boolean | undefined;
  /** How many seconds an observer waits before it replays a commit. */
  readonly delay?: number | undefined;
};

/** The whole change becomes one ruleset, so it takes effect at once or not at all. */
export type MemberChange = {
  readonly add?: readonly ClusterNode[];
  readonly remove?: readonly ClusterNode[];
  /** The data of the removed nodes goes, too. */
  readonly purge?: boolean;
  readonly policy?: string;
};

/** The nodes of one shard, during one command. Each method may be repeated after an interruption. */
export interface NodeSupply {
  /** Returns the shard with the changes that this supply has made so far. */
  shard(): Shard;
  readonly source: NodeFactory | NodeInviter;
  /** Returns the members that the provider's files declare. What they leave out is taken from the ruleset in force. */
  declared?(): { readonly nodes: readonly ClusterNode[]; readonly policy?: string };
  /** Refuses what this provider can't do. It changes nothing. */
  check?(change: MemberChange): Promise<void>;
  /** Stores the change before the cohort changes, so that no other coordinator undoes it. */
  begin?(change: MemberChange): Promise<void>;
  /** Removes a node that has left the cohort. */
  destroy(node: ClusterNode, purge: boolean): Promise<void>;
  /** If an interrupted `destroy`, or one without `purge`, has left files behind, this returns a function that removes them. */
  remainsOf?(id: string): ((purge: boolean) => Promise<void>) | undefined;
  /** Makes sure that nodes which a recovery has given up never start again. Their data stays. */
  abandon?(ids: readonly string[]): Promise<void>;
}

/** A factory knows a node's address before the node exists. The command brings the node into the cohort. */
export interface NodeFactory {
  /** Chooses the id and the address of a new node, and changes nothing. */
  plan(spec: NodeSpec): Promise<ClusterNode>;
  /** Lists the node, and starts it empty. Returns it with the ports that it has got. */
  create(node: ClusterNode): Promise<ClusterNode>;
  /** The shard lists the node as `adding` until this is called. */
  markAdded(id: string): Promise<void>;
  /** If this is present, a node is replaced by removing it and creating it again. */
  readonly replacements?: ReplacementLog;
}

/** `replaces` names a node that doesn't answer, and whose place the new one takes. */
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
