/** A reporter for mocha, of whatever version: one line of JSON for each test, as soon as it has ended. */
import { appendFileSync } from "node:fs";
import { inspect } from "node:util";
import { numberer } from "./verdict.ts";

type Test = { fullTitle(): string };
type Runner = { on(event: string, listener: (test: Test, error?: unknown) => void): unknown };

const numbered = numberer();
const names = new Map<Test, string>();

/** A test may say twice how it has ended. */
function nameOf(test: Test): string {
  const name = names.get(test) ?? numbered(test.fullTitle());
  names.set(test, name);
  return name;
}

class Reporter {
  constructor(runner: Runner) {
    const note = (test: Test, outcome: string, detail = "") =>
      appendFileSync(
        process.env["JUDGE_RESULTS"] ?? "",
        `${JSON.stringify([nameOf(test), outcome, detail])}\n`,
      );
    runner.on("pass", (test) => note(test, "ok"));
    runner.on("pending", (test) => note(test, "skipped"));
    runner.on("fail", (test, error) => note(test, "failed", inspect(error).slice(0, 1_000)));
  }
}

export { Reporter as "module.exports" };
