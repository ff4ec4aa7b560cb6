/** quorate cluster upgrade, suspend and resume. */

import { parseDuration } from "@quorate/common";
import { bad } from "@quorate/control/error-codes.ts";
import type { Input } from "@quorate/control/operations/index.ts";
import { type Command, InvalidArgumentError, Option } from "commander";
import { jsonOption, parseMajor, throttleOption, verb } from "./parts.ts";
import { run, runs } from "./run.ts";
import { milliseconds } from "./workflows.ts";

type Step = Input<"cluster upgrade --major">["step"];

const steps = [
  ["compare", "compare all rows of both clusters again"],
  ["switch", "let the new cluster serve, after a short pause"],
  ["reverse", "let the old cluster serve again, with all changes since the switch"],
  ["complete", "give up the way back; the new nodes take the places of the old ones"],
  ["cancel", "stay with the old cluster, and remove the new one"],
] as const;
const stepNames = steps.map(([name]) => name);

/** Options that only some steps take. */
const stepsOf: Readonly<Record<string, readonly Step[]>> = {
  portOffset: ["copy"],
  throttle: ["copy"],
  mostPause: ["switch", "reverse"],
  cancelAfter: ["switch", "reverse"],
  uncompared: ["switch", "reverse"],
  force: ["complete", "cancel"],
  twin: [],
  ...Object.fromEntries(stepNames.map((name) => [name, [name]])),
};

function portOffset(text: string): number {
  if (!/^-?[1-9]\d{1,4}$/.test(text)) {
    throw new InvalidArgumentError("Use a whole number of at least 10, like 100.");
  }
  return Number(text);
}

/** Undefined: this is no upgrade by a new cluster. */
function stepOf(options: Readonly<Record<string, unknown>>): Step | undefined {
  const isBeside = options["major"] !== undefined && !options["inPlace"] && !options["withoutBackup"];
  const step = isBeside ? (stepNames.find((name) => options[name] === true) ?? "copy") : undefined;
  for (const [name, takers] of Object.entries(stepsOf)) {
    if (options[name] !== undefined && !takers.some((each) => each === step)) {
      const why = isBeside ? `doesn't belong to the step "${step}"` : "needs --major, without --in-place";
      throw bad(
        `--${name.replace(/[A-Z]/g, "-$&").toLowerCase()} ${why}: see "quorate cluster upgrade --help"`,
      );
    }
  }
  return step;
}

export function addUpgrade(cluster: Command): void {
  const command = verb(
    cluster,
    "upgrade",
    "start the installed release node by node, or change PostgreSQL's major version",
    "quorate cluster upgrade --dry-run",
  )
    .option("--dry-run", "only show the steps, and change nothing")
    .addOption(jsonOption())
    .option("--bin-dir <directory>", "change only PostgreSQL, to the one in this directory on every machine")
    .option(
      "--major <version>",
      "copy all into a new cluster of this major version, on the same machines",
      parseMajor,
    )
    .option("--in-place", "with --major: stop the cluster, and use pg_upgrade; for small databases")
    .option("--without-backup", "with --in-place: make no backup before")
    .option(
      "--port-offset <number>",
      "from the nodes' ports to those of the new cluster (default: 100)",
      portOffset,
    )
    .addOption(throttleOption());
  for (const [name, summary] of steps) {
    command.addOption(new Option(`--${name}`, `with --major: ${summary}`));
  }
  command
    .option("--most-pause <time>", "undo a switch if its pause gets longer (default: 1s)", milliseconds)
    .option(
      "--cancel-after <time>",
      "at a switch, cancel transactions that are older than this",
      milliseconds,
    )
    .option(
      "--uncompared",
      'switch or reverse although the clusters weren\'t found equal, and accept losses as "workflow switch" does',
    )
    .option("--force", "complete or cancel although a machine or the other cluster is lost")
    .action(async (given) => {
      const step = stepOf(given);
      const { inPlace, ...options } = given;
      if (step !== undefined) {
        await run("cluster upgrade --major", { ...options, step, [step]: undefined });
      } else if (inPlace === true && options.major !== undefined) {
        await run("cluster upgrade --in-place", options);
      } else if (inPlace === true || options.withoutBackup === true) {
        throw bad("an upgrade in place needs both --major and --in-place");
      } else {
        await run("cluster upgrade", options);
      }
    });
}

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
