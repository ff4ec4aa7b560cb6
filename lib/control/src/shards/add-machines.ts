/**
 * quorate shard add, on machines. While the shard lacks machines, the command prints a token for each, and ends. When it
 * has them all, the same command makes it a member. sidecar/src/cluster/shard-founding.ts is the nodes' half.
 */
import { poll } from "@quorate/common";
import type { PendingRestore, RecordedNode } from "@quorate/config/cluster-record.ts";
import { placesIn } from "@quorate/config/shard-list.ts";
import type { Topology } from "@quorate/config/topology.ts";
import { builtInPolicies, type Ruleset } from "@quorate/consensus";
import { manage } from "@quorate/proto/management.ts";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode, takePicture } from "../deployment/observe.ts";
import { formatAddress } from "../deployment/places.ts";
import { withProgressOf } from "../deployment/progress.ts";
import { openShard } from "../deployment/shard-set.ts";
import { bad } from "../error-codes.ts";
import { withSession } from "../nodes/cohort.ts";
import { changePolicy } from "../nodes/membership.ts";
import { addToResult, counted, say, warn } from "../report.ts";
import { needOwnGateways } from "./first-shard.ts";
import { joinListed } from "./join.ts";
import { checkNewName, chooseName } from "./layout.ts";
import { isNewMember } from "./new-member.ts";

const limits = { timeoutMs: 120_000, intervalMs: 500 };

const votersOf = <Node extends Pick<RecordedNode, "observer">>(nodes: readonly Node[]): Node[] =>
  nodes.filter(({ observer }) => observer !== true);

/** For the machines that a shard lacks. */
type Invited = { readonly shard: string; readonly address: string; readonly tokens: readonly string[] };

function tellTokens(waiting: readonly Invited[], command: string): void {
  for (const { shard, address, tokens } of waiting) {
    say(
      `${shard} needs ${counted(tokens.length, "machine")}. Within an hour, run one of these on each (with its --zone, and with --systemd if it has the package):`,
    );
    for (const token of tokens) {
      say(`  quorate node join ${address} --token ${token}`);
    }
  }
  say("For a container, set QUORATE_JOIN to that address, and QUORATE_TOKEN to its token.");
  say(`Then run "${command}" again.`);
  addToResult({ address: waiting[0]?.address, tokens: waiting[0]?.tokens, waiting });
}

/** With its present nodes. Its first record is only a file until it has been founded. */
async function untilFounded(home: Deployment, name: string): Promise<Deployment> {
  const founded = async (): Promise<Deployment | false> => {
    const shard = await openShard(home, name);
    const { version, nodes } = await askLeader(shard, "record", {});
    return version > 1 && nodes.length === shard.file.nodes.length && shard;
  };
  return await poll(() => founded().catch(() => false as const), {
    what: `a leader of ${name}. If its first machine still restores a backup, try again later. If it is lost, run "quorate shard remove ${name}"`,
    ...limits,
  });
}

async function untilAllCount(shard: Shard): Promise<void> {
  const { cluster, nodes } = shard.file;
  const allCount = async (): Promise<boolean> => {
    const { ruleset } = await takePicture(shard);
    return votersOf(nodes).every(({ id }) => ruleset?.cohort.includes(id) === true);
  };
  const what = `the nodes of ${cluster} to copy its data: see "quorate status --shard ${cluster}"`;
  await withProgressOf(shard, (progress) => poll(allCount, { what, progress, ...limits }));
}

const rulesetOf = (cluster: Shard): Promise<Ruleset | undefined> =>
  withSession(cluster, async (session) => session.observation().rulesets.at(-1));

/** A cluster is founded with "majority". Another policy of the new shard is an operator's choice. */
export async function givePolicy(home: Shard, shard: Deployment): Promise<void> {
  const { name = "majority", options = {} } = (await rulesetOf(home)) ?? {};
  if (name === "majority" || (await rulesetOf(shard))?.name !== "majority") {
    return;
  }
  if (!builtInPolicies.some((each) => each.name === name)) {
    const command = `quorate policy set --shard ${shard.file.cluster}`;
    return warn(`Home's policy ${name} is your own module. Give it to the new shard with "${command}".`);
  }
  await changePolicy(
    shard,
    Object.keys(options).length === 0 ? name : `${name}:${JSON.stringify(options)}`,
    {},
  );
}

export type Added = { readonly shard: string; readonly joined: boolean };

/** The node that has described the cluster may have had an older record. */
function withTopology(cluster: Deployment, topology: Topology): Deployment {
  const places = placesIn(topology);
  return { ...cluster, places, file: { ...cluster.file, shards: places.map(({ name }) => name) } };
}

/** Undefined: it has as many as home. */
async function inviteMissing(home: Deployment, name: string): Promise<Invited | undefined> {
  const count = votersOf(home.file.nodes).length;
  if (home.file.shards?.includes(name) !== true) {
    const leader = await leaderNode(home);
    const tokens = await manage(grpcAddress(leader), "inviteShard", { name, count });
    return { shard: name, address: formatAddress(leader), tokens };
  }
  const shard = await untilFounded(home, name);
  const leader = await leaderNode(shard);
  const tokens: string[] = [];
  while (tokens.length < count - votersOf(shard.file.nodes).length) {
    tokens.push(await manage(grpcAddress(leader), "invite", { wish: {} }));
  }
  return tokens.length === 0 ? undefined : { shard: name, address: formatAddress(leader), tokens };
}

async function join(home: Deployment, names: readonly string[]): Promise<void> {
  for (const name of names) {
    const shard = await untilFounded(home, name);
    await untilAllCount(shard);
    await givePolicy(home, shard);
  }
  await joinListed(home, names);
}

/** Home has been restored. The first machine of each other shard restores that one, and then all join together. */
export async function addRestored(
  cluster: Deployment,
  { point, shards }: PendingRestore,
  topology: Topology,
  wanted: string | undefined,
): Promise<Added> {
  if (wanted !== undefined && !shards.includes(wanted)) {
    throw bad(`the restore to ${point} is unfinished: run "quorate shard add" without a name`);
  }
  const home = withTopology(cluster, topology);
  const waiting: Invited[] = [];
  for (const name of shards) {
    waiting.push(...[await inviteMissing(home, name)].filter((each) => each !== undefined));
  }
  if (waiting.length > 0) {
    say("The first machine of each shard restores its backup. Start the others when it has ended.");
    tellTokens(waiting, "quorate shard add");
  } else {
    await join(home, shards);
  }
  return { shard: waiting[0]?.shard ?? wanted ?? shards[0] ?? "", joined: waiting.length === 0 };
}

/** Without a name: one that is unfinished, or else the next. */
export async function addOnMachines(cluster: Deployment, wanted: string | undefined): Promise<Added> {
  const { topology, shards: members } = await askLeader(cluster, "record", {});
  needOwnGateways(cluster);
  if (topology === undefined || members === undefined) {
    throw bad('these shards are listed in a shardsFile: add the new one there, and run "quorate shard join"');
  }
  const names = topology.shards.map(({ name }) => name);
  const unfinished = names.filter((each) => !members.names.includes(each) || members.adding.includes(each));
  const name = await chooseName(wanted, unfinished, [...names, ...topology.formerNames]);
  if (!names.includes(name)) {
    checkNewName(names, name);
  } else if (!unfinished.includes(name) && !isNewMember(name)) {
    say(`${name} is a shard already`);
    return { shard: name, joined: true };
  }
  const home = withTopology(cluster, topology);
  const invited = members.names.includes(name) ? undefined : await inviteMissing(home, name);
  if (invited === undefined) {
    await join(home, [name]);
  } else {
    tellTokens([invited], `quorate shard add ${name}`);
  }
  return { shard: name, joined: invited === undefined };
}
