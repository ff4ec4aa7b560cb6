/**
 * npm run bench -- regions — two regions of network namespaces: what an asynchronous standby costs, what clients notice
 * of a switch, and how soon a promoted region takes a write. It needs root. The clients are near both regions.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { findNode } from "@quorate/control/deployment/deployment.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { formatRatio, median } from "@quorate/lab/statistics.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Command } from "commander";

const given = new Command("bench:regions")
  .description("a standby region: commits, a planned switch, and a promotion")
  .option("--round-trip <ms>", "between the regions", "40")
  .option("--rounds <count>", "rounds in turn", "7")
  .option("--seconds <count>", "of a round", "3")
  .option("--clients <count>", "of pgbench", "4")
  .parse()
  .opts<{ roundTrip: string; rounds: string; seconds: string; clients: string }>();

const [eu, us] = [
  ["n1", "n2", "n3"],
  ["n4", "n5", "n6"],
];
/** Asked once, because that waits for machines that are off. After a change pgbench fails. */
const leaders = new Map<LabCluster, string>();
const limits = { timeoutMs: 300_000 };
const ends: (() => Promise<void> | void)[] = [];
const cleaning: Teardown = { teardown: (end) => ends.unshift(end) };

async function command(cluster: LabCluster, at: string, line: string): Promise<string> {
  const access = ["--at", cluster.net.address(at), "--cert", path.join(cluster.open.dir, "tls/operator.pem")];
  const { code, stdout, stderr } = await quorate(...line.split(" "), ...access);
  if (code !== 0) {
    throw new Error(`quorate ${line}\n${stdout}${stderr}`);
  }
  return stdout;
}

function gatewayOf(cluster: LabCluster, id: string): string {
  const url = new URL(cluster.url(id));
  url.port = String(findNode(cluster.open, id).ports.pooler);
  return url.href;
}

async function separate({ net, open }: LabCluster): Promise<void> {
  const program = path.join(open.dir, "delay-tun");
  await run("cc", ["-O2", "-o", program, path.join(import.meta.dirname, "lib/delay-tun.c")]);
  const [enter = "", ...router] = net.on("router");
  const child = spawn(enter, [...router, program, "far", String(Number(given.roundTrip) * 500)], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  cleaning.teardown(() => void child.kill());
  await once(child.stdout, "data", { signal: AbortSignal.timeout(10_000) });
  await net.routeThrough("far", eu, us);
}

/** From eu to us: it shows that the delay is in the way. */
async function connectMs(cluster: LabCluster): Promise<string> {
  const [enter = "", ...inside] = cluster.net.on("n1");
  const script = `const times = [];
    const next = (from = performance.now()) => net.connect(+process.argv[1], process.argv[2], function () {
      this.destroy();
      times.push(performance.now() - from) < 9 ? next() : console.log(Math.min(...times).toFixed(0));
    });
    next();`;
  const place = [String(cluster.postgresPort("n4")), cluster.net.address("n4")];
  return (await run(enter, [...inside, process.execPath, "-e", script, ...place])).stdout.trim();
}

/** On the leader itself, so that no gateway's place matters. */
async function pgbench(cluster: LabCluster, ...args: string[]): Promise<number> {
  const leader = leaders.get(cluster) ?? (await cluster.leader());
  leaders.set(cluster, leader);
  const program = path.join(cluster.open.file.binDir, "pgbench");
  const { stdout } = await run(program, [...args, cluster.url(leader)], limits);
  return Number(/^tps = ([\d.]+)/m.exec(stdout)?.[1]);
}

const commits = (cluster: LabCluster): Promise<number> =>
  pgbench(cluster, "-n", "-N", "-M", "prepared", "-c", given.clients, "-T", given.seconds);

async function compare(title: string, own: LabCluster, base: LabCluster): Promise<void> {
  const rates = new Map<LabCluster, number[]>([own, base].map((each) => [each, []]));
  for (let round = 0; round <= Number(given.rounds); round++) {
    for (const cluster of round % 2 === 0 ? [own, base] : [base, own]) {
      rates.get(cluster)?.push(await commits(cluster));
    }
  }
  // The first round only warms up.
  const [ours = [], theirs = []] = [...rates.values()].map((each) => each.slice(1));
  const ratio = formatRatio(ours.map((rate, at) => rate / (theirs[at] ?? Number.NaN)));
  console.log(
    `${title}: ${ratio} = ${median(ours).toFixed(0)} ÷ ${median(theirs).toFixed(0)} commits per second`,
  );
}

async function appending(cluster: LabCluster, id: string, table: string): Promise<AppendClient> {
  const url = gatewayOf(cluster, id);
  await withClient(url, (client) => client.query(`create table ${table} (id int primary key)`));
  const client = new AppendClient(() => [url], { table, pauseMs: 10 });
  cleaning.teardown(() => client.stop());
  client.start();
  await nextAck(client);
  return client;
}

/** Of a write that is sent from now on. */
async function nextAck(client: AppendClient): Promise<void> {
  const before = client.acks.length;
  await poll(() => client.acks.length > before + 1, { what: "a write", ...limits });
}

async function lostOf(
  cluster: LabCluster,
  id: string,
  table: string,
  { acks }: AppendClient,
): Promise<number> {
  const { rows } = await withClient(gatewayOf(cluster, id), (client) =>
    client.query(`select id from ${table}`),
  );
  const found = new Set(rows.map((row) => row.id));
  return acks.filter((ack) => !found.has(ack.id)).length;
}

async function switchTo(cluster: LabCluster, region: string): Promise<void> {
  const tableOf = (id: string): string => `to_${region}_${id}`;
  const gateways = ["n1", "n4"];
  const clients = await Promise.all(gateways.map((id) => appending(cluster, id, tableOf(id))));
  const startedMs = performance.now();
  await command(cluster, "n1", `region switch ${region}`);
  for (const [at, client] of clients.entries()) {
    await nextAck(client);
    await client.stop();
    const id = gateways[at] ?? "";
    const errors = [...client.errors.values()].reduce((sum, count) => sum + count, 0);
    const lost = await lostOf(cluster, id, tableOf(id), client);
    const pauseMs = client.longestGapSince(startedMs).gapMs.toFixed(0);
    console.log(
      `switch to ${region}, client at ${id}: ${errors} errors, ${lost} lost (aim: none), longest pause ${pauseMs} ms`,
    );
  }
}

async function promote(cluster: LabCluster): Promise<void> {
  const client = await appending(cluster, "n4", "promoted");
  await Promise.all(eu.map((id) => cluster.powerOff(id)));
  const isPossible = () => command(cluster, "n4", "region promote us --dry-run").catch(() => undefined);
  await poll(isPossible, { what: "us to miss its leader", ...limits });
  const startedMs = performance.now();
  await command(cluster, "n4", "region promote us --accept-loss");
  await nextAck(client);
  await client.stop();
  const firstMs = (client.acks.find(({ atMs }) => atMs > startedMs)?.atMs ?? Number.NaN) - startedMs;
  const lost = await lostOf(cluster, "n4", "promoted", client);
  console.log(
    `from promote to the first write: ${firstMs.toFixed(0)} ms (aim: at most 5,000); ${lost} commits lost`,
  );
}

async function measure(): Promise<void> {
  const size = { nodes: 6, asMachines: true };
  console.error("starting two clusters of six machines");
  const starts = [{ observers: 3 }, { regions: ["eu", "us"] }].map((more) =>
    LabCluster.start(cleaning, { ...size, ...more }),
  );
  await Promise.allSettled(starts); // before anything is removed
  const [local, far] = (await Promise.all(starts)) as [LabCluster, LabCluster];
  await command(far, "n1", "policy set standby-region:primary=eu");
  await separate(far);
  await Promise.all([local, far].map((cluster) => pgbench(cluster, "-i", "-q", "-s", "2")));
  console.log(
    `${given.roundTrip} ms between the regions; the fastest connection took ${await connectMs(far)} ms`,
  );
  await compare("standby region ÷ three local observers (aim: at least 0.95)", far, local);
  for (const id of us) {
    await local.powerOff(id);
  }
  await compare("standby region ÷ no other nodes", far, local);
  await switchTo(far, "us");
  await switchTo(far, "eu");
  await promote(far);
}

const why = await whyNoLab();
if (why !== undefined) {
  throw new Error(why);
}
const stopped = new Promise((_, reject) => {
  for (const signal of ["SIGINT", "SIGTERM"]) {
    process.on(signal, () => reject(new Error(`stopped by ${signal}`)));
  }
});
try {
  await Promise.race([measure(), stopped]);
} finally {
  for (const end of ends) {
    await end();
  }
}
