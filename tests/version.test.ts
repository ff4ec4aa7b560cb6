/** This tree has its own version. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { runningRelease } from "@quorate/common";
import { lastRelease } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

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
