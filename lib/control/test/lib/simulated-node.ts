/** A node in memory that also answers the operations which jobs use. It refuses and repeats as a sidecar does. */
import { isDeepStrictEqual } from "node:util";
import { runningRelease } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { type JobsView, runningJob } from "@quorate/config/jobs.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { FakeNode } from "@quorate/lab/internal/fake-node.ts";
import { changeJobs } from "@quorate/proto/internal/job-planner.ts";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import type { ClusterNode } from "../../src/deployment/deployment.ts";

/** What the nodes share. Every node sees a change of the record at once. */
export type Shared = {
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
};

export class SimulatedNode extends FakeNode {
  readonly machine: Machine;

  constructor(machine: Machine) {
    const { id, zone, region, ports } = machine.listed;
    super(id, zone);
    this.machine = machine;
    this.region = region;
    this.grpcPort = ports.grpc;
    this.pgPort = ports.postgres;
  }
}

/** The only setting of the simulation that a reload doesn't change. */
export const restartSetting = "shared_buffers";

/** `changed` is called after each change that a command has asked for. Other operations fail. */
export function operationsOf(node: SimulatedNode, shared: Shared, changed: () => void): OperationHandlers {
  const { machine } = node;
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
      shared.record = { ...shared.record, ...change, version: shared.record.version + 1 };
      changed();
    }
    return shared.record;
  };
  const handlers: Partial<OperationHandlers> = {
    describe: async () => ({
      cluster: "main",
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
        sql: "1.2",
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
        const value = name === restartSetting ? machine.started.settings[name] : wanted;
        return { name, value: value === undefined ? null : String(value), needsRestart: value !== wanted };
      });
    },
    async usePostgres({ binDir = machine.binDir, dryRun }) {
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
    ownRoles: async () => ({ script: "", needsRestart: false }),
    prepareHandOver: async () => ({ transactions: [], sinceCheckpointBytes: 0, checkpointing: false }),
  };
  return handlers as OperationHandlers;
}
