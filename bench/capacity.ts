/**
 * npm run bench -- capacity — how throughput grows with shards, on one machine. Each shard's PostgreSQL has a CPU quota,
 * and so has each gateway. There are as many gateways as shards, and every gateway uses every shard.
 */
import { availableParallelism, loadavg } from "node:os";
import { sleep } from "@quorate/common";
import { tpccScriptsFor, tpccSql } from "@quorate/lab/load/tpcc.ts";
import { formatRatio, median } from "@quorate/lab/statistics.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { hashSql } from "@quorate/sharding";
import { Command } from "commander";
import { cores, count, counts, runBenchmark } from "./lib/program.ts";
import { cpuMicroseconds, treeMicroseconds } from "./lib/usage.ts";
import { type Quota, Quotas } from "./shards-quotas.ts";
import { connect, pgbench, psql, type Side, Site } from "./shards-site.ts";
import { startLoad } from "./shards-steady.ts";

type Options = {
  readonly shards: readonly number[];
  readonly quota: number;
  readonly gatewayQuota: number;
  readonly clients: number;
  readonly rounds: number;
  readonly seconds: number;
  readonly cgroup?: string;
};

const command = new Command("npm run bench -- capacity")
  .description("the throughput of a load like TPC-C, with a CPU quota for each shard and each gateway")
  .option(
    "--shards <list>",
    "numbers of shards, of which the first is the base of the ratios",
    counts,
    [1, 4, 8],
  )
  .option("--quota <cores>", "of each shard's PostgreSQL", cores, 0.08)
  .option("--gateway-quota <cores>", "of each gateway", cores, 0.1)
  .option("--clients <count>", "of each gateway", count, 8)
  .option("--rounds <count>", "rounds in turn", count, 3)
  .option("--seconds <count>", "that each turn is measured for", count, 7)
  .option("--cgroup <directory>", "where cgroups are made (default: in that of this process)")
  .parse();
const given = command.opts<Options>();

const mostShards = Math.max(...given.shards);
const allQuotas = mostShards * (given.quota + given.gatewayQuota);
/** The rest is for the clients and the sidecars. */
const maxQuotas = 0.75 * availableParallelism();
if (allQuotas > maxQuotas) {
  command.error(
    `The quotas add up to ${allQuotas.toFixed(2)} cores, but only ${maxQuotas} are free for them. Use smaller quotas or fewer shards.`,
  );
}

const warehousesOfShard = 16;
const periodUs = 20_000;
/** Clients log in and prepare their statements without quotas. */
const loginMs = 1_000;
const settleMs = 500;
/** A server process keeps a statement's plan only after several runs, and a gateway must compile its code. */
const warmUpsOfClient = 150;

/** A shard's PostgreSQL, or a gateway. */
type Limited = { readonly pid: number; readonly cores: number; readonly quota: Quota };

type Layout = {
  readonly title: string;
  readonly side: Side;
  readonly warehouses: readonly number[];
  readonly servers: readonly Limited[];
  readonly gateways: readonly (Limited & { readonly url: string; readonly args: readonly string[] })[];
};

/** All but `tps` are in cores. */
type Turn = {
  readonly tps: number;
  readonly servers: readonly number[];
  readonly gateways: readonly number[];
  readonly sidecars: readonly number[];
  readonly clients: readonly number[];
};

const sum = (values: readonly number[]): number => values.reduce((all, each) => all + each, 0);

/** Equally many ids of each shard, in the order of the shards. So few keys would otherwise be spread unevenly. */
async function evenWarehouses(side: Side): Promise<number[]> {
  const client = await connect(side);
  const shardSql = `(${hashSql("integer", "id")} * ${side.shards.length}) >> 32`;
  const { rows } = await client
    .query<{ id: number }>(
      `SELECT id FROM (SELECT id, ${shardSql} AS shard, row_number() OVER (PARTITION BY ${shardSql} ORDER BY id) FROM generate_series(1, 10000) id) ids
       WHERE row_number <= ${warehousesOfShard} ORDER BY shard, id`,
    )
    .finally(() => client.end());
  return rows.map(({ id }) => id);
}

/** The arguments of pgbench for these warehouses. */
function loadOf(site: Site, name: string, warehouses: readonly number[], staysLocal = false): string[] {
  const files = Object.entries(tpccScriptsFor(warehouses, staysLocal)).flatMap(([kind, [weight, script]]) => [
    "-f",
    `${site.fileOf(`${name}-${kind}`, script)}@${weight}`,
  ]);
  return ["-M", "prepared", "--random-seed", "rand", ...files];
}

/** With `isIdle` there are no clients, but the pools keep their connections. */
async function measureTurn(
  test: Teardown,
  { side, servers, gateways }: Layout,
  isIdle = false,
): Promise<Turn> {
  const loads = (isIdle ? [] : gateways).map(({ url, args }) =>
    startLoad(test, { bin: side.bin, url }, args, given.clients),
  );
  await sleep(loginMs);
  for (const { quota, cores } of [...servers, ...gateways]) {
    quota(cores);
  }
  await sleep(settleMs);
  const sidecars = side.shards.flatMap((shard) => shard.ids.map((id) => shard.sidecarPid(id)));
  const look = () => ({
    servers: servers.map(({ pid }) => treeMicroseconds([pid])),
    gateways: gateways.map(({ pid }) => cpuMicroseconds(pid)),
    sidecars: sidecars.map(cpuMicroseconds),
    clients: loads.map(({ pid }) => cpuMicroseconds(pid)),
    atMs: Date.now(),
  });
  const before = look();
  await sleep(given.seconds * 1_000);
  const after = look();
  for (const { quota } of [...servers, ...gateways]) {
    quota(undefined);
  }
  const all = (await Promise.all(loads.map((load) => load.stop()))).flat();
  const tookMs = after.atMs - before.atMs;
  const used = (part: Exclude<keyof Turn, "tps">): number[] =>
    after[part].map((us, at) => (us - (before[part][at] as number)) / 1_000 / tookMs);
  return {
    tps:
      (1_000 * all.filter(({ endedMs }) => endedMs > before.atMs && endedMs <= after.atMs).length) / tookMs,
    servers: used("servers"),
    gateways: used("gateways"),
    sidecars: used("sidecars"),
    clients: used("clients"),
  };
}

const columns: Readonly<Record<string, (turn: Turn) => number>> = {
  "a second": ({ tps }) => tps,
  "shards: % used": ({ servers }) => (100 * sum(servers)) / servers.length / given.quota,
  home: ({ servers }) => (100 * (servers[0] as number)) / given.quota,
  busiest: ({ servers }) => (100 * Math.max(...servers)) / given.quota,
  "µs each": ({ servers, tps }) => (1e6 * sum(servers)) / tps,
  "gateways: % used": ({ gateways }) => (100 * sum(gateways)) / gateways.length / given.gatewayQuota,
  "µs each ": ({ gateways, tps }) => (1e6 * sum(gateways)) / tps,
  "clients: µs each": ({ clients, tps }) => (1e6 * sum(clients)) / tps,
  "sidecars: % of a core": ({ sidecars }) => 100 * sum(sidecars),
};

/** `results`: the turns of each layout. */
function print(layouts: readonly Layout[], results: readonly (readonly Turn[])[]): void {
  const width = Math.max(...layouts.map(({ title }) => title.length));
  console.log(["".padEnd(width), ...Object.keys(columns), `÷ ${layouts[0]?.title}`].join("  "));
  for (const [at, turns] of results.entries()) {
    const cells = Object.entries(columns).map(([name, pick]) =>
      median(turns.map(pick)).toFixed(0).padStart(name.length),
    );
    const ratios = turns.map(({ tps }, round) => tps / (results[0]?.[round]?.tps ?? Number.NaN));
    console.log([layouts[at]?.title.padEnd(width), ...cells, formatRatio(ratios)].join("  "));
  }
  console.log("The aim is 3.5 on four shards, and 6.5 on eight.");
}

/** Periodic work takes the same time on a large machine, so a small quota exaggerates it. */
function printIdle(title: string, idle: Turn): void {
  const names = ["shards: % used", "home", "gateways: % used"];
  console.log(
    `${title} without load: ${names.map((name) => `${name} ${columns[name]?.(idle).toFixed(0)}`).join(", ")}`,
  );
}

/**
 * Two controls say where a loss comes from. In the first, no transaction uses a second warehouse. In the second, each
 * gateway also uses only one shard, so the shards have little in common but the machine.
 */
function controlsOf(site: Site, layout: Layout): Layout[] {
  const { gateways, warehouses } = layout;
  const ofShard = (at: number) => warehouses.slice(at * warehousesOfShard, (at + 1) * warehousesOfShard);
  const local = loadOf(site, "local", warehouses, true);
  return [
    {
      ...layout,
      title: "  one warehouse each",
      gateways: gateways.map((each) => ({ ...each, args: local })),
    },
    {
      ...layout,
      title: "  one shard for each gateway",
      gateways: gateways.map((each, at) => ({ ...each, args: loadOf(site, `apart-${at}`, ofShard(at)) })),
    },
  ];
}

async function prepare(site: Site, quotas: Quotas): Promise<Layout[]> {
  const limited = (pid: number, cores: number): Limited => {
    const quota = quotas.limit([pid], cores);
    quota(undefined);
    return { pid, cores, quota };
  };
  const servers = site.shards.map((shard) =>
    limited(shard.postmasterPid(shard.ids[0] as string), given.quota),
  );
  const gateways = await Promise.all(servers.map(() => site.startGateway()));
  const limitedGateways = gateways.map(({ pid, port }) => ({ ...limited(pid, given.gatewayQuota), port }));
  const layouts: Layout[] = [];
  for (const size of given.shards) {
    const title = `${size} shard${size === 1 ? "" : "s"}`;
    console.error(`loading and warming up ${title}`);
    const side = await site.side(size);
    const warehouses = await evenWarehouses(side);
    await psql(side, tpccSql(true, warehouses));
    const args = loadOf(site, `${size}`, warehouses);
    const own = limitedGateways
      .slice(0, size)
      .map((each) => ({ ...each, args, url: Object.assign(new URL(side.url), { port: each.port }).href }));
    for (const gateway of own) {
      await site.keepOpen(gateway, "warehouse");
    }
    // With fewer shards there are fewer clients, but the first turns shouldn't meet a colder gateway than the last.
    const warmUps = Math.round(warmUpsOfClient * given.clients * Math.sqrt(mostShards / size));
    await Promise.all(own.map(({ url }) => pgbench({ ...side, url }, args, warmUps, given.clients)));
    layouts.push({ title, side, warehouses, servers: servers.slice(0, size), gateways: own });
  }
  return mostShards === 1
    ? layouts
    : [...layouts, ...controlsOf(site, layouts[given.shards.indexOf(mostShards)] as Layout)];
}

await runBenchmark("capacity", async (test) => {
  const quotas = new Quotas(given.cgroup, periodUs);
  test.teardown(() => quotas.remove());
  // A lack of rights shows now, and not after the shards have been made.
  quotas.limit([], Math.min(given.quota, given.gatewayQuota));
  const site = await Site.start(test, { nodes: 1, mostShards });
  await site.grow(given.shards);
  const layouts = await prepare(site, quotas);
  console.log(
    `Like TPC-C, with ${given.quota} cores for each shard, and ${given.gatewayQuota} cores and ${given.clients} clients for each gateway; load average: ${loadavg()[0]?.toFixed(1)}`,
  );
  const results = layouts.map((): Turn[] => []);
  for (let round = 1; round <= given.rounds; round++) {
    console.error(`round ${round} of ${given.rounds}`);
    for (const [at, layout] of layouts.entries()) {
      results[at]?.push(await measureTurn(test, layout));
    }
  }
  print(layouts, results);
  for (const layout of layouts.slice(0, given.shards.length)) {
    printIdle(layout.title, await measureTurn(test, layout, true));
  }
});
