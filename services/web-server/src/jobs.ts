/**
 * Previews and carries out actions, each in a worker process. One action at a time. A long one is a job of the cluster
 * with the same id. Only its lines, and the short actions, are kept here.
 */
import { randomUUID } from "node:crypto";
import { codeOf, type Logger, messageOf, QuorateError } from "@quorate/common";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { explainRuleset } from "@quorate/consensus";
import { findNode, type Shard } from "@quorate/control/deployment/deployment.ts";
import { takePicture } from "@quorate/control/deployment/observe.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import { cohortNodes } from "@quorate/control/nodes/bring-up.ts";
import { counted } from "@quorate/control/report.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { recordEvent } from "@quorate/control/status/events.ts";
import { performInWorker } from "@quorate/control/worker.ts";
import type { Action, Job, Preview } from "@quorate/web/api.ts";
import { callOf, fingerprintOf, outageOf, type Plan, wordsOf } from "./actions.ts";

export type JobsOptions = {
  readonly dir: string;
  readonly server: string;
  readonly find: () => Promise<readonly Shard[]>;
  readonly changed: () => void;
  readonly log: Logger;
};

const previewTimeoutMs = 60_000;
const jobTimeoutMs = 86_400_000;
const maxPreviews = 2;
const maxJobs = 10;
const maxLines = 200;

/** What the steps alone don't say. */
function risksOf(action: Action, { file }: Shard, picture: ClusterPicture): readonly string[] {
  if (action.verb === "policy") {
    return explainRuleset(rulesetFor(action.policy, cohortNodes(file), 1)).warnings;
  }
  const cohort = picture.ruleset?.cohort ?? [];
  const left = action.verb === "remove" ? cohort.filter((id) => id !== action.node) : cohort;
  return left.length < Math.min(3, cohort.length)
    ? [`Afterwards, writes can stop if ${left.join(" or ")} fails.`]
    : [];
}

export class Jobs {
  readonly #options: JobsOptions;
  #all: readonly Job[] = [];
  #previews = 0;
  #isBusy = false;

  constructor(options: JobsOptions) {
    this.#options = options;
  }

  /** Newest first. */
  get all(): readonly Job[] {
    return this.#all;
  }

  get isBusy(): boolean {
    return this.#isBusy;
  }

  #perform(
    action: Action,
    { file }: Shard,
    job: Job | undefined,
    say: (line: string) => void,
  ): Promise<unknown> {
    const dryRun = job === undefined;
    const target = { dir: this.#options.dir, ...(file.shards && { shard: action.shard }) };
    return performInWorker(
      { ...callOf(action, dryRun), target, ...(job && { job: { id: job.id, by: job.by } }) },
      {
        timeoutMs: dryRun ? previewTimeoutMs : jobTimeoutMs,
        onEvent(event) {
          // The plan has the steps as data.
          if ("text" in event && !(dryRun && event.kind === "note")) {
            event.text.split("\n").forEach(say);
          }
        },
      },
    );
  }

  async #dryRun(action: Action, shard: Shard): Promise<{ plan: Plan; said: string[] }> {
    if (this.#previews >= maxPreviews) {
      throw cliErrors.error("web_busy", "other previews are being made: try again");
    }
    const said: string[] = [];
    this.#previews += 1;
    try {
      return {
        plan: (await this.#perform(action, shard, undefined, (line) => said.push(line))) as Plan,
        said,
      };
    } catch (error) {
      const why =
        codeOf(error) === "operation_timeout" ? "the preview took too long: try again" : messageOf(error);
      throw cliErrors.error("refused", [...said, why].join("\n"));
    } finally {
      this.#previews -= 1;
    }
  }

  async #plan(action: Action): Promise<{ shard: Shard; preview: Preview }> {
    const shards = await this.#options.find();
    const shard = shards.find(({ file }) => file.cluster === action.shard);
    if (shard === undefined) {
      throw cliErrors.error(
        "wrong_shard",
        `there is no shard "${action.shard}": use ${shards.map(({ file }) => file.cluster).join(", ")}`,
      );
    }
    if ("node" in action && action.node !== undefined) {
      findNode(shard, action.node);
    }
    const words = [...wordsOf(action), ...(shard.file.shards === undefined ? [] : ["--shard", action.shard])];
    const { plan, said }: { plan: Plan; said: string[] } =
      action.verb === "start"
        ? { plan: { steps: [`start Postgres of ${action.node}`] }, said: [] }
        : await this.#dryRun(action, shard);
    if (plan.end?.kind === "refused") {
      throw cliErrors.error("refused", plan.end.reason);
    }
    const picture = await takePicture(shard);
    const warnings = [
      ...said.filter((line) => line.startsWith("warning: ")),
      ...outageOf(action, picture),
      ...risksOf(action, shard, picture),
    ];
    const steps = plan.steps.map((step) => (typeof step === "string" ? step : step.what));
    if (plan.end !== undefined && plan.end.kind !== "done") {
      steps.push(`wait: ${plan.end.reason}`);
    }
    if (action.verb === "policy") {
      const { leaders } = explainRuleset(rulesetFor(action.policy, cohortNodes(shard.file), 1));
      steps.push(
        `from then on, each commit is on at least ${counted(Math.min(...leaders.map(({ copies }) => copies)), "node")}`,
      );
    }
    const fingerprint = fingerprintOf(words, plan, warnings, picture);
    return { shard, preview: { command: `quorate ${words.join(" ")}`, steps, warnings, fingerprint } };
  }

  async preview(action: Action): Promise<Preview> {
    return (await this.#plan(action)).preview;
  }

  /** Returns when the action has begun. */
  async start(action: Action, fingerprint: string, by: string): Promise<Job> {
    if (this.#isBusy) {
      throw cliErrors.error("web_busy", "another action is under way: wait until it has ended");
    }
    this.#isBusy = true;
    try {
      const { shard, preview } = await this.#plan(action);
      if (preview.fingerprint !== fingerprint) {
        throw cliErrors.error(
          "web_outdated",
          "the cluster has changed since the preview, so nothing was done: look at a new one",
        );
      }
      const job: Job = {
        id: randomUUID(),
        by,
        command: preview.command,
        startedAt: new Date().toISOString(),
        state: "running",
        lines: [],
      };
      if ((await this.#record(shard, job)) === 0) {
        throw cliErrors.error(
          "refused",
          "no node could record the action, so nothing was done: use the command line",
        );
      }
      void this.#run(shard, action, job);
      return job;
    } catch (error) {
      this.#isBusy = false;
      throw error;
    }
  }

  #record(shard: Shard, { by, command, state }: Job): Promise<number> {
    const { log, server } = this.#options;
    const outcome = `${state === "running" ? "asked for" : `${state}:`} "${command}"`;
    log.info({ by }, outcome);
    return recordEvent(shard, {
      by,
      kind: "planned",
      row: "web",
      reason: `requested at the web page of ${server}`,
      outcome,
      ok: state !== "failed",
      durationMs: 0,
    });
  }

  async #run(shard: Shard, action: Action, begun: Job): Promise<void> {
    let job = begun;
    const update = (change: Partial<Job>): void => {
      job = { ...job, ...change };
      this.#all = [job, ...this.#all.filter(({ id }) => id !== job.id)].slice(0, maxJobs);
      this.#options.changed();
    };
    const say = (line: string): void => update({ lines: [...job.lines, line].slice(-maxLines) });
    update({});
    const state = await this.#perform(action, shard, begun, say).then(
      () => "done" as const,
      (error: unknown) => {
        `quorate: ${messageOf(error)}`.split("\n").forEach(say);
        if (!(error instanceof QuorateError) || error.code === "operation_timeout") {
          update({ hasLostWorker: true });
        }
        return "failed" as const;
      },
    );
    await this.#record(shard, { ...job, state });
    this.#isBusy = false;
    update({ state });
  }
}
