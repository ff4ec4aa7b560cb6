/** quorate cluster upgrade: to the installed release, or to another major version of PostgreSQL in one of two ways. */

import { findCluster, findShardOrHome } from "@quorate/control/deployment/target.ts";
import { bad } from "@quorate/control/providers/machines/places.ts";
import { answerDone } from "@quorate/control/report.ts";
import type { Step } from "@quorate/control/upgrades/major/steps.ts";
import { type Command, InvalidArgumentError, Option } from "commander";
import { jsonOption, parseMajor, throttleOption, verb } from "./parts.ts";
import { milliseconds } from "./workflows.ts";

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
    .option("--uncompared", "switch or reverse although the clusters weren't found equal")
    .option("--force", "complete or cancel although a machine or the other cluster is lost")
    .action(async (options) => {
      const step = stepOf(options);
      if (step !== undefined) {
        await (await import("@quorate/control/upgrades/major/beside.ts")).upgradeBeside(
          await findShardOrHome(options),
          step,
          options,
        );
      } else if (options.inPlace === true || options.withoutBackup === true) {
        await (await import("@quorate/control/upgrades/major/in-place.ts")).upgradeInPlace(
          await findShardOrHome(options),
          options,
        );
      } else {
        await (await import("@quorate/control/upgrades/upgrade.ts")).upgrade(
          await findCluster(options),
          options.binDir,
          options,
        );
      }
      if (options.dryRun !== true) {
        answerDone();
      }
    });
}
