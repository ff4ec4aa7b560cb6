/** One epoch of a job in this process: the heartbeat, the steps, and the reasons to stop. */
import { randomUUID } from "node:crypto";
import { readFileSync, readlinkSync } from "node:fs";
import { isAlive, processFacts, sleep } from "@quorate/common";
import { type Job, type JobChange, type JobOutput, maxSilenceMs, type Runner } from "@quorate/config/jobs.ts";
import { manage } from "@quorate/proto/management.ts";
import { cliErrors } from "../error-codes.ts";
import type { Steps } from "./steps.ts";
import type { JobStore } from "./store.ts";

/** `lapsed`: the leader hasn't confirmed the lease in time, so another runner may have taken over. */
export type Stop = "cancelled" | "replaced" | "lapsed";

const defaultLeaseMs = 20_000;
const maxBeatMs = 2_000;
const commitTimeoutMs = 60_000;
const maxLines = 100;
const maxLineLength = 2_000;

/** Process ids mean something only in one boot of one machine, and in one container. */
function processSpace(): string | undefined {
  try {
    return `${readFileSync("/proc/sys/kernel/random/boot_id", "utf8").trim()}/${readlinkSync("/proc/self/ns/pid")}`;
  } catch {
    return undefined;
  }
}

export function newRunner(kind: Pick<Runner, "isController" | "continuedBy">, leaseMs?: number): Runner {
  const space = processSpace();
  return {
    id: randomUUID(),
    process: space === undefined ? "" : `${space} ${process.pid} ${processFacts(process.pid)?.startTicks}`,
    ...kind,
    leaseMs: leaseMs ?? (Number(process.env["QUORATE_TEST_LEASE_MS"]) || defaultLeaseMs),
  };
}

/** False also if that can't be known here. */
export function hasEnded(runner: Runner): boolean {
  const [space, pid, startTicks] = runner.process.split(" ");
  return space === processSpace() && !isAlive(Number(pid), Number(startTicks));
}

/** The monotonic clock stands still while a laptop sleeps, and the wall clock may be set back. */
export function stopwatch(): () => number {
  const [wallMs, monotonicMs] = [Date.now(), performance.now()];
  return () => Math.max(Date.now() - wallMs, performance.now() - monotonicMs);
}

export class Run implements Steps {
  readonly isResumed: boolean;
  readonly #store: JobStore;
  readonly #job: Job;
  readonly #memory: Record<string, unknown>;
  readonly #stopping = Promise.withResolvers<Stop>();
  readonly #closed = new AbortController();
  readonly #leaders = new Set<() => string | undefined>();
  #stop: Stop | undefined;
  /** Returns the time since this runner sent the last request that the leader has confirmed. */
  #sinceConfirmedMs: () => number;
  #lines: readonly string[] = [];
  #count = 0;

  /** `job`: as the leader has given it to this process. */
  constructor(store: JobStore, job: Job, sinceAskedMs: () => number) {
    this.isResumed = job.epoch > 1;
    this.#store = store;
    this.#job = job;
    this.#memory = { ...job.memory };
    this.#sinceConfirmedMs = sinceAskedMs;
    void this.#beat();
  }

  get stop(): Stop | undefined {
    return this.#stop;
  }

  get stopping(): Promise<Stop> {
    return this.#stopping.promise;
  }

  /** The body gets no further than its next step. */
  halt(why: Stop): void {
    this.#stop ??= why;
    this.#stopping.resolve(this.#stop);
  }

  /** Keeps a line of output for commands that attach to the job. */
  said(line: string): void {
    this.#lines = [...this.#lines, line.slice(0, maxLineLength)].slice(-maxLines);
    this.#count += 1;
  }

  check(): void {
    if (this.#sinceConfirmedMs() > this.#job.runner.leaseMs) {
      this.halt("lapsed");
    }
    this.#throwIfStopped();
  }

  async commit(step: string | undefined, memory: Readonly<Record<string, unknown>>): Promise<void> {
    const { id, epoch } = this.#job;
    this.#throwIfStopped();
    await this.#send({ kind: "step", id, epoch, step, memory }, commitTimeoutMs);
    this.#throwIfStopped();
    Object.assign(this.#memory, memory);
  }

  recall(key: string): unknown {
    return Object.hasOwn(this.#memory, key) ? this.#memory[key] : undefined;
  }

  worksOn(leader: () => string | undefined): () => void {
    if (this.#job.isForAllShards) {
      this.#leaders.add(leader);
      this.#tellLeaders();
    }
    return () => this.#leaders.delete(leader);
  }

  /** Nothing waits for the answers, because a shard that is down must not cost the job its lease. */
  #tellLeaders(): void {
    for (const address of new Set([...this.#leaders].flatMap((leader) => leader() ?? []))) {
      manage(address, "job", { heartbeat: this.#output() }, maxBeatMs).catch(() => undefined);
    }
  }

  /** Returns the job as it is then. */
  async end(
    how: Pick<Extract<JobChange, { kind: "end" }>, "state" | "error" | "isFinal">,
    timeoutMs: number,
    result?: object,
  ): Promise<Job | undefined> {
    const { id, epoch } = this.#job;
    this.close();
    const heartbeat = { ...this.#output(), result: result && { ...result, steps: [] } };
    const reply = await this.#store.ask({ change: { kind: "end", id, epoch, ...how }, heartbeat }, timeoutMs);
    return reply?.jobs.find((job) => job.id === id);
  }

  /** Ends the heartbeat. A body that still waits for something gets no further. */
  close(): void {
    this.#closed.abort();
    this.halt("replaced");
  }

  #throwIfStopped(): void {
    if (this.#stop !== undefined) {
      throw cliErrors.error("job_cancelled", `this process no longer runs the job (${this.#stop})`);
    }
  }

  #output(): JobOutput {
    return { id: this.#job.id, epoch: this.#job.epoch, count: this.#count, lines: [...this.#lines] };
  }

  async #send(change: JobChange | undefined, timeoutMs: number): Promise<void> {
    const sinceMs = stopwatch();
    const reply = await this.#store.ask({ change, heartbeat: this.#output() }, timeoutMs);
    // Nodes that have gone back to a release without jobs have no other runner.
    const job = reply === undefined ? this.#job : reply.jobs.find(({ id }) => id === this.#job.id);
    if (job?.state !== "running" || job.epoch !== this.#job.epoch) {
      return this.halt("replaced");
    }
    if (sinceMs() < this.#sinceConfirmedMs()) {
      this.#sinceConfirmedMs = sinceMs;
    }
    if (job.isCancelling) {
      this.halt("cancelled");
    }
  }

  async #beat(): Promise<void> {
    const { signal } = this.#closed;
    for (;;) {
      const silenceMs = maxSilenceMs({ runner: this.#job.runner, memory: this.#memory });
      await sleep(Math.min(maxBeatMs, silenceMs / 5), signal).catch(() => undefined);
      if (signal.aborted) {
        return;
      }
      this.#tellLeaders();
      await this.#send(undefined, 0).catch(() => undefined);
    }
  }
}
