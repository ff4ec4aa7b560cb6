// needs: nothing
/** CI covers every invariant and every harm on real servers, and each test says what it needs. */
import { existsSync, globSync, readFileSync } from "node:fs";
import path from "node:path";
import { test } from "tap";
import { checkOf, findChecks, smokeTests } from "../scripts/lib/checks.ts";
import { harms } from "../scripts/lib/harms.ts";
import { repoRoot } from "../scripts/lib/repo.ts";

const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");
const checks = findChecks();
const gate = checks.filter(({ level }) => level !== "slow");
const campaigns = globSync("{tests,lib/*/test}/**/*.campaign.ts", { cwd: repoRoot }).map((file) =>
  checkOf(file),
);
const tests = [...checks.filter(({ name }) => name.endsWith(".ts")), ...campaigns];

/** A larger size of a test sets variables, and then imports the file that has the cases. */
function casesOf(file: string): string {
  const imported = /^await import\("(\.[^"]+)"\);/m.exec(read(file))?.[1];
  return imported === undefined ? file : path.join(path.dirname(file), imported);
}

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
  for (const [harm, files] of Object.entries(harms)) {
    const unfit = files.filter((file) => !inGate.has(file) || !startsServers(file));
    t.same({ hasChecks: files.length > 0, unfit }, { hasChecks: true, unfit: [] }, harm);
  }
  t.notOk(startsServers("lib/consensus/test/lease.test.ts"), "control");
});

test("every bound on time is asserted by a test that runs alone", async (t) => {
  const timed = tests.filter(({ name }) => /^import \{[^}]*\bassertWithin\b/m.test(read(name)));
  const alone = new Set(
    checks.filter((check) => check.isAlone && tests.includes(check)).map(({ name }) => casesOf(name)),
  );
  t.ok(timed.length > 0, "there are some");
  t.same(
    timed.map(({ name }) => name).filter((name) => !alone.has(name)),
    [],
    'each says "// needs: alone", or a slow test that imports it does',
  );
});

test("CI needs only what .ci/run installs, and downloads nothing", async (t) => {
  const built = ["postgres", "other-majors", "earlier-release", "extension-asserts"];
  const installed = (program: string) =>
    new RegExp(`^tools=\\(.*\\b${program}\\b`, "m").test(read(".ci/run"));
  t.same(
    gate
      .filter(
        ({ needs, requires }) => !needs.every((need) => built.includes(need)) || !requires.every(installed),
      )
      .map(({ name }) => name),
    [],
  );
  t.match(read(".ci/run"), /set -- --all\nnpm test -- "\$@" /);
});

test("plain npm test builds one PostgreSQL, and runs its smoke tests", async (t) => {
  const quick = checks.filter(({ level }) => level === "quick");
  t.same([...new Set(quick.flatMap(({ needs }) => needs))], ["postgres"]);
  t.same(
    smokeTests.filter((file) => !quick.some(({ name }) => name === file)),
    [],
  );
});

test("a test that uses another build says so", async (t) => {
  const signs = [
    ["other-majors", /ensurePostgres\(\{ major: 17|TestCluster\.start\([^)]*major: 17/],
    ["earlier-release", /\bensureRelease\(/],
  ] as const;
  for (const [need, sign] of signs) {
    const having = tests.filter(({ needs }) => needs.some((each) => each.startsWith(need)));
    const files = new Set(having.map(({ name }) => casesOf(name)));
    t.same(
      tests.map(({ name }) => casesOf(name)).filter((file) => !files.has(file) && sign.test(read(file))),
      [],
      `// needs: ${need}`,
    );
  }
});

test("every file with cases is run by a test", async (t) => {
  const hasCases = (file: string) =>
    /^import (?!type )[^;]*from "tap";/m.test(read(file)) && /^(await )?(t\.)?test\(/m.test(read(file));
  const run = new Set(tests.flatMap(({ name }) => [name, casesOf(name)]));
  const exclude = ["**/node_modules", "build", "dist", "dist.*"];
  const found = globSync("**/*.ts", { cwd: repoRoot, exclude }).filter(hasCases);
  t.ok(found.includes("tests/gate.test.ts"), "they are found");
  t.same(
    found.filter((file) => !run.has(file)),
    [],
    "its name must end in .test.ts or .slow.test.ts",
  );
  t.same(
    [...run].filter((file) => !existsSync(path.join(repoRoot, file))),
    [],
    "no larger size imports a file that is gone",
  );
});
