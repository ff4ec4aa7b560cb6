import { test } from "tap";
import { chooseWorkflow, type Workflow } from "../src/workflows/records.ts";
import { adviceOf, describeWorkflow, obstacleOf } from "../src/workflows/view.ts";

const workflow = (name: string, state: Workflow["state"], more: Partial<Workflow> = {}): Workflow =>
  ({ name, kind: "import", state, compared: "equal", problem: null, ...more }) as Workflow;

test("which workflow a command without a name means", async (t) => {
  const ended = [workflow("a", "complete"), workflow("b", "cancelled")];
  const one = [...ended, workflow("c", "following")];
  t.equal(chooseWorkflow(one, undefined).name, "c");
  t.equal(chooseWorkflow(one, "a").name, "a");
  t.throws(() => chooseWorkflow([...one, workflow("d", "copying")], undefined), {
    message: /^several workflows are under way: name one of c, d$/,
  });
  t.throws(() => chooseWorkflow(ended, undefined), { message: "no workflow is under way: name one of a, b" });
  t.throws(() => chooseWorkflow(one, "x"), { message: 'there is no workflow "x": name one of a, b, c' });
});

test("an import that can't end names --force", async (t) => {
  const problem = "can't connect to old:5432/shop";
  t.match(adviceOf(workflow("a", "completing", { problem })), [/"quorate workflow complete a --force"/]);
  t.match(adviceOf(workflow("a", "cancelling", { problem })), [/"quorate workflow cancel a --force"/]);
  t.match(adviceOf(workflow("a", "following", { problem })), [/"quorate workflow switch a --force"/]);
  t.same(adviceOf(workflow("a", "completing")), []);
  t.same(adviceOf(workflow("a", "switched", { problem })), []);
  t.same(adviceOf(workflow("a", "completing", { problem, kind: "move" })), []);
});

const shown = (state: Workflow["state"], more: Partial<Workflow>): string =>
  describeWorkflow(workflow("a", state, { comparison: null, pause_ms: null, notes: [], ...more })).join("\n");

test("a throttle is shown only while there is something to copy", async (t) => {
  const throttled = { most_bytes_per_second: 20 * 2 ** 20 };
  t.match(shown("preparing", throttled), /throttle +copies at most 20\.0 MB/);
  t.match(shown("copying", throttled), /throttle/);
  t.match(shown("copying", { spares_sources: true }), /throttle +auto/);
  t.notMatch(shown("switched", throttled), /throttle/);
});

test("a copy that began again says when and why", async (t) => {
  const copied_again = { at: "2026-12-26T19:34:37.123Z", why: "the slot is gone" };
  t.match(shown("copying", { copied_again }), /copy +began again at 2026-12-26 19:34 UTC: the slot is gone/);
  t.notMatch(shown("copying", { copied_again: null }), /again/);
});

test("what a dry run of a switch objects to", async (t) => {
  const found = (more: Partial<Workflow>, uncompared = false) =>
    obstacleOf(workflow("a", "following", more), uncompared);
  t.equal(found({}), undefined);
  t.equal(found({ problem: "the slot is gone" }), "the slot is gone");
  t.match(found({ compared: "different" }), /differences/);
  t.equal(found({ compared: "different" }, true), undefined);
  t.match(found({ comparison: { tables: 1, rows: 1, differences: [], obstacle: "t is new" } }), /t is new/);
  const flagged = (obstacle: string) =>
    found({ comparison: { tables: 1, rows: 1, differences: [], obstacle } }, true);
  t.match(flagged("t is new"), /t is new/);
  t.equal(flagged("t is unlogged. Truncate them, or add --uncompared"), undefined);
});
