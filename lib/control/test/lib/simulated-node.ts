/** A node in memory that also answers the operations which jobs use. It refuses and repeats as a sidecar does. */
import { isDeepStrictEqual } from "node:util";
import { runningRelease } from "@quorate/common";
import { oldestPeer, sqlVersion } from "@quorate/common/upgrade-window.ts";
import { bundlesSetting } from "@quorate/config/bundles/list.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { type JobsView, runningJob } from "@quorate/config/jobs.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { FakeNode } from "@quorate/lab/sidecars/fake-node.ts";
import type { NodeStatus } from "@quorate/proto";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import { changeJobs } from "@quorate/proto/tables/job-planner.ts";
import type { ClusterNode } from "../../src/deployment/deployment.ts";
import { preloadsOf } from "./simulated-bundles.ts";
import type { Catalog } from "./simulated-catalog.ts";

/** What the nodes of a shard share. Every node sees a change of the record or of the databases at once. */
export type Shared = {
  readonly name: string;
  readonly catalog: Catalog;
  record: ClusterRecord;
  /** The runner of this epoch has let its lease run out. */
  silentEpoch: number | undefined;
};

/** What outlasts a command, besides the log and the promise. */
export type Machine = {
  /** Its entry in cluster.json when its sidecar first started. */
  readonly listed: ClusterNode;
  /** Tells this data directory from earlier ones of the same node. */
  readonly disk: string;
  restarts: number;
  sidecarRestarts: number;
  binDir: string;
  /** What its Postgres has read at its last start. */
  started: { readonly binDir: string; readonly settings: Settings };
  /** The files of extensions in base64, by their checksums. */
  readonly bundles: Record<string, string>;
};

export class SimulatedNode extends FakeNode {
  readonly machine: Machine;
  readonly shared: Shared;

  constructor(machine: Machine, shared: Shared) {
    const { id, zone, region, ports } = machine.listed;
    super(id, zone);
    this.machine = machine;
    this.shared = shared;
    this.region = region;
    this.grpcPort = ports.grpc;
    this.pgPort = ports.postgres;
  }

  override status(): NodeStatus {
    const { name, record } = this.shared;
    const { version, zone } = record.leadership ?? {};
    const preference = version !== undefined && zone !== undefined && { leadership: { version, zone } };
    return { ...super.status(), cluster: name, ...preference };
  }
}

/** A reload changes all other settings of the simulation, except for the list of extensions if it has other preloads. */
export const restartSetting = "shared_buffers";

/** The programs of the last release. This release's sidecar replaces them when it is asked to use its own. */
export const earlierBinDir = "/earlier/bin";

/** `changed` is called around each change that a command has asked for. Other operations fail. */
export function operationsOf(
  node: SimulatedNode,
  shardNames: () => readonly string[] | undefined,
  changed: () => void,
): OperationHandlers {
  const { machine, shared } = node;
  const run = (): string => `${machine.disk} ${machine.sidecarRestarts}`;
  const need = (condition: boolean, problem: string): void => {
    if (!condition) {
      throw new Error(`${node.id} ${problem}`);
    }
  };
  const view = (): JobsView => {
    const { jobs = [] } = shared.record;
    const isSilent = shared.silentEpoch !== undefined && runningJob(jobs)?.epoch === shared.silentEpoch;
    return { jobs, isLeader: node.running && node.state === "leader", isSilent };
  };
  const commit = (change: Partial<ClusterRecord>): ClusterRecord => {
    need(view().isLeader, "can't commit anything now");
    if (!isDeepStrictEqual({ ...shared.record, ...change }, shared.record)) {
      changed(); // the command may have changed files since its last step
      shared.record = { ...shared.record, ...change, version: shared.record.version + 1 };
      changed();
    }
    return shared.record;
  };
  const handlers: Partial<OperationHandlers> = {
    describe: async () => ({
      cluster: shared.name,
      shards: shardNames()?.map((name) => ({ name, sidecars: [] })),
      node: node.id,
      app: { user: "app", database: "app" },
      ports: machine.listed.ports,
      run: run(),
      versions: {
        installed: runningRelease,
        sidecar: runningRelease,
        gateway: null,
        orchestrator: null,
        postgres: node.running ? "18.0" : null,
        sql: machine.started.binDir === earlierBinDir ? oldestPeer.sqlVersion : sqlVersion,
      },
      updates: "done",
      decisions: null,
      policies: ["majority", "any-n", "standby-region"],
      warnings: [],
      record: shared.record,
      jobs: view(),
    }),
    record: async () => shared.record,
    async job({ change }) {
      const { jobs, isSilent } = view();
      const facts = { origin: "", now: new Date().toISOString(), isSilent };
      commit({ jobs: change === undefined ? jobs : changeJobs(jobs, change, facts) });
      return view();
    },
    checkSettings: async () => ({}),
    async putSettings({ from, to, missed }) {
      const { settings, previousSettings } = shared.record;
      need(isDeepStrictEqual(settings, from), "has other settings than the command thinks");
      const previous = missed === undefined ? (previousSettings ?? from) : null;
      return commit({ settings: to, previousSettings: previous, missed: missed ?? [] });
    },
    async showSettings({ names }) {
      need(node.running, "has no running Postgres");
      return names.map((name) => {
        const wanted = shared.record.settings[name];
        const isAtStart =
          name === restartSetting ||
          (name === bundlesSetting &&
            preloadsOf(shared.record.settings) !== preloadsOf(machine.started.settings));
        const value = isAtStart ? machine.started.settings[name] : wanted;
        return { name, value: value === undefined ? null : String(value), needsRestart: value !== wanted };
      });
    },
    async usePostgres({ binDir = machine.binDir === earlierBinDir ? "/new/bin" : machine.binDir, dryRun }) {
      if (!dryRun) {
        machine.binDir = binDir;
        changed();
      }
      return "18.0";
    },
    async restartSidecar({ dryRun, run: expected = run() }) {
      if (!dryRun && expected === run()) {
        machine.sidecarRestarts += 1;
        changed();
      }
      return {};
    },
    async putShards({ from, to }) {
      need(isDeepStrictEqual(shared.record.shards, from), "has other members than the command thinks");
      commit({ shards: to });
      return {};
    },
    async putPreference({ from, preference }) {
      need(
        (shared.record.leadership?.version ?? 0) === from,
        "has another preference than the command thinks",
      );
      commit({ leadership: { ...preference, version: shared.record.version + 1 } });
      return {};
    },
    refreshRecord: async () => shared.record,
    secrets: async () => ({ states: {} }),
    twin: async () => ({ state: null, gateways: [] }),
    gateways: async () => [],
    prepareHandOver: async () => ({ transactions: [], sinceCheckpointBytes: 0, checkpointing: false }),
  };
  return handlers as OperationHandlers;
}
