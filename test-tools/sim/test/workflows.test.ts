/** Workflows under writes, deaths and runners that were replaced. QUORATE_SEEDS says how many. */
import t from "tap";
import { type WorkflowBug, workflowBugs } from "../src/workflows/sides.ts";
import { runWorkflow } from "../src/workflows/workflow-run.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 1_000);

function firstViolation(bug: WorkflowBug | undefined, count: number) {
  const seen = { complete: 0, cancelled: 0, switches: 0 };
  for (let seed = 1; seed <= count; seed++) {
    const { violation, state, switches } = runWorkflow(seed, bug);
    if (violation !== undefined) {
      return { ...seen, found: `seed ${seed}: ${violation}` };
    }
    seen[state === "complete" ? "complete" : "cancelled"]++;
    seen.switches += switches;
  }
  return { ...seen, found: undefined };
}

t.test("the serving side has each write exactly once, and every workflow ends", async (test) => {
  const { found, ...seen } = firstViolation(undefined, seeds);
  test.equal(found, undefined);
  test.ok(Math.min(...Object.values(seen)) > seeds / 10, JSON.stringify(seen));
});

t.test("a runner that a replaced one has overtaken begins a new turn", async (test) => {
  test.equal(runWorkflow(4285).violation, undefined);
});

t.test("each seeded bug is found", async (test) => {
  for (const bug of workflowBugs) {
    const { found } = firstViolation(bug, 5_000);
    test.ok(found, `${bug}: ${found}`);
  }
});
