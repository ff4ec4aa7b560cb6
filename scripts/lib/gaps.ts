/** What a run lacks although none of its checks has failed. Such a run must not look like a success. */
import type { Check } from "./checks.ts";
import { hostLimits } from "./host-limits.ts";
import { inOtherCheck, type JobResult } from "./pool.ts";

export type Gap = {
  /** False if it is a limit of the host. */
  readonly isFailure: boolean;
  readonly lines: readonly string[];
};

const isHostLimit = (reason: string): boolean =>
  Object.values(hostLimits).some((limit) => reason.startsWith(limit));

export function gapsOf(checks: readonly Check[], results: readonly JobResult[], isStopped: boolean): Gap[] {
  const gaps = results.flatMap(({ name, result, skipped }): Gap[] => {
    const harms = checks.find((check) => check.name === name)?.harms ?? [];
    if (result !== "skipped" || harms.length === 0) {
      return [];
    }
    const reasons = [...new Set(skipped)].filter((reason) => !inOtherCheck.test(reason));
    const isFailure = reasons.length === 0 || !reasons.every(isHostLimit);
    const title = `${isFailure ? "failed" : "incomplete"}: ${name} was skipped, but must try ${harms.join("; ")}`;
    return [{ isFailure, lines: [title, ...reasons.map((reason) => `    ${reason}`)] }];
  });
  const cutShort = { isFailure: true, lines: ["failed: the run was interrupted"] };
  return isStopped ? [...gaps, cutShort] : gaps;
}
