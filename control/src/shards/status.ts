/** quorate status, if the cluster has shards. */

import { sleep } from "@quorate/common";
import { ShardsClient } from "@quorate/proto/shards.ts";
import { describeAll, grpcAddress, isDown, takePicture } from "../deployment/observe.ts";
import { listedShards, openShard } from "../deployment/shard-set.ts";
import { findNode, type OpenCluster } from "../providers/local/files.ts";
import { shellWord } from "../report.ts";
import { isLeaderUnknown } from "../status/advice.ts";
import { exitNotRunning } from "../status/status.ts";
import { warningsOf } from "../status/versions.ts";
import { formatShards, type ShardPicture, shardsJson } from "./view.ts";

const askTimeoutMs = 3_000;
const watchMs = 1_000;

async function lookAt(shard: OpenCluster): Promise<ShardPicture> {
  const [first, described] = await Promise.all([takePicture(shard), describeAll(shard)]);
  // Slow is not the same as down, and this process has just connected to all shards at once.
  const picture = isLeaderUnknown(first) && !isDown(first) ? await takePicture(shard) : first;
  const warnings = warningsOf(picture, described);
  const { restorePoint } = described.find(({ node }) => node === picture.leader) ?? {};
  return { picture, inDoubt: await doubtsOf(shard, picture.leader), warnings, restorePoint };
}

export async function doubtsOf(shard: OpenCluster, leader: string | null): Promise<ShardPicture["inDoubt"]> {
  if (leader === null) {
    return null;
  }
  const client = new ShardsClient(grpcAddress(findNode(shard, leader)));
  const reply = await client.call("doubts", {}, askTimeoutMs).catch(() => undefined);
  client.close();
  return reply?.doubts ?? null;
}

const lookAtAll = async (home: OpenCluster): Promise<ShardPicture[]> =>
  Promise.all((await listedShards(home)).map(lookAt));

/** Returns the exit code. */
export async function showShards(home: OpenCluster, json: boolean): Promise<number> {
  const shards = await lookAtAll(home);
  const down = home.remote !== true && shards.every(({ picture }) => isDown(picture));
  if (json) {
    console.log(shardsJson(shards, 2));
  } else {
    console.log(
      down
        ? `${shards.length} shards: not running. Start them with: quorate up --dir ${shellWord(home.dir)}`
        : formatShards(shards),
    );
  }
  return shards.every(({ picture }) => picture.nodes.every(({ problem }) => problem !== null))
    ? exitNotRunning
    : 0;
}

/** Shows each change, until a signal comes. */
export async function watchShards(home: OpenCluster, json: boolean, footer = ""): Promise<void> {
  const ended = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.once(signal, () => ended.abort());
  }
  let shown = "";
  while (!ended.signal.aborted) {
    const shards = await lookAtAll(await openShard(home, home.file.cluster)); // shards come and go
    const page = json ? shardsJson(shards) : `${formatShards(shards)}\n`;
    // That a restore point gets older is no change, except on a screen.
    const ageless = shards.map((shard) => ({
      ...shard,
      restorePoint: shard.restorePoint && { ...shard.restorePoint, ageSeconds: 0 },
    }));
    const news = json ? shardsJson(ageless) : process.stdout.isTTY ? page : formatShards(ageless, 0);
    if (news !== shown) {
      console.log(process.stdout.isTTY && !json ? `\x1b[H\x1b[2J${page}${footer}` : page);
    }
    shown = news;
    await sleep(watchMs, ended.signal).catch(() => undefined);
  }
}
