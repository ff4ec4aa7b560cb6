/** Brings a job to its end: begins it, or takes it over if its runner is gone, or else follows that runner. */
import { randomUUID } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { codeOf, messageOf, QuorateError, sleep } from "@quorate/common";
import { type Job, type JobChange, type JobOutput, runningJob } from "@quorate/config/jobs.ts";
import { onBehalfOf, type ReplyOf } from "@quorate/proto/management.ts";
import { cliErrors } from "../error-codes.ts";
import { done, type Reporter, reporter, reportingTo, say, warn } from "../report.ts";
import { hasEnded, newRunner, Run, stopwatch } from "./runner.ts";
import { withSteps } from "./steps.ts";
import type { JobStore } from "./store.ts";

type Result = object | undefined;

/** Where a job is kept, and what it does there. */
export interface JobPlace {
  readonly store: JobStore;
  readonly continuedBy: Job["runner"]["continuedBy"];
  /** Stores the request before this process runs the job, so that a controller can continue it. */
  keepRequest(id: string): Promise<void>;
  dropRequest(id: string): void;
  work(isResumed: boolean): Promise<Result>;
}

export type JobCall = Pick<Job, "name" | "input" | "shard" | "isForAllShards" | "command">;

/** Without it, a person at the command line asks. */
export type Caller =
  /** A program that wants to know the id of a new job beforehand. */
  | { readonly kind: "program"; readonly id: string; readonly by: string }
  /** It only continues this job, and only if nobody else does. */
  | { readonly kind: "controller"; readonly id: string };

const askTimeoutMs = 60_000;
/** The person has the outcome, and shouldn't wait long for a cluster that is broken. */
const failTimeoutMs = 10_000;
/** The step that is under way gets this long to end. */
const graceMs = 15_000;
const followMs = 500;
const maxEpochs = 20;
const maxErrorLength = 2_000;
const again = Symbol("look at the job again");

export const busyWith = ({ command, by }: Job): Error =>
  cliErrors.error(
    "job_running",
    `"${command}" of ${by} is unfinished: wait for it, or run "quorate job cancel". Nothing was changed`,
  );

const cancelled = ({ command }: Job): Error =>
  cliErrors.error(
    "job_cancelled",
    `"${command}" was cancelled. Its completed steps are not undone: run it again to finish it`,
  );

export const isSame = (job: Job, { name, input, shard }: JobCall): boolean =>
  job.name === name && job.shard === shard && isDeepStrictEqual(job.input, input);

const isFinal = (error: unknown): boolean =>
  error instanceof QuorateError && (error.code === "bad_option" || error.details["isFinal"] === true);

/** The lines also go to the leader, for commands that attach. */
function copyingTo(run: Run, outer: Reporter): Reporter {
  return {
    event(event) {
      if (event.kind === "progress" || event.kind === "warning") {
        run.said(event.text);
      }
      return outer.event(event);
    },
    get ask() {
      return outer.ask;
    },
    flush: async () => outer.flush?.(),
    hasScreen: outer.hasScreen === true,
  };
}

export class JobDriver {
  readonly #call: JobCall;
  readonly #place: JobPlace;
  readonly #caller: Caller | undefined;
  /** The id of the job that this process has run or followed. */
  #id: string | undefined;
  #runnerId: string | undefined;
  #run: Run | undefined;
  #shown: Pick<JobOutput, "epoch" | "count"> | undefined;
  #isCancelled = false;
  readonly #impatient = Promise.withResolvers<void>();

  constructor(call: JobCall, place: JobPlace, caller: Caller | undefined) {
    this.#call = call;
    this.#place = place;
    this.#caller = caller;
    this.#id = caller?.kind === "controller" ? caller.id : undefined;
  }

  /** Ctrl-C. The second one doesn't wait for the step that is under way. */
  cancel(): void {
    if (this.#isCancelled) {
      this.#impatient.resolve();
    } else {
      warn("cancelling the job at its next step");
    }
    this.#isCancelled = true;
    this.#run?.halt("cancelled");
  }

  async drive(): Promise<Result> {
    for (let epochs = 0; epochs < maxEpochs;) {
      const view = await this.#ask(undefined);
      const job =
        this.#id === undefined ? runningJob(view.jobs) : view.jobs.find(({ id }) => id === this.#id);
      if (job !== undefined && this.#id === undefined && !isSame(job, this.#call)) {
        throw busyWith(job);
      }
      if (job === undefined && this.#id !== undefined) {
        throw cliErrors.error("job_failed", 'the cluster no longer knows the job: see "quorate status"');
      }
      if (job !== undefined && job.state !== "running") {
        return this.#outcomeOf(job, view.output);
      }
      if (job !== undefined && !view.isSilent && !this.#isGone(job)) {
        if (this.#caller?.kind === "controller") {
          return undefined;
        }
        await this.#follow(job, view.output);
        continue;
      }
      epochs += 1;
      const result = await this.#claimAndRun(job);
      if (result !== again) {
        return result;
      }
    }
    throw cliErrors.error("job_failed", 'this process can\'t keep the job: see "quorate job list"');
  }

  /** A controller waits for the lease even so. That is the pause between its attempts. */
  #isGone({ runner }: Job): boolean {
    return runner.id === this.#runnerId || (this.#caller?.kind !== "controller" && hasEnded(runner));
  }

  async #ask(change: JobChange | undefined): Promise<ReplyOf<"job">> {
    const reply = await this.#place.store.ask({ change }, askTimeoutMs);
    if (reply === undefined) {
      throw cliErrors.error("job_failed", "the nodes no longer run jobs: run the command again");
    }
    return reply;
  }

  #show({ id }: Job, output: JobOutput | undefined): void {
    if (output?.id === id && this.#shown !== undefined) {
      const unseen = output.count - (output.epoch === this.#shown.epoch ? this.#shown.count : 0);
      output.lines.slice(Math.max(0, output.lines.length - unseen)).forEach(say);
      this.#shown = output;
    }
  }

  async #follow(job: Job, output: JobOutput | undefined): Promise<void> {
    if (this.#shown === undefined) {
      say(`another process runs "${job.command}": following it`);
      // This process has already printed what it said in its own epoch.
      const isOwn = this.#runnerId !== undefined && output !== undefined && output.epoch !== job.epoch;
      this.#shown = isOwn ? output : { epoch: 0, count: 0 };
    }
    this.#id = job.id;
    this.#show(job, output);
    if (this.#isCancelled) {
      await this.#ask({ kind: "cancel", id: job.id, isGone: false });
      throw cancelled(job);
    }
    await sleep(followMs);
  }

  #outcomeOf(job: Job, output: JobOutput | undefined): Result {
    this.#place.dropRequest(job.id);
    this.#show(job, output);
    if (job.state === "done") {
      return done(output?.id === job.id ? output.result : {});
    }
    throw job.state === "cancelled"
      ? cancelled(job)
      : new QuorateError(job.error?.code ?? "job_failed", job.error?.message ?? "the job has failed");
  }

  async #claimAndRun(found: Job | undefined): Promise<Result | typeof again> {
    const caller = this.#caller;
    const id = found?.id ?? caller?.id ?? randomUUID();
    const isController = caller?.kind === "controller";
    const { continuedBy, store } = this.#place;
    const runner = newRunner({ isController, continuedBy }, isController ? found?.runner.leaseMs : undefined);
    // The leader replaces this with the name that it has authenticated.
    const by = caller?.kind === "program" ? caller.by : "operator";
    await this.#place.keepRequest(id);
    const sinceMs = stopwatch();
    const { jobs } = await this.#ask(
      found === undefined
        ? { kind: "begin", request: { ...this.#call, id, by }, runner }
        : { kind: "takeOver", id, epoch: found.epoch, runner, isGone: this.#isGone(found) },
    );
    const job = jobs.find((each) => each.id === id);
    if (job === undefined) {
      // Another command was quicker.
      this.#place.dropRequest(id);
      return again;
    }
    if (job.state !== "running" || job.runner.id !== runner.id) {
      // Whoever repeats a command that was being cancelled begins a new job.
      this.#id ??= job.state === "cancelled" ? undefined : id;
      return again;
    }
    [this.#id, this.#runnerId, this.#shown] = [id, runner.id, undefined];
    if (found !== undefined) {
      say(`continuing "${job.command}"${job.step === null ? "" : ` at: ${job.step}`}`);
    }
    const run = new Run(store, job, sinceMs);
    this.#run = run;
    if (this.#isCancelled) {
      run.halt("cancelled");
    }
    try {
      const finish = () => this.#runToEnd(run, job);
      return await (isController ? onBehalfOf(job.by, finish) : finish());
    } finally {
      run.close();
    }
  }

  async #runToEnd(run: Run, job: Job): Promise<Result | typeof again> {
    const work = async (): Promise<{ readonly result: Result }> => {
      if (run.stop !== undefined) {
        throw cancelled(job);
      }
      return { result: await this.#place.work(run.isResumed) };
    };
    const settled = new AbortController();
    const outcome = await Promise.race([
      withSteps(run, () => reportingTo(copyingTo(run, reporter()), work)).catch((error: unknown) => ({
        error,
      })),
      // The body may be in a wait that takes hours.
      run.stopping
        .then(() => Promise.race([sleep(graceMs, settled.signal), this.#impatient.promise]))
        .catch(() => undefined),
    ]).finally(() => settled.abort());
    if (outcome !== undefined && "result" in outcome) {
      const isOwn = await this.#end(run, job, { state: "done", error: null, isFinal: true }, outcome.result);
      return isOwn ? outcome.result : again;
    }
    if (run.stop === "cancelled") {
      await this.#end(run, job, { state: "cancelled", error: null, isFinal: true });
      throw cancelled(job);
    }
    if (run.stop !== undefined || outcome === undefined) {
      return again;
    }
    const { error } = outcome;
    const stored = {
      code: codeOf(error) ?? "job_failed",
      message: messageOf(error).slice(0, maxErrorLength),
    };
    const state =
      error instanceof QuorateError && error.details["isDeclined"] === true ? "cancelled" : "failed";
    if (await this.#end(run, job, { state, error: stored, isFinal: isFinal(error) })) {
      throw error;
    }
    return again;
  }

  /** Returns false if another runner has taken over meanwhile, because then its outcome counts. */
  async #end(
    run: Run,
    { id, epoch }: Job,
    how: Parameters<Run["end"]>[0],
    result?: Result,
  ): Promise<boolean> {
    try {
      const job = await run.end(how, how.state === "done" ? askTimeoutMs : failTimeoutMs, result);
      if (job?.state !== "running") {
        this.#place.dropRequest(id);
      }
      return job === undefined || job.epoch === epoch;
    } catch (error) {
      warn(`warning: ${messageOf(error)}. The job continues when a node leads, unless you cancel it`);
      return true;
    }
  }
}
