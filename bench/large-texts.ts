/** What large statements cost a gateway, and how long another client waits meanwhile, with and without shards. */
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { isMainThread, parentPort, Worker as Thread, workerData } from "node:worker_threads";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import pg from "pg";

const upTo = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);
const insert = (rows: readonly string[]): string => `insert into big values ${rows}`;
const letters = (megabytes: number): string => "x".repeat(megabytes * 2 ** 20);

const cases: Readonly<Record<string, () => pg.QueryConfig>> = {
  "a literal of 2 MB": () => ({ text: insert([`(1, '${letters(2)}')`]) }),
  "a literal of 20 MB": () => ({ text: insert([`(1, '${letters(20)}')`]) }),
  "10,000 rows": () => ({ text: insert(upTo(10_000).map((id) => `(${id}, 'v')`)) }),
  "100,000 rows": () => ({ text: insert(upTo(100_000).map((id) => `(${id}, 'v')`)) }),
  "IN with 100,000 keys": () => ({ text: `select count(*) from big where id in (${upTo(100_000)})` }),
  "60,000 parameters": () => ({
    text: insert(upTo(60_000).map((id) => `($${id}, 'v')`)),
    values: upTo(60_000),
  }),
  "a parameter of 100 MB": () => ({ text: "insert into big values (1, $1)", values: [letters(100)] }),
};

async function connect(config: pg.ClientConfig): Promise<pg.Client> {
  const client = new pg.Client(config).on("error", () => {});
  await client.connect();
  return client;
}

/** The other client, on a thread of its own. Each message gets its longest wait since the last one. */
async function askAgainAndAgain(): Promise<never> {
  const client = await connect(workerData);
  let longestMs = 0;
  parentPort?.on("message", () => {
    parentPort?.postMessage(longestMs);
    longestMs = 0;
  });
  for (;;) {
    const sinceMs = performance.now();
    await client.query("select 1");
    longestMs = Math.max(longestMs, performance.now() - sinceMs);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

function processorMs(pid: number): number {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1]?.split(" ") ?? [];
  return (Number(fields[11]) + Number(fields[12])) * 10;
}

async function measure(pid: number, config: pg.ClientConfig): Promise<void> {
  const client = await connect(config);
  await client.query("create table big (id int not null, v text)");
  await (config.database === "app" && client.query("select quorate.shard_table('big', 'id')"));
  const other = new Thread(new URL(import.meta.url), { workerData: config });
  const longestWaitMs = (): Promise<number> =>
    new Promise((resolve) => other.once("message", resolve).postMessage("ask"));
  for (const [name, make] of Object.entries(cases)) {
    const query = make();
    await longestWaitMs();
    const beforeMs = processorMs(pid);
    const refusal = await client.query(query).then(
      () => "",
      (error: pg.DatabaseError) => ` (${error.code})`,
    );
    const [usedMs, waitMs] = [processorMs(pid) - beforeMs, Math.round(await longestWaitMs())];
    process.stdout.write(`  ${name}${refusal}: ${usedMs} ms of processor time, longest wait ${waitMs} ms\n`);
  }
  await Promise.all([other.terminate(), client.end()]);
}

if (!isMainThread) {
  await askAgainAndAgain();
} else if (parseArgs({ options: { help: { type: "boolean" } } }).values.help === true) {
  process.stdout.write("Usage: npm run bench -- large-texts\n");
} else {
  const gateways = new GatewayProcesses();
  const ends = [() => gateways.end()];
  try {
    const { addresses } = await startRawShards({ teardown: (end) => void ends.push(end) }, 2, []);
    gateways.configure({ ...addresses, listen: { port: 0 }, authentication: { method: "trust" } });
    const { pid, port } = await gateways.start();
    for (const name of ["postgres", "app"]) {
      process.stdout.write(name === "app" ? "two shards\n" : "no shards\n");
      await measure(pid, { host: "127.0.0.1", port, user: name, database: name });
    }
  } finally {
    await Promise.all(ends.map((end) => end()));
  }
}
