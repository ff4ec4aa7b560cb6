/**
 * npm run bench -- adopt: the pause of a takeover at several sizes, as a writing client sees it. Three machines follow the
 * old primary and take over. Then the new leader loses its power, and every acknowledged row must be there.
 */
import { loadavg } from "node:os";
import { messageOf } from "@quorate/common";
import { reopenSql } from "@quorate/config/cluster-record.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { NewMachines, OldServer, valuesOf } from "@quorate/lab/machines/adoption.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Command } from "commander";
import { figure, table } from "./lib/markdown.ts";
import { PatroniCluster } from "./lib/patroni-cluster.ts";
import { patroniPrograms } from "./lib/patroni-programs.ts";
import { count, counts, runBenchmark } from "./lib/program.ts";

type Options = {
  readonly megabytes: readonly number[];
  readonly clients: number;
  readonly patroni: boolean;
  readonly verbose: boolean;
};

/** All URLs are a superuser's. `url` names all servers. */
type Source = { readonly url: string; readonly servers: readonly string[]; readonly primary: string };

const identitySql = "select pg_postmaster_start_time()::text, pg_is_in_recovery()";
const machines = [1, 2, 3];
const pagesPerMegabyte = 128;
const fillStepMegabytes = 250;
/** Each refused login costs a process and a SCRAM exchange, and the nodes share this host's processors with that. */
const connectAgainMs = 250;

async function startSource(test: Teardown, { patroni }: Options): Promise<Source> {
  const bin = await stockBin();
  if (!patroni) {
    const url = (await OldServer.start(test, bin)).url();
    return { url, servers: [url], primary: url };
  }
  const programs = await patroniPrograms();
  const cluster = await PatroniCluster.start(test, {
    programs,
    bin,
    nodes: 2,
    profile: "fastest",
    etcdSkipsFsync: true,
  });
  return { url: cluster.urlOfAll, servers: cluster.urls, primary: cluster.url(await cluster.untilWhole()) };
}

function asShop(url: string): string {
  return Object.assign(new URL(url), { username: "shop", password: "shop", pathname: "/shop" }).href;
}

/** With this fillfactor each row takes a page of its own, so the table grows with little WAL and little work. */
async function createShop(primary: string): Promise<void> {
  await valuesOf(primary, "create role shop login password 'shop'");
  await valuesOf(primary, "create database shop owner shop");
  await valuesOf(
    asShop(primary),
    `create table append_log (id int);
     create table filler (text text) with (fillfactor = 10, autovacuum_enabled = false)`,
  );
}

async function grow(primary: string, megabytes: number): Promise<void> {
  const shop = asShop(primary);
  await valuesOf(shop, "truncate append_log");
  const [has] = await valuesOf(shop, "select (pg_relation_size('filler') >> 20)::int");
  for (let left = megabytes - Number(has); left > 0; left -= fillStepMegabytes) {
    const rows = Math.min(left, fillStepMegabytes) * pagesPerMegabyte;
    await valuesOf(shop, `insert into filler select repeat('x', 400) from generate_series(1, ${rows})`);
  }
  const [size] = await valuesOf(shop, "select (pg_relation_size('filler') >> 20)::int");
  if (Number(size) < megabytes) {
    throw new Error(`the table has only ${size} of ${megabytes} MB`);
  }
}

/** Every old server must refuse the application, and nobody may have restarted or replaced the primary. */
async function checkOld({ servers, primary }: Source, before: unknown[]): Promise<void> {
  for (const url of servers) {
    const said = await valuesOf(asShop(url), "select 1").then(() => "it is open", messageOf);
    if (!said.includes("is not currently accepting connections")) {
      throw new Error(`an old server is not closed: ${said}`);
    }
  }
  if (String(await valuesOf(primary, identitySql)) !== String(before)) {
    throw new Error("the old primary has been restarted or demoted");
  }
}

async function measure(
  test: Teardown,
  source: Source,
  megabytes: number,
  options: Options,
): Promise<string[]> {
  const on = await NewMachines.make(test);
  const show = (output: string): void => (options.verbose ? console.error(output) : undefined);
  await grow(source.primary, megabytes);
  const before = await valuesOf(source.primary, identitySql);
  // The clients know both sides, as with a connection string that has all hosts.
  const urls = [asShop(source.primary), ...machines.map((machine) => on.url(machine, "shop:shop", "shop"))];
  const loads = Array.from(
    { length: options.clients },
    (_, at) => new AppendClient(() => urls, { firstId: at * 100_000_000, pauseMs: 10, connectAgainMs }),
  );
  const stopLoads = async (): Promise<void> => void (await Promise.all(loads.map((load) => load.stop())));
  test.teardown(stopLoads);
  for (const load of loads) {
    load.start();
  }
  const copyMs = performance.now();
  show(
    (await Promise.all(machines.map((machine) => on.done(machine, ["node", "follow", source.url]))))[0] ?? "",
  );
  const takeoverMs = performance.now();
  const first = on.start(1, ["node", "init", "--adopt", source.url, ...on.place(1)]);
  const joins = await on.join(first);
  for (const [at, { child }] of options.verbose ? [first, ...joins].entries() : []) {
    const stamp = (text: string): void =>
      show(text.trimEnd().replace(/^/gm, `${figure((performance.now() - takeoverMs) / 1_000)} m${at + 1} `));
    child.stdout?.on("data", stamp);
    child.stderr?.on("data", stamp);
  }
  const [, members] = await first.says(/"members":(\d+).*the pause is over/);
  await Promise.all(loads.map((load) => load.ackAfter()));
  const pauseMs = Math.max(...loads.map((load) => load.longestGapSince(takeoverMs).gapMs));
  const [hostLoad = 0] = loadavg();
  await on.untilWhole();
  await on.powerOff(1);
  await Promise.all(loads.map((load) => load.ackAfter()));
  await stopLoads();
  const present = new Set(await valuesOf(on.url(2, "shop:shop", "shop"), "table append_log"));
  const acks = loads.flatMap((load) => load.acks);
  const lost = acks.filter(({ id }) => !present.has(id)).length;
  if (lost > 0) {
    throw new Error(`${lost} of ${acks.length} acknowledged rows are lost`);
  }
  await checkOld(source, before);
  const seconds = [takeoverMs - copyMs, pauseMs].map((ms) => figure(ms / 1_000));
  const row = [
    `${megabytes} MB`,
    ...seconds,
    figure(hostLoad),
    String(members),
    String(acks.length),
    String(lost),
  ];
  show(row.join(" | "));
  return row;
}

const options = new Command("npm run bench -- adopt")
  .option("--megabytes <list>", "the sizes of the database", counts, [1_000, 10_000])
  .option("--clients <count>", "clients that insert rows all the time", count, 2)
  .option("--patroni", "take over from Patroni with a synchronous standby, instead of a single server", false)
  .option("--verbose", "show what the commands print", false)
  .parse()
  .opts<Options>();

await runBenchmark("adopt", async (test) => {
  const rows: string[][] = [];
  const source = await startSource(test, options);
  await createShop(source.primary);
  for (const megabytes of options.megabytes.toSorted((a, b) => a - b)) {
    const ends: (() => Promise<void> | void)[] = [];
    const endAll = async (): Promise<void> => {
      for (let end = ends.pop(); end !== undefined; end = ends.pop()) {
        await end();
      }
    };
    test.teardown(endAll);
    rows.push(await measure({ teardown: (end) => ends.push(end) }, source, megabytes, options));
    await endAll();
    await valuesOf(source.primary, `begin read write; ${reopenSql}; commit`);
  }
  const head = [
    "data",
    "three copies (s)",
    "pause (s)",
    "load average",
    "nodes at the first write",
    "acknowledged rows",
    "lost",
  ];
  console.log(table(head, rows));
});
