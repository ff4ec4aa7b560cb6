/**
 * On the leader, this writes the changes of jobs into the record, and watches the lease of the running job. When the
 * lease runs out it starts a controller, which continues even if this node stops leading. Without a running job it
 * has no timer.
 */
import { fileURLToPath } from "node:url";
import { isDeepStrictEqual } from "node:util";
import { ChildRunner, type Logger } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import {
  type ControllerRequest,
  type Job,
  type JobChange,
  type JobOutput,
  type JobsView,
  maxSilenceMs,
  runningJob,
} from "@quorate/config/jobs.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import { changeJobs, jobsOf } from "@quorate/proto/tables/job-planner.ts";
import type { Registry } from "prom-client";
import { askingOperator } from "../cluster/record-audit.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import type { EndReason, Part } from "../part.ts";
import { leadsWithQuorum } from "../roles.ts";
import { JobActivity } from "./job-activity.ts";
import { registerJobMetrics } from "./job-metrics.ts";

export type JobServiceOptions = {
  readonly config: SidecarConfig;
  readonly recordStore: RecordStore;
  readonly status: () => NodeStatus;
  /** Tells whether a major upgrade is under way. Such an upgrade keeps its own state, and runs no jobs. */
  readonly isHeld: () => boolean;
  readonly registry: Registry;
  readonly logger: Logger;
};

const pollMs = 1_000;

export class JobService implements Part {
  readonly #options: JobServiceOptions;
  readonly #controller: ChildRunner;
  /** A new leader, and a new runner, begin with a whole lease. */
  #lease: { readonly key: string; readonly sinceMs: number } | undefined;
  #output: JobOutput | undefined;
  readonly #ticker = new Ticker(pollMs, () => this.#poll());
  readonly #activity = new JobActivity();
  #isEnded = false;

  constructor(options: JobServiceOptions) {
    this.#options = options;
    this.#controller = new ChildRunner(
      { name: "the controller", args: [] },
      { log: options.logger, isOnDemand: true },
    );
    registerJobMetrics(options.registry, () => this.#stopped());
  }

  readonly handlers: Pick<OperationHandlers, "job"> = {
    job: async ({ change, heartbeat }) => {
      const { recordStore, status } = this.#options;
      if (!leadsWithQuorum(status())) {
        throw refuse(`${status().node} can't commit anything now: see "quorate status"`);
      }
      const job = runningJob(this.#jobsIn(await recordStore.refresh()));
      if (job !== undefined && job.id === heartbeat?.id && job.epoch === heartbeat.epoch) {
        this.#lease = { key: this.#leaseKey(job), sinceMs: performance.now() };
        this.#output = heartbeat;
      }
      // A late heartbeat of a job that has ended here must not pass for that of another shard's job.
      if (
        heartbeat !== undefined &&
        !recordStore.record.jobs?.some(({ id }) => id === heartbeat.id && id !== job?.id)
      ) {
        this.#activity.heard(heartbeat, performance.now());
      }
      if (change !== undefined) {
        const by = askingOperator() ?? "operator";
        await this.#change(
          change.kind === "begin" ? { ...change, request: { ...change.request, by } } : change,
        );
      }
      return { ...this.#view(), output: this.#output };
    },
  };

  /** Returns undefined if the node runs no jobs now. */
  describe(): JobsView | undefined {
    return this.#options.isHeld() ? undefined : this.#view();
  }

  get statusJob(): NodeStatus["job"] {
    return this.#activity.report(performance.now());
  }

  /** Returns why the leader should not be changed voluntarily now. */
  get busy(): string | undefined {
    const job = runningJob(this.#jobsIn(this.#options.recordStore.record));
    return this.#options.isHeld() ? "a major upgrade is under way" : job && `"${job.command}" runs`;
  }

  /** On the leader, this counts the jobs that need a person, and a running job whose runner is silent. */
  #stopped(): number {
    const { jobs, isLeader, isSilent } = this.#view();
    return isLeader ? jobs.filter(({ isAbandoned }) => isAbandoned).length + Number(isSilent) : 0;
  }

  recordChanged(): void {
    this.noticed();
  }

  noticed(): void {
    const { recordStore, status } = this.#options;
    const isNeeded =
      !this.#isEnded &&
      runningJob(recordStore.record.jobs ?? []) !== undefined &&
      status().state === "leader";
    const job = isNeeded ? runningJob(this.#jobsIn(recordStore.record)) : undefined;
    this.#activity.recorded(job, performance.now());
    if (isNeeded) {
      this.#ticker.start();
    } else {
      void this.#ticker.stop();
    }
  }

  /** A controller outlives a restart of the sidecar, because it may be the one that has asked for the restart. */
  end(reason: EndReason): void {
    this.#isEnded = true;
    this.noticed();
    if (reason !== "restart") {
      this.#controller.kill();
    }
  }

  /** After a recovery without a quorum, what was planned for the old nodes no longer holds. */
  #originOf({ recovery }: ClusterRecord): string {
    const { config, status } = this.#options;
    return `${config.cluster} ${status().systemIdentifier} ${recovery?.term ?? 0}`;
  }

  #jobsIn(record: ClusterRecord): Job[] {
    return jobsOf(record.jobs, this.#originOf(record));
  }

  #leaseKey({ id, epoch }: Job): string {
    const { term, pid } = this.#options.status();
    return `${term} ${pid} ${id} ${epoch}`;
  }

  /**
   * Tells whether the running job's lease has run out. Only time in which this node could have taken a heartbeat
   * counts.
   */
  #isSilent(jobs: readonly Job[]): boolean {
    const job = runningJob(jobs);
    if (job === undefined || !leadsWithQuorum(this.#options.status())) {
      this.#lease = undefined;
      return false;
    }
    const key = this.#leaseKey(job);
    if (this.#lease?.key !== key) {
      this.#lease = { key, sinceMs: performance.now() };
    }
    return performance.now() - this.#lease.sinceMs > maxSilenceMs(job);
  }

  #view(): JobsView {
    const { recordStore, status } = this.#options;
    const jobs = this.#jobsIn(recordStore.record);
    return { jobs, isLeader: leadsWithQuorum(status()), isSilent: this.#isSilent(jobs) };
  }

  async #change(change: JobChange): Promise<void> {
    const { recordStore, logger } = this.#options;
    const apply = (record: ClusterRecord): Job[] => {
      const jobs = this.#jobsIn(record);
      const now = new Date().toISOString();
      return changeJobs(jobs, change, {
        origin: this.#originOf(record),
        now,
        isSilent: this.#isSilent(jobs),
      });
    };
    if (isDeepStrictEqual(apply(recordStore.record), this.#jobsIn(recordStore.record))) {
      return;
    }
    const { jobs: [job] = [] } = await recordStore.change((stored) => ({
      ...stored,
      record: { ...stored.record, jobs: apply(stored.record) },
    }));
    if (job !== undefined) {
      const { command, by, state, epoch, step, error, isAbandoned } = job;
      logger[isAbandoned ? "error" : "info"](
        { command, by, state, epoch, step, problem: error?.message },
        "a job has changed",
      );
    }
  }

  #poll(): void {
    const { config, isHeld } = this.#options;
    const { jobs, isSilent } = this.#view();
    const job = runningJob(jobs);
    // Only a machine has an operator's certificate.
    if (!isSilent || job?.runner.continuedBy !== "leader" || config.machine === undefined || isHeld()) {
      return;
    }
    const { id, name, input, shard } = job;
    const target = { dir: config.dir, ...(shard !== undefined && { shard }) };
    const main = fileURLToPath(import.meta.resolve("@quorate/control/jobs/controller-main.ts"));
    const request: ControllerRequest = { id, name, input, target };
    this.#controller.demand([main, JSON.stringify(request)], maxSilenceMs(job));
  }
}
