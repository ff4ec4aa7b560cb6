/** Replaces the data of a node that answers: the old data is put aside, and the node is copied again. */

import { poll } from "@quorate/common";
import { waitsForRepairKey } from "@quorate/config/jobs.ts";
import { defaultDetectorOptions, whyNotStopped } from "@quorate/consensus";
import { manage } from "@quorate/proto/management.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { grpcAddress, leaderNode, takeLivePicture } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { checkJob, once, remember } from "../jobs/steps.ts";
import { say, showSteps } from "../report.ts";
import { whyKeepAside } from "../status/advice.ts";
import { type ChangeOptions, withSession } from "./cohort.ts";
import { control } from "./control-request.ts";
import { leave as stepDown } from "./rolling.ts";

const commitTimeoutMs = 10_000;

/** The data goes only after a commit without this node: another operator may have stopped a second one meanwhile. */
async function emptyNode(shard: Shard, node: ClusterNode): Promise<void> {
  const { id } = node;
  const address = grpcAddress(node);
  const hasData = (await takeLivePicture(shard)).nodes.some(
    (each) => each.id === id && each.incarnation !== null,
  );
  checkJob();
  if (hasData) {
    await control(address, "stop");
  }
  const commit = async () =>
    manage(grpcAddress(await leaderNode(shard)), "markNode", { id, as: "staying" }, commitTimeoutMs);
  const limits = { what: "a commit", timeoutMs: commitTimeoutMs, intervalMs: 250 };
  await poll(() => commit().catch(() => false), limits).catch(async () => {
    await control(address, "start");
    throw cliErrors.error("refused", `the cluster can't commit without ${id}, so it starts again as it was`);
  });
  if (hasData) {
    await manage(address, "putAside", {});
  }
  await control(address, "start");
}

/** Refuses unless the cluster can spare the node. Then a leader hands over. */
function release(shard: Shard, { id }: ClusterNode, options: ChangeOptions): Promise<void> {
  // It stays in the cohort, so no commit has fewer copies meanwhile. The orchestrators repair it like a lost disk.
  return withSession(shard, async (session) => {
    const stuck = whyKeepAside(await takeLivePicture(shard)) === null ? null : "it can't commit";
    const why = stuck ?? whyNotStopped(session.observation(), id, defaultDetectorOptions.silentMs);
    if (why !== null) {
      throw cliErrors.error(
        "refused",
        `the cluster can't do without the data of ${id} now (${why}). Nothing was changed`,
      );
    }
    if (options.dryRun !== true) {
      await stepDown(session, id);
    }
  });
}

/** A dry run returns its steps. */
export async function copyAgain(
  shard: Shard,
  node: ClusterNode,
  options: ChangeOptions,
): Promise<{ steps: string[] } | undefined> {
  const { id } = node;
  if (options.dryRun === true) {
    await release(shard, node, options);
    return showSteps([`stop ${id}, put its data aside, and copy it again`]);
  }
  await once(`putting the data of ${id} aside`, async () => {
    await release(shard, node, options);
    await emptyNode(shard, node);
  });
  await remember(waitsForRepairKey, true);
  say(`${id} is copied again. That continues without this command; "quorate status" shows the progress`);
  const isBack = async (): Promise<boolean> => {
    const { nodes, ruleset } = await takeLivePicture(shard);
    return (
      nodes.some((each) => each.id === id && each.streaming && each.counts) &&
      (node.observer ?? ruleset?.cohort.includes(id)) === true
    );
  };
  await poll(isBack, { what: `${id} to stream`, timeoutMs: 86_400_000, intervalMs: 1_000 });
  say(`${id} is back. "quorate node clear ${id}" removes its old data`);
  return undefined;
}
