/** quorate down [--purge] */

import { existsSync, readdirSync, rmdirSync, rmSync } from "node:fs";
import path from "node:path";
import { livePids, readLog } from "@quorate/common";
import { twinDir } from "@quorate/config/twin.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import { cliErrors } from "../../error-codes.ts";
import { say, warn } from "../../report.ts";
import { openWhole, paths, shardsOf } from "./files.ts";
import { type Running, running, stopProcess } from "./processes.ts";

const stopTimeoutMs = 120_000;
const poolerStopTimeoutMs = 5_000;
const postmasterStopTimeoutMs = 30_000;

export type Progress = (line: string) => void;

const supervisorPids = (dir: string): number[] => livePids(paths.supervisorPid(dir), dir);

export function supervisorPid(dir: string): number | undefined {
  return supervisorPids(dir)[0];
}

/** Directories below nodes/. */
const withTwins = ({ nodes }: LocalShard["file"]): string[] => nodes.flatMap(({ id }) => [id, twinDir(id)]);

/** What may still run without a supervisor. */
const leftovers = ({ dir, file }: LocalShard): Running[] => [
  ...file.orchestrators.flatMap(({ id }) =>
    running(`orchestrator ${id}`, paths.orchestratorPid(dir, id), paths.orchestratorConfig(dir, id)),
  ),
  ...file.gateways.flatMap(({ id }) =>
    running(`gateway ${id}`, paths.gatewayPid(dir, id), paths.gatewayConfig(dir, id)),
  ),
  ...withTwins(file).flatMap((id) =>
    running(`sidecar ${id}`, paths.sidecarPid(dir, id), paths.sidecarConfig(dir, id)),
  ),
];

/** What may outlive its sidecar. */
const poolers = ({ dir, file }: LocalShard): Running[] =>
  file.nodes.flatMap(({ id }) => running(`the gateway of ${id}`, paths.poolerPid(dir, id)));
const postmasters = ({ dir, file }: LocalShard): Running[] =>
  withTwins(file).flatMap((id) => running(`Postgres of ${id}`, paths.postmasterPid(dir, id)));

/** Stops whatever of the cluster runs, of whichever release; false if nothing did. */
export async function stopCluster(cluster: LocalShard, progress: Progress): Promise<boolean> {
  const supervisors = supervisorPids(cluster.dir);
  if (supervisors.length > 0) {
    progress("stopping the orchestrators, the sidecars and Postgres");
  }
  await Promise.all(
    supervisors.map((pid) => stopProcess({ name: "the supervisor", pid }, ["SIGTERM"], stopTimeoutMs)),
  );
  let ran = supervisors.length > 0;
  for (const [find, signals, timeoutMs] of [
    [leftovers, ["SIGTERM"], stopTimeoutMs],
    [poolers, ["SIGTERM", "SIGKILL"], poolerStopTimeoutMs],
    [postmasters, ["SIGINT", "SIGQUIT"], postmasterStopTimeoutMs], // fast, then immediate
  ] as const) {
    const found = find(cluster);
    for (const { name, pid } of found) {
      progress(`stopping ${name} (process ${pid})`);
    }
    await Promise.all(found.map((each) => stopProcess(each, signals, timeoutMs)));
    ran ||= found.length > 0;
  }
  const [again] = [leftovers, postmasters].flatMap((find) => find(cluster));
  if (again !== undefined) {
    throw cliErrors.error(
      "refused",
      `${again.name} runs again (process ${again.pid}): stop whatever starts it, such as a service, and repeat the command`,
    );
  }
  return ran;
}

/** Only what `up` and the nodes have made. Other files stay, and so do their directories. */
export function purge(dir: string): void {
  const shards = paths.shards(dir);
  if (existsSync(shards)) {
    for (const name of readdirSync(shards).filter((each) => /^s\d+$/.test(each))) {
      purge(path.join(shards, name));
    }
    removeIfEmpty(shards);
  }
  for (const name of ["nodes", "orchestrators", "gateways", "backup", "secrets", "tls", "ca.pem", "jobs"]) {
    rmSync(path.join(dir, name), { recursive: true, force: true });
  }
  for (const file of [
    paths.supervisorPid(dir),
    paths.supervisorLog(dir),
    paths.clusterFile(dir),
    paths.restoring(dir),
    paths.adding(dir),
  ]) {
    rmSync(file, { force: true });
  }
  removeIfEmpty(dir);
}

function removeIfEmpty(dir: string): void {
  if (existsSync(dir) && readdirSync(dir).length === 0) {
    rmdirSync(dir);
  }
}

export async function down(dir: string, options: { purge?: boolean }) {
  const home = openWhole(dir);
  const [, ...others] = shardsOf(home);
  const stopShard = (cluster: LocalShard): Promise<boolean> =>
    stopCluster(cluster, (line) => say(others.length === 0 ? line : `${cluster.file.cluster}: ${line}`));
  const log = others.length === 0 ? undefined : await readLog(paths.supervisorLog(dir), null);
  // Home has the gateway, whose last transactions need all shards.
  const stopped = [await stopShard(home), ...(await Promise.all(others.map(stopShard)))].includes(true);
  say(stopped ? "The cluster has stopped." : "The cluster was not running.");
  if (log !== undefined) {
    const { lines } = await readLog(paths.supervisorLog(dir), log.offset);
    const warning = (await import("./last-point.ts")).lastPointWarning(lines);
    if (warning !== undefined) {
      warn(warning);
    }
  }
  const purged = options.purge === true;
  if (purged) {
    purge(dir);
    say(`Its data in ${dir} has been removed, including the backups there.`);
  }
  return { stopped, purged };
}
