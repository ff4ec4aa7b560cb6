/** Followers answer reads of several shards, with and without a shared snapshot. */

import { codeOf, poll } from "@quorate/common";
import { gatewayUrl, openCluster } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import type { Test } from "tap";
import { patiently } from "../kills/watch.ts";
import type { Accounts } from "./load.ts";

export async function checkFollowers(t: Test, cluster: ShardedCluster, accounts: Accounts): Promise<void> {
  const readPort = gatewayUrl(openCluster(cluster.dir), "read") ?? "";
  const outcome = (url: string, texts: readonly string[]) =>
    withClient(url, async (client) => {
      for (const text of texts) {
        await client.query(text);
      }
      return "ok";
    }).catch(codeOf);
  const each = accounts.map(([id]) => `select 1 / pg_is_in_recovery()::int from accounts where id = ${id}`);
  await poll(async () => (await outcome(readPort, each)) === "ok", { what: "followers", ...patiently });
  const [begin, local] = ["begin isolation level repeatable read read only", "set quorate.snapshot = local"];
  const [eventual, sum] = ["set quorate.read = eventual", "select sum(balance) from accounts"];
  const always = "set quorate.snapshot = always";
  for (const [url, ...texts] of [
    [readPort, begin, ...each.slice(0, 1)],
    [readPort, always, begin, ...each],
    [readPort, "copy accounts to stdout"],
    [readPort, sum],
    [readPort, local, begin, ...each, "copy accounts to stdout", sum],
    [readPort, local, sum],
    [cluster.url, eventual, "copy accounts to stdout", sum, "begin", sum],
    [cluster.url, eventual, always, begin, ...each],
    [cluster.url, eventual, "begin read only", sum],
  ] as const) {
    t.equal(await outcome(url, texts), "ok", texts.join("; "));
  }
}
