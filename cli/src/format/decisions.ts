/** For people: what was decided, what would be, and by which policy. */
import type { Result } from "@quorate/control/operations/index.ts";
import { explainEvent, formatEvent } from "@quorate/proto/coordination/events.ts";

export function printEvents(events: Result<"events">): void {
  for (const line of Array.isArray(events) ? events.map(formatEvent) : [explainEvent(events)]) {
    console.log(line);
  }
}

export function printDecisions(opinions: Result<"explain">): void {
  for (const { orchestrator, zone, problem, decisions } of opinions) {
    console.log(
      `${orchestrator} (zone ${zone})${problem === undefined ? "" : `: doesn't answer: ${problem}`}`,
    );
    for (const { kind, row, reason } of decisions) {
      console.log(`  ${kind.padEnd(12)} ${row.padEnd(26)} ${reason}`);
    }
  }
}

export function printSituations(situations: Result<"explain --table">): void {
  for (const { name, situation, decision, patience } of situations) {
    console.log(`${name}\n  when:     ${situation}\n  decision: ${decision}`);
    if (patience !== "") {
      console.log(`  patience: ${patience}`);
    }
  }
}

export function printPolicies(policies: Result<"policy list">): void {
  for (const { name, summary } of policies) {
    console.log(`${name.padEnd(14)} ${summary}`);
  }
}
