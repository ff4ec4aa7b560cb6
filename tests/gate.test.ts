/** CI's gate covers every invariant and every harm on real servers, and stays within its budget. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { test } from "tap";
import { tableOfChecks } from "../scripts/lib/checks.ts";
import { addedSeconds, type Cost, costsPath } from "../scripts/lib/costs.ts";
import { harms } from "../scripts/lib/harms.ts";
import { readTable } from "../scripts/lib/ledger.ts";
import { longSuites } from "../scripts/lib/long-suites.ts";
import { repoRoot } from "../scripts/lib/repo.ts";
import { filesLike } from "../scripts/lib/suites.ts";
import { gateBudgetMinutes, isInGate, releaseSuites, rotationFiles } from "../scripts/lib/tiers.ts";
import { besideOthersVariable } from "../scripts/lib/time-bound.ts";

const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");
const checks = tableOfChecks();
const gate = checks.filter(isInGate);

/** Whether the file, or a helper that it imports, uses one of the laboratory's harnesses for real servers. */
function startsServers(file: string): boolean {
  const files = new Set([file]);
  for (const each of files) {
    for (const [, relative = ""] of read(each).matchAll(/^import (?!type )[^;]*from "(\.[^"]+)";/gm)) {
      const imported = path.join(path.dirname(each), relative);
      if (/^tests\/|\/(test|lib)\//.test(imported) && existsSync(path.join(repoRoot, imported))) {
        files.add(imported);
      }
    }
  }
  const harness =
    /^import (?!type )[^;]*from "(@quorate\/lab\/(servers\/|clusters\/|machines\/|sidecars\/real-)|.*\/build-postgres\.ts)/m;
  return [...files].some((each) => harness.test(read(each)));
}

test("every invariant is in the list of harms", async (t) => {
  const invariants = ["ARCHITECTURE.md", "lib/sharding/README.md"].flatMap((page) =>
    [...read(page).matchAll(/^- \*\*([IS]\d+)\*\*/gm)].map(([, name = ""]) => name),
  );
  t.ok(invariants.includes("I9") && invariants.includes("S7"), "they are found");
  t.same(
    invariants.filter((name) => !(name in harms)),
    [],
  );
});

test("every harm has checks in the gate, and they run real servers", async (t) => {
  const inGate = new Set(gate.map(({ name }) => name));
  const inTurns = new Set(filesLike(rotationFiles));
  for (const [harm, files] of Object.entries(harms)) {
    const unfit = files.filter((file) => !inGate.has(file) || inTurns.has(file) || !startsServers(file));
    t.same({ hasChecks: files.length > 0, unfit }, { hasChecks: true, unfit: [] }, harm);
  }
  t.notOk(startsServers("lib/consensus/test/lease.test.ts"), "control");
});

test("a bound on time that isn't asserted beside other checks is asserted alone", async (t) => {
  const relieved = checks.filter(({ env }) => env?.[besideOthersVariable] !== undefined);
  t.ok(relieved.length > 0, "there are some");
  for (const { name } of relieved) {
    const twin = checks.find((check) => check.name === `${name}@timed`);
    t.same(
      [twin?.isAlone, twin?.tier, twin?.env?.[besideOthersVariable]],
      [true, "rotation", undefined],
      name,
    );
  }
});

test("the gate needs no tool that a machine may lack, and downloads nothing", async (t) => {
  const unfit = gate.filter(
    ({ requires, suites, isLong }) =>
      requires.length > 0 || (isLong && suites.some((name) => releaseSuites.includes(name))),
  );
  t.same(
    unfit.map(({ name }) => name),
    [],
  );
  t.same(
    releaseSuites.filter((name) => !longSuites.some((suite) => suite.name === name)),
    [],
    "the tier release names no suite that is gone",
  );
});

test("the committed costs of the tiers quick and gate are within their budget", async (t) => {
  const costs = readTable<Cost>(path.join(repoRoot, costsPath));
  const minutes = gate.reduce((sum, check) => sum + addedSeconds(check, costs), 0) / 60;
  t.ok(
    minutes <= gateBudgetMinutes,
    `${minutes.toFixed(1)} of ${gateBudgetMinutes} minutes on two cores; npm test -- --list --tier quick,gate has the costs`,
  );
});
