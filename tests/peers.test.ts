// needs: nothing
/** Code for a running peer is marked with that peer's release, and is deleted when the peer is too old (docs/internals/formats.md). */
import { run } from "@quorate/common";
import { isTooOld, oldestPeer } from "@quorate/common/upgrade-window.ts";
import { lastRelease } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

type Marker = { readonly file: string; readonly release: string };

const problemsOf = (markers: readonly Marker[], isDue: typeof isTooOld): string[] =>
  markers
    .filter(({ release }) => isDue(release))
    .map(({ file, release }) => `${file}: delete the code for peers of ${release}`);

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

test(`no code remains for peers before ${oldestPeer.release}`, async (t) => {
  t.same(problemsOf(markers, isTooOld), []);
});

test("each marker names a release", async (t) => {
  const known = [lastRelease.version.replace(/\.\d+$/, "")];
  t.same(
    markers.filter(({ release }) => !known.includes(release)),
    [],
    `name the newest release that needs the branch by two numbers, at most ${lastRelease.version}`,
  );
});

test("control: a marker is due when the window moves", async (t) => {
  const old = { file: "a.ts", release: "0.2" };
  const last = { file: "b.ts", release: oldestPeer.release };
  t.same(problemsOf([old, last], isTooOld), ["a.ts: delete the code for peers of 0.2"]);
  t.equal(problemsOf([old, last], () => true).length, 2);
});
