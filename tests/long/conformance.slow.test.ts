// needs: postgres
// timeout: 90 minutes
/**
 * Real runs against the model of the protocol: a fresh torture run, and the controls of other tests, in which a guard is
 * gone. Those tests run unchanged, with QUORATE_TRACE.
 */
import { chmod, mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import t from "tap";
import { conform, describeConformance } from "../../test-tools/models/conformance.ts";
import { parseTrace } from "../../test-tools/models/trace.ts";

const why = await whyNoLab();
/** tap writes into the options of a test, so each one gets its own. */
const needed = (): { skip?: string } => (why === undefined ? {} : { skip: why });
const options = { cwd: path.resolve(import.meta.dirname, "../.."), timeoutMs: 30 * 60_000 };

const allowed = /^the model allows the run's events: (?=.*\d acknowledge)(?=.*\d commit)/m;
const cases: readonly (readonly [file: string, title: string, verdict: RegExp])[] = [
  ["tests/long/torture.test.ts", "control: a leader that nobody", /refuses "elect" .* may not be elected/],
  ["regress/test/page-gate.test.ts", "an ex-leader drops its tail", allowed],
  [
    "regress/test/page-gate.test.ts",
    "control: with the page gate off",
    /refuses "page" .* of n1 .* not committed/,
  ],
  ["regress/test/power-cut.test.ts", "with fsync everything", allowed],
  ["regress/test/power-cut.test.ts", "control: without fsync", /refuses "acknowledge" .* has not flushed/],
];

for (const [file, title, expected] of cases) {
  t.test(`${file}, "${title}"`, needed(), async (test) => {
    const dir = await mkdtemp(path.join(tmpdir(), "quorate-trace-"));
    test.teardown(() => rm(dir, { recursive: true, force: true }));
    // PostgreSQL's own user opens the trace.
    await chmod(dir, 0o755);
    const trace = path.join(dir, "trace");
    await run(process.execPath, [file], {
      ...options,
      env: { ...process.env, QUORATE_TRACE: trace, TAP_GREP: title },
    });
    const verdicts = await conform([parseTrace(await readFile(trace, "utf8"))], ["n1", "n2", "n3"]);
    const verdict = verdicts.map(describeConformance).join();
    test.match(verdict, expected, verdict);
  });
}

t.test("the model allows a fresh torture run", needed(), async (test) => {
  const { stdout } = await run(
    process.execPath,
    ["test-tools/torture/bin/torture.ts", "--faults", "10"],
    options,
  );
  test.comment(stdout.split("\n\n")[0]);
  test.match(stdout, allowed);
  test.match(stdout, /^The model allows the recorded steps of 10 faults/m);
});
