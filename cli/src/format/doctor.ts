/** The readable output of quorate doctor. */
import type { Target } from "@quorate/control/deployment/target.ts";
import type { DoctorResult } from "@quorate/control/internal/live-types.ts";
import { commandFor, coverageLines, wrap } from "./layout.ts";

const indent = " ".repeat(10);

export function doctorLines({ findings, suspended }: DoctorResult, target: Target): string[] {
  const asleep = coverageLines({ gaps: [], suspended });
  if (findings.length === 0) {
    return [...asleep, "Nothing needs attention."];
  }
  const lines = findings.flatMap(({ severity, summary, cause, command }) => [
    "",
    ...wrap(summary, severity.toUpperCase().padEnd(indent.length)),
    ...(cause === null ? [] : wrap(cause, indent)),
    `${indent}Next: ${commandFor(command, target)}`,
  ]);
  return [...asleep, ...lines.slice(1)];
}
