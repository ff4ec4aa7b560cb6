/** The paths of a node's files (docs/settings.md). */
import { join } from "node:path";
import type { TlsFiles } from "@quorate/common";

export type NodePaths = {
  readonly root: string;
  readonly pidFile: string;
  readonly data: string;
  /** A new data directory while it is made; becomes `data` by rename. */
  readonly dataNew: string;
  /** Data that needs WAL which no node still has, until it is brought up to date or the node is copied again. */
  readonly dataOutdated: string;
  /** Where the log of that ends. */
  readonly outdated: string;
  /** The data of stock PostgreSQL on its way to becoming `data`, before the directory has a node. */
  readonly adoption: string;
  readonly state: string;
  readonly promise: string;
  readonly memory: string;
  /** The last addresses of the names of its peers. */
  readonly addresses: string;
  readonly pages: string;
  /** Earlier sizes of tables and indexes. */
  readonly sizes: string;
  readonly events: string;
  /** The directory with the samples and marks of `quorate history`. */
  readonly history: string;
  /** The node's copy of the cluster's record. */
  readonly record: string;
  /** Its copy of the cluster's backup settings. Their secrets are beside it. */
  readonly backupSettings: string;
  /** Exists on the first node, until it leads a cluster that others can join. */
  readonly founding: string;
  /** What the `node init` or `node join` that made this node has asked for. */
  readonly request: string;
  /** Exists once the node knows that its cluster goes on without it. */
  readonly removed: string;
  /** How far a major upgrade has come: in place, or with a twin. */
  readonly upgrade: string;
  readonly twin: string;
  /** What gateways hold of Postgres's connections. */
  readonly leases: string;
  /** Written now and then, to see whether the disk works. */
  readonly diskCheck: string;
  readonly compileCache: string;
  /** The files of the extensions that were added to the cluster. It exists only if there have been any. */
  readonly bundles: string;
  readonly passFile: string;
  /** What Postgres knows of the cluster's own roles, outside its catalog, and its socket for the node's gateway. */
  readonly own: string;
  /** What Postgres shows to clients and other nodes: copies that belong to its user. */
  readonly tls: TlsFiles & { readonly directory: string };
  readonly run: string;
  readonly controlSocket: string;
  readonly log: string;
  readonly sidecarLog: string;
  readonly postgresLog: string;
};

/** In the data directory: which life of the node it is. */
export const lifeFile = "quorate.life";
/** In the data directory, after an upgrade in place: the system identifier from before. */
export const upgradedFromFile = "quorate.upgraded-from";
/** In the data directory that such an upgrade has replaced. */
export const retiredControlFile = "global/pg_control.old";

export function nodePaths(root: string): NodePaths {
  const state = join(root, "state");
  const run = join(root, "run");
  const log = join(root, "log");
  return {
    root,
    pidFile: join(root, "sidecar.pid"),
    data: join(root, "data"),
    dataNew: join(root, "data.new"),
    dataOutdated: join(root, "data.outdated"),
    outdated: join(state, "outdated.json"),
    adoption: join(root, "adoption"),
    state,
    promise: join(state, "promise.json"),
    memory: join(state, "node.json"),
    addresses: join(state, "addresses.json"),
    pages: join(state, "pages.json"),
    sizes: join(state, "sizes.json"),
    events: join(state, "events.jsonl"),
    history: join(state, "history"),
    record: join(state, "record.json"),
    backupSettings: join(root, "backup-settings", "settings.json"),
    founding: join(state, "founding.json"),
    request: join(state, "request.json"),
    removed: join(state, "removed.json"),
    upgrade: join(state, "upgrade.json"),
    twin: join(root, "twin.json"),
    leases: join(state, "leases.json"),
    diskCheck: join(state, "disk-check"),
    compileCache: join(state, "compile-cache"),
    bundles: join(root, "bundles"),
    own: join(run, "own"),
    passFile: join(run, "replication.pgpass"),
    tls: {
      directory: join(run, "tls"),
      ca: join(run, "tls", "ca.pem"),
      cert: join(run, "tls", "cert.pem"),
      key: join(run, "tls", "key.pem"),
    },
    run,
    controlSocket: join(run, "control.sock"),
    log,
    sidecarLog: join(log, "sidecar.log"),
    postgresLog: join(log, "postgres.log"),
  };
}

/** By a directory's name: it has the history from before a promotion or a recovery. */
export const isFormerData = (name: string): boolean => name.startsWith("data.before-");
