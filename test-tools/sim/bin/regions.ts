#!/usr/bin/env node
/** npx node test-tools/sim/bin/regions.ts: worlds with two regions, and the seeded bugs that they must show. */
import { spawnSync } from "node:child_process";
import { parseArgs } from "node:util";
import { regionBugs, stuckSeeds } from "../src/regions/bugs.ts";
import { seedBug } from "../src/seeded-bug.ts";

const usage = `Usage: npx node test-tools/sim/bin/regions.ts [options]

Switches, disasters and promotions of two regions, in the simulator.

  --seeds N    so many seeds (default 3000)
  --from N     the first seed (default 1); from ${stuckSeeds} on, the worlds have elections that keep failing
  --story NAME only the seeds of this story, like "promote twice"
  --trace      print what happens in the world that fails
  --bug NAME   with this seeded bug
  --bugs       each seeded bug in turn: all must be found
`;

const { values } = parseArgs({
  options: {
    seeds: { type: "string", default: "3000" },
    from: { type: "string" },
    trace: { type: "boolean", default: false },
    story: { type: "string" },
    bug: { type: "string" },
    bugs: { type: "boolean", default: false },
    help: { type: "boolean", short: "h", default: false },
  },
});

function findBugs(): boolean {
  const found = regionBugs.map(({ name }) => {
    const args = [import.meta.filename, "--bug", name, "--seeds", values.seeds];
    const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
    const isFound = /^FAILED seed \d+ \(.*?\): [IR]\d/.test(stdout);
    process.stdout.write(`${name}: ${isFound ? "" : "NOT FOUND: "}${stdout}${stderr}`);
    return isFound;
  });
  return found.every(Boolean);
}

async function runWorlds(): Promise<boolean> {
  if (values.bug !== undefined) {
    seedBug(values.bug, regionBugs);
  }
  const { runRegions, storyOf } = await import("../src/regions/region-world.ts");
  const { runStuck } = await import("../src/regions/stuck-world.ts");
  const from = Number(values.from ?? regionBugs.find(({ name }) => name === values.bug)?.fromSeed ?? 1);
  let [worlds, eras, losses] = [0, 0, 0];
  for (let seed = from; seed < from + Number(values.seeds); seed++) {
    if (storyOf(seed) !== (values.story ?? storyOf(seed))) {
      continue;
    }
    worlds += 1;
    const run = seed >= stuckSeeds ? runStuck : runRegions;
    const { failure, story, trace, isInEra, lostWrites } = run(seed, values.trace);
    if (failure !== null) {
      process.stdout.write([...trace, `FAILED seed ${seed} (${story}): ${failure.message}\n`].join("\n"));
      return false;
    }
    eras += Number(isInEra);
    losses += Number(lostWrites > 0);
  }
  process.stdout.write(`${worlds} worlds: ${eras} ended in a new era, ${losses} with an accepted loss\n`);
  return true;
}

if (values.help) {
  process.stdout.write(usage);
} else {
  process.exitCode = (values.bugs ? findBugs() : await runWorlds()) ? 0 : 1;
}
