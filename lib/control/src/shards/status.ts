/** quorate status, if the cluster has shards. */

import { sleep } from "@quorate/common";
import { ShardsClient } from "@quorate/proto/shards.ts";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { grpcAddress, surveyShard } from "../deployment/observe.ts";
import { listedShards, openShard } from "../deployment/shard-set.ts";
import { growthOf } from "../growth/view.ts";
import { jobStatuses, presentJobs, workflowsOf } from "../jobs/view.ts";
import { reporter } from "../report.ts";
import { warningsOf } from "../status/versions.ts";
import { type ShardPicture, shardsStatus } from "./view.ts";

const askTimeoutMs = 3_000;
const watchMs = 1_000;

async function lookAt(shard: Shard): Promise<ShardPicture> {
  const { picture, described, gaps } = await surveyShard(shard);
  const warnings = [...gaps, ...warningsOf(picture, described)];
  const { restorePoint } = described.find(({ node }) => node === picture.leader) ?? {};
  const jobs = jobStatuses(presentJobs(described));
  return {
    picture,
    inDoubt: await doubtsOf(shard, picture.leader),
    jobs,
    workflows: workflowsOf(described),
    growth: growthOf(described),
    warnings,
    restorePoint,
  };
}

export async function doubtsOf(shard: Shard, leader: string | null): Promise<ShardPicture["inDoubt"]> {
  if (leader === null) {
    return null;
  }
  const client = new ShardsClient(grpcAddress(findNode(shard, leader)));
  const reply = await client.call("doubts", {}, askTimeoutMs).catch(() => undefined);
  client.close();
  return reply?.doubts ?? null;
}

const lookAtAll = async (home: Shard): Promise<ShardPicture[]> =>
  Promise.all((await listedShards(home)).map(lookAt));

export const statusOfShards = async (home: Shard) => shardsStatus(await lookAtAll(home));

/** An event for each look, until a signal comes. */
export async function watchShards(home: Shard, footer = ""): Promise<undefined> {
  const ended = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.once(signal, () => ended.abort());
  }
  while (!ended.signal.aborted) {
    const shards = await lookAtAll(await openShard(home, home.file.cluster)); // shards come and go
    await reporter().event({ kind: "shards", shards, footer });
    await sleep(watchMs, ended.signal).catch(() => undefined);
  }
}
