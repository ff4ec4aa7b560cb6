/**
 * A running cluster's leader tries all rights in a new bucket, or of new keys, before any pod restarts for them. The operator doesn't
 * wait for that: a bucket that hangs must not hold up a repair.
 */
import { codeOf, messageOf } from "@quorate/common";
import type { BackupAccess } from "@quorate/config/cluster-backup.ts";
import { printOf } from "../names.ts";

const retryMs = 30_000;

type Trial = { readonly print: string; endedAtMs?: number; problem: string | undefined };

export class BucketTrial {
  readonly #ask: (access: BackupAccess) => Promise<unknown>;
  readonly #ended: () => void;
  /** The last one of each repository. */
  readonly #trials = new Map<string, Trial>();

  constructor(ask: (access: BackupAccess) => Promise<unknown>, ended: () => void) {
    this.#ask = ask;
    this.#ended = ended;
  }

  /** Returns undefined once the trial has passed. Otherwise, ask again after `ended`. */
  whyNot(access: BackupAccess, nowMs = performance.now(), choice = "first"): string | undefined {
    const print = printOf(access);
    const before = this.#trials.get(choice);
    const last = before?.print === print ? before : undefined;
    if (last !== undefined && (last.problem === undefined || nowMs - (last.endedAtMs ?? nowMs) < retryMs)) {
      return last.problem;
    }
    const trial: Trial = { print, problem: last?.problem ?? "backup: the leader is trying the bucket" };
    this.#trials.set(choice, trial);
    void this.#run(trial, access);
    return trial.problem;
  }

  async #run(trial: Trial, access: BackupAccess): Promise<void> {
    trial.problem = await this.#ask(access).then(
      () => undefined,
      // A node of an earlier release can't try it.
      (error: unknown) =>
        codeOf(error) === "rpc_protocol" ? undefined : `backup: ${messageOf(error).slice(0, 500)}`,
    );
    trial.endedAtMs = performance.now();
    this.#ended();
  }
}
