/** quorate region switch and promote. */
import type { Command } from "commander";
import { group, jsonOption, verb } from "./parts.ts";
import { runs } from "./run.ts";

export function addRegions(program: Command): void {
  const region = group(
    program,
    "region",
    "move the leader to the standby region",
    "quorate region switch us",
  );
  verb(region, "switch", "make another region the primary one; nothing is lost", "quorate region switch us")
    .argument("<region>", "the new primary region")
    .option("--dry-run", "only show the steps")
    .addOption(jsonOption())
    .action(runs("region switch", "region"));
  verb(
    region,
    "promote",
    "go on in this region after the other one is lost",
    "quorate region promote us --dry-run",
  )
    .argument("<region>", "the region that is left")
    .option("--accept-loss", "don't ask")
    .option("--dry-run", "only show what may be lost")
    .addOption(jsonOption())
    .action(runs("region promote", "region"));
}
