/** When a Postgres that died is started again. Pure. */
import { changeProblem, type NodeId, parseRuleset } from "@quorate/consensus";

/** Dying sooner than this after its start, without having come up, counts as a failure in a row. */
export const healthyAfterMs = 10_000;
/** A Postgres that came up must run this long. Otherwise one that dies of a command would be restarted in a loop. */
export const settledAfterMs = 1_000;
/** From this many failures on, the status says `failed`, so that somebody looks. Restarts still continue. */
export const failedAfter = 5;
const firstDelayMs = 100;
const maxDelayMs = 10_000;

export type CrashHistory = { readonly failuresInRow: number };
export const noCrash: CrashHistory = { failuresInRow: 0 };

export type RestartPlan = {
  readonly history: CrashHistory;
  readonly delayMs: number;
  readonly state: "crashed" | "failed";
};

export type Life = {
  readonly ranMs: number;
  /** It reached a consistent state: it can start. */
  readonly cameUp: boolean;
};

/** The first restart comes at once: only a Postgres that can't start has to be waited for. */
export function planRestart(history: CrashHistory, { ranMs, cameUp }: Life): RestartPlan {
  const failuresInRow = ranMs >= (cameUp ? settledAfterMs : healthyAfterMs) ? 1 : history.failuresInRow + 1;
  const delayMs = failuresInRow === 1 ? 0 : Math.min(firstDelayMs * 2 ** (failuresInRow - 2), maxDelayMs);
  return {
    history: { failuresInRow },
    delayMs,
    state: failuresInRow >= failedAfter ? "failed" : "crashed",
  };
}

type LastStatus = {
  readonly state: string;
  readonly ruleset: { readonly text: string } | null;
  readonly followers: readonly { readonly node: NodeId }[];
};

/** True if this was the status of a leader whose followers can elect another one without it. */
export function hasSuccessor({ state, ruleset, followers }: LastStatus): boolean {
  if (state !== "leader" || ruleset === null) {
    return false;
  }
  const parsed = parseRuleset(ruleset.text);
  return parsed.ok && changeProblem([parsed.ruleset], new Set(followers.map(({ node }) => node))) === null;
}
