/** The readable output of quorate doctor. */
import type { Target } from "@quorate/control/deployment/target.ts";
import type { DoctorResult, Finding } from "@quorate/control/insight/live-types.ts";
import { commandFor, coverageLines, wrap } from "./layout.ts";

const indent = " ".repeat(10);

/** A finding already has everything that `status` says about it, so nobody is sent there. */
function nextStep({ command, remedy }: Finding, target: Target): string[] {
  if (remedy !== undefined) {
    return [`${indent}Run: ${commandFor(remedy, target)}`];
  }
  return command.split(" ")[1] === "status" ? [] : [`${indent}Details: ${commandFor(command, target)}`];
}

export function doctorLines({ findings, suspended }: DoctorResult, target: Target): string[] {
  const asleep = coverageLines({ gaps: [], suspended });
  if (findings.length === 0) {
    return [...asleep, "Nothing needs attention."];
  }
  const lines = findings.flatMap((finding) => [
    "",
    ...wrap(finding.summary, finding.severity.toUpperCase().padEnd(indent.length)),
    ...(finding.cause === null ? [] : wrap(finding.cause, indent)),
    ...nextStep(finding, target),
  ]);
  return [...asleep, ...lines.slice(1)];
}
