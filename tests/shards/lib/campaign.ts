/** The fuzzer of differential.ts for long runs, on four shards that cost little. */
import { appendFileSync, readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { forgetDefinitions } from "./compare.ts";
import { type Batch, fuzz } from "./fuzz.ts";
import { startGrowingShards } from "./raw-shards.ts";
import { add, describeTally, newTally, statementsIn } from "./tally.ts";

const usage = `Usage: npx node tests/shards/lib/campaign.ts [options]

  --statements N   default 1,000,000
  --seed N         the first one; default 1. Each has about 400 statements
  --differences N  it stops at so many; default 3
  --shrink N       attempts to make the requests of a difference fewer; default 100
  --log FILE       gets a line for each batch, so a run that is stopped isn't lost
  --sum FILE…      runs nothing, and adds up such files. Seeds that come twice are refused

Ctrl-C ends it after the present round.`;

const statementsPerBatch = 2_500;
/** A table can't have more than 1,600 columns, dropped ones included. */
const batchesPerSchema = 100;

const { values: options, positionals: files } = parseArgs({
  allowPositionals: true,
  options: {
    statements: { type: "string", default: "1000000" },
    seed: { type: "string", default: "1" },
    shrink: { type: "string", default: "100" },
    differences: { type: "string", default: "3" },
    log: { type: "string" },
    help: { type: "boolean", default: false },
    sum: { type: "boolean", default: false },
  },
});

const print = (text: string): void => void process.stdout.write(`${text}\n`);

async function run(): Promise<Batch[]> {
  const server = await startPostgres({ jit: "off", log_min_messages: "fatal", max_wal_size: "128MB" });
  const batches: Batch[] = [];
  const stopping = new AbortController();
  process.once("SIGINT", () => stopping.abort()).once("SIGTERM", () => stopping.abort());
  try {
    const shards = await startGrowingShards(4);
    try {
      const databases = {
        sharded: shards.config,
        plain: { host: server.socket, port: server.port, user: "postgres" },
      };
      let [left, mostDifferences] = [Number(options.statements), Number(options.differences)];
      while (left > 0 && mostDifferences > 0 && !stopping.signal.aborted) {
        if (batches.length % batchesPerSchema === 0) {
          forgetDefinitions(databases);
        }
        const batch = await fuzz(databases, {
          firstSeed: batches.at(-1)?.nextSeed ?? Number(options.seed),
          statements: Math.min(left, statementsPerBatch),
          shrinkTries: Number(options.shrink),
          mostDifferences,
          found: print,
          signal: stopping.signal,
        });
        const inDoubt = (await shards.prepared()) > 0 ? ["a transaction was left prepared"] : [];
        const differences = [...batch.differences, ...inDoubt];
        batches.push({ ...batch, differences });
        if (options.log !== undefined) {
          appendFileSync(options.log, `${JSON.stringify(batches.at(-1))}\n`);
        }
        print(
          `seeds ${batch.firstSeed} to ${batch.nextSeed - 1}: ${[`${differences.length} differences`, ...inDoubt].join(", ")}`,
        );
        left -= statementsIn(batch.tally);
        mostDifferences -= differences.length;
      }
    } finally {
      await shards.stop();
    }
  } finally {
    await server.stop();
  }
  return batches;
}

function read(): Batch[] {
  const lines = files.flatMap((file) => readFileSync(file, "utf8").trim().split("\n"));
  const batches = lines
    .map((line): Batch => JSON.parse(line))
    .sort((one, other) => one.firstSeed - other.firstSeed);
  const twice = batches.find(({ firstSeed }, at) => firstSeed < (batches[at - 1]?.nextSeed ?? 0));
  if (twice !== undefined) {
    throw new Error(`seed ${twice.firstSeed} was run twice`);
  }
  return batches;
}

function report(batches: readonly Batch[]): void {
  const sum = newTally();
  for (const { tally } of batches) {
    add(sum, tally);
  }
  const differences = batches.flatMap((batch) => batch.differences).length;
  print(`${describeTally(sum)}\n${differences} different answers`);
  process.exitCode = differences === 0 ? 0 : 1;
}

if (options.help) {
  print(usage);
} else {
  report(options.sum ? read() : await run());
}
