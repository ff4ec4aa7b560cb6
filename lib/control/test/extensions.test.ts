import { withBundles } from "@quorate/config/internal/bundle-list.ts";
import t from "tap";
import { mergeAnswers } from "../src/extensions/list.ts";
import { commandsToAdd } from "../src/extensions/sources.ts";
import { unfinishedChanges } from "../src/extensions/unfinished.ts";
import { obstaclesTo, outdatedIn, type Use, usesBySettings } from "../src/extensions/uses.ts";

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

t.test("the list names every node that may lack a bundle", async (test) => {
  const listed = { name: "pgvector", major: 18, sha256: "a".repeat(64) };
  const [merged] = mergeAnswers([
    { label: "n1", answer: { bundles: [listed] } },
    { label: "n2", answer: { bundles: [{ ...listed, problem: "it is missing" }] } },
    { label: "n3", answer: { bundles: [] } },
    { label: "n4", answer: "silent" },
    { label: "n5", answer: "earlier release" },
  ]);
  test.same(Object.keys(merged?.problems ?? {}), ["n2", "n3", "n4", "n5"]);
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
