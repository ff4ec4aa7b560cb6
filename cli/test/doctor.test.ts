/** The readable output of quorate doctor. */
import type { Finding } from "@quorate/control/insight/live-types.ts";
import t from "tap";
import { doctorLines } from "../src/format/doctor.ts";

function linesAfterCause(more: Partial<Finding>): string[] {
  const finding: Finding = {
    severity: "warning",
    check: "x",
    summary: "A.",
    cause: "B.",
    command: "",
    ...more,
  };
  return doctorLines({ gaps: [], suspended: false, findings: [finding] }, { at: "10.0.1.1" })
    .slice(2)
    .map((line) => line.trim());
}

t.test("a finding ends with its remedy, and never sends the reader to status", async (t) => {
  t.same(linesAfterCause({ command: "quorate status" }), []);
  t.same(linesAfterCause({ command: "quorate status --shard s2" }), []);
  t.same(linesAfterCause({ command: "quorate locks", remedy: "quorate session end 1a" }), [
    "Run: quorate session end 1a --at 10.0.1.1",
  ]);
  t.same(linesAfterCause({ command: "quorate queries" }), ["Details: quorate queries --at 10.0.1.1"]);
});
