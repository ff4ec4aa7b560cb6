/** What the last release offered to programs is still there, as far as a running cluster shows it. Additions pass. */
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { lastRelease } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { LiveLook } from "./interfaces/live.ts";
import { missingFrom, readSnapshot } from "./interfaces/surface.ts";

test("nothing has disappeared", async (t) => {
  const programs = { root: repoRoot, node: process.execPath, launcher: "orchestrator/cli/bin/quorate.js" };
  const look = new LiveLook(programs, await TestCluster.prepare(t));
  const released = readSnapshot(lastRelease.commit, "live");
  const present = await look.take(released);
  t.comment(look.complaints.join("\n"));
  t.same(missingFrom(present, released), []);
});
