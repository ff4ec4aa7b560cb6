/** quorate reshard auto */
import { parseSize } from "@quorate/common";
import { Argument, type Command, InvalidArgumentError } from "commander";
import { seconds } from "./leadership.ts";
import { jsonOption, localCommand, milliseconds, throttleOption, withAddressOptions } from "./options.ts";
import { run } from "./run.ts";

function sizeOrOff(text: string): number | "off" {
  const bytes = text === "off" ? text : parseSize(text);
  if (bytes === undefined) {
    throw new InvalidArgumentError('Write a size like 200GB, or "off".');
  }
  return bytes;
}

function number(text: string): number {
  if (!/^\d{1,9}(\.\d+)?$/.test(text)) {
    throw new InvalidArgumentError("Write a number.");
  }
  return Number(text);
}

const unlessOff = <Value>(value: Value | "off"): Value | null => (value === "off" ? null : value);

export function addGrowth(reshard: Command): void {
  const summary =
    "split shards automatically when they exceed a limit; without arguments, show the settings and the plan";
  withAddressOptions(
    localCommand(reshard, "auto", summary, "quorate reshard auto on --max-size 200GB --max-shards 16"),
  )
    .addArgument(
      new Argument("[mode]", '"advise" only reports what "on" would do').choices(["on", "advise", "off"]),
    )
    .option(
      "--max-size <size>",
      'the limit for the live data in a shard\'s sharded tables, such as 200GB, or "off"',
      sizeOrOff,
    )
    .option(
      "--max-load <sessions>",
      'the limit for a shard\'s average number of busy sessions, or "off"',
      (text) => (text === "off" ? text : number(text)),
    )
    .option("--max-shards <number>", "add no shard beyond this number (at first: 8)", number)
    .option(
      "--for <duration>",
      "how long a shard must exceed a limit before it is split (at first: 1h)",
      seconds,
    )
    .option(
      "--window <from-to>",
      'begin and switch only at these times in UTC, such as 22:00-04:30, or "off"',
    )
    .option(
      "--max-pause <duration>",
      "undo a switch that would pause the application for longer (at first: 2s)",
      milliseconds,
    )
    .addOption(throttleOption())
    .option(
      "--accept-limits",
      "accept the limits of a cluster with several shards without asking for confirmation",
    )
    .addOption(jsonOption())
    .action(async (mode, { maxSize, maxLoad, window, ...options }) => {
      const limits = {
        maxSize: unlessOff(maxSize),
        maxLoad: unlessOff(maxLoad),
        window: unlessOff(window),
      };
      await run("reshard auto", { ...options, ...limits, mode });
    });
}
