/** quorate queries and quorate tenants. */
import { parseDuration } from "@quorate/common";
import { queryOrders } from "@quorate/control/insight/queries-types.ts";
import { type Command, InvalidArgumentError, Option } from "commander";
import { clusterCommand, jsonOption, positiveInteger } from "./options.ts";
import { run } from "./run.ts";

function parsePeriod(text: string): number {
  const ms = Math.round(parseDuration(text) ?? Number.NaN);
  if (!(ms >= 1_000 && ms <= 3 * 3_600_000)) {
    throw new InvalidArgumentError(
      'Write a time like 30s, 15min or 1h, between 1s and 3h. For earlier times, use "quorate history".',
    );
  }
  return ms;
}

function usageCommand(program: Command, name: string, summary: string, example: string): Command {
  const command = clusterCommand(program, name, summary, example)
    .addOption(new Option("--last <time>", "the period to show (default: 5min)").argParser(parsePeriod))
    .addOption(
      new Option("--limit <count>", `the number of ${name} to show (default: 20)`).argParser(positiveInteger),
    )
    .option("--database <name>", `list only the ${name} of this database`)
    .addOption(jsonOption());
  // Gateways count for all shards together.
  command.options.find(({ long }) => long === "--shard")?.hideHelp();
  return command;
}

export function addQueries(program: Command): void {
  usageCommand(
    program,
    "queries",
    "show the queries that have taken the most time lately, and those that have become slow",
    "quorate queries --last 15min --sort p99",
  )
    .addOption(new Option("--sort <order>", "what to sort by (default: time)").choices(queryOrders))
    .action(async (options) => {
      const { formatQueries } = await import("../format/queries.ts");
      await run("queries", options, (result) => console.log(formatQueries(result)));
    });
  usageCommand(
    program,
    "tenants",
    "show the shard keys, roles and applications whose queries have taken the most time lately",
    "quorate tenants --last 1min",
  )
    .option("--hide-keys", "leave out the keys, so that the output has no values from your data")
    .action(async (options) => {
      const { formatTenants } = await import("../format/queries.ts");
      await run("tenants", options, (result) => console.log(formatTenants(result)));
    });
}
