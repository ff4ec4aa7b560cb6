/** What a leader tells the orchestrators about a job, so that their repairs don't overtake it. It is pure. */
import { type Job, type JobOutput, waitsForRepairKey } from "@quorate/config/jobs.ts";
import type { JobReport } from "@quorate/consensus/node-status.ts";

/** Home keeps a job for all shards. Its runner also sends heartbeats to the shard that it works on, every two seconds. */
const visitorLeaseMs = 10_000;

type Activity = {
  readonly id: string;
  /** These change when the job advances. */
  readonly step: string;
  readonly lines: string;
  readonly advancedAtMs: number;
  readonly untilMs: number;
};

export class JobActivity {
  #last: Activity | undefined;
  #own: Job | undefined;

  /** `job` is the one that runs according to this node's record, if the node leads. A new leader grants a whole lease. */
  recorded(job: Job | undefined, nowMs: number): void {
    if (job === undefined) {
      this.#last = this.#last?.id === this.#own?.id ? undefined : this.#last;
    } else {
      const step = `${job.epoch} ${job.step}`;
      if (this.#last?.id !== job.id || this.#last.step !== step) {
        this.#last = {
          id: job.id,
          step,
          lines: "",
          advancedAtMs: nowMs,
          untilMs: nowMs + job.runner.leaseMs,
        };
      }
    }
    this.#own = job;
  }

  heard({ id, epoch, count }: JobOutput, nowMs: number): void {
    const own = this.#own;
    if (own !== undefined && (own.id !== id || own.epoch !== epoch)) {
      return;
    }
    const last = this.#last?.id === id ? this.#last : undefined;
    const lines = `${epoch} ${count}`;
    this.#last = {
      id,
      step: last?.step ?? "",
      lines,
      advancedAtMs: last?.lines === lines ? last.advancedAtMs : nowMs,
      untilMs: nowMs + (own?.runner.leaseMs ?? visitorLeaseMs),
    };
  }

  report(nowMs: number): JobReport | undefined {
    const last = this.#last;
    return last === undefined || nowMs > last.untilMs || this.#own?.memory[waitsForRepairKey] === true
      ? undefined
      : { ageMs: Math.round(nowMs - last.advancedAtMs) };
  }
}
