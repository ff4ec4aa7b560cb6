/** What a ledger says about the checks on the present sources. */
import type { Check } from "./checks.ts";
import type { Entry, Ledger } from "./ledger.ts";

export type Standing = "passed" | "failed" | "stale" | "skipped";

/** Whether a check's last run counts: it was on the present sources, or the caller accepts any. */
export type IsCurrent = (check: Check, entry: Entry) => boolean;

/** A failure stays one until the check passes, whatever has changed since. */
export function standingOf(check: Check, ledger: Ledger, isCurrent: IsCurrent): Standing {
  const entry = ledger[check.name];
  if (entry?.result === "failed") {
    return "failed";
  }
  return entry === undefined || entry.result === "unfinished" || !isCurrent(check, entry)
    ? "stale"
    : entry.result;
}

/** The checks that haven't passed: first those that never ran, and then the others from the oldest on. */
export function notPassed(checks: readonly Check[], ledger: Ledger, isCurrent: IsCurrent): Check[] {
  const ranAt = ({ name }: Check): string => ledger[name]?.at ?? "";
  return checks
    .filter((check) => standingOf(check, ledger, isCurrent) !== "passed")
    .sort((a, b) => ranAt(a).localeCompare(ranAt(b)));
}

function detailOf(standing: Standing, entry: Entry | undefined): string {
  if (entry === undefined) {
    return "it has never run";
  }
  if (entry.result === "stale") {
    return `it last passed at ${entry.at}, on earlier sources`;
  }
  const how = entry.result === "skipped" ? `was skipped (${entry.reason})` : entry.result;
  return standing === "skipped" ? (entry.reason ?? "") : `it ${how} at ${entry.at}`;
}

/** The exit codes of `npm test -- --verdict`. A release can be made if only skipped checks are missing, and names those. */
export const verdictCodes = { complete: 0, incomplete: 1, onlySkipped: 3 } as const;

export type Verdict = { readonly text: string; readonly state: keyof typeof verdictCodes };

export function verdictOn(checks: readonly Check[], ledger: Ledger, isCurrent: IsCurrent): Verdict {
  const those = (standing: Standing) =>
    checks.filter((check) => standingOf(check, ledger, isCurrent) === standing);
  const lines = (["stale", "skipped", "failed"] as const).flatMap((standing) =>
    those(standing).map(({ name }) => `${standing.padEnd(8)}${name}: ${detailOf(standing, ledger[name])}`),
  );
  const repeated = those("passed").flatMap(({ name }) => {
    const failures = ledger[name]?.failures;
    return failures === undefined
      ? []
      : [`passed  ${name}: but ${failures} of its runs on the same sources failed`];
  });
  const counts = (["passed", "failed", "stale", "skipped"] as const).map(
    (each) => `${those(each).length} ${each}`,
  );
  const isLacking = those("stale").length + those("failed").length > 0;
  return {
    text: [...repeated, ...lines, counts.join(", ")].join("\n"),
    state: isLacking ? "incomplete" : lines.length === 0 ? "complete" : "onlySkipped",
  };
}
