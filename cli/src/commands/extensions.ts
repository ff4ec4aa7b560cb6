/** The commands for extensions that don't come with PostgreSQL. */
import path from "node:path";
import type { Command } from "commander";
import { acceptLossOption, clusterCommand, commandGroup, jsonOption, parseMajor } from "./options.ts";
import { actionFor, type Options, run } from "./run.ts";

export function addExtensions(program: Command): void {
  const group = commandGroup(
    program,
    "extension",
    "add extensions such as pgvector, PostGIS or pg_cron to all nodes",
    "quorate extension add pgvector",
  );
  const withSource = (verb: "add" | "update", summary: string): Command =>
    clusterCommand(group, verb, summary, `quorate extension ${verb} pgvector`)
      .argument("<source>", "a name from the catalogue, a .deb file, a source directory or a bundle file")
      .option(
        "--major <number>",
        "prepare the extension for an upgrade to this major version of PostgreSQL",
        parseMajor,
      )
      .option("--bin-dir <directory>", "with --major: that version's bin directory on the nodes", (text) =>
        path.resolve(text),
      )
      .option(
        "--preload <libraries>",
        "add these libraries of the extension to shared_preload_libraries, separated by commas",
        (text) => text.split(","),
      )
      .option("--prebuilt", "take the extension only from the nodes' installation, and never compile it")
      .option("--dry-run", "test the extension on every node, show the steps, and change nothing")
      .addOption(jsonOption())
      .addOption(acceptLossOption())
      .action(async (given: string, options: Options<"extension add">) => {
        // The process that continues an interrupted job has another working directory.
        const { checkSource } = await import("@quorate/control/extensions/sources.ts");
        await run(`extension ${verb}`, { ...options, source: checkSource(given) });
      });
  withSource(
    "add",
    "store an extension in the cluster, test it on every node, and restart nodes if it needs that",
  );
  clusterCommand(
    group,
    "list",
    "show the added extensions, and any node that lacks one",
    "quorate extension list",
  )
    .addOption(jsonOption())
    .action(actionFor("extension list"));
  withSource("update", "replace an extension's files on all nodes, and update it in the databases");
  clusterCommand(
    group,
    "remove",
    "remove an extension that no database uses",
    "quorate extension remove pgvector",
  )
    .argument("<name>", 'its name in "quorate extension list"')
    .option("--dry-run", "check that it isn't in use, and change nothing")
    .addOption(jsonOption())
    .addOption(acceptLossOption())
    .action(actionFor("extension remove", "name"));
}
