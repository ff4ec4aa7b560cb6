/** The verbs of scale to zero. */
import { parseDuration } from "@quorate/common";
import { type Command, InvalidArgumentError, Option } from "commander";
import { jsonOption, verb } from "./parts.ts";
import { runs } from "./run.ts";

export function idleSeconds(text: string): number {
  const seconds = text === "never" ? 0 : Math.round((parseDuration(text) ?? 0) / 1000);
  if (text !== "never" && (seconds < 1 || seconds >= 2 ** 32)) {
    throw new InvalidArgumentError('Write a time like 30s, 5min, 2h or 1d, or "never".');
  }
  return seconds;
}

export function addSleep(cluster: Command): void {
  verb(
    cluster,
    "suspend",
    "stop Postgres on all nodes until a client comes",
    "quorate cluster suspend --after 5m",
  )
    .addOption(
      new Option("--after <time>", 'not now, but whenever it has been idle this long; or "never"')
        .argParser(idleSeconds)
        .conflicts("force"),
    )
    .option(
      "--force",
      "also if sessions end, unlogged tables are emptied, a node is missing or the archive lags",
    )
    .addOption(jsonOption())
    .action(runs("cluster suspend"));
  verb(cluster, "resume", "wake a suspended cluster", "quorate cluster resume")
    .addOption(jsonOption())
    .action(runs("cluster resume"));
}
