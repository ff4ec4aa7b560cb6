/** A reporter for mocha, of whatever version: one line of JSON for each test, as soon as it has ended. */
import { appendFileSync } from "node:fs";
import { inspect } from "node:util";
import { isIn, type Part } from "./parts.ts";
import { numberer } from "./verdict.ts";

type Test = { readonly type: "test" | "hook"; readonly parent: Group; fullTitle(): string };
type Group = {
  tests: Test[];
  readonly suites: readonly Group[];
  eachTest(visit: (test: Test) => void): void;
};
type Runner = {
  readonly suite: Group;
  on(event: string, listener: (test: Test, error?: unknown) => void): unknown;
};

const numbered = numberer();
const names = new Map<Test, string>();

/** A test may say twice how it has ended. */
function nameOf(test: Test): string {
  const name = names.get(test) ?? numbered(test.fullTitle());
  names.set(test, name);
  return name;
}

function keepOnly(part: Part, group: Group): void {
  group.tests = group.tests.filter((test) => isIn(part, test.fullTitle()));
  for (const inner of group.suites) {
    keepOnly(part, inner);
  }
}

/** After a hook has failed, mocha leaves out the rest of its group. Those tests have failed for the hook's reason. */
function failedWith(test: Test): Test[] {
  const left: Test[] = [];
  if (test.type === "hook") {
    test.parent.eachTest((each) => void (names.has(each) || left.push(each)));
  }
  return left.length > 0 ? left : [test];
}

class Reporter {
  constructor(runner: Runner) {
    const part = process.env["JUDGE_PART"];
    if (part !== undefined) {
      keepOnly(JSON.parse(part) as Part, runner.suite);
    }
    const note = (test: Test, outcome: string, detail = "") =>
      appendFileSync(
        process.env["JUDGE_RESULTS"] ?? "",
        `${JSON.stringify([nameOf(test), outcome, detail])}\n`,
      );
    runner.on("pass", (test) => note(test, "ok"));
    runner.on("pending", (test) => note(test, "skipped"));
    runner.on("fail", (test, error) => {
      for (const each of failedWith(test)) {
        note(each, "failed", inspect(error).slice(0, 1_000));
      }
    });
  }
}

export { Reporter as "module.exports" };
