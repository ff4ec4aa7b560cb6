/**
 * npm run bench -- bulk — bulk work while nobody else commits, against stock synchronous replication (`ANY 1`) with the
 * same followers: in turns, medians of the ratios of each round.
 */
import { defaultSettings } from "@quorate/config/postgres-settings.ts";
import { binDirectory, type Server } from "@quorate/lab/servers/cluster.ts";
import { median } from "@quorate/lab/statistics.ts";
import { Command } from "commander";
import { contestants } from "./commit-modes.ts";

const options = new Command("bulk")
  .description("bulk work, beside stock synchronous replication")
  .option("--rows <n>", "of about 230 bytes each", Number, 2_000_000)
  .option("--rounds <n>", "how many", Number, 3)
  .option("--round-trips <ms,…>", "to the followers", "0,2")
  .option("--stock <directory>", "programs of stock PostgreSQL (default: ours, without the extension)")
  .parse()
  .opts<{ rows: number; rounds: number; roundTrips: string; stock?: string }>();

/** Only the last statement of each is timed. */
const works: Readonly<Record<string, readonly string[]>> = {
  COPY: [
    "drop table if exists bulk, again",
    "create table bulk (id int, pad text default repeat('x', 200)) with (autovacuum_enabled = off)",
    `copy bulk (id) from program 'seq ${options.rows}'`,
  ],
  "CREATE TABLE AS": ["create table again with (autovacuum_enabled = off) as table bulk"],
  VACUUM: [
    "delete from bulk where id % 10 = 0",
    "checkpoint",
    `vacuum (buffer_usage_limit '${defaultSettings["vacuum_buffer_usage_limit"]}') bulk`,
  ],
  "CREATE INDEX": ["create index on bulk (id)"],
};

async function timesMs(server: Server): Promise<number[]> {
  const times: number[] = [];
  for (const statements of Object.values(works)) {
    let lastMs = 0;
    for (const statement of statements) {
      const startedMs = performance.now();
      await server.sql(statement, 3_600_000);
      lastMs = performance.now() - startedMs;
    }
    times.push(lastMs);
  }
  return times;
}

for (const roundTripMs of options.roundTrips.split(",").map(Number)) {
  const all = await contestants(options.stock ?? (await binDirectory()), {
    scale: 1,
    roundTripMs,
    flush: undefined,
  });
  try {
    const runs = { quorate: [] as number[][], on: [] as number[][] };
    for (let round = 0; round < options.rounds; round++) {
      for (const mode of round % 2 === 0 ? (["quorate", "on"] as const) : (["on", "quorate"] as const)) {
        runs[mode].push(await timesMs(await all.use(mode)));
      }
    }
    for (const [index, name] of Object.keys(works).entries()) {
      const of = (mode: keyof typeof runs): number[] => runs[mode].map((times) => times[index] ?? Number.NaN);
      const [ours, stock] = [of("quorate"), of("on")];
      const ratio = median(ours.map((ms, round) => ms / (stock[round] ?? Number.NaN)));
      const figures = `${median(ours).toFixed(0)} ms, stock ${median(stock).toFixed(0)} ms: ${ratio.toFixed(2)} ×`;
      console.log(`${name.padEnd(16)} followers ${roundTripMs} ms away: ${figures}`);
    }
  } finally {
    await all.dispose();
  }
}
