/** What earlier releases offered to programs is still there, as far as files show it. Additions pass. */
import { existsSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { run, runningRelease } from "@quorate/common";
import { releases } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { Packages } from "./interfaces/exports.ts";
import { staticSurface } from "./interfaces/static.ts";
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

test("each release's launcher starts this one", async (t) => {
  for (const { launcher } of releases) {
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
