/** A running cluster's leader tries all rights in a new bucket, or of new keys, before any pod restarts for them. */
import { messageOf } from "@quorate/common";
import type { BackupAccess } from "@quorate/config/cluster-backup.ts";
import { printOf } from "../names.ts";
import { Trials } from "./trials.ts";

const retryMs = 30_000;

export class BucketTrial {
  readonly #ask: (access: BackupAccess) => Promise<unknown>;
  /** The result is the problem. */
  readonly #trials: Trials<string | undefined>;

  constructor(ask: (access: BackupAccess) => Promise<unknown>, ended: () => void) {
    this.#ask = ask;
    this.#trials = new Trials<string | undefined>(
      "backup: the leader is trying the bucket",
      (problem) => (problem === undefined ? Number.POSITIVE_INFINITY : retryMs),
      ended,
    );
  }

  /** Returns undefined once the trial has passed. Otherwise, ask again after `ended`. */
  whyNot(access: BackupAccess, nowMs = performance.now(), choice = "first"): string | undefined {
    return this.#trials.resultOf(choice, printOf(access), () => this.#run(access), nowMs);
  }

  #run(access: BackupAccess): Promise<string | undefined> {
    return this.#ask(access).then(
      () => undefined,
      (error: unknown) => `backup: ${messageOf(error).slice(0, 500)}`,
    );
  }
}
