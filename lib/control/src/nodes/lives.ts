/**
 * quorate node lives|accept|put-back|clear: which data is there, which counts, and the way out when too little does.
 */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { connectSidecar, type NodeStatus } from "@quorate/proto";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { grpcAddress, takeLivePicture } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { lacksBytes, whyKeepAside, whyNotPutBack } from "../status/advice.ts";
import type { ClusterPicture, NodePicture } from "../status/cluster-status.ts";

type Options = { readonly dryRun?: boolean };

function describe(node: NodePicture, ruleset: ClusterPicture["ruleset"]): string[] {
  const named = ruleset?.incarnations[node.id];
  const life =
    node.problem !== null
      ? node.problem
      : node.incarnation === null
        ? "no data"
        : node.counts
          ? `life ${node.incarnation}, which counts`
          : `life ${node.incarnation}, which does not count: ruleset ${ruleset?.version} names ${named}`;
  const end = node.flushedLsn === null ? "" : `; its log ends at ${node.flushedLsn}`;
  return [
    `${node.id}: ${life}${end}`,
    ...node.aside.map(({ directory, incarnation, bytes }) => {
      const whose =
        incarnation === null
          ? "of an unknown life"
          : `life ${incarnation}${incarnation === named ? ", the one that the ruleset names" : ""}`;
      return `  put aside: ${directory}, ${formatBytes(bytes)}, ${whose}`;
    }),
  ];
}

export async function showLives(cluster: Shard) {
  const { nodes, ruleset } = await takeLivePicture(cluster);
  for (const node of nodes) {
    for (const line of describe(node, ruleset)) {
      say(line);
    }
  }
  const lost = nodes.filter(({ counts, incarnation }) => !counts && incarnation !== null);
  for (const { id, aside } of lost) {
    const counting = aside.some(({ incarnation }) => incarnation === ruleset?.incarnations[id]);
    say(
      counting
        ? `"quorate node put-back ${id}" gives ${id} back the data that counts`
        : `if the cluster can't continue without ${id}: "quorate node accept ${id} --dry-run"`,
    );
  }
  return {
    ruleset: ruleset?.version ?? null,
    nodes: nodes.map(({ id, incarnation, counts, flushedLsn, aside }) => ({
      id,
      incarnation,
      names: ruleset?.incarnations[id] ?? null,
      counts,
      flushedLsn,
      aside,
    })),
  };
}

async function ask(
  cluster: Shard,
  id: string,
  request: Parameters<ReturnType<typeof connectSidecar>["control"]>[0],
): Promise<NodeStatus> {
  const client = connectSidecar(grpcAddress(findNode(cluster, id)));
  try {
    const reply = await client.control(request, { deadlineMs: 120_000 });
    if (!reply.ok) {
      throw cliErrors.error("refused", `${id} refused: ${reply.refusal.message}`);
    }
    return reply.status;
  } finally {
    client.close();
  }
}

async function look(cluster: Shard, id: string): Promise<{ picture: ClusterPicture; node: NodePicture }> {
  findNode(cluster, id);
  const picture = await takeLivePicture(cluster);
  const node = picture.nodes.find((each) => each.id === id);
  if (node === undefined || node.problem !== null) {
    throw cliErrors.error("node_unreachable", `${id}: ${node?.problem ?? "nothing is known"}`);
  }
  return { picture, node };
}

/** The data that a node has counts from now on for the life that the ruleset names. */
export async function acceptLife(cluster: Shard, id: string, { dryRun }: Options) {
  const { picture, node } = await look(cluster, id);
  const { leader, ruleset } = picture;
  const counts = ruleset?.incarnations[id];
  if (node.incarnation === null) {
    throw cliErrors.error("refused", `${id} has no data that could count`);
  }
  if (node.counts || counts === undefined) {
    say(`the data of ${id} already counts`);
    return { node: id, changed: false };
  }
  const kept = node.aside.find(({ incarnation }) => incarnation === counts);
  if (kept !== undefined) {
    throw cliErrors.error(
      "refused",
      `${id} still has the data that counts, in ${kept.directory}: "quorate node put-back ${id}" is the safe way`,
    );
  }
  if (leader !== null && !node.streaming) {
    throw cliErrors.error(
      "refused",
      `${leader} leads and has everything, but ${id} doesn't stream from it yet: try again when it does`,
    );
  }
  const lacks = lacksBytes(picture, node);
  if (lacks > 0) {
    throw cliErrors.error(
      "refused",
      `${id} still lacks ${formatBytes(lacks)} of what was acknowledged: try again when it has caught up with ${leader}`,
    );
  }
  say(`${id} has life ${node.incarnation}; ruleset ${ruleset?.version} counts on life ${counts}`);
  say(
    leader === null
      ? "no node leads. If something was acknowledged and is on none of the participating nodes, it will be lost"
      : `${id} streams from ${leader}, which has everything that was acknowledged`,
  );
  say(`the disk with life ${counts} must never be used in this cluster again`);
  if (dryRun === true) {
    say(`${id} would count from now on`);
    return undefined;
  }
  await ask(cluster, id, { action: "accept", incarnation: node.incarnation, counts });
  say(`${id} counts from now on`);
  return { node: id, changed: true, counts };
}

export async function putBack(cluster: Shard, id: string, { dryRun }: Options) {
  const { picture, node } = await look(cluster, id);
  const [first] = node.aside;
  if (first === undefined) {
    throw cliErrors.error("refused", `nothing was put aside on ${id}`);
  }
  const problem = whyNotPutBack(picture, node);
  if (problem !== null) {
    throw cliErrors.error("refused", problem);
  }
  const what = `${first.directory} (${formatBytes(first.bytes)})`;
  const other = node.incarnation === null ? "" : "; what it has now is put aside";
  if (dryRun === true) {
    say(`${id} would have the data of ${what} again${other}`);
    return undefined;
  }
  const { incarnation } = node;
  await ask(cluster, id, { action: "put_back", ...(incarnation === null ? {} : { incarnation }) });
  say(`${id} has the data of ${what} again${other}`);
  return { node: id, directory: first.directory };
}

export async function clearAside(cluster: Shard, id: string, { dryRun }: Options) {
  const { picture, node } = await look(cluster, id);
  const what = node.aside.map(({ directory, bytes }) => `${directory} (${formatBytes(bytes)})`).join(", ");
  if (what === "") {
    say(`nothing was put aside on ${id}`);
    return { node: id, removed: [] };
  }
  const problem = whyKeepAside(picture);
  if (problem !== null) {
    throw cliErrors.error("refused", problem);
  }
  if (dryRun === true) {
    say(`${what} of ${id} would be removed`);
    return undefined;
  }
  await ask(cluster, id, { action: "clear" });
  say(`removed ${what} of ${id}`);
  return { node: id, removed: node.aside.map(({ directory }) => directory) };
}
