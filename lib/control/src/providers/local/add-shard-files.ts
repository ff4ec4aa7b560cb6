/** The directory of a shard that is added to a running cluster. It is made like home's. */

import { existsSync, writeFileSync } from "node:fs";
import path from "node:path";
import { formats, readToEdit } from "@quorate/common";
import { backupOfShard } from "@quorate/config/cluster-backup.ts";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import type { RecordedBackup } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { resourceManagerLike } from "@quorate/config/resource-manager.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import { nextShardName } from "@quorate/config/topology.ts";
import { manage } from "@quorate/proto/management.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import { grpcAddress, leaderNode } from "../../deployment/observe.ts";
import { bad } from "../../error-codes.ts";
import { checkJob } from "../../jobs/steps.ts";
import { checkNewName, namesOf } from "../../shards/layout.ts";
import { defaultDays, giveCertificates } from "./certs.ts";
import { purge } from "./down.ts";
import { openCluster, openDirToPostgres, paths, shardsOf, writeJson } from "./files.ts";
import { allPorts, basePortOf } from "./plan.ts";
import { planShard } from "./plan-shards.ts";
import { isPortFree } from "./processes.ts";
import { writeRecords } from "./restore.ts";
import { handOverLike } from "./root.ts";
import { dirOf, writeShard } from "./shard-files.ts";

/** It has run, so it may have backups. An attempt that was interrupted earlier has left only files of ours. */
function hasData(dir: string): boolean {
  return (
    existsSync(paths.clusterFile(dir)) &&
    openCluster(dir).file.nodes.some(({ id }) => existsSync(nodePaths(paths.node(dir, id)).data))
  );
}

export const nextName = (home: LocalShard): string =>
  nextShardName((name) => namesOf(home).includes(name) || hasData(dirOf(home, name)));

/** For a shard that the cluster doesn't list. */
export function checkName(home: LocalShard, name: string): void {
  checkNewName(namesOf(home), name);
  if (hasData(dirOf(home, name))) {
    throw bad(
      `${dirOf(home, name)} has the data of a removed shard: delete that directory, or choose another name`,
    );
  }
}

const placeOf = ({ zone, region }: ClusterFile["nodes"][number]) => ({ zone, region });

/** With the first ports that no shard has, and no other program. */
async function planAdded(home: LocalShard, name: string): Promise<ClusterFile> {
  const { policy, binDir, app } = home.file;
  const voters = home.file.nodes.filter(({ observer }) => observer !== true);
  const zones = [...new Set(voters.map(({ zone }) => zone))];
  const size = { nodes: voters.length, zones, policy, basePort: basePortOf(home.file) };
  const taken = new Set(shardsOf(home).flatMap(({ file }) => allPorts(file).map(({ port }) => port)));
  for (let place = 1; ; place++) {
    const plan = planShard(size, binDir, [...namesOf(home), name], name, place);
    const free = allPorts(plan).map(({ port }) => !taken.has(port) && isPortFree(plan.host, port));
    if (!(await Promise.all(free)).includes(false)) {
      return {
        ...plan,
        app,
        nodes: plan.nodes.map((node, at) => ({ ...node, ...placeOf(voters[at] ?? node) })),
      };
    }
  }
}

const readConfig = (file: string): SidecarConfigInput => readToEdit(formats.sidecarConfig, file);

/** In a common repository, each shard needs its own stanza. By default that is its name. */
function forShard(recorded: RecordedBackup, home: string, name: string): RecordedBackup {
  const stanza = recorded.settings?.["stanza"];
  const own =
    typeof stanza === "string" ? `${stanza.replace(new RegExp(`-${home}$`), "")}-${name}` : undefined;
  return backupOfShard(recorded, own);
}

export async function writeAdded(home: LocalShard, name: string): Promise<void> {
  const dir = dirOf(home, name);
  const leader = await leaderNode(home);
  const { settings, gateway, names, backup: recorded } = await manage(grpcAddress(leader), "record", {});
  const model = readConfig(paths.sidecarConfig(home.dir, leader.id));
  const { backup } = model;
  const postgres = {
    ...model.postgres,
    ...resourceManagerLike(nodePaths(paths.node(home.dir, leader.id)).data),
  };
  const stanza = backup?.stanza?.replace(new RegExp(`-${home.file.cluster}$`), "");
  const plan = await planAdded(home, name);
  checkJob();
  purge(dir);
  const added = writeShard(dir, plan, home.dir, {}, backup && { ...backup, ...(stanza && { stanza }) });
  openDirToPostgres(paths.shards(home.dir));
  for (const file of plan.nodes.map(({ id }) => paths.sidecarConfig(dir, id))) {
    writeJson(file, { ...model, ...readConfig(file), postgres });
  }
  await writeRecords(dir, plan, settings, {
    backup: recorded && forShard(recorded, home.file.cluster, name),
    gateway,
    names,
  });
  handOverLike(
    paths.node(home.dir, leader.id),
    dir,
    plan.nodes.map(({ id }) => id),
  );
  writeFileSync(paths.adding(dir), "");
  if (home.file.tls !== undefined) {
    await giveCertificates(added, path.join(home.dir, "tls"), defaultDays);
  }
}
