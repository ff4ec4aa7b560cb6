/**
 * npm run bench -- split — how much a split slows an application. Both shards exist from the start, and all processes of
 * each share one CPU quota, so the work of the split competes with the application as on a machine of that size.
 */
import { readdirSync } from "node:fs";
import { loadavg } from "node:os";
import { poll, run, sleep } from "@quorate/common";
import { beginWorkflow } from "@quorate/control/workflows/records.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { percentile } from "@quorate/lab/statistics.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Command } from "commander";
import pg from "pg";
import { cores, count, runBenchmark } from "./lib/program.ts";
import { treeMicroseconds } from "./lib/usage.ts";
import { allowedCores, keepOn, Quotas } from "./shards-quotas.ts";
import { psql, Site } from "./shards-site.ts";
import { startLoad, type Transaction } from "./shards-steady.ts";

type Options = {
  readonly rows: number;
  readonly rate: number;
  readonly quota: number;
  readonly seconds: number;
  readonly throttle: string;
  readonly cgroup?: string;
};

const given = new Command("npm run bench -- split")
  .description("the latency of a steady load before and during a split, with a CPU quota for each shard")
  .option("--rows <count>", "of the table, which has two indexes", count, 800_000)
  .option("--rate <count>", "transactions a second", count, 200)
  .option("--quota <cores>", "of each shard", cores, 0.8)
  .option("--seconds <count>", "that the load is measured for before the split", count, 30)
  .option("--throttle <size>", 'of the split: "auto" as in automatic growth, "off", or a size', "auto")
  .option("--cgroup <directory>", "where cgroups are made (default: in that of this process)")
  .parse()
  .opts<Options>();

const tenants = 1_000;
const clients = 8;
const loginMs = 1_000;
const warmUpMs = 10_000;
/** The application's sessions on the new shard are new after the switch, and their first statements count. */
const switchedMs = 3_000;
/** The materializer ends after its last workflow. */
const exitMs = 500;
const patience = { timeoutMs: 30 * 60_000, intervalMs: 250 };

const schemaSql = (home: string): string => `
CREATE TABLE events (tenant int, id int, amount int NOT NULL DEFAULT 0, created timestamptz DEFAULT now(), body text,
  PRIMARY KEY (tenant, id));
CREATE INDEX ON events (tenant, created);
SELECT quorate.shard_table('events', 'tenant');
SET quorate.shard = '${home}';
INSERT INTO events (tenant, id, body) SELECT n % ${tenants}, n / ${tenants}, repeat(md5(n::text), 4) FROM generate_series(0, ${given.rows - 1}) n;
VACUUM ANALYZE events;`;

const script = `\\set tenant random(0, ${tenants - 1})
\\set id random(0, ${Math.ceil(given.rows / tenants) - 1})
\\set new random(1000000, 2000000000)
BEGIN;
SELECT id, amount FROM events WHERE tenant = :tenant ORDER BY created DESC LIMIT 10;
UPDATE events SET amount = amount + 1 WHERE tenant = :tenant AND id = :id;
INSERT INTO events (tenant, id, body) VALUES (:tenant, :new, 'new') ON CONFLICT DO NOTHING;
COMMIT;
`;

/**
 * Each shard stays on a core of its own. Otherwise it could use up a period's quota on two cores at once, and would then
 * stand still, which no machine does. On a machine with two cores the clients share the target's, with a higher priority.
 */
const [sourceCore, targetCore, clientCore = targetCore] = allowedCores() as [number, number, number?];
const shardCores = [sourceCore, targetCore];

/** The start of a phase, with the µs of processor time that each shard has used until then. */
type Mark = { readonly phase: string; readonly atMs: number; readonly used: readonly number[] };

/** A transaction belongs to the phase in which it was due. None is left out, so the pause of the switch counts. */
function figuresOf(all: readonly Transaction[], from: Mark, to: Mark) {
  const latenciesMs = all
    .filter(({ beganMs }) => beganMs >= from.atMs && beganMs < to.atMs)
    .map(({ beganMs, endedMs }) => endedMs - beganMs)
    .sort((one, other) => one - other);
  const tookMs = to.atMs - from.atMs;
  const [source = 0, target = 0] = to.used.map(
    (us, at) => (us - (from.used[at] as number)) / 10 / tookMs / given.quota,
  );
  return {
    seconds: tookMs / 1_000,
    "p50, ms": percentile(latenciesMs, 0.5),
    "p99, ms": percentile(latenciesMs, 0.99),
    "maximum, ms": percentile(latenciesMs, 1),
    "% of the source's quota": source,
    "% of the target's": target,
  };
}

function print(all: readonly Transaction[], marks: readonly Mark[], pauseMs: number): void {
  const [calm, start, end] = [marks[0], marks[1], marks.at(-1)] as [Mark, Mark, Mark];
  const [before, during] = [figuresOf(all, calm, start), figuresOf(all, start, end)];
  const row = (title: string, figures: typeof before): void => {
    const cells = Object.entries(figures).map(([name, value]) => value.toFixed(1).padStart(name.length));
    console.log([title.padEnd(16), ...cells].join("  "));
  };
  console.log(["".padEnd(16), ...Object.keys(before)].join("  "));
  row("before", before);
  row("the whole split", during);
  for (const [at, mark] of marks.slice(1, -1).entries()) {
    row(`  ${mark.phase}`, figuresOf(all, mark, marks[at + 2] as Mark));
  }
  const ratioOf = (figures: typeof before): string => (figures["p99, ms"] / before["p99, ms"]).toFixed(2);
  const switching = marks.find(({ phase }) => phase === "switching") as Mark;
  console.log(`p99 during the whole split ÷ before: ${ratioOf(during)} (aim: 2)`);
  console.log(`p99 until the switch ÷ before: ${ratioOf(figuresOf(all, start, switching))}`);
  console.log(`the pause of the switch: ${pauseMs} ms`);
}

/** It gives its orders by SQL, because each start of the command line would take processor time from the shards. */
async function split(
  records: pg.Client,
  shards: readonly TestCluster[],
  mark: (phase: string) => void,
): Promise<number> {
  const read = async () => (await records.query("SELECT * FROM quorate.workflows")).rows[0];
  const [home] = shards as [TestCluster];
  mark("preparing");
  const call = "quorate.split_shard('shards_1', $1, array[$1, $2])";
  const name = await beginWorkflow(home.open, given, call, ...shards.map(({ open }) => open.file.cluster));
  let last = "preparing";
  const isReady = async (): Promise<boolean> => {
    const { state, problem, comparison } = await read();
    if (problem !== null) {
      throw new Error(`the split has a problem: ${problem}`);
    }
    const phase = state === "following" ? "comparing" : state;
    if (phase !== last) {
      last = phase;
      mark(phase);
    }
    return state === "following" && comparison !== null;
  };
  await poll(isReady, { what: "the copy", ...patience });
  mark("switching");
  await records.query("CALL quorate.switch_workflow($1)", [name]);
  const pauseMs: number = (await read()).pause_ms;
  mark("switched");
  await sleep(switchedMs);
  mark("completing");
  await records.query("CALL quorate.complete_workflow($1)", [name]);
  await sleep(exitMs);
  return pauseMs;
}

await runBenchmark("split", async (test: Teardown) => {
  if (targetCore === undefined || given.quota > 1) {
    throw new Error("each shard gets one core, so this needs two cores, and a --quota of at most 1");
  }
  const quotas = new Quotas(given.cgroup);
  test.teardown(() => quotas.remove());
  // A lack of rights shows now, and not after the shards have been made.
  quotas.limit([], given.quota);
  const site = await Site.start(test, { nodes: 1, mostShards: 2 });
  await site.grow([1], 2);
  const [side, { shards }] = [await site.side(1), site];
  console.error(`loading ${given.rows} rows`);
  const [home] = side.shards as [TestCluster];
  await psql(side, schemaSql(home.open.file.cluster));
  const records = new pg.Client(home.superuser(await home.leader(), "postgres"));
  await records.on("error", () => undefined).connect();
  test.teardown(() => records.end());
  await records.query("CHECKPOINT");

  const sidecars = shards.map((shard) => shard.sidecarPid(shard.ids[0] as string));
  for (const [at, pid] of sidecars.entries()) {
    quotas.limit([pid], given.quota);
    await keepOn(shardCores[at] as number, pid);
  }
  const args = ["-M", "prepared", "--rate", `${given.rate}`, "-f", site.fileOf("split", script)];
  const load = startLoad(test, side, args, clients);
  await sleep(loginMs);
  await keepOn(clientCore, load.pid);
  await run("renice", ["-n", "-10", "-p", ...readdirSync(`/proc/${load.pid}/task`)]);
  await sleep(warmUpMs);
  console.log(
    `${given.rows} rows, ${given.rate} transactions a second, ${given.quota} cores for each shard, throttle ${given.throttle}, load average: ${loadavg()[0]?.toFixed(1)}`,
  );
  const marks: Mark[] = [];
  const mark = (phase: string): void => {
    console.error(phase);
    marks.push({ phase, atMs: Date.now(), used: sidecars.map((pid) => treeMicroseconds([pid])) });
  };
  mark("before");
  await sleep(given.seconds * 1_000);
  const pauseMs = await split(records, shards, mark);
  mark("done");
  // Transactions that were due in the last phase must have ended.
  await sleep(1_000);
  print(await load.stop(), marks, pauseMs);
});
