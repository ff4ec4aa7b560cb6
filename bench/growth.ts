/** `npm run bench -- growth`: what unattended growth from one shard to four costs (growth-story.ts). */
import { Command } from "commander";
import { figuresOf, growthStory } from "./growth-story.ts";
import { count, runBenchmark } from "./lib/program.ts";

const options = new Command("npm run bench -- growth")
  .description("A database grows unattended from one shard to four, under load, leader kills and migrations.")
  .option("--nodes <number>", "the nodes of each shard", count, 3)
  .option("--megabytes <number>", "the size at which a shard is split", count, 16)
  .option("--max-pause <time>", "the limit for the pause of a switch", "2s")
  .parse()
  .opts<{ nodes: number; megabytes: number; maxPause: string }>();

await runBenchmark("growth", async (test) => {
  const say = (line: string): void => console.error(`[${(performance.now() / 1_000).toFixed(0)} s] ${line}`);
  const story = await growthStory(test, { ...options, say });
  console.log([story.status, ...figuresOf(story)].join("\n"));
  process.exitCode = story.lost + story.duplicates + story.errors.length > 0 ? 1 : 0;
});
