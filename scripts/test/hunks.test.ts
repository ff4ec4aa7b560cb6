import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { readChanges } from "@quorate/config/programs/postgres/plan.ts";
import { pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { test } from "tap";
import { trialText, tryChanges } from "../lib/postgres/trial.ts";
import { repoRoot } from "../lib/repo.ts";

const diff = (file: string, hunks: string) =>
  `diff --git a/${file} b/${file}\n--- a/${file}\n+++ b/${file}\n${hunks}`;

test("a port: the trial names the hunks that don't fit, and they are replaced or dropped", async (t) => {
  const first = `Subject: guards\n${diff("a.c", "@@ -1,2 +1,3 @@\n a\n+one\n b\n@@ -4,2 +5,3 @@\n new\n+two\n e\n")}`;
  const second = diff("gone.c", "@@ -1,2 +1,3 @@\n a\n+three\n b\n");
  const source = { "a.c": "a\nb\nc\nold\ne\n" };
  const root = t.testdir({
    extension: { patches: { "18": { "0001-a.patch": first, "0002-b.patch": second } } },
    before: { ...source },
    after: { ...source },
  });
  const write = (name: string, text: string) =>
    writeFileSync(path.join(root, "extension/patches", name), text);
  const misfits = await tryChanges(readChanges(root, 18), path.join(root, "before"));
  t.match(
    trialText({ major: 17, version: "17.1", unserved: [], misfits }),
    /don't apply: 2\n {2}0001-a.patch\n {4}0001\/\w{8} a.c\n {2}0002-b.patch\n {4}0002\/\w{8} gone.c$/,
  );

  const [changed, gone] = misfits.map(({ hunk }) => hunk);
  mkdirSync(path.join(root, "extension/patches/17"));
  write(
    "17/replaced.diff",
    diff("a.c", `@@ -9,2 +9,4 @@ replaces ${changed}\n old\n+2\n+two\n e\n`) +
      diff("gone.c", `@@ -0,0 +0,0 @@ replaces ${gone}\n`),
  );
  write("17/1701-own.patch", diff("a.c", "@@ -1,3 +1,3 @@\n a\n-one\n+1\n b\n"));
  t.same(await tryChanges(readChanges(root, 17), path.join(root, "after")), []);
  t.equal(readFileSync(path.join(root, "after/a.c"), "utf8"), "a\n1\nb\nc\nold\n2\ntwo\ne\n");

  write("18/0001-a.patch", first.replace("-4,2 +5,3", "-7,2 +8,3"));
  t.doesNotThrow(() => readChanges(root, 17), "a hunk may move");
  write("18/0001-a.patch", first.replace("+two", "+mended"));
  t.throws(() => readChanges(root, 17), new RegExp(`have changed or are gone: ${changed}\\.`));
});

test("each pinned major has a series whose replacements are up to date", async (t) => {
  for (const { major } of pinnedReleases) {
    t.ok(readChanges(repoRoot, major).patches.length > 0, String(major));
  }
});
