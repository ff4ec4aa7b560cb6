/** Refuses operations on a cluster that runs a release which is too old for this one (docs/upgrade.md). */
import { waysOfCluster, whyNotBeside } from "@quorate/common/internal/upgrade-window.ts";
import { releasesOf } from "@quorate/proto/internal/peer-releases.ts";
import { isFirstRelease, manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";

const askTimeoutMs = 3_000;

/** Other shards aren't asked, because an operation must not wait for a shard that it doesn't need. */
export async function checkUpgradeWindow({ file }: Shard): Promise<void> {
  const peers = await releasesOf(file.nodes.map((node) => ({ id: node.id, grpc: grpcAddress(node) })));
  const refusal = whyNotBeside(peers, waysOfCluster);
  if (refusal === undefined) {
    return;
  }
  // The first release has the number of 0.1, but no rolling upgrade at all. Its error names the one way that it has.
  const doubtful = peers.some(({ release }) => release === "0.1.0") ? file.nodes.map(grpcAddress) : [];
  const asked = await Promise.allSettled(doubtful.map((each) => manage(each, "record", {}, askTimeoutMs)));
  const errors = asked.flatMap((each) => (each.status === "rejected" ? [each.reason] : []));
  throw errors.find(isFirstRelease) ?? cliErrors.error("refused", refusal);
}
