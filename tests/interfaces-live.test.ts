/** What earlier releases offered to programs is still there, as far as a running cluster shows it. Additions pass. */
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { firstRelease, releases } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { LiveLook } from "./interfaces/live.ts";
import { missingFrom, readSnapshot, united } from "./interfaces/surface.ts";

test("nothing has disappeared", async (t) => {
  const programs = { root: repoRoot, node: process.execPath, launcher: "cli/bin/quorate.js" };
  const look = new LiveLook(programs, await TestCluster.prepare(t));
  // The first release lacks most of the commands that a live snapshot is made with.
  const withSnapshots = releases.filter((release) => release !== firstRelease);
  const released = united(withSnapshots.map(({ commit }) => readSnapshot(commit, "live")));
  const present = await look.take(released);
  t.comment(look.complaints.join("\n"));
  t.same(missingFrom(present, released), []);
});
