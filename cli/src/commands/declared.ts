/** The commands for the file that describes a cluster. */
import type { Command } from "commander";
import type { Exit } from "../root.ts";
import { acceptLossOption, clusterCommand, jsonOption, noRestartOption } from "./options.ts";
import { run } from "./run.ts";

export function addDeclared(program: Command, exit: Exit): void {
  clusterCommand(
    program,
    "apply",
    "give the cluster the settings, backups, roles, databases and logins that a file describes",
    "quorate apply cluster.yaml --dry-run",
  )
    .argument("<file>", 'a YAML file, as "quorate export" prints it')
    .option(
      "--dry-run",
      "show the old and new values, change nothing, and exit with 2 if anything would change",
    )
    .option("--prune", "also remove what the file leaves out, except for roles, databases and backups")
    .addOption(noRestartOption())
    .addOption(acceptLossOption())
    .addOption(jsonOption())
    .action(async (file: string, options) => {
      const { changed } = await run("apply", { ...options, file });
      exit(changed && options.dryRun === true ? 2 : 0);
    });
  clusterCommand(
    program,
    "export",
    'print the cluster\'s configuration, without secrets, as a file for "quorate apply"',
    "quorate export > cluster.yaml",
  )
    .addOption(jsonOption())
    .action(async (options) => {
      const { yamlOf } = await import("@quorate/control/declared/export.ts");
      await run("export", options, (declaration) => void process.stdout.write(yamlOf(declaration)));
    });
}
