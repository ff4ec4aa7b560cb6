/** What the arguments of `npm test` choose from the real table of checks. */
import { test } from "tap";
import { changedTests } from "../lib/change.ts";
import { type Check, tableOfChecks, textHash } from "../lib/checks.ts";
import { addedSeconds } from "../lib/costs.ts";
import { features, featuresOf } from "../lib/features.ts";
import { type Project, planTests, programOf } from "../lib/test-plan.ts";
import { changedTestsSeconds } from "../lib/tiers.ts";

const checks = tableOfChecks();
const project: Project = {
  checks,
  costs: {},
  hasCandidate: false,
  results: () => ({ ledger: {}, isCurrent: () => false }),
  change: () => ({ base: "base", files: ["tests/cli.test.ts"] }),
  hasFile: (file) => ["README.md", "lib/common/test", "tests/unlisted.ts"].includes(file),
};

function chosen(...argv: string[]): Check[] {
  const plan = planTests(argv, project);
  return plan.kind === "run" ? plan.stages.flatMap((stage) => stage.checks) : [];
}

test("what npm test builds first", async (t) => {
  const needs = (...argv: string[]) => [...new Set(chosen(...argv).flatMap((check) => check.needs))].sort();
  t.same(needs(), ["addon", "pgbackrest", "postgres"], "one major version");
  t.ok(needs("--all").includes("other-majors"));
  t.ok(needs("./tests/in-place.test.ts").includes("other-majors"), "for a single file, too");
  t.same(needs("--suite", "lint"), []);
});

test("flags choose tiers, and suites choose their files at their size", async (t) => {
  const tiersOf = (...argv: string[]) => [...new Set(chosen(...argv).map(({ tier }) => tier))].sort().join();
  t.equal(tiersOf(), "quick");
  t.equal(tiersOf("--all"), "gate,quick,rotation");
  t.equal(tiersOf("--long"), "gate,rotation");
  t.equal(tiersOf("--everything"), "gate,quick,release,rotation");
  t.ok(chosen("--only", "tap").every(({ file, tier }) => file !== undefined && tier === "quick"));
  t.match(chosen("tests/upgrade.test.ts"), [{ name: "tests/upgrade.test.ts", isAlone: true }]);
  t.match(chosen("--suite", "machines"), {
    length: 1,
    0: { name: "tests/machines.test.ts@machines", env: { QUORATE_EVERY_STEP: "1" } },
  });
  t.match(programOf(["--suite", "sim", "--seeds", "3"]), [/sim\.ts$/, "--seeds", "3"]);
  t.throws(() => chosen("--suite", "lnit"), /no suite "lnit"/);
  for (const name of ["tests/nope.test.ts", "README.md", "lib/common/test", "tests/backup.test.ts@nope"]) {
    t.throws(() => chosen(name), /no check or test file/, name);
  }
  t.match(chosen("tests/unlisted.ts"), [{ file: "tests/unlisted.ts" }], "control: a script that exists runs");
  t.throws(() => chosen("--any-tree"), /goes with --everything/);
  t.throws(() => chosen("--suite", "lint", "--tier", "gate"), /no check matches/);
});

test("a check knows the harms that it tries", async (t) => {
  t.same(chosen("regress/test/power-cut.test.ts")[0]?.harms, ["all nodes lose their power"]);
  t.same(chosen("regress/test/control.test.ts")[0]?.harms, []);
});

test("a cluster test enters the gate after ten runs, and a debt of them removes none from it", async (t) => {
  const standing = (name: string, admitted: Record<string, string>) => {
    const { tier, owesTenRuns = false } = tableOfChecks(admitted).find((check) => check.name === name) ?? {};
    return [tier, owesTenRuns];
  };
  const name = "tests/start.test.ts";
  t.same(standing(name, {}), ["rotation", true], "new");
  t.same(standing(name, { [name]: textHash(name) }), ["gate", false], "admitted");
  t.same(standing(name, { [name]: "another text" }), ["gate", true], "changed");
  t.same(standing("tests/backup.test.ts", {}), ["gate", true], "a harm's check");
  t.same(standing("regress/test/control.test.ts", {}), ["gate", false], "no cluster test");
});

test("even if every test changes, CI adds no build, no requirement and no more than its budget", async (t) => {
  const table = tableOfChecks({});
  const files = table.flatMap(({ file }) => file ?? []);
  const { taken, leftOut } = changedTests(table, files, {});
  const built = chosen("--tier", "quick,gate").flatMap(({ needs }) => needs);
  t.ok(taken.reduce((sum, check) => sum + addedSeconds(check, {}), 0) <= changedTestsSeconds);
  t.ok(
    taken.every(
      ({ needs, requires }) => requires.length === 0 && needs.every((need) => built.includes(need)),
    ),
  );
  t.ok(taken[0]?.owesTenRuns, "a test that waits for the gate comes before cheaper ones");
  t.equal(
    taken.length + leftOut.length,
    table.filter(({ tier, file }) => file !== undefined && tier !== "quick" && tier !== "gate").length,
    "every other one is named",
  );
  t.same(changedTests(table.toReversed(), files, {}).taken, taken, "the order of the files doesn't matter");
});

test("CI adds only one size of a changed file", async (t) => {
  const free = Object.fromEntries(checks.map(({ name }) => [name, [0, 0] as const]));
  t.match(changedTests(checks, ["tests/shards/move.ts"], free), {
    taken: { length: 1, 0: { name: "tests/shards/move.ts" } },
    leftOut: [/move.ts@full-load: another size of it runs/],
  });
});

test("paths have features, and every feature has checks", async (t) => {
  t.same(featuresOf("lib/backup/src/restore.ts"), ["backups"]);
  t.same(featuresOf("gateway/src/shards/run.ts"), ["gateway", "shards"]);
  t.same(featuresOf("lib/consensus/src/lease.ts"), ["core"]);
  t.same(featuresOf("docs/backup.md"), ["manual"]);
  const reached = features.map((name) => chosen("--everything", "--feature", name));
  t.ok(reached.every(({ length }) => length > 0));
  t.equal(new Set(reached.flat()).size, chosen("--everything").length, "and every check has a feature");
});

test("the feature upgrades starts this release on the data of 0.2, which CI never builds", async (t) => {
  const onOldData = chosen("--feature", "upgrades").filter(({ needs }) => needs.includes("release-0.2"));
  t.match(onOldData, [
    { file: "tests/upgrade-programs.test.ts", tier: "rotation", env: { QUORATE_ONLY_RELEASE: "0.2.0" } },
  ]);
  const free = Object.fromEntries(checks.map(({ name }) => [name, [0, 0] as const]));
  const { taken } = changedTests(checks, ["tests/upgrade-programs.test.ts"], free);
  t.same(
    [...chosen("--all"), ...taken]
      .flatMap(({ needs }) => needs)
      .filter((need) => need === "release-0.2" || need === "earlier-releases"),
    [],
  );
});
