/**
 * Checks a run's trace against the model of the protocol. A long run has millions of events, so the checker is a process
 * of its own, and the journal is saved before it starts.
 */
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import type { Teardown } from "@quorate/lab/told.ts";
import { type Conformance, describeConformance } from "../../models/conformance.ts";
import type { Findings } from "./findings.ts";
import type { Journal } from "./journal.ts";

export type ModelCheck = {
  readonly file: string;
  readonly nodes: readonly string[];
  readonly journal: Journal;
  readonly findings: Findings;
  readonly say: (line: string) => void;
};

const checker = path.resolve(import.meta.dirname, "../../models/check-trace.ts");

/** A refusal and a failure of the checker are both complaints. */
export async function judgeTrace(
  test: Teardown,
  { file, nodes, journal, findings, say }: ModelCheck,
): Promise<void> {
  const { strikes } = await journal.result();
  const lastFaultMs = new Date(strikes.at(-1)?.at ?? 0).getTime();
  const ended = new AbortController();
  test.teardown(() => ended.abort());
  try {
    // With `onKilled`, an abort also ends the checker's children.
    const { stdout } = await run(process.execPath, [checker, file, `${lastFaultMs}`, ...nodes], {
      signal: ended.signal,
      onKilled: () => undefined,
    });
    const verdict = JSON.parse(stdout) as Conformance;
    if (verdict.refused === null) {
      journal.state.modelCheckedAfter = strikes.length;
      journal.state.outsideModel = verdict.outside.length;
      say(describeConformance(verdict));
    } else {
      findings.complain(verdict.refused);
    }
  } catch (error) {
    findings.complain(`the check against the model has failed: ${messageOf(error)}`);
  }
  await journal.save();
}
