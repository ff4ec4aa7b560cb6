/** quorate cluster upgrade, suspend and resume. */

import { parseDuration } from "@quorate/common";
import { bad } from "@quorate/control/error-codes.ts";
import type { Input } from "@quorate/control/operations/index.ts";
import { type Command, InvalidArgumentError, Option } from "commander";
import {
  acceptLossOption,
  clusterCommand,
  jsonOption,
  milliseconds,
  parseMajor,
  throttleOption,
  withMaxPause,
} from "./options.ts";
import { actionFor, run } from "./run.ts";

type Step = Input<"cluster upgrade --major">["step"];

const steps = [
  ["compare", "compare all rows of the old and the new cluster again"],
  ["switch", "send clients to the new cluster, after a short pause"],
  ["reverse", "send clients back to the old cluster, which keeps all changes made since the switch"],
  ["complete", "finish the upgrade by replacing the old nodes with the new ones, which can't be reversed"],
  ["cancel", "cancel the upgrade, and remove the new cluster"],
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
  const usesNewCluster = options["major"] !== undefined && !options["inPlace"] && !options["withoutBackup"];
  const step = usesNewCluster ? (stepNames.find((name) => options[name] === true) ?? "copy") : undefined;
  for (const [name, allowedSteps] of Object.entries(stepsOf)) {
    if (options[name] !== undefined && !allowedSteps.some((each) => each === step)) {
      const why = usesNewCluster
        ? `doesn't belong to the step "${step}"`
        : "needs --major, without --in-place";
      const flag = name === "mostPause" ? "max-pause" : name.replace(/[A-Z]/g, "-$&").toLowerCase();
      throw bad(`--${flag} ${why}: see "quorate cluster upgrade --help"`);
    }
  }
  return step;
}

export function addUpgrade(cluster: Command): void {
  const command = clusterCommand(
    cluster,
    "upgrade",
    "upgrade to the installed release one node at a time, or to another major version of PostgreSQL",
    "quorate cluster upgrade --dry-run",
  )
    .option("--dry-run", "show the steps, and change nothing")
    .addOption(jsonOption())
    .option(
      "--bin-dir <directory>",
      "upgrade only PostgreSQL, to the programs in this directory on every machine",
    )
    .option(
      "--major <version>",
      "upgrade to this major version by copying all data into a new cluster on the same machines",
      parseMajor,
    )
    .option(
      "--in-place",
      "with --major: stop the cluster and run pg_upgrade instead, which suits small databases",
    )
    .addOption(acceptLossOption())
    .option("--without-backup", "with --in-place: don't make a backup first")
    .option(
      "--port-offset <number>",
      "the number to add to each node's ports to get those of the new cluster (default: 100)",
      portOffset,
    )
    .addOption(throttleOption());
  for (const [name, summary] of steps) {
    command.addOption(new Option(`--${name}`, `with --major: ${summary}`));
  }
  withMaxPause(command, "1s")
    .option(
      "--cancel-after <time>",
      "during the switch, cancel transactions that are older than this",
      milliseconds,
    )
    .option(
      "--uncompared",
      'switch or reverse even if no comparison has found the clusters equal, and accept the same losses as "quorate workflow switch --uncompared"',
    )
    .option("--force", "complete or cancel even if a machine or the other cluster is lost")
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

export function addSuspendAndResume(cluster: Command): void {
  clusterCommand(
    cluster,
    "suspend",
    "stop PostgreSQL on all nodes until a client connects",
    "quorate cluster suspend --after 5m",
  )
    .addOption(
      new Option(
        "--after <time>",
        'don\'t suspend the cluster now, but whenever it has been idle for this long ("never" turns that off)',
      )
        .argParser(idleSeconds)
        .conflicts("force"),
    )
    .option(
      "--force",
      "suspend even if that ends sessions or empties unlogged tables, or if a node is missing or archiving lags",
    )
    .addOption(jsonOption())
    .action(actionFor("cluster suspend"));
  clusterCommand(cluster, "resume", "resume a suspended cluster", "quorate cluster resume")
    .addOption(jsonOption())
    .action(actionFor("cluster resume"));
}
