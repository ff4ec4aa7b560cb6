/** Released SQL scripts never change, and the next version has a place for every change (sql/README.md). */
import { appendFileSync, cpSync, globSync, rmSync } from "node:fs";
import path from "node:path";
import { lastRelease } from "@quorate/lab/machines/releases.ts";
import { type Test, test } from "tap";
import { repoRoot } from "../lib/repo.ts";
import {
  beginSqlVersion,
  changedSqlScripts,
  currentSqlVersion,
  freezeSqlVersion,
  releasedSqlVersions,
} from "../lib/sql-releases.ts";

/** A copy of the scripts, as they would be right after a release. */
function releasedCopy(t: Test): string {
  const root = t.testdir();
  for (const file of globSync(["sql", "extension/*.control"], { cwd: repoRoot })) {
    cpSync(path.join(repoRoot, file), path.join(root, file), { recursive: true });
  }
  freezeSqlVersion(root);
  return root;
}

const edit = (root: string, file: string): void => appendFileSync(path.join(root, file), "SELECT 1;\n");

test("no released script has changed", async (t) => {
  t.same(changedSqlScripts(repoRoot), [], 'for a change, begin a version: "npm run sql-version begin"');
  t.ok(releasedSqlVersions(repoRoot).includes(lastRelease.sqlVersion), "the last release's are frozen");
});

test("control: a change of any kind of script is found, and freezing again doesn't hide it", async (t) => {
  const root = releasedCopy(t);
  edit(root, "sql/quorate--1.0.sql");
  edit(root, "sql/updates/prologue.sql");
  edit(root, "sql/updates/suspend-facts.sql");
  edit(root, "sql/quorate_sharding/20-map.sql");
  rmSync(path.join(root, "sql/updates/quorate--1.0--1.1.sql"));
  freezeSqlVersion(root);
  t.same([...new Set(changedSqlScripts(root))].sort(), [
    "sql/quorate--1.0.sql",
    "sql/quorate_sharding/",
    "sql/updates/prologue.sql",
    "sql/updates/quorate--1.0--1.1.sql",
    "sql/updates/suspend-facts.sql",
  ]);
});

test("a new version may change the topic files and its own updates, until it is frozen", async (t) => {
  const root = releasedCopy(t);
  const from = currentSqlVersion(root);
  const [script = "", ...others] = beginSqlVersion(root);
  const to = currentSqlVersion(root);
  t.not(to, from);
  t.equal(script, `sql/updates/quorate--${from}--${to}.sql`);
  t.equal(others.length, 3);
  t.throws(() => beginSqlVersion(root), /has not been released, so add your change to/);
  const change = (): string[] => {
    edit(root, "sql/quorate/10-status.sql");
    edit(root, script);
    return changedSqlScripts(root);
  };
  t.same(change(), []);
  freezeSqlVersion(root);
  t.same(change(), ["sql/quorate/", script]);
});
