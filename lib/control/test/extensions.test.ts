import { withBundles } from "@quorate/config/bundles/list.ts";
import t from "tap";
import { mergeAnswers } from "../src/extensions/list.ts";
import { judgeSuccessors } from "../src/extensions/next-major.ts";
import { rebuildWarnings } from "../src/extensions/rebuilds.ts";
import { commandsToAdd } from "../src/extensions/sources.ts";
import { unfinishedChanges } from "../src/extensions/unfinished.ts";
import {
  librariesToKeep,
  obstaclesTo,
  outdatedIn,
  type Use,
  usesBySettings,
} from "../src/extensions/uses.ts";

const files = (version: string, ...updatesFrom: string[]) => ({
  extensions: [{ name: "vector", version }],
  modules: ["vector"],
  updatesFrom: { vector: [version, ...updatesFrom] },
});
const created = (name: string, version: string): Use => ({
  kind: "extension",
  database: "app",
  name,
  version,
});

t.test("a bundle is removed only if nothing uses it", async (test) => {
  const obstacles = (...uses: Use[]): string[] => obstaclesTo(files("1"), undefined, uses);
  test.same(obstacles(created("citext", "1"), ...usesBySettings({ shared_preload_libraries: "other" })), []);
  test.match(obstacles(created("vector", "1")), [/app has the extension vector/]);
  test.match(obstacles({ kind: "library", name: "$libdir/vector.so", by: "the function f" }), [
    /the function f/,
  ]);
  test.match(obstacles(...usesBySettings({ session_preload_libraries: 'a, "vector"' })), [/session_preload/]);
  test.match(obstacles({ kind: "closed", database: "old" }), [/old accepts no connections/]);
});

t.test("a bundle is replaced only if every database can follow", async (test) => {
  const uses = [created("vector", "1"), created("citext", "1")];
  test.same(obstaclesTo(files("1"), files("2", "1"), uses), []);
  test.same(obstaclesTo(files("1"), files("1"), uses), [], "another build of the same version");
  test.match(obstaclesTo(files("1"), files("0.5"), uses), [/no script that updates it to 0.5/]);
  test.match(obstaclesTo(files("1"), { ...files("2"), extensions: [] }, uses), [/DROP EXTENSION/]);
  test.same(outdatedIn(uses, files("2")), [{ ...uses[0], to: "2" }]);
  test.same(outdatedIn(uses, files("1")), []);
});

t.test("a library stays while a database has the version that needs it", async (test) => {
  const old = {
    ...files("2.1"),
    modules: ["vector", "vector-1.9", "vector-2.1", "vector-tsl-2.1", "helper2"],
  };
  const kept = (...uses: Use[]): string[] => librariesToKeep(old, files("2.2"), uses);
  test.same(kept(created("vector", "2.1"), created("citext", "1.9")), ["vector-2.1", "vector-tsl-2.1"]);
  const libraries = ["$libdir/vector", "$libdir/helper2"];
  test.same(kept({ kind: "extension", database: "app", name: "vector", version: "2", libraries }), [
    "helper2",
  ]);
  test.same(kept(created("vector", "2.2")), []);
});

t.test("the list names every node that may lack a bundle", async (test) => {
  const listed = { name: "pgvector", major: 18, sha256: "a".repeat(64) };
  const [merged] = mergeAnswers([
    { label: "n1", answer: { bundles: [listed] } },
    { label: "n2", answer: { bundles: [{ ...listed, problem: "it is missing" }] } },
    { label: "n3", answer: { bundles: [] } },
    { label: "n4", answer: "silent" },
  ]);
  test.same(Object.keys(merged?.problems ?? {}), ["n2", "n3", "n4"]);
});

t.test("an unfinished change names the command that finishes it", async (test) => {
  const list = (name: string, digit = "a") =>
    withBundles({}, [{ name, major: 18, sha256: digit.repeat(64) }]);
  for (const [previousSettings, settings, expected] of [
    [{}, list("pgaudit"), /^Adding .* "quorate extension add pgaudit"\.$/],
    [{}, list("own"), /^Adding the extension own .* "quorate extension add" and the same arguments\.$/],
    [list("pgaudit"), list("pgaudit", "b"), /^Updating .* "quorate extension update" and the same source\.$/],
    [list("own"), {}, /^Removing .* "quorate extension remove own"\.$/],
    [list("own"), { ...list("own"), work_mem: "8MB" }, /^$/],
    [null, list("own"), /^$/],
  ] as const) {
    test.match(unfinishedChanges({ settings, previousSettings }).join("\n"), expected);
  }
});

t.test("an import offers one command for each bundle that its source needs", async (test) => {
  test.same(commandsToAdd(["vector", "postgis", "postgis_topology", "odd\nname"]), [
    "quorate extension add pgvector",
    "quorate extension add postgis",
    'quorate extension add PATH    # of the .deb or the source directory of "odd\\nname"',
  ]);
});

t.test("a major upgrade never goes to an older version by itself, and shows known faults", async (test) => {
  const build = (version: string, ...warnings: string[]) => ({
    name: "pgvector",
    major: 18,
    version,
    warnings,
  });
  test.match(judgeSuccessors([build("0.8.10")], [build("0.8.7")]), [
    { level: "blocks", text: /has pgvector 0.8.10, but only the older version 0.8.7/ },
  ]);
  test.same(judgeSuccessors([build("0.8.7")], [build("0.8.7")]), []);
  test.match(judgeSuccessors([], [build("0.8.0", "a CVE")]), [{ level: "warns", text: "a CVE" }]);
});

t.test("the list warns of code that was compiled for an earlier minor version", async (test) => {
  const origin = { kind: "catalogue" } as const;
  const build = { name: "pgvector", major: 18, builtFor: "18.6", modules: ["vector"], origin };
  test.match(rebuildWarnings(build, ["18.10", "18.6"]), [/for PostgreSQL 18.6, .* 18.10.* update pgvector$/]);
  test.same(rebuildWarnings(build, ["18.6", "18.5", "19.1"]), []);
  test.same(rebuildWarnings(build, []), []);
  test.same(rebuildWarnings({ ...build, modules: [] }, ["18.7"]), [], "it has only SQL");
  test.same(rebuildWarnings({ ...build, builtFor: null }, ["18.7"]), [], "a .deb doesn't tell");
});
