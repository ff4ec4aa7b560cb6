/** A local cluster that an earlier release starts, and that this one takes over with a stop. */
import { realpathSync } from "node:fs";
import path from "node:path";
import { poll, run, runningRelease } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import type { BuiltRelease } from "@quorate/lab/machines/releases.ts";
import type { Test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import type { Client } from "./programs.ts";

export const onEachShard = (cluster: ShardedCluster, sql: string): Promise<unknown[][]> =>
  Promise.all(
    cluster.names.map((name) => {
      const shard = cluster.shard(name);
      return withClient(
        shard.superuser(shard.ids[0] ?? ""),
        async (client) => (await client.query(sql)).rows,
      );
    }),
  );

export type Command = (...words: string[]) => Promise<string>;

export function commandOf(cluster: { readonly dir: string }, release: BuiltRelease): Command {
  return async (...words) => {
    const options = { env: { QUORATE_DIR: cluster.dir, QUORATE_BIN_DIR: release.bin }, timeoutMs: 600_000 };
    return (
      await run(release.node, [path.join(release.root, release.launcher), ...words], options)
    ).stdout.trim();
  };
}

export async function start(
  cluster: ShardedCluster,
  release: BuiltRelease,
  hasShards: boolean,
): Promise<Client> {
  const quorate = commandOf(cluster, release);
  const size = [...(hasShards ? ["--shards", "2"] : []), "--nodes", "1"];
  await quorate("up", ...size, "--base-port", String(cluster.basePort), "--no-backup", "--detach");
  const url = await quorate("url");
  if (!hasShards) {
    return { bin: release.bin, url, shardUrl: "" };
  }
  for (const shard of cluster.names.map((name) => cluster.shard(name))) {
    await withClient(shard.superuser(shard.ids[0] ?? "", "postgres"), (client) =>
      client.query("alter role app replication; grant set on parameter session_replication_role to app"),
    );
  }
  return { bin: release.bin, url, shardUrl: await quorate("url", "--shard", "s2") };
}

export async function upgrade(test: Test, cluster: ShardedCluster): Promise<void> {
  await cluster.run("down");
  await cluster.run("up", "--detach");
  const behind = "select name from pg_available_extensions where installed_version <> default_version";
  await poll(async () => (await onEachShard(cluster, behind)).flat().length === 0, {
    what: "the update of the extensions",
    timeoutMs: 300_000,
    intervalMs: 500,
  });
  const { bin } = await ensurePostgres();
  const running = await onEachShard(cluster, "select setting from pg_config where name = 'BINDIR'");
  // A node with a bundle runs among links to the build.
  test.same(
    (running.flat() as { setting: string }[]).map(({ setting }) =>
      path.dirname(realpathSync(`${setting}/initdb`)),
    ),
    cluster.names.map(() => bin),
    `PostgreSQL is that of ${runningRelease}`,
  );
}
