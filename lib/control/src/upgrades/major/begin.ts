/** The checks before a major upgrade, and the start of the new cluster. */
import { randomBytes } from "node:crypto";
import { type ListedBundle, withBundles } from "@quorate/config/bundles/list.ts";
import type { TwinPlan } from "@quorate/config/twin.ts";
import { manage } from "@quorate/proto/management.ts";
import { type Deployment, findNode, type Shard } from "../../deployment/deployment.ts";
import {
  askLeader as askSidecar,
  grpcAddress,
  leaderNode,
  takeAwakePicture,
} from "../../deployment/observe.ts";
import { listedShards } from "../../deployment/shard-set.ts";
import { betweenSteps } from "../../interrupt.ts";
import { withSession } from "../../nodes/cohort.ts";
import { counted, say } from "../../report.ts";
import { isWhole } from "../../status/cluster-status.ts";
import { askLeader } from "../../workflows/records.ts";
import { postgresPrograms } from "../installation.ts";
import { checkMajor, findPrograms, heed, type MajorOptions } from "./check.ts";
import { type Part, persist, refusal } from "./clusters.ts";
import { specFor } from "./contents.ts";
import { checkAllJoined, labelOf, mergeFindings, shardedNames } from "./members.ts";
import { findLosses, findShortages, isOwnDatabase } from "./obstacles.ts";
import { settleRules } from "./rules.ts";
import { freePortOffset } from "./steps.ts";

export type BeginOptions = MajorOptions & { readonly portOffset?: number };

const checkTimeoutMs = 300_000;
const foundTimeoutMs = 180_000;
const sizeSql = `select pg_size_pretty(sum(pg_database_size(oid))) as size,
  (sum(pg_database_size(oid)) + pg_size_bytes(current_setting('max_wal_size')))::float8 as bytes from pg_database`;

async function ownPlanOf(cluster: Shard): Promise<Pick<TwinPlan, "founder" | "record" | "policies">> {
  const { nodes, joined, policy } = cluster.file;
  const record = await askSidecar(cluster, "record", {});
  const isChanging =
    record.previousSettings !== null ||
    record.nodes.some(({ leaving }) => leaving) ||
    nodes.some(({ adding }) => adding);
  if (isChanging) {
    throw refusal('a change of the settings or the nodes is unfinished: see "quorate status"');
  }
  return {
    founder: (await leaderNode(cluster)).id,
    record:
      joined === true ? record : { ...record, nodes: nodes.map((node) => ({ ...node, machine: node.id })) },
    policies: joined === true ? [] : [policy],
  };
}

/** `shards`: home first. */
async function planOf(
  shards: readonly Shard[],
  hasShards: boolean,
  { major, portOffset }: BeginOptions,
): Promise<TwinPlan> {
  const own = await Promise.all(shards.map(ownPlanOf));
  return {
    id: `pg${major}-${new Date().toISOString().replace(/[-:]|\..*/g, "")}`,
    major,
    portOffset: portOffset ?? freePortOffset(shards.flatMap(({ file }) => file.nodes)),
    ...(own[0] as (typeof own)[number]),
    password: randomBytes(24).toString("base64url"),
    ...(hasShards && { shards: own.map((each, at) => ({ name: shards[at]?.file.cluster ?? "", ...each })) }),
  };
}

/** Returns what the last check needs. */
async function checkShard(
  shard: Deployment,
  plan: TwinPlan,
  sharded: readonly string[],
  options: BeginOptions,
) {
  const isHome = (plan.shards?.[0]?.name ?? shard.file.cluster) === shard.file.cluster;
  const { from, databases, programs, bundles, findings } = await checkMajor(shard, options);
  const copied = databases.filter((name) => (isHome ? !isOwnDatabase(name) : sharded.includes(name)));
  const [{ size = "", bytes = 0 } = {}] = await askLeader<{ size?: string; bytes?: number }>(shard, sizeSql);
  say(
    `${labelOf(shard)}PostgreSQL ${from} to ${programs.get(plan.founder)?.version}: ${counted(programs.size, "node")}, ${counted(copied.length, "database")}, ${size}`,
  );
  findings.push(
    ...(await findLosses(shard, databases, plan)),
    ...(await findShortages(shard, copied.length)),
  );
  for (const database of copied) {
    const spec = await specFor(shard, plan, database);
    const report = await manage(grpcAddress(await leaderNode(shard)), "checkImport", spec, checkTimeoutMs);
    findings.push(...report.findings.map((each) => ({ ...each, text: `${database}: ${each.text}` })));
  }
  return { shard, plan, programs, bundles, bytes, findings };
}

/** The new cluster lists only the bundles for its own version. `ofShards` begins with home. Pure. */
function withNextBundles(plan: TwinPlan, ofShards: readonly (readonly ListedBundle[])[]): TwinPlan {
  const changed = <Part extends Pick<TwinPlan, "record">>(part: Part, at: number): Part => ({
    ...part,
    record: { ...part.record, settings: withBundles(part.record.settings, ofShards[at] ?? []) },
  });
  return { ...changed(plan, 0), ...(plan.shards && { shards: plan.shards.map(changed) }) };
}

/** Everything that can be refused is refused here. It changes nothing. */
export async function planUpgrade(home: Deployment, options: BeginOptions): Promise<TwinPlan> {
  const shards = await listedShards(home);
  for (const shard of shards) {
    if (!isWhole(await takeAwakePicture(shard))) {
      throw refusal(`${labelOf(shard)}an upgrade needs a complete cluster: see "quorate status"`);
    }
  }
  if (home.file.gateways.length === 0 && home.file.nodes.every(({ ports }) => ports.pooler === undefined)) {
    throw refusal(
      "this cluster has no gateway that could lead its clients to the new one: upgrade with --in-place",
    );
  }
  await checkAllJoined(home);
  const sharded = await shardedNames(home);
  const hasShards =
    shards.length > 1 || sharded.length > 0 || (await askSidecar(home, "record", {})).topology !== undefined;
  const plan = await planOf(shards, hasShards, options);
  const checked: Awaited<ReturnType<typeof checkShard>>[] = [];
  for (const [at, shard] of shards.entries()) {
    const { name: _, ...own } = plan.shards?.[at] ?? { name: "" };
    checked.push(await checkShard(shard, { ...plan, ...own }, sharded, options));
  }
  await postgresPrograms(options.major); // its pg_dumpall copies the roles
  const found = checked.flatMap(({ findings }) => findings);
  heed(mergeFindings(found, plan.shards?.map(({ name }) => name) ?? []));
  for (const { shard, plan: own, programs, bytes } of checked) {
    for (const [id, { binDir }] of programs) {
      await manage(grpcAddress(findNode(shard, id)), "beginTwin", { plan: own, binDir, bytes, dryRun: true });
    }
  }
  return withNextBundles(
    plan,
    checked.map(({ bundles }) => bundles),
  );
}

/** The first twin founds the cluster, and takes the others in. */
export async function startTwins({ plan, old, next, states }: Part, options: BeginOptions): Promise<void> {
  const lacking = old.file.nodes.filter(({ id }) => states.get(id) === null);
  const programs = lacking.length === 0 ? undefined : await findPrograms(old, options);
  const start = async (id: string): Promise<void> => {
    const binDir = programs?.get(id)?.binDir;
    if (binDir !== undefined && states.get(id) === null) {
      say(`${id}: starting PostgreSQL ${plan.major} on port ${findNode(next, id).ports.postgres}`);
      await manage(grpcAddress(findNode(old, id)), "beginTwin", { plan, binDir, bytes: 0, dryRun: false });
      betweenSteps();
    }
  };
  await start(plan.founder);
  const what = `the new cluster at ${grpcAddress(findNode(next, plan.founder))}. Check the firewall, and twin/log/ in that node's directory`;
  await persist(what, () => leaderNode(next), { timeoutMs: foundTimeoutMs });
  for (const { id } of lacking.filter((each) => each.id !== plan.founder)) {
    await start(id);
  }
  const rules = () => withSession(old, async (session) => session.observation().rulesets.at(-1) ?? false);
  await settleRules(next, await persist("the old cluster's rules", rules));
}
