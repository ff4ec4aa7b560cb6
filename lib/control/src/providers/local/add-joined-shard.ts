/** quorate shard add, after `quorate up --as-machines`: the command does here what a person does on each machine. */
import { mkdirSync } from "node:fs";
import path from "node:path";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { nodePrefixOf } from "@quorate/config/topology.ts";
import { nodeId } from "@quorate/consensus/types.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Deployment, LocalShard } from "../../deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode } from "../../deployment/observe.ts";
import { formatAddress } from "../../deployment/places.ts";
import { needJoined } from "../../deployment/shard-set.ts";
import { betweenSteps } from "../../interrupt.ts";
import { checkJob } from "../../jobs/steps.ts";
import { say } from "../../report.ts";
import { givePolicy } from "../../shards/add-machines.ts";
import { joinListed } from "../../shards/join.ts";
import { chooseName, namesOf } from "../../shards/layout.ts";
import { isNewMember } from "../../shards/new-member.ts";
import { joinNode } from "../machines/join.ts";
import { checkName } from "./add-shard-files.ts";
import { joinLocally, nextPorts, placeOf } from "./as-machines.ts";
import { purge, supervisorPid } from "./down.ts";
import { openCluster, openDirToPostgres, paths, writeClusterFile } from "./files.ts";
import { dirOf, writeNames } from "./shard-files.ts";
import { startSupervisor } from "./start-supervisor.ts";

/** The command line uses home's certificate and password there. */
function planJoined(home: LocalShard, name: string): ClusterFile {
  const { tls, app, nodes } = home.file;
  const atHome = (file: string): string => path.relative(dirOf(home, name), path.resolve(home.dir, file));
  return {
    ...home.file,
    cluster: name,
    shards: [...namesOf(home), name],
    app: { ...app, passwordFile: atHome(app.passwordFile) },
    tls: tls && { ca: atHome(tls.ca), cert: atHome(tls.cert), key: atHome(tls.key) },
    nodes: nodes
      .filter(({ observer }) => observer !== true)
      .map((node, at) => ({
        ...node,
        id: nodeId(`${nodePrefixOf(name)}${at + 1}`),
        ports: nextPorts(home, false, at),
      })),
  };
}

/** The shard is listed when its first node has its files. */
async function found(home: LocalShard, name: string): Promise<LocalShard> {
  const [dir, plan] = [dirOf(home, name), planJoined(home, name)];
  const leader = await leaderNode(home);
  const [token = ""] = await manage(grpcAddress(leader), "inviteShard", { name, count: 1 });
  checkJob();
  purge(dir);
  mkdirSync(dir, { recursive: true, mode: 0o755 });
  openDirToPostgres(paths.shards(home.dir));
  openDirToPostgres(dir);
  writeClusterFile(dir, plan);
  for (const first of plan.nodes.slice(0, 1)) {
    await joinNode({ ...placeOf(dir, first), through: formatAddress(leader), token, isLocal: true });
  }
  return writeNames(home, [...namesOf(home), name]);
}

/** Without a name: one that is unfinished, or else the next. Returns the name. */
export async function addJoined(
  opened: Deployment & LocalShard,
  wanted: string | undefined,
): Promise<string> {
  const { provider } = opened;
  let home: LocalShard = opened;
  // An attempt has ended between a join and the list, so that node has never run.
  for (const { name, sidecars } of (await askLeader(home, "record", {})).topology?.shards ?? []) {
    if (sidecars.length > 0 && !namesOf(home).includes(name)) {
      await askLeader(home, "dropShard", { name });
    }
  }
  const formerNames = (await askLeader(home, "record", {})).topology?.formerNames ?? [];
  const members = home.file.shards === undefined ? undefined : await needJoined(home);
  const unfinished = (home.file.shards ?? []).filter(
    (each) => members?.names.includes(each) === false || members?.adding.includes(each),
  );
  const name = await chooseName(wanted, unfinished, [...namesOf(home), ...formerNames]);
  if (!namesOf(home).includes(name)) {
    checkName(home, name);
    home = await found(home, name);
    betweenSteps();
  } else if (!unfinished.includes(name) && !isNewMember(name)) {
    say(`${name} is a shard already`);
    return name;
  }
  const added = openCluster(dirOf(home, name));
  if (supervisorPid(added.dir) === undefined) {
    await startSupervisor(added.dir, false);
  }
  await joinLocally(added, added.file.nodes);
  await givePolicy(home, { ...added, provider });
  await joinListed({ ...home, provider }, [name]);
  return name;
}
