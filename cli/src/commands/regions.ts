/** quorate region switch and promote. */
import type { Command } from "commander";
import { acceptLossOption, clusterCommand, commandGroup, jsonOption } from "./options.ts";
import { actionFor } from "./run.ts";

export function addRegions(program: Command): void {
  const region = commandGroup(
    program,
    "region",
    "move the leader to the standby region",
    "quorate region switch us",
  );
  clusterCommand(
    region,
    "switch",
    "make another region the primary one, without losing any commit",
    "quorate region switch us",
  )
    .argument("<region>", "the new primary region")
    .option("--dry-run", "show the steps, and change nothing")
    .addOption(jsonOption())
    .addOption(acceptLossOption())
    .action(actionFor("region switch", "region"));
  clusterCommand(
    region,
    "promote",
    "promote the standby region after the primary region is lost, which may lose commits",
    "quorate region promote us --dry-run",
  )
    .argument("<region>", "the region that has survived")
    .option("--accept-loss", "accept the possible loss of commits without asking for confirmation")
    .option("--dry-run", "show which commits may be lost, and change nothing")
    .addOption(jsonOption())
    .action(actionFor("region promote", "region"));
}
