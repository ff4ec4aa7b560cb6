/**
 * A running cluster's leader reads a new bucket, or uses new keys, before any pod restarts for them. The operator doesn't
 * wait for that: a bucket that hangs must not hold up a repair.
 */
import { codeOf, messageOf } from "@quorate/common";
import type { BackupAccess } from "@quorate/config/cluster-backup.ts";
import { secretFiles } from "@quorate/config/machine-files.ts";
import { backupOption } from "@quorate/control/backups/backup-option.ts";
import { printOf } from "../names.ts";
import type { Texts } from "./estate.ts";

const retryMs = 30_000;

/** As a pod would configure it. Pure. */
export function bucketAccess(url: string, bucket: Texts, stanza: string, cipherKey: string): BackupAccess {
  const variables = Object.entries(bucket).map(([name, text]) => [name, text.trim()]);
  // That variable would name a file of the operator's.
  const { backup = {}, secrets } = backupOption(url, {
    ...Object.fromEntries(variables),
    AWS_CA_BUNDLE: undefined,
  });
  const s3Authority = bucket["ca.crt"];
  const repository = {
    ...(backup["repository"] as object),
    ...(s3Authority && { caFile: secretFiles.s3Authority }),
  };
  return {
    settings: { ...backup, repository, stanza },
    secrets: { ...secrets, cipherKey, ...(s3Authority && { s3Authority }) },
  };
}

type Trial = { readonly print: string; endedAtMs?: number; problem: string | undefined };

export class BucketTrial {
  readonly #ask: (access: BackupAccess) => Promise<unknown>;
  readonly #ended: () => void;
  #last: Trial | undefined;

  constructor(ask: (access: BackupAccess) => Promise<unknown>, ended: () => void) {
    this.#ask = ask;
    this.#ended = ended;
  }

  /** Undefined: it has passed. Ask again after `ended`. */
  whyNot(access: BackupAccess, nowMs = performance.now()): string | undefined {
    const print = printOf(access);
    const last = this.#last?.print === print ? this.#last : undefined;
    if (last !== undefined && (last.problem === undefined || nowMs - (last.endedAtMs ?? nowMs) < retryMs)) {
      return last.problem;
    }
    const trial: Trial = { print, problem: last?.problem ?? "backup: the leader is trying the bucket" };
    this.#last = trial;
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
