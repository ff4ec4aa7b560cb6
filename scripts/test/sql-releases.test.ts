/** Released SQL scripts never change, and the next version has a place for every change (sql/README.md). */
import { appendFileSync, cpSync, globSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import { lastRelease } from "@quorate/lab/machines/releases.ts";
import { type Test, test } from "tap";
import { repoRoot } from "../lib/repo.ts";
import { changedFunctions, outdatedUpdates, writeUpdates } from "../lib/sql-functions.ts";
import {
  beginSqlVersion,
  changedSqlScripts,
  currentSqlVersion,
  extensionNames,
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
  t.equal(sqlVersion, currentSqlVersion(repoRoot), "raise sqlVersion in lib/common/src/upgrade-window.ts");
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

test("the update scripts have every function of the topic files", async (t) => {
  t.same([...(await outdatedUpdates(repoRoot)).keys()], [], 'run "npm run sql-version update"');
  const root = releasedCopy(t);
  const copied = await Promise.all(extensionNames(root).map((name) => changedFunctions(root, name)));
  // Version 1.1 has changed these two by ALTER FUNCTION, so the next update copies them once, which does no harm.
  t.same(
    copied.flat().filter((text) => !/^[A-Z ]+ quorate\.plan_(alter|materialized)\(/.test(text)),
    [],
    "right after a release there is nothing to copy",
  );
});

test("a new or changed function reaches the update script, between the hand-written parts", async (t) => {
  const root = releasedCopy(t);
  const topic = path.join(root, "sql/quorate/50-trial.sql");
  const number = "FUNCTION quorate.trial(a int) RETURNS int RETURN 1;\n";
  const text = "FUNCTION quorate.trial(a text) RETURNS text LANGUAGE sql AS $$ SELECT 'é;' $$;\n";
  const define = (...functions: string[]): void =>
    writeFileSync(topic, functions.map((each) => `-- A comment; with ü.\nCREATE ${each}`).join("\n"));
  const replaced = (...functions: string[]): string =>
    functions.map((each) => `CREATE OR REPLACE ${each}`).join("");
  const statementsOf = (script: string): string =>
    readFileSync(path.join(root, script), "utf8").replace(/^(--.*)?\n/gm, "");

  const [first = ""] = beginSqlVersion(root);
  await writeUpdates(root);
  t.equal(statementsOf(first), "");
  define(number, text);
  t.same([...(await outdatedUpdates(root)).keys()], [path.join(root, first)], "the omission is found");
  t.same(await writeUpdates(root), [first]);
  t.equal(statementsOf(first), replaced(number, text), "new functions are copied");
  t.same(await writeUpdates(root), [], "a second run changes nothing");

  freezeSqlVersion(root);
  const [second = ""] = beginSqlVersion(root);
  appendFileSync(path.join(root, second), "SELECT 0;\n");
  await writeUpdates(root);
  edit(root, second);
  const changed = number.replace("RETURN 1", "RETURN 2");
  define(changed, text);
  t.same(await writeUpdates(root), [second]);
  t.equal(
    statementsOf(second),
    `SELECT 0;\n${replaced(changed)}SELECT 1;\n`,
    "only the changed overload is copied",
  );

  define(number, text);
  await writeUpdates(root);
  t.equal(statementsOf(second), "SELECT 0;\nSELECT 1;\n", "a change that was taken back is removed");

  define(changed, text);
  appendFileSync(path.join(root, second), replaced(changed));
  t.same(await writeUpdates(root), [], "a copy by hand isn't repeated");
  t.same(changedSqlScripts(root), []);
});

test("a copied function keeps what a later ALTER FUNCTION gives it", async (t) => {
  const root = releasedCopy(t);
  const topic = path.join(root, "sql/quorate/50-trial.sql");
  const copied = (): Promise<string[]> => changedFunctions(root, "quorate");
  const create = (signature: string, result: number): string =>
    `CREATE OR REPLACE FUNCTION quorate.${signature} RETURNS int RETURN ${result};\n`;
  const byName = "ALTER FUNCTION quorate.single SET work_mem = '1MB';\n";
  const byTypes = "ALTER FUNCTION quorate.trial(integer) SECURITY DEFINER;\n";
  const define = (result: number, later: string): string[] => {
    const all = ["single(a int)", "trial(a int)", "trial(a int[])"].map((each) => create(each, result));
    writeFileSync(topic, `${all.join("")}-- A comment.\n${later}`);
    return all;
  };
  beginSqlVersion(root);
  define(1, byName + byTypes);
  await writeUpdates(root);
  freezeSqlVersion(root);
  beginSqlVersion(root);
  t.same(await copied(), []);

  const [single = "", number = "", array = ""] = define(2, byName + byTypes);
  t.same(await copied(), [single + byName, number + byTypes, array]);
  define(1, byTypes);
  t.same(await copied(), [create("single(a int)", 1)], "a function is reset when its ALTER is removed");
});
