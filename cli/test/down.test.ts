/** "down" and the pid files, with stand-ins that behave like the first release: they write a number, and close the file. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import path from "node:path";
import { isAlive, livePid, takePidFile } from "@quorate/common";
import { hostPaths } from "@quorate/config/host-config.ts";
import type { LocalShard } from "@quorate/control/deployment/deployment.ts";
import { stopCluster, supervisorPid } from "@quorate/control/providers/local/down.ts";
import { paths, writeCluster } from "@quorate/control/providers/local/files.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import { stopHost } from "@quorate/fleet/stop-host.ts";
import t, { type Test } from "tap";

const idle = 'console.log("runs"); setInterval(() => {}, 1000);';

async function start(t: Test, script: string, args: string[], pidFile: string): Promise<number> {
  const file = path.join(t.testdirName, "release", script);
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(file, idle);
  const child = spawn(process.execPath, [file, ...args], { env: {}, stdio: ["ignore", "pipe", "inherit"] });
  t.teardown(() => void child.kill("SIGKILL"));
  await once(child.stdout, "data");
  writeFileSync(pidFile, `${child.pid}\n`);
  return Number(child.pid);
}

const clusterIn = (dir: string): LocalShard =>
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/", nodes: 1 }));

function startAll(t: Test, { dir }: LocalShard): Promise<number[]> {
  const [sidecar, orchestrator] = [paths.sidecarConfig(dir, "n1"), paths.orchestratorConfig(dir, "o1")];
  return Promise.all([
    start(t, "supervisor-main.js", ["--dir", dir], paths.supervisorPid(dir)),
    start(t, "sidecar/src/main.js", ["--config", sidecar], paths.sidecarPid(dir, "n1")),
    start(t, "orchestrator-main.js", [`--config=${orchestrator}`], paths.orchestratorPid(dir, "o1")),
  ]);
}

t.test("processes that don't keep their pid files open are found, and stopped", async (t) => {
  const cluster = clusterIn(path.join(t.testdir(), "cluster"));
  const pids = await startAll(t, cluster);
  const file = paths.sidecarPid(cluster.dir, "n1");
  t.equal(supervisorPid(cluster.dir), pids[0]);
  t.equal(livePid(file), pids[1]);
  t.equal(takePidFile(file), undefined, "no second sidecar starts");
  t.equal(readFileSync(file, "utf8"), `${pids[1]}\n`);
  t.equal(await stopCluster(cluster, () => undefined), true);
  t.same(
    pids.filter((pid) => isAlive(pid)),
    [],
  );
  t.equal(await stopCluster(cluster, () => undefined), false);
});

t.test("also without pid files, and through a link; another cluster is left alone", async (t) => {
  const root = t.testdir();
  const [ours, other] = [clusterIn(path.join(root, "c")), clusterIn(path.join(root, "c2"))];
  const [pids, others] = await Promise.all([startAll(t, ours), startAll(t, other)]);
  rmSync(paths.supervisorPid(ours.dir));
  rmSync(paths.orchestratorPid(ours.dir, "o1"));
  writeFileSync(paths.sidecarPid(ours.dir, "n1"), `${others[1]}\n`); // as after a power cut
  t.equal(livePid(paths.sidecarPid(ours.dir, "n1")), undefined);
  symlinkSync(ours.dir, path.join(root, "link"));
  t.equal(await stopCluster({ ...ours, dir: path.join(root, "link") }, () => undefined), true);
  t.same(
    [...pids, ...others].filter((pid) => isAlive(pid)),
    others,
  );
});

t.test("a fleet's host stops also if its agent has died", async (t) => {
  const dir = t.testdir();
  const { pidFile } = hostPaths(dir);
  const pids = await Promise.all([
    start(t, "sidecar/src/shared/main.js", [dir], pidFile("sidecars")),
    start(t, "orchestrator/src/fleet/main.js", [dir], pidFile("orchestrators")),
  ]);
  await stopHost(dir);
  t.same(
    pids.filter((pid) => isAlive(pid)),
    [],
  );
});
