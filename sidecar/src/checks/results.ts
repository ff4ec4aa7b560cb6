/** Derives the check that others see from the outcomes of a probe, round after round. It is pure. */
import type { Check } from "@quorate/consensus";
import type { Failure, Probe } from "./probe.ts";

export type Outcome =
  | { readonly kind: "ok" }
  | { readonly kind: "failed"; readonly failure: Failure }
  /** `isExpected` is set if the probe has a normal reason not to run, as during an upgrade. */
  | { readonly kind: "notMade"; readonly reason: string; readonly isExpected: boolean }
  | { readonly kind: "inconclusive"; readonly reason: string };

export type Result = {
  readonly check: Check;
  /** The last round has seen a failure that doesn't count yet. */
  readonly isSuspect: boolean;
  /** The probe has been unable to tell since this time. It is null if the last round could tell. */
  readonly blindSinceMs: number | null;
};

const maxCharacters = 800;

/** Users choose names, and these are printed on terminals. */
const printable = (text: string): string => text.replace(/\p{Cc}/gu, " ").slice(0, maxCharacters);

export function firstResult({ name, stops }: Pick<Probe, "name" | "stops">): Result {
  const check: Check = { name, state: "pending", stops, reason: "not made yet", mend: "" };
  return { check, isSuspect: false, blindSinceMs: null };
}

/**
 * While the probe can't tell, the last result holds for `patienceMs`. A failure holds until the probe can tell again.
 */
export function resultAfter(
  { name, stops }: Pick<Probe, "name" | "stops">,
  before: Result,
  outcome: Outcome,
  nowMs: number,
  patienceMs: number,
): Result {
  const settled = (check: Omit<Check, "name">): Result => ({
    check: { name, ...check, reason: printable(check.reason), mend: printable(check.mend) },
    isSuspect: false,
    blindSinceMs: null,
  });
  const hasFailed = before.check.state === "failed";
  switch (outcome.kind) {
    case "ok":
      return settled({ state: "ok", stops, reason: "", mend: "" });
    case "failed": {
      const { reason, mend, cure, isSure = false, stops: stopped = stops } = outcome.failure;
      return isSure || hasFailed || before.isSuspect
        ? settled({ state: "failed", stops: stopped, reason, mend, ...(cure && { cure }) })
        : { ...before, isSuspect: true, blindSinceMs: null };
    }
    case "notMade": {
      const { reason, isExpected } = outcome;
      if (isExpected && !hasFailed) {
        return settled({ state: "pending", stops, reason, mend: "" });
      }
      const blindSinceMs = before.blindSinceMs ?? nowMs;
      return hasFailed || nowMs - blindSinceMs < patienceMs
        ? { check: before.check, isSuspect: false, blindSinceMs }
        : { ...settled({ state: "unknown", stops, reason, mend: "" }), blindSinceMs };
    }
    case "inconclusive":
      return {
        ...settled({ state: "unknown", stops, reason: outcome.reason, mend: "" }),
        blindSinceMs: nowMs,
      };
    default:
      return outcome satisfies never;
  }
}
