/** quorate job list | cancel */
import type { Command } from "commander";
import { clusterCommand, commandGroup, jsonOption } from "./options.ts";
import { actionFor } from "./run.ts";

export function addJobs(program: Command): void {
  const job = commandGroup(
    program,
    "job",
    "list or cancel jobs, which are long operations that continue even if their command is interrupted",
    "quorate job list",
  );
  clusterCommand(job, "list", "show the unfinished job and the most recent finished ones", "quorate job list")
    .addOption(jsonOption())
    .action(actionFor("job list"));
  clusterCommand(
    job,
    "cancel",
    "cancel the unfinished job at its next step, and dismiss failed jobs",
    "quorate job cancel",
  )
    .addOption(jsonOption())
    .action(actionFor("job cancel"));
}
