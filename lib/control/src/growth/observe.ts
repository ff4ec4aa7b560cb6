/** Gathers the facts for a decision of automatic growth, from the sidecars and from each shard's leader. */
import type { GrowthSettings } from "@quorate/config/growth.ts";
import { runningJob } from "@quorate/config/jobs.ts";
import { manageOften } from "@quorate/proto/kept-clients.ts";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { grpcAddress, takePicture } from "../deployment/observe.ts";
import { describeTimeoutMs, joinedShards, openShards } from "../deployment/shard-set.ts";
import { presentJobs } from "../jobs/view.ts";
import { type Layout, layoutsAt, namesOf } from "../shards/layout.ts";
import { leaderOf } from "../shards/points.ts";
import { column, Sessions } from "../shards/sessions.ts";
import { weighLoad, weighSize } from "../shards/weigh.ts";
import { isWhole } from "../status/cluster-status.ts";
import {
  awaitsOrder,
  type Facts,
  isUnderWay,
  type Part,
  type ShardFacts,
  type WorkflowFacts,
  workflowName,
} from "./decide/facts.ts";

const watchMs = 3_000;
const bounded = "-c statement_timeout=60s -c track_activities=off";

/** The last order doesn't tell, because a comparison may have followed. The record has a switch's pause before its side. */
export const isReversedSql =
  "(serving = 'old' and pause_ms is not null and (order_kind <> 'switch' or answer_number = order_number))";

/** An order stands for five minutes. A restored cluster has its original's record, which doesn't run there. */
const workflowSql = `select id, summary, state, compared, problem is not null as "hasProblem", ${isReversedSql} as "isReversed",
    (progress ? 'isWaiting' or state in ('completing', 'cancelling')) as "isWaiting",
    case when order_number > 0 then json_build_object('kind', order_kind, 'isAnswered', answer_number = order_number,
      'isDone', answer_number = order_number and answer_done, 'atMs', 1000 * extract(epoch from order_until - interval '5 minutes')) end as "order"
  from quorate.workflow_records where name = $1 and identifier = (pg_control_system()).system_identifier`;

const reservedSql = `select from quorate.shard s where name = home
  or name in (select place from quorate.schemas union all select place from quorate.tables)`;

export async function automaticWorkflow(home: Shard): Promise<WorkflowFacts | undefined> {
  await using sessions = new Sessions();
  const client = await sessions.open((await leaderOf(home))[1], "postgres", bounded);
  const has = await column(client, "select from pg_extension where extname = 'quorate_workflows'");
  return has.length === 0 ? undefined : (await client.query(workflowSql, [workflowName])).rows[0];
}

type Seen = ShardFacts & { readonly hindrances: readonly (string | false | undefined)[] };

async function observeShard(
  shard: Shard,
  layouts: readonly Layout[],
  { maxLoad }: GrowthSettings,
): Promise<Seen> {
  const { cluster: name, nodes } = shard.file;
  const asked = nodes.map((node) =>
    manageOften(grpcAddress(node), "describe", {}, describeTimeoutMs).catch(() => []),
  );
  const [picture, described] = [await takePicture(shard), (await Promise.all(asked)).flat()];
  const voters = picture.nodes.filter(({ id }) =>
    nodes.some((node) => node.id === id && node.observer !== true),
  );
  const job = runningJob(presentJobs(described).jobs);
  const hindrances = [
    !isWhole({ ...picture, nodes: voters }) && `a node of ${name} doesn't work`,
    job && `"${job.command}" runs`,
  ];
  const parts: Part[] = [];
  let isReserved = false;
  for (const { database, ranges } of layouts) {
    await using sessions = new Sessions();
    const client = await sessions.open((await leaderOf(shard))[1], database, bounded);
    isReserved ||= (await column(client, reservedSql)).length > 0;
    const load = maxLoad === null ? { total: 0, keys: [] } : await weighLoad(client, watchMs);
    parts.push({ database, ranges, size: await weighSize(client), load });
  }
  const free = described.flatMap(({ disk }) =>
    disk ? Math.max(0, disk.freeBytes - (disk.minFreeBytes ?? 0)) : [],
  );
  hindrances.push(free.length < voters.length && `a node of ${name} doesn't report its free disk space`);
  const none = picture.backup?.unread ? "unread" : "none yet";
  const backups = picture.backup === null ? "off" : picture.backup.count > 0 ? "some" : none;
  return { name, parts, freeBytes: Math.min(...free), backups, isReserved, hindrances };
}

export async function observe(home: Deployment, settings: GrowthSettings): Promise<Facts> {
  const workflow = await automaticWorkflow(home);
  const { shardFactory, suppliesShards } = home.provider;
  const supplier = shardFactory !== undefined ? "controller" : suppliesShards ? "operator" : "person";
  if (workflow !== undefined && isUnderWay(workflow) && !awaitsOrder(workflow)) {
    return {
      nowMs: Date.now(),
      shards: [],
      hasUnfinishedShard: false,
      supplier,
      workflow,
      hindrance: undefined,
    };
  }
  const layouts = isUnderWay(workflow) ? [] : await layoutsAt((await leaderOf(home))[1]);
  const { names = [home.file.cluster], adding = [] } = (await joinedShards(home)) ?? {};
  const members = names.filter(
    (name) => !adding.includes(name) && layouts.every(({ shards }) => shards.includes(name)),
  );
  const shards = await Promise.all(
    (await openShards(home, members)).map((shard) => observeShard(shard, layouts, settings)),
  );
  const hindrances = [
    ...layouts.flatMap(({ database, isMoving, hasMaterialized }) => [
      isMoving && `another workflow moves rows of ${database}`,
      hasMaterialized && `${database} has materialised tables`,
    ]),
    ...shards.flatMap((shard) => shard.hindrances),
  ];
  return {
    nowMs: Date.now(),
    shards,
    hasUnfinishedShard: members.length < namesOf(home).length,
    supplier,
    workflow,
    hindrance: hindrances.find((each) => typeof each === "string"),
  };
}
