// needs: time
/** Two regions in random worlds. `npx node test-tools/sim/bin/regions.ts` runs more, and with `--bugs` the seeded bugs. */
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import t from "tap";
import { applyEdits } from "../src/mutation.ts";
import { regionBugs, stuckBugs, stuckSeeds } from "../src/regions/bugs.ts";
import { runRegions } from "../src/regions/region-world.ts";
import { runStuck } from "../src/regions/stuck-world.ts";

const failedOnce = [230, 626, 2057];

t.test("switches, disasters and promotions keep the invariants, and all nodes come back", async (test) => {
  const results = [...Array.from({ length: 70 }, (_, at) => at + 1), ...failedOnce].map((seed) =>
    runRegions(seed),
  );
  test.same(
    results.flatMap(({ seed, story, failure }) =>
      failure === null ? [] : `seed ${seed} (${story}): ${failure.message}`,
    ),
    [],
  );
  const count = (is: (result: (typeof results)[number]) => boolean): number => results.filter(is).length;
  test.equal(
    count(({ story, isInEra }) => story === "switch" && isInEra),
    0,
    "no era begins by itself",
  );
  test.ok(count(({ isInEra, lostWrites }) => isInEra && lostWrites === 0) > 5, "promotions without a loss");
  test.ok(count(({ lostWrites, putAside }) => lostWrites > 0 && putAside > 0) > 5, "and with one");
  test.ok(count(({ proposals }) => proposals > 1) > 5, "several proposals");
});

t.test("servers that refuse sessions or each other get a leader, and lose no write", async (test) => {
  const results = Array.from({ length: 40 }, (_, at) => runStuck(stuckSeeds + at));
  test.same(
    results.flatMap(({ seed, failure }) => (failure === null ? [] : `seed ${seed}: ${failure.message}`)),
    [],
  );
  const inEra = results.filter(({ isInEra }) => isInEra).map(({ story }) => story);
  test.notOk(inEra.includes("servers refuse sessions"), "without an operator, if only sessions are refused");
  test.ok(inEra.length > 15, "and else mostly by a recovery");
  for (const { name } of stuckBugs) {
    const program = fileURLToPath(new URL("../bin/regions.ts", import.meta.url));
    const { stdout } = spawnSync(process.execPath, [program, "--bug", name, "--seeds", "200"], {
      encoding: "utf8",
    });
    test.match(stdout, /^FAILED seed \d+ \(.*\): (I8: no leader while|R1)/, name);
  }
});

t.test("every seeded bug still fits the sources", async (test) => {
  for (const bug of regionBugs) {
    const file = new URL(`../../../${bug.edits[0]?.file}`, import.meta.url);
    const source = readFileSync(file, "utf8");
    test.not(applyEdits(bug, file.pathname, source), source, bug.name);
  }
});
