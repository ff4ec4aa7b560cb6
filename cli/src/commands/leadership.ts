/** The verbs that say where the leader should be, and that pause automatic failover. */
import { parseDuration } from "@quorate/common";
import { type Command, InvalidArgumentError } from "commander";
import { jsonOption, verb } from "./parts.ts";
import { runs } from "./run.ts";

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
  verb(leader, "prefer", "set or show which nodes should lead", "quorate leader prefer --zone a")
    .option("--zone <zone>", "its nodes come first")
    .option("--priority <id=number>", "then the highest number; default: 0. It can be repeated", priority)
    .option(
      "--return-after <time>",
      "how long such a node must have been sound (default: 1m); 0: no return",
      seconds,
    )
    .option("--reset", "forget what was set before")
    .addOption(jsonOption())
    .action(runs("leader prefer"));
  verb(
    leader,
    "pause-failover",
    "let no other node take over by itself, for a time",
    "quorate leader pause-failover 30m",
  )
    .argument("<time>", "like 30m or 2h, at most 7d", seconds)
    .addOption(jsonOption())
    .action(runs("leader pause-failover", "seconds"));
  verb(leader, "resume-failover", "end that pause now; it needs no leader", "quorate leader resume-failover")
    .addOption(jsonOption())
    .action(runs("leader resume-failover"));
}
