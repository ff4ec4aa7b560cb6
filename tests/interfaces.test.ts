// needs: time
/** This tree has its own version, and reads the files that earlier releases have stored. */
import { cpSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { runningRelease } from "@quorate/common";
import { lastRelease } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { fixturesOf, readFixtures } from "./interfaces/stored.ts";

test("this tree has a version of its own, in every package", async (t) => {
  const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");
  const lock = JSON.parse(read("package-lock.json")).packages;
  t.ok(
    runningRelease.localeCompare(lastRelease.version, "en", { numeric: true }) > 0,
    `${runningRelease} comes after ${lastRelease.version}`,
  );
  for (const directory of ["", ...lock[""].workspaces]) {
    const { version } = JSON.parse(read(path.join(directory, "package.json")));
    t.same([version, lock[directory].version], [runningRelease, runningRelease], `${directory}/package.json`);
  }
  t.match(
    read("deploy/kubernetes/chart/Chart.yaml"),
    `version: ${runningRelease}\nappVersion: ${runningRelease}\n`,
  );
});

// The files of earlier releases are in sidecar/test/fixtures/ and cli/test/fixtures/.
for (const commit of ["0d60c136", "879591d1"]) {
  test(`the files that ${commit} has stored keep their meaning`, async (t) => {
    // A short path, because the node's sockets would lie below it.
    const dir = mkdtempSync(path.join(tmpdir(), "qf-"));
    t.teardown(() => rmSync(dir, { recursive: true }));
    cpSync(fixturesOf(commit), dir, { recursive: true });
    const { events, leases, ...read } = await readFixtures(dir);
    const nodes = [{ id: "n1" }, { id: "n2" }];
    t.has(read, {
      cluster: { joined: true, nodes },
      config: { node: { id: "n1" }, backup: { repository: { type: "posix" } } },
      gateway: { home: "n1", sidecars: [{}, {}] },
      stored: { admitted: true, following: { leader: "n2" } },
      record: {
        value: { nodes, settings: { work_mem: "9MB" }, jobs: [{ name: "cluster set", state: "done" }] },
      },
      ruleset: {
        ok: true,
        ruleset: { cohort: [{ id: "n1", incarnation: read.stored.incarnation }, { id: "n2" }] },
      },
    });
    t.equal(
      read.stored.promise?.term ?? 0,
      read.stored.following?.term,
      "the promise is that of the switchover",
    );
    t.ok(leases?.length, "the gateways keep their leases");
    t.notOk(events.includes(undefined), "every event can be read");
    t.has(
      events.findLast((event) => event?.row === "switchover"),
      { outcome: "n2 leads" },
    );
  });
}
