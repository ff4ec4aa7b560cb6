/** What earlier releases offered to programs is still there, as far as files show it. Additions pass. */
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { run, runningRelease } from "@quorate/common";
import { lastRelease, release02, releases } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { Classes } from "./interfaces/classes.ts";
import { Packages } from "./interfaces/exports.ts";
import { staticSurface } from "./interfaces/static.ts";
import { fixturesOf, readFixtures } from "./interfaces/stored.ts";
import { missingFrom, readSnapshot, type Surface } from "./interfaces/surface.ts";

const snapshots = new Map(releases.map(({ commit }) => [commit, readSnapshot(commit, "static")]));
const specifiersOf = (surface: Surface): string[] =>
  [...surface.keys()].flatMap((subject) => /^export (.*)/.exec(subject)?.[1] ?? []);
const specifiers = [...new Set([...snapshots.values()].flatMap(specifiersOf))];

test("nothing has disappeared", async (t) => {
  const present = await staticSurface(repoRoot, specifiers);
  for (const [commit, released] of snapshots) {
    t.same(missingFrom(present, released), [], `of ${commit}; docs/compatibility.md says how to keep a name`);
  }
});

/** Modules that the next release will publish on purpose. */
const newlyPublished: readonly string[] = [];

const unintended = (packages: Packages): string[] =>
  packages.published().filter((each) => !specifiers.includes(each) && !newlyPublished.includes(each));

test("no module is published by accident", async (t) => {
  const packages = new Packages(repoRoot);
  t.same(packages.patterns(), [], "a package lists each module that it exports");
  t.same(unintended(packages), [], 'export a new module as "./internal/NAME.ts" (docs/compatibility.md)');
  t.same(
    packages.specifiers().filter((each) => packages.resolve(each) === undefined),
    [],
    "each entry leads to a file",
  );
  t.same(
    newlyPublished.filter((each) => specifiers.includes(each) || packages.resolve(each) === undefined),
    [],
    "what is to be published exists, and is in no snapshot yet",
  );
  t.strictSame(
    JSON.parse(readFileSync(path.join(repoRoot, "package.json"), "utf8")).exports,
    { "./package.json": "./package.json", "./dist/*": "./dist/*", "./*": "./dist/exports/*.js" },
    "the npm package's names are the files of dist/exports/, which are made from these lists",
  );
});

test("control: a pattern and a new export are found, and an internal module is not", async (t) => {
  const exports = {
    "./codec.ts": "./src/new.ts",
    "./added.ts": "./src/new.ts",
    "./internal/new.ts": "./src/new.ts",
    "./all/*": "./src/*",
  };
  const root = t.testdir({
    "package.json": JSON.stringify({ workspaces: ["wire"] }),
    wire: { "package.json": JSON.stringify({ name: "@quorate/wire", exports }), src: { "new.ts": "" } },
  });
  const packages = new Packages(root);
  t.same(packages.patterns(), ["@quorate/wire/all/*"]);
  t.same(unintended(packages), ["@quorate/wire/added.ts", "@quorate/wire/all/new.ts"]);
});

test("control: the members of a class are found through a new name and in its parent", async (t) => {
  const root = t.testdir({
    "package.json": JSON.stringify({ workspaces: ["wire"] }),
    wire: {
      "package.json": JSON.stringify({ name: "@quorate/wire", exports: { "./old.ts": "./old.ts" } }),
      "old.ts": 'export { Link as Line } from "./link.ts";\n',
      "link.ts": [
        "class Base {\n  static make(): void {}\n  readonly id = 1;\n}",
        "export class Link extends Base {\n  #own = 1;\n  get peer(): string {\n    run();\n  }\n  async has<T>(): T {}\n}\n",
      ].join("\n"),
    },
  });
  const packages = new Packages(root);
  t.same(
    [...new Classes(packages).surface(packages.surface())],
    [["class @quorate/wire/old.ts Line", ["peer", "has", "static make", "id"]]],
  );
});

test("this tree has a version of its own, in every package", async (t) => {
  const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");
  const lock = JSON.parse(read("package-lock.json")).packages;
  t.ok(
    runningRelease.localeCompare(lastRelease.version, "en", { numeric: true }) > 0,
    `${runningRelease} comes after ${lastRelease.version}`,
  );
  for (const directory of ["", ...lock[""].workspaces]) {
    const { version } = JSON.parse(read(path.join(directory, "package.json")));
    t.same([version, lock[directory].version], [runningRelease, runningRelease], `${directory}/package.json`);
  }
  t.match(
    read("deploy/kubernetes/chart/Chart.yaml"),
    `version: ${runningRelease}\nappVersion: ${runningRelease}\n`,
  );
});

test("Node finds each released module, and the forwarders load", async (t) => {
  const packages = new Packages(repoRoot);
  const fileOf = (specifier: string): string => fileURLToPath(import.meta.resolve(specifier));
  t.same(
    specifiers.filter((each) => !existsSync(fileOf(each)) || fileOf(each) !== packages.resolve(each)),
    [],
  );
  // A main file runs when it is imported.
  const isForwarder = (file: string): boolean => /\/src\/compat\/(?!.*main\.ts$)|\/index\.ts$/.test(file);
  for (const specifier of specifiers.filter((each) => isForwarder(fileOf(each)))) {
    const module = await import(specifier);
    const values = packages.namesIn(fileOf(specifier)).filter((name) => !name.startsWith("type "));
    t.same(
      values.filter((name) => module[name] === undefined),
      [],
      specifier,
    );
  }
});

// The files of earlier releases are in sidecar/test/fixtures/ and cli/test/fixtures/.
for (const { commit } of releases.slice(releases.indexOf(release02))) {
  test(`the files that ${commit} has stored keep their meaning`, async (t) => {
    // A short path, because the node's sockets would lie below it.
    const dir = mkdtempSync(path.join(tmpdir(), "qf-"));
    t.teardown(() => rmSync(dir, { recursive: true }));
    cpSync(fixturesOf(commit), dir, { recursive: true });
    const { events, leases, ...read } = await readFixtures(dir);
    const nodes = [{ id: "n1" }, { id: "n2" }];
    t.has(read, {
      cluster: { joined: true, nodes },
      config: { node: { id: "n1" }, backup: { repository: { type: "posix" } } },
      gateway: { home: "n1", sidecars: [{}, {}] },
      stored: { admitted: true, following: { leader: "n2" } },
      record: {
        value: { nodes, settings: { work_mem: "9MB" }, jobs: [{ name: "cluster set", state: "done" }] },
      },
      ruleset: {
        ok: true,
        ruleset: { cohort: [{ id: "n1", incarnation: read.stored.incarnation }, { id: "n2" }] },
      },
    });
    t.equal(
      read.stored.promise?.term ?? 0,
      read.stored.following?.term,
      "the promise is that of the switchover",
    );
    t.ok(leases?.length, "the gateways keep their leases");
    t.notOk(events.includes(undefined), "every event can be read");
    t.has(
      events.findLast((event) => event?.row === "switchover"),
      { outcome: "n2 leads" },
    );
  });
}

test("each release's launcher starts this one", async (t) => {
  for (const launcher of new Set(releases.map((release) => release.launcher))) {
    const { stdout } = await run(path.join(repoRoot, launcher), ["--version"], { timeoutMs: 120_000 });
    t.equal(stdout.trim(), runningRelease, launcher);
  }
});

test("control: a missing subject or name is found, and an addition is not", async (t) => {
  const released: Surface = new Map([
    ["command a", ["--x", "--y="]],
    ["command b", []],
  ]);
  const present: Surface = new Map([
    ["command a", ["--x", "--y", "--z"]],
    ["command c", []],
  ]);
  t.same(missingFrom(present, released), ["command a: --y=", "command b"]);
});
