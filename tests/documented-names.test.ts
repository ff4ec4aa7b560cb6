// needs: time
/**
 * Every name that the manual of release 0.4.0 shows still exists (docs/internals/formats.md). Additions pass.
 * A line of the list has a subject, a colon, and its names. "json status .nodes" stands for the objects in any field
 * `nodes` of that answer, and CLUSTER for the six options that choose a cluster.
 */
import { readFileSync } from "node:fs";
import { test } from "tap";
import { jsonFields } from "./documented-names/json-fields.ts";
import { type Entry, namesInFiles } from "./documented-names/names.ts";

function missingFrom(present: readonly Entry[], list: string): string[] {
  const subjects = Map.groupBy(present, ([subject]) => subject);
  return list
    .trimEnd()
    .split("\n")
    .flatMap((line) => {
      const [subject = "", names = ""] = line.split(":");
      const has = subjects.get(subject)?.flatMap(([, each]) => each);
      const missing = names.match(/\S+/g)?.filter((name) => !has?.includes(name)) ?? [];
      return has === undefined ? [subject] : missing.map((name) => `${subject}: ${name}`);
    });
}

test("the names in the manual of 0.4.0 exist", async (t) => {
  t.same(
    missingFrom(
      [...(await namesInFiles()), ...jsonFields()],
      readFileSync(new URL("documented-names/0.4.0.txt", import.meta.url), "utf8"),
    ),
    [],
    "keep the name, or remove it from the list and give the upgrade step in CHANGELOG.md",
  );
});

test("control: a missing subject or name is found, and an addition is not", async (t) => {
  const present: Entry[] = [
    ["quorate a", ["--x", "--y"]],
    ["quorate a", ["--z"]],
    ["quorate c", []],
  ];
  t.same(missingFrom(present, "quorate a: --x --y= --z\nquorate b:\n"), ["quorate a: --y=", "quorate b"]);
});
