/** A cluster in the production layout, whose clients use the nodes' own gateways with TLS. */

import { execFile } from "node:child_process";
import { once } from "node:events";
import { linkSync, lstatSync, readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import path from "node:path";
import type { Readable } from "node:stream";
import { createSecureContext } from "node:tls";
import { promisify } from "node:util";
import { killTree } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Random } from "@quorate/lab/random.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import pg from "pg";
import { persist } from "./play.ts";
import { Relay } from "./relay.ts";
import { poolOverrides, type Stage } from "./stage.ts";

const directoryOf = (cluster: TestCluster, id: string): string => path.join(cluster.dir, "nodes", id);

async function startCluster(t: Teardown): Promise<TestCluster> {
  const settings = { max_prepared_transactions: "100", max_connections: "200" };
  const cluster = await TestCluster.start(t, { settings });
  await cluster.down();
  for (const id of cluster.ids) {
    const file = path.join(directoryOf(cluster, id), "sidecar.json");
    const config = JSON.parse(readFileSync(file, "utf8"));
    writeFileSync(
      file,
      JSON.stringify({ ...config, pooler: { ...config.pooler, overrides: poolOverrides } }),
    );
  }
  await cluster.up();
  return cluster;
}

/**
 * A gateway reaches its own node through a Unix socket, so the relay takes that socket's name. Returns a function that
 * does so again, because PostgreSQL makes a new socket at each start.
 */
async function interpose(relay: Relay, cluster: TestCluster, id: string): Promise<() => void> {
  const { own } = nodePaths(directoryOf(cluster, id));
  const socket = path.join(own, `.s.PGSQL.${cluster.node(id).ports.postgres}`);
  const [relayed, moved, link] = ["relay", "server", "link"].map((name) => path.join(own, name)) as [
    string,
    string,
    string,
  ];
  await relay.listen(relayed, moved);
  return () => {
    if (lstatSync(socket, { throwIfNoEntry: false })?.isSocket() === true) {
      rmSync(moved, { force: true });
      linkSync(socket, moved);
      symlinkSync(relayed, link);
      renameSync(link, socket);
    }
  };
}

async function switchOver({ dir }: TestCluster, ready: () => Promise<void>): Promise<void> {
  const command = promisify(execFile)(process.execPath, [quorateBin, "switchover", "--dir", dir]);
  // The command takes a while to start. Its first line says that it hands the leadership over.
  const outputs = [command.child.stdout, command.child.stderr] as Readable[];
  await Promise.race([command, ...outputs.map((each) => once(each, "data"))]);
  await Promise.all([ready(), command]);
}

/** `killShare`: the fraction of the leader changes that are kills. The others are switchovers. */
export async function startProductionStage(t: Teardown, random: Random, killShare: number): Promise<Stage> {
  const cluster = await startCluster(t);
  const { ids } = cluster;
  const relay = new Relay();
  const renewals = await Promise.all(ids.map((id) => interpose(relay, cluster, id)));
  const admins = ids.map((id) =>
    new pg.Pool({ ...cluster.superuser(id), max: 3 })
      .on("error", () => {})
      .on("connect", (client) => client.on("error", () => {})),
  );
  t.teardown(async () => {
    await Promise.all(admins.map((each) => each.end()));
    relay.close();
  });
  let leader = 0;
  let term = 0;
  const awaitTermAfter = async (earlier: number) => {
    const limits = { timeoutMs: 120_000, intervalMs: 150 };
    await cluster.waitForPicture(
      "a new leader with two followers",
      (picture) => {
        if (picture.leader === null || picture.term <= earlier) {
          return false;
        }
        leader = ids.indexOf(picture.leader);
        const isWhole = picture.nodes.every(({ id, streaming }) => streaming || id === picture.leader);
        term = isWhole ? picture.term : term;
        return isWhole;
      },
      limits,
    );
    for (const renew of renewals) {
      renew();
    }
  };
  await awaitTermAfter(0);
  // An overloaded machine may change the leader by itself.
  let search: Promise<void> | undefined;
  const findLeader = (error: { code?: string }): never => {
    if (error.code === "22012") {
      search ??= awaitTermAfter(term - 1)
        .catch(() => {})
        .finally(() => {
          search = undefined;
        });
    }
    throw error;
  };
  const tls = createSecureContext({ ca: cluster.authority });
  return {
    gateways: ids.map((id) => ({ port: cluster.node(id).ports.pooler ?? 0, tls })),
    relay,
    relayed: () => leader,
    async sql(text) {
      const admin = admins[leader] as pg.Pool;
      if (text.startsWith("commit prepared")) {
        return (await admin.query(text)).rows;
      }
      // A former leader that is a follower by now would answer with old rows, so the first statement fails there.
      const results = await admin
        .query({
          text: `select 1 / (not pg_is_in_recovery())::int; ${text}`,
          rowMode: "array",
        })
        .catch(findLeader);
      return (results as unknown as pg.QueryArrayResult[]).at(-1)?.rows ?? [];
    },
    async changeLeader(ready) {
      const kills = random.chance(killShare);
      await search;
      const before = term;
      if (kills) {
        await ready();
        killTree(cluster.postmasterPid(ids[leader] as string));
      } else {
        // An overloaded cluster may give a switchover up, which is one more fault for the conversations.
        await persist("a switchover", () => switchOver(cluster, ready));
      }
      await awaitTermAfter(before);
      return kills ? "kill" : "switchover";
    },
  };
}
