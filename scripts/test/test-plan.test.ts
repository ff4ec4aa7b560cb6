/** What a test's file says about it, and what the arguments of `npm test` choose. */
import { test } from "tap";
import { checkOf } from "../lib/checks.ts";
import { repoRoot } from "../lib/repo.ts";
import { choose, parseArguments } from "../lib/test-plan.ts";
import { besideOthersVariable } from "../lib/time-bound.ts";

const checks = Object.entries({
  "a/unit.test.ts": "",
  "a/server.test.ts": "// needs: postgres\n",
  "a/story.slow.test.ts": "",
  "ab/costly.test.ts": "// needs: time\n",
  "c/story.slow.test.ts": "",
}).map(([file, text]) => checkOf(file, text));

const chosen = (line: string): string[] =>
  choose(parseArguments(line.split(" ").filter(Boolean)), checks, repoRoot)
    .map(({ name }) => name.split(".")[0] ?? "")
    .sort();

test("a file's first lines say what it needs", async (t) => {
  t.has(checkOf("a.test.ts", "// needs: root, postgres, alone, own-network\n// timeout: 45 minutes\n"), {
    level: "ci",
    needs: ["postgres"],
    requires: ["root"],
    isAlone: true,
    command: ["unshare"],
    timeoutMs: 2_700_000,
  });
  t.has(checkOf("lib/a.test.ts", ""), { level: "quick", needs: { length: 0 } }, "by default nothing");
  t.has(
    checkOf("tests/a.test.ts", ""),
    { level: "ci", needs: ["postgres"] },
    "but in a folder of server tests",
  );
  t.has(checkOf("tests/a.test.ts", "// needs: nothing\n"), { level: "quick" });
  t.same(checkOf("regress/test/power-cut.test.ts").harms, ["all nodes lose their power"]);
  t.throws(
    () => checkOf("a.test.ts", "// needs: postgers\n"),
    /a.test.ts needs "postgers".*Choose from: postgres/,
  );
  t.throws(() => checkOf("a.test.ts", "// timeout: 1 hour\n"), /Write it like this/);
  t.throws(() => checkOf("a.test.ts", "/** A test. */\n// needs: alone\n"), /must be the first/);
});

test("only a check that runs alone asserts bounds on time", async (t) => {
  t.same(checkOf("a.test.ts", "").env, { [besideOthersVariable]: "1" });
  t.same(checkOf("a.test.ts", "// needs: alone\n").env, {});
});

test("options choose levels, and paths choose files", async (t) => {
  t.same(chosen(""), ["a/unit"]);
  t.same(chosen("--all"), ["a/server", "a/unit", "ab/costly"]);
  t.same(chosen("--slow"), ["a/story", "c/story"]);
  t.equal(chosen("--all --slow").length, checks.length);
  t.same(chosen("./a/ a/unit.test.ts"), ["a/server", "a/unit"]);
  t.same(chosen("--slow a"), ["a/story"]);
  t.same(chosen("c/story.slow.test.ts"), ["c/story"]);
  t.same(chosen("tests/shards/kills.campaign.ts"), ["tests/shards/kills"]);
  t.throws(() => chosen("c"), /only slow tests, so add --slow/);
  t.throws(() => chosen("--slow ab"), /no slow tests/);
  for (const name of ["a/nope.test.ts", "README.md", "docs", "nope.campaign.ts"]) {
    t.throws(() => chosen(name), /is no test/, name);
  }
  t.throws(() => chosen("--any-sources"), /goes with --resume/);
});

test("the parts together have each check once", async (t) => {
  const parts = [1, 2, 3].map((part) => chosen(`--all --slow --part ${part}/3`));
  t.same(parts.flat().sort(), chosen("--all --slow"));
  t.same(
    parts.map(({ length }) => length),
    [2, 2, 1],
  );
});
