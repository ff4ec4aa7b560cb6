// needs: postgres
// timeout: 60 minutes
/** The other ways in with npm: from git, global, closed to other users, and for an ordinary user. */
import { chmodSync, existsSync, mkdirSync, realpathSync } from "node:fs";
import path from "node:path";
import { findOsUser, run } from "@quorate/common";
import { copyClone, installPackage, packClone } from "@quorate/lab/machines/npm-package.ts";
import { test } from "tap";
import { makePlace, runsCluster } from "./lib.ts";

const needsRoot = { skip: process.getuid?.() !== 0 && "only root can be another user" };

async function gitUrl(top: string): Promise<string> {
  const cwd = path.join(top, "repository");
  await copyClone(cwd);
  const author = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
  for (const args of [["init"], ["add", "--all"], [...author, "commit", "--message=test"]]) {
    await run("git", args, { cwd, timeoutMs: 120_000 });
  }
  return `git+file://${cwd}`;
}

const hasDist = (bin: string): boolean => existsSync(path.join(realpathSync(bin), "../../../dist"));

test("from git, global, where only its owner can read it", async (t) => {
  const place = await makePlace(t);
  const home = path.join(place.top, "home");
  mkdirSync(home);
  chmodSync(home, 0o700);
  const bin = await installPackage(await gitUrl(place.top), home, ["--global"]);
  t.ok(hasDist(bin), "npm has finished the installation");
  await runsCluster(t, place, bin);
});

test("from git, into a project whose npm runs no scripts", async (t) => {
  const place = await makePlace(t);
  const project = path.join(place.top, "project");
  await runsCluster(t, place, await installPackage(await gitUrl(place.top), project, ["--ignore-scripts"]));
});

test("root installs the tarball, and an ordinary user runs it", needsRoot, async (t) => {
  const place = await makePlace(t, findOsUser("nobody"));
  const bin = await installPackage(await packClone(place.top), path.join(place.top, "usr"), ["--global"]);
  await runsCluster(t, place, bin);
});
