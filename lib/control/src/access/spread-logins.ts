/** Company logins in the records of all shards. Home comes last, so the same command can finish an interrupted one. */
import { isDeepStrictEqual } from "node:util";
import { type AccessLines, type LoginsChange, replacing } from "@quorate/config/logins-config.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { askLeader, describeAll, grpcAddress, leaderNode } from "../deployment/observe.ts";
import { betweenSteps } from "../interrupt.ts";
import { warn } from "../report.ts";

const askTimeoutMs = 30_000;

/** Each running Postgres must take the lines. Returns the nodes that were asked. */
export async function checkOnNodes(shard: Shard, lines: AccessLines): Promise<Shard["file"]["nodes"]> {
  const [leader, described] = await Promise.all([leaderNode(shard), describeAll(shard)]);
  const running = described.filter(({ versions }) => versions.postgres !== null).map(({ node }) => node);
  const nodes = shard.file.nodes.filter(({ id }) => id === leader.id || running.includes(id));
  await Promise.all(nodes.map((node) => manage(grpcAddress(node), "checkLogins", lines, askTimeoutMs)));
  return nodes;
}

/** Nothing is stored unless all shards can take it. */
export async function store(shards: readonly Shard[], change: LoginsChange): Promise<void> {
  const lines = change.lines ?? { hba: [], ident: [] };
  const checked = await Promise.all(
    shards.map(async (shard) => ({ shard, nodes: await checkOnNodes(shard, lines) })),
  );
  for (const { shard, nodes } of checked.toReversed()) {
    const { version } = await askLeader(shard, "putLogins", change);
    const loaded = nodes.map((node) =>
      manage(grpcAddress(node), "showSettings", { version, names: [] }, askTimeoutMs).then(
        () => node.id,
        () => undefined,
      ),
    );
    const done = await Promise.all(loaded);
    for (const { id } of shard.file.nodes.filter((node) => !done.includes(node.id))) {
      warn(`${id} didn't answer. It applies the change when it is back.`);
    }
    betweenSteps();
  }
}

/** For shards that join. */
export async function shareLogins(home: Shard, shards: readonly Shard[]): Promise<void> {
  if (shards.length === 0 || (await askLeader(home, "record", {})).logins === undefined) {
    return;
  }
  const wanted = await askLeader(home, "logins", {});
  for (const shard of shards) {
    if (!isDeepStrictEqual(await askLeader(shard, "logins", {}), wanted)) {
      await store([shard], replacing(wanted));
    }
  }
}
