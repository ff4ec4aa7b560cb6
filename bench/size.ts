/**
 * npm run bench -- size: an operator's work on a database of N and of 10 N megabytes, through the command line. Work
 * that copies the data should take at most ten times as long, and a failover no longer at all.
 */

import path from "node:path";
import { freePortRange, messageOf, run } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { formatRow } from "@quorate/lab/statistics.ts";
import { Command } from "commander";

type Options = { readonly megabytes: number; readonly factor: number; readonly json: boolean };
/** `scale`: pgbench's. */
type Site = { readonly cluster: TestCluster; readonly scale: number };
/** Measures `work`, which is only a part of its step. */
type Timed = (work: () => Promise<unknown>) => Promise<void>;

const megabytesPerScale = 15;
const rowsPerScale = 100_000;
const limits = { timeoutMs: 24 * 3_600_000 };

const cli = (dir: string, ...words: string[]): Promise<unknown> =>
  run(process.execPath, [quorateBin, ...words, "--dir", dir], limits);

const ask = (url: string, sql: string): Promise<Record<string, unknown>[]> =>
  withClient({ connectionString: url }, async (client) => (await client.query(sql)).rows);

function urlOf(cluster: TestCluster): string {
  const url = gatewayUrl(cluster.open);
  if (url === undefined) {
    throw new Error("the cluster has no gateway");
  }
  return url;
}

async function fill({ cluster, scale }: Site, url: string): Promise<void> {
  await run(path.join(cluster.bin, "pgbench"), ["-i", "-q", "-s", String(scale), url], limits);
  await ask(url, "alter table pgbench_history replica identity full");
}

async function checkRows({ scale }: Site, url: string): Promise<void> {
  const [row] = await ask(url, "select count(*) from pgbench_accounts");
  if (Number(row?.["count"]) !== scale * rowsPerScale) {
    throw new Error(`${row?.["count"]} of ${scale * rowsPerScale} rows are there`);
  }
}

async function failOver({ cluster }: Site, timed: Timed): Promise<void> {
  const leader = await cluster.leader();
  await ask(cluster.url(leader), "create table append_log (id bigint primary key)");
  const append = new AppendClient(() => cluster.urls);
  append.start();
  await append.ackAfter();
  await timed(async () => {
    cluster.killPostgres(leader);
    await cluster.waitForLeader((id) => id !== leader, limits.timeoutMs);
    await append.ackAfter();
  }).finally(() => append.stop());
  await cluster.waitUntilWhole(limits.timeoutMs);
}

async function restore(site: Site, timed: Timed): Promise<void> {
  const [dir, basePort] = [`${site.cluster.dir}-restored`, await freePortRange()];
  const place = ["--into", dir, "--nodes", "1", "--base-port", String(basePort)];
  await timed(() => cli(site.cluster.dir, "restore", "latest", ...place));
  try {
    await cli(dir, "up", "--detach");
    await checkRows(site, TestCluster.at(dir, basePort).url("n1"));
  } finally {
    await cli(dir, "down", "--purge");
  }
}

async function upgrade(site: Site, timed: Timed): Promise<void> {
  const { cluster } = site;
  const step = (word: string) => cli(cluster.dir, "cluster", "upgrade", "--major", "18", word);
  const offset = (await freePortRange()) - cluster.basePort;
  await timed(async () => {
    await step(`--port-offset=${offset}`);
    await step("--switch");
  });
  await step("--complete");
  cluster.reopen();
  await checkRows(site, urlOf(cluster));
}

async function importAll(site: Site, timed: Timed): Promise<void> {
  const { cluster } = site;
  const old = await startPostgres();
  try {
    await old.sql("create database legacy");
    const url = `postgresql://postgres@127.0.0.1:${old.port}/legacy`;
    await fill(site, url);
    await timed(async () => {
      await cli(cluster.dir, "import", url);
      await cli(cluster.dir, "workflow", "switch");
    });
    const { host, port } = cluster.superuser(await cluster.leader());
    await checkRows(site, `postgresql://postgres@/legacy?host=${host}&port=${port}`);
  } finally {
    await old.stop();
  }
}

const steps: Readonly<Record<string, (site: Site, timed: Timed) => Promise<void>>> = {
  load: (site, timed) => timed(() => fill(site, urlOf(site.cluster))),
  failover: failOver,
  backup: ({ cluster }, timed) => timed(() => cli(cluster.dir, "backup", "now", "--type", "full")),
  async "new node"({ cluster }, timed) {
    await timed(() => cli(cluster.dir, "node", "add", "--id", "n4"));
    await cli(cluster.dir, "node", "remove", "n4", "--purge");
  },
  restore,
  "major upgrade": upgrade,
  import: importAll,
};

/** Seconds by step. */
async function measure(megabytes: number): Promise<Record<string, number>> {
  await using cleanups = new AsyncDisposableStack();
  const cluster = await TestCluster.start(
    { teardown: (clean) => cleanups.defer(clean) },
    { major: 17, backup: true, gateway: true },
  );
  const site = { cluster, scale: Math.ceil(megabytes / megabytesPerScale) };
  const seconds: Record<string, number> = {};
  for (const [name, step] of Object.entries(steps)) {
    await step(site, async (work) => {
      const startedMs = performance.now();
      await work();
      seconds[name] = (performance.now() - startedMs) / 1_000;
      console.error(`${megabytes} MB, ${name}: ${seconds[name].toFixed(1)} s`);
    });
  }
  return seconds;
}

async function main({ megabytes, factor, json }: Options): Promise<void> {
  // The nodes of tests are small. Here they follow the machine.
  for (const size of ["MEMORY", "CORES", "DISK"]) {
    delete process.env[`QUORATE_NODE_${size}`];
  }
  const small = await measure(megabytes);
  const large = factor === 1 ? small : await measure(megabytes * factor);
  if (json) {
    console.log(JSON.stringify({ megabytes, factor, small, large }));
    return;
  }
  console.log(formatRow("seconds", [`${megabytes} MB`, `× ${factor}`, "ratio"]));
  for (const [name, first] of Object.entries(small)) {
    const second = large[name] ?? Number.NaN;
    console.log(
      formatRow(
        name,
        [first, second, second / first].map((each) => each.toFixed(1)),
      ),
    );
  }
}

const command = new Command("bench size")
  .description("load, failover, backup, new node, restore, major upgrade and import, at two sizes")
  .option("--megabytes <count>", "the first size; the disk needs 12 times the larger one", Number, 150)
  .option("--factor <count>", "from there to the second; 1: only the first", Number, 10)
  .option("--json", "one line for programs", false)
  .parse();

await main(command.opts<Options>()).catch((error: unknown) => {
  console.error(`bench size: ${messageOf(error)}`);
  process.exitCode = 1;
});
process.exit();
