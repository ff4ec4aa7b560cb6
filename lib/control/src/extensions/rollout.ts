/** Tries a list of bundles on the nodes of a shard, and makes it the shard's list. */
import { isDeepStrictEqual } from "node:util";
import { codeOf, messageOf } from "@quorate/common";
import {
  bundlesIn,
  bundlesSetting,
  forMajor,
  type ListedBundle,
  withBundles,
} from "@quorate/config/bundles/list.ts";
import { RpcError } from "@quorate/proto";
import { type BundleContents, manage, type ReplyOf } from "@quorate/proto/management.ts";
import type { ClusterNode, Deployment, Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { changeShardSettings } from "../settings/settings.ts";
import { bundleTimeoutMs, copyBundle, type ForPrograms } from "./sources.ts";

const askTimeoutMs = 15_000;

export const nodeLabel = ({ file }: Shard, id: string): string =>
  file.shards === undefined ? id : `${file.cluster}/${id}`;

export const listOf = async (shard: Shard): Promise<ListedBundle[]> =>
  bundlesIn((await askLeader(shard, "record", {})).settings);

export type NodeBundles = {
  readonly node: ClusterNode;
  readonly answer: ReplyOf<"bundles"> | "silent";
};

export function askNodes({ file }: Shard): Promise<NodeBundles[]> {
  const asked = file.nodes.map(async (node): Promise<NodeBundles> => {
    try {
      return { node, answer: await manage(grpcAddress(node), "bundles", {}, askTimeoutMs) };
    } catch (error) {
      if (error instanceof RpcError) {
        return { node, answer: "silent" };
      }
      throw error;
    }
  });
  return Promise.all(asked);
}

export type Surveyed = {
  readonly shard: Deployment;
  /** The nodes that answer. The leader comes first. */
  readonly nodes: readonly ClusterNode[];
  readonly major: number;
  readonly listed: readonly ListedBundle[];
  /** By checksum: what the nodes know about the listed bundles. */
  readonly contents: ReadonlyMap<string, BundleContents>;
};

/** Refuses if the shard has no leader, or a node that knows no bundles. */
export async function survey(shard: Deployment): Promise<Surveyed> {
  const leader = await leaderNode(shard);
  const all = (await askNodes(shard)).toSorted(
    (a, b) => Number(b.node === leader) - Number(a.node === leader),
  );
  const answers = all.flatMap(({ node, answer }) => (typeof answer === "string" ? [] : { node, ...answer }));
  const major = answers[0]?.major;
  if (major === undefined) {
    throw cliErrors.error("node_unreachable", `${nodeLabel(shard, leader.id)} doesn't answer: try again`);
  }
  const known = answers.flatMap(({ bundles }) => bundles.flatMap(({ contents }) => contents ?? []));
  const contents = new Map(known.map((each) => [each.sha256, each]));
  return { shard, nodes: answers.map(({ node }) => node), major, listed: await listOf(shard), contents };
}

/**
 * `bundles` are all that the nodes must be able to load together. They come from the nodes of `home`. The leader also
 * creates the extensions of the one with the checksum `create`. Returns what the leader has found.
 */
export async function tryOnNodes(
  home: Shard,
  { shard, nodes }: Pick<Surveyed, "shard" | "nodes">,
  bundles: readonly ListedBundle[],
  { major, binDir }: ForPrograms,
  create?: string,
): Promise<BundleContents[]> {
  for (const { sha256 } of bundles) {
    await copyBundle(home, shard, sha256);
  }
  const request = { bundles: [...bundles], major, binDir };
  const results = await Promise.allSettled(
    nodes.map((node, at) =>
      manage(grpcAddress(node), "tryBundles", at === 0 ? { ...request, create } : request, bundleTimeoutMs),
    ),
  );
  const tried = results.map((each) => {
    if (each.status === "rejected") {
      throw cliErrors.error("refused", `the trial has failed on ${nodeLabel(shard, messageOf(each.reason))}`);
    }
    return each.value;
  });
  return tried[0] ?? [];
}

/** Removes the files of a bundle that the cluster won't use. */
export async function dropOnNodes(shards: readonly Surveyed[], sha256: string): Promise<void> {
  const nodes = shards.flatMap((each) => each.nodes);
  await Promise.allSettled(nodes.map((node) => manage(grpcAddress(node), "dropBundle", { sha256 })));
}

/** Restarts the nodes that need it. If one can't use the list, the shard gets its former list back. */
export async function rollOut(shard: Deployment, bundles: readonly ListedBundle[]): Promise<void> {
  const value = withBundles({}, bundles);
  const change = { value, unset: bundles.length === 0 ? [bundlesSetting] : [] };
  await changeShardSettings(shard, change).catch(async (error: unknown) => {
    const record = codeOf(error) === "node_unreachable" ? await askLeader(shard, "record", {}) : undefined;
    if (record?.previousSettings !== null || !isDeepStrictEqual(bundlesIn(record.settings), bundles)) {
      throw error;
    }
    const away = record.missed.map((id) => nodeLabel(shard, id)).join(", ");
    warn(`warning: Postgres doesn't run on ${away}. A node that comes back makes this change by itself.`);
  });
}

/** Gives a new shard the bundles of home. It comes before the definitions, which may need them. */
export async function shareBundles(home: Shard, shard: Deployment): Promise<void> {
  const listed = await listOf(home);
  if (listed.length === 0) {
    return;
  }
  say(
    `giving ${shard.file.cluster} the extensions ${[...new Set(listed.map(({ name }) => name))].join(", ")}`,
  );
  const surveyed = await survey(shard);
  for (const { sha256 } of listed) {
    await copyBundle(home, shard, sha256);
  }
  await tryOnNodes(home, surveyed, forMajor(listed, surveyed.major), surveyed);
  await rollOut(shard, listed);
}
