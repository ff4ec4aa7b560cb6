/** Refuses operations on a cluster that runs a release which is too old for this one (docs/upgrade.md). */
import { compareReleases, oldestPeer, waysOfCluster, whyNotBeside } from "@quorate/common/upgrade-window.ts";
import { releasesOf } from "@quorate/proto/peer-releases.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";

const peersOf = (shards: readonly Shard[]) =>
  releasesOf(
    shards.flatMap(({ file }) => file.nodes.map((node) => ({ id: node.id, grpc: grpcAddress(node) }))),
  );

/**
 * An operation must not wait for a shard that it doesn't need. So the other shards are asked only if it addresses all of
 * them, and only if `shard` still runs the oldest peer. A newer node has asked them when it started.
 */
export async function checkUpgradeWindow(shard: Shard, isForAllShards: boolean): Promise<void> {
  const peers = await peersOf([shard]);
  const isOldest = peers.every(({ release }) => compareReleases(release, oldestPeer.release) === 0);
  if (isForAllShards && peers.length > 0 && isOldest) {
    // If they can't be found, the operation that needs them says so.
    const listed = await listedShards(shard).catch(() => []);
    peers.push(...(await peersOf(listed.filter((each) => each !== shard))));
  }
  const refusal = whyNotBeside(peers, waysOfCluster);
  if (refusal !== undefined) {
    throw cliErrors.error("refused", refusal);
  }
}
