/** The command that hands the database over to stock PostgreSQL. */
import { bad } from "@quorate/control/error-codes.ts";
import { type Command, Option } from "commander";
import { clusterCommand, jsonOption } from "./options.ts";
import { run } from "./run.ts";

export function addLeave(program: Command): void {
  clusterCommand(
    program,
    "leave",
    "hand the database over to stock PostgreSQL: stop the cluster for good, promote the standby in this directory, and remove Quorate from it",
    "quorate leave /var/lib/postgresql/stock --bin-dir /usr/lib/postgresql/18/bin --dry-run",
  )
    .argument("<directory>", "the data directory of the stock server, on this machine")
    .requiredOption("--bin-dir <directory>", "the programs of stock PostgreSQL")
    .addOption(
      new Option(
        "--standby",
        "only configure a new copy from pg_basebackup as a stock standby, while the cluster keeps running",
      ).conflicts(["fromNodes", "restored", "acceptLoss", "dryRun"]),
    )
    .addOption(
      new Option(
        "--from-nodes <directories...>",
        "for a stopped cluster: fill the directory from the node with the newest log",
      ).conflicts("restored"),
    )
    .addOption(
      new Option(
        "--restored",
        "for a lost cluster: convert the directory that pgBackRest has restored",
      ).conflicts("dryRun"),
    )
    .option(
      "--access <file>",
      "the gateway.json or sidecar.json whose access rules become pg_hba.conf (default: those of the copied node's gateway)",
    )
    .option(
      "--accept-loss",
      "go on although unlogged rows or a logical slot would be lost, the directories of some voting nodes are missing (--from-nodes), or the archive can't be replayed to its end (--restored)",
    )
    .option("--dry-run", "make all checks, and change nothing")
    .addOption(jsonOption())
    .action(async (data: string, options) => {
      const input = { ...options, data };
      if (options.standby === true) {
        await run("leave --standby", input);
      } else if (options.fromNodes !== undefined) {
        await run("leave --from-nodes", input);
      } else if (options.restored === true) {
        await run("leave --restored", input);
      } else if (options.access !== undefined) {
        throw bad("a running standby has its pg_hba.conf: leave out --access");
      } else {
        await run("leave", input);
      }
    });
}
