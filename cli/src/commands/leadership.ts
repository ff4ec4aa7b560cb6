/** The commands that say where the leader should be, and that pause automatic failover. */
import { parseDuration } from "@quorate/common";
import { type Command, InvalidArgumentError } from "commander";
import { clusterCommand, jsonOption } from "./options.ts";
import { actionFor } from "./run.ts";

/** A bare number counts, because a job shows its command so. */
export function seconds(text: string): number {
  const ms = parseDuration(/^\d+$/.test(text) ? `${text}s` : text);
  if (ms === undefined) {
    throw new InvalidArgumentError("Write a time like 90s, 30m or 1h.");
  }
  return Math.ceil(ms / 1_000);
}

function priority(text: string, before: Readonly<Record<string, number>> = {}): Record<string, number> {
  const [, id, value] = /^([^=]+)=(-?\d{1,6})$/.exec(text) ?? [];
  if (id === undefined) {
    throw new InvalidArgumentError("Write a node and a whole number, like n1=10.");
  }
  return { ...before, [id]: Number(value) };
}

export function addLeadership(leader: Command): void {
  clusterCommand(
    leader,
    "prefer",
    "set or show which nodes are preferred as the leader",
    "quorate leader prefer --zone a",
  )
    .option("--zone <zone>", "prefer the nodes in this zone")
    .option(
      "--priority <id=number>",
      "a node's priority: after the zone, the highest number is preferred (repeatable; default: 0)",
      priority,
    )
    .option(
      "--return-after <time>",
      "how long a preferred node must be healthy before the leadership returns to it, or 0 for never (default: 1m)",
      seconds,
    )
    .option("--reset", "clear the previous preferences")
    .addOption(jsonOption())
    .action(actionFor("leader prefer"));
  clusterCommand(
    leader,
    "pause-failover",
    "pause automatic failover for a limited time",
    "quorate leader pause-failover 30m",
  )
    .argument("<time>", "the length of the pause, such as 30m or 2h (maximum: 7d)", seconds)
    .addOption(jsonOption())
    .action(actionFor("leader pause-failover", "seconds"));
  clusterCommand(
    leader,
    "resume-failover",
    "resume automatic failover now, which also works without a leader",
    "quorate leader resume-failover",
  )
    .addOption(jsonOption())
    .action(actionFor("leader resume-failover"));
}
