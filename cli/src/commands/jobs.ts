/** quorate job list | cancel */
import type { Command } from "commander";
import { group, jsonOption, verb } from "./parts.ts";
import { runs } from "./run.ts";

export function addJobs(program: Command): void {
  const job = group(program, "job", "changes that go on when their command is gone", "quorate job list");
  verb(job, "list", "show the unfinished job, and the last ones", "quorate job list")
    .addOption(jsonOption())
    .action(runs("job list"));
  verb(job, "cancel", "stop the unfinished job at its next step; dismiss failed ones", "quorate job cancel")
    .addOption(jsonOption())
    .action(runs("job cancel"));
}
