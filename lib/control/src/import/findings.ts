/** Prints what the check of an import or of an adoption has found. */
import type { Finding } from "@quorate/config/import-spec.ts";
import { say } from "../report.ts";

export function sayFindings(findings: readonly Finding[]): void {
  for (const { level, text, mend } of findings) {
    say(`${level.padEnd(7)} ${text}`);
    for (const line of mend) {
      say(`          ${line}`);
    }
  }
}
