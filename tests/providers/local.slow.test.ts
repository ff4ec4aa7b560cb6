// needs: postgres
// timeout: 45 minutes
/** The scenario of all providers, in a directory of this machine. */
import { restoreCluster } from "@quorate/lab/clusters/backup-cluster.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";
import { commandsFor, sqlAtUrl } from "./lib/commands.ts";
import { type Deployed, eachShard, playScenario } from "./lib/scenario.ts";

/** `restore` returns the directory of the copy. */
async function deployedIn(
  dir: string,
  shards: readonly string[],
  restore: () => Promise<string>,
): Promise<Deployed> {
  const run = commandsFor("--dir", dir);
  return {
    shards,
    run,
    sql: await sqlAtUrl(run),
    async addNodes() {
      for (const shard of eachShard({ shards })) {
        await run("node", "add", ...shard);
      }
    },
    async restore() {
      const inCopy = commandsFor("--dir", await restore());
      await inCopy("up", "--detach");
      return sqlAtUrl(inCopy);
    },
  };
}

for (const asMachines of [false, true]) {
  test(asMachines ? "up --as-machines" : "one shard", (t) =>
    playScenario(t, async () => {
      const cluster = await TestCluster.start(t, { nodes: 2, backup: true, gateway: true, asMachines });
      return deployedIn(cluster.dir, [], async () => {
        cluster.reopen(); // its cleaning must know the new node
        return (await restoreCluster(t, cluster, ["latest"], /(?:)/)).dir;
      });
    }),
  );
}

test("two shards", (t) =>
  playScenario(t, async () => {
    const cluster = await ShardedCluster.start(t, { nodes: 2, backup: true });
    return deployedIn(cluster.dir, cluster.names, async () => {
      const copy = await ShardedCluster.prepare(t);
      const place = ["--into", copy.dir, "--nodes", "1", "--base-port", String(copy.basePort)];
      await cluster.run("restore", "latest", ...place);
      return copy.dir;
    });
  }));
