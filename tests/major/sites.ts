/** Two shards of PostgreSQL 17 on each kind of place, behind one interface. */
import { mkdirSync } from "node:fs";
import path from "node:path";
import { freePortRange, poll } from "@quorate/common";
import { performInWorker } from "@quorate/control/worker.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { confinedTo } from "@quorate/operator/shell/database.ts";
import type { Test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { done } from "../shards/lib/growth.ts";
import { limits, ShardMachines } from "../shards/lib/shard-machines.ts";

export type Site = Pick<ShardedCluster, "url" | "names" | "try" | "run" | "sql" | "query">;

/** Sidecars find them as they would in a package. */
process.env["QUORATE_BIN_DIR"] = (await ensurePostgres({ major: 18 })).bin;

function siteOf({ url, names, try: attempt, query }: Omit<Site, "run" | "sql">): Site {
  return {
    url,
    names,
    query,
    try: attempt,
    run: (...words) => done({ url, quorate: attempt }, ...words),
    sql: (text) => withClient(url, async (client) => void (await client.query(text))),
  };
}

export const awaitBackups = (site: Site): Promise<unknown> =>
  poll(async () => (await site.try("backup", "now")).code === 0, { what: "backups", ...limits });

/** By init and join, with backups. The gateway is the node's own, and home's record says where the shards are. */
export async function onMachines(test: Test): Promise<{ site: Site; portOffset: number }> {
  const machines = await LoopbackMachines.start(test, 1, true, undefined, " --major 17");
  const names = ["main", "s2"];
  const site = siteOf({
    url: (await machines.done(1, "url")).trim(),
    names,
    try: (...words) => quorate(...words, "--dir", machines.file(1)),
    async query(name, sql, database = "app") {
      const machine = names.indexOf(name) + 1;
      const [host, port] = [machines.file(machine, "run"), machines.port(machine) + 2];
      const server = { host, port, database, user: "postgres", options: oneShard };
      return (await withClient(server, (client) => client.query(sql))).rows;
    },
  });
  const { tokens } = JSON.parse(await site.run("shard", "add", "--accept-limits", "--json"));
  await machines.join(2, 1, tokens[0]);
  await site.run("shard", "add");
  await site.run("database", "shard", "app");
  return { site, portOffset: (await freePortRange()) - machines.port(0) };
}

/** As the operator arranges them: a file lists the shards, the gateway is apart, and the operation runs confined. */
export async function asPods(test: Test) {
  const pods = await ShardMachines.prepare(test, 17);
  const names = ["s1", "s2"];
  pods.list(...names);
  for (const name of names) {
    await pods.found(name);
  }
  await pods.json("shard", "join");
  await pods.gateway("s2");
  const own = path.join(pods.dir, "operator");
  mkdirSync(own);
  const [, at = "", , cert = ""] = pods.address;
  const upgrade = (): Promise<unknown> =>
    performInWorker(
      { name: "cluster upgrade --in-place", input: { major: 18 }, target: { at, cert } },
      {
        execArgv: confinedTo(own),
        env: { ...process.env, TMPDIR: own, NODE_COMPILE_CACHE: path.join(own, "compiled") },
        timeoutMs: 900_000,
        onEvent: (event) => test.comment("text" in event ? event.text : event.kind),
      },
    );
  const site = siteOf({ url: pods.url, names, try: pods.try.bind(pods), query: pods.query.bind(pods) });
  return { site, pods, upgrade };
}
