/** Code for a running peer is marked with that peer's release, and is deleted when the peer is too old (docs/compatibility.md). */
import { run } from "@quorate/common";
import { isTooOld, oldestPeer } from "@quorate/common/internal/upgrade-window.ts";
import { lastRelease, releases } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

/**
 * By folder, the number of markers of releases 0.1 and 0.2 that are overdue. These branches were written before there was
 * a window. A number may only fall, and the markers of a later release can't be listed.
 */
const overdue: Readonly<Record<string, number>> = {
  // routing/serving.ts goes with its last callers, in ddl/blocks.ts and execution/references.ts.
  "gateway/": 1,
};
const listable = ["0.1", "0.2"];

type Marker = { readonly file: string; readonly release: string };

function problemsOf(markers: readonly Marker[], allowed: typeof overdue, isDue: typeof isTooOld): string[] {
  const folderOf = ({ file, release }: Marker): string | undefined =>
    Object.keys(allowed).find((folder) => file.startsWith(folder) && listable.includes(release));
  const due = markers.filter(({ release }) => isDue(release));
  return [
    ...due
      .filter((marker) => folderOf(marker) === undefined)
      .map(({ file, release }) => `${file}: delete the code for peers of ${release}`),
    ...Object.entries(allowed).flatMap(([folder, listed]) => {
      const found = due.filter((marker) => folderOf(marker) === folder).length;
      const todo = found < listed ? "lower its number in this test" : "add no code for such peers";
      return found === listed ? [] : `${folder} has ${found} overdue markers instead of ${listed}: ${todo}`;
    }),
  ];
}

const search = [
  "grep",
  "--untracked",
  "-oE",
  "\\bPEER ?\\([^)]*\\)",
  "--",
  ":!*.md",
  ":!tests/peers.test.ts",
];
const markers: Marker[] = (await run("git", search, { cwd: repoRoot })).stdout
  .trim()
  .split("\n")
  .map((line) => ({ file: line.replace(/:PEER.*/, ""), release: line.replace(/.*\((.*)\)$/, "$1") }));

test(`no code remains for peers before ${oldestPeer.release}, except what is listed as overdue`, async (t) => {
  t.same(problemsOf(markers, overdue, isTooOld), []);
});

test("each marker names a release", async (t) => {
  const known = releases.map(({ version }) => version.replace(/\.\d+$/, ""));
  t.same(
    markers.filter(({ release }) => !known.includes(release)),
    [],
    `name the newest release that needs the branch by two numbers, at most ${lastRelease.version}`,
  );
});

test("control: a marker is due when the window moves, and the list can't excuse it", async (t) => {
  const old = { file: "gateway/a.ts", release: "0.2" };
  const last = { file: "gateway/b.ts", release: oldestPeer.release };
  t.same(problemsOf([old, last], { "gateway/": 1 }, isTooOld), []);
  t.match(
    problemsOf([old, last], { "gateway/": 1 }, () => true),
    [/b.ts: delete the code/],
  );
  t.match(problemsOf([old], {}, isTooOld), [/a.ts: delete the code/]);
  t.match(problemsOf([old, old], { "gateway/": 1 }, isTooOld), [/add no code/]);
  t.match(problemsOf([], { "gateway/": 1 }, isTooOld), [/lower its number/]);
});
