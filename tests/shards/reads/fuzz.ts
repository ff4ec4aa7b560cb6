/** Three ways, one answer, for long runs: `npx node tests/shards/reads/fuzz.ts`. */
import { parseArgs } from "node:util";
import { describeTally, newTally, statementsIn } from "../lib/tally.ts";
import { withServers } from "./servers.ts";
import { defineCommon, differencesOf, statementsPerSeed } from "./three-ways.ts";

const usage = `Usage: npx node tests/shards/reads/fuzz.ts [options]

  --statements N   default QUORATE_STATEMENTS, or 100,000
  --seed N         the first one; default QUORATE_SEED, or 1. Each has a schema and ${statementsPerSeed} statements
  --shards N       default QUORATE_SHARDS, or 3
  --differences N  it stops at so many; default 5
  --shrink N       attempts to make the statement of a difference shorter; default 200

Ctrl-C ends it after the present seed.`;

const { values: options } = parseArgs({
  options: {
    statements: { type: "string", default: process.env["QUORATE_STATEMENTS"] ?? "100000" },
    seed: { type: "string", default: process.env["QUORATE_SEED"] ?? "1" },
    shards: { type: "string", default: process.env["QUORATE_SHARDS"] ?? "3" },
    differences: { type: "string", default: "5" },
    shrink: { type: "string", default: "200" },
    help: { type: "boolean", default: false },
  },
});

const print = (text: string): void => void process.stdout.write(`${text}\n`);

async function run(): Promise<void> {
  const stopping = new AbortController();
  process.once("SIGINT", () => stopping.abort()).once("SIGTERM", () => stopping.abort());
  const [tally, startedMs] = [newTally(), performance.now()];
  let [seed, differences] = [Number(options.seed), 0];
  const left = () => Number(options.statements) - statementsIn(tally);
  await withServers(Number(options.shards), async (servers) => {
    await defineCommon(servers);
    for (; left() > 0 && differences < Number(options.differences) && !stopping.signal.aborted; seed++) {
      for await (const difference of differencesOf(servers, {
        seed,
        statements: Math.min(left(), statementsPerSeed),
        shrinkTries: Number(options.shrink),
        mostDifferences: Number(options.differences) - differences,
        tally,
      })) {
        differences++;
        print(difference);
      }
      if (seed % 10 === 0) {
        print(`up to seed ${seed}: ${statementsIn(tally)} statements, ${differences} different answers`);
      }
    }
  });
  const seconds = Math.round((performance.now() - startedMs) / 1000);
  print(describeTally(tally));
  print(`seeds ${options.seed} to ${seed - 1}, ${seconds} s: ${differences} different answers`);
  process.exitCode = differences === 0 ? 0 : 1;
}

if (options.help) {
  print(usage);
} else {
  await run();
}
