// needs: time
/** The smallest configuration of each model, and what ties the models to the code. check.slow.test.ts explores all. */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { mutations } from "@quorate/sim/mutations.ts";
import t from "tap";
import { protocol, withoutTwin } from "../protocol-checks.ts";
import { shardCommit } from "../shard-commit-checks.ts";
import { explore, readOutcome, seededBugsOf } from "../spin.ts";

const root = path.resolve(import.meta.dirname, "../../..");

for (const { model, macros, bug, invariant } of [
  { ...protocol, macros: protocol.configurations["three nodes"], bug: "tail-by-lsn", invariant: "I2" },
  {
    ...shardCommit,
    macros: shardCommit.configurations["one transaction"],
    bug: "stamp-ignores-bounds",
    invariant: "S4",
  },
]) {
  t.test(`${model} keeps its invariants, and a seeded bug breaks one`, async (t) => {
    const { violated, states } = await explore({ model, macros });
    t.equal(violated, null);
    t.ok(states > 10_000, `${states} states`);
    t.has(await explore({ model, macros, bug }), { violated: invariant });
  });
}

t.test("every seeded bug is checked, and the code that a model names exists", async (t) => {
  for (const { model, bugs } of [protocol, shardCommit]) {
    t.same((await seededBugsOf(model)).sort(), Object.keys(bugs).sort(), model);
    const named =
      readFileSync(path.join(root, "test-tools/models", model), "utf8").match(
        /\b(lib|extension|sidecar)\/[\w/*.-]+\.(ts|c|patch)\b/g,
      ) ?? [];
    t.ok(named.length > 3);
    t.same(
      named.filter((file) => globSync(file, { cwd: root }).length === 0),
      [],
    );
  }
});

t.test("each seeded bug of the simulator has a twin, or a reason why not", async (t) => {
  t.same(
    [...Object.keys(protocol.bugs), ...Object.values(withoutTwin).flat()].sort(),
    mutations.map(({ name }) => name).sort(),
  );
});

t.test("a search that was cut short proves nothing", async (t) => {
  const summary = "State-vector 100 byte, depth reached 31, errors: 0\n    90833 states, stored\n";
  t.same(readOutcome(summary), { states: 90_833, violated: null });
  for (const warning of ["Warning: Search not completed", "error: max search depth too small"]) {
    t.throws(() => readOutcome(`${warning}\n${summary}`), /has not explored every state/);
  }
  t.throws(() => readOutcome(""), /has not explored every state/);
});
