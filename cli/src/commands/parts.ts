/** What the verbs have in common. */

import { isIP } from "node:net";
import { parseSize } from "@quorate/common";
import { majors } from "@quorate/config/majors.ts";
import { type Command, InvalidArgumentError, Option } from "commander";

export function positiveInteger(text: string): number {
  const value = Number(text);
  if (!Number.isInteger(value) || value < 1) {
    throw new InvalidArgumentError("Use a whole number of at least 1.");
  }
  return value;
}

export function parseMajor(text: string): number {
  if (!majors.includes(Number(text))) {
    throw new InvalidArgumentError(`The major version of PostgreSQL must be ${majors.join(" or ")}.`);
  }
  return Number(text);
}

export function parseResourceManagerId(text: string): number {
  if (!/^\d+$/.test(text) || Number(text) < 128 || Number(text) > 255) {
    throw new InvalidArgumentError("The id of a WAL resource manager is a whole number from 128 to 255.");
  }
  return Number(text);
}

export const resourceManagerOption = (): Option =>
  new Option(
    "--resource-manager-id <id>",
    "the id of Quorate's WAL records, if another extension uses 128 (new cluster)",
  );

export const localeOption = (when: string): Option =>
  new Option("--locale <name>", `like en_US.UTF-8 or icu:de-DE (${when})`);

export function hostNames(text: string): string[] {
  const names = text.split(",");
  if (!names.every((name) => isIP(name) !== 0 || /^(\*\.)?[a-z\d]([a-z\d.-]*[a-z\d])?$/i.test(name))) {
    throw new InvalidArgumentError("Write names and addresses like db.example.com,10.0.1.5.");
  }
  return names;
}

export function setting(text: string, previous: Record<string, string> = {}): Record<string, string> {
  const equals = text.indexOf("=");
  if (equals < 1) {
    throw new InvalidArgumentError("Write name=value, like shared_buffers=256MB.");
  }
  return { ...previous, [text.slice(0, equals).toLowerCase()]: text.slice(equals + 1) };
}

/** What it says to people goes to the error output then. */
export const waitOption = (): Option =>
  new Option(
    "--wait <seconds>",
    "how long a handover waits for long transactions, while clients continue (default: 60)",
  ).argParser(positiveInteger);

export const jsonOption = (): Option => new Option("--json", "for programs: one JSON object when it is done");

/** As the server reads it. The server checks it, too, but a dry run doesn't ask, and a reshard has added its shards by then. */
export function rate(text: string): string {
  const bytes = parseSize(text.replace(/\/s$/, "")) ?? (/^\d{1,15}$/.test(text) ? Number(text) : 0);
  if (text !== "auto" && text !== "off" && bytes < 2 ** 20) {
    throw new InvalidArgumentError('Write a size like 20MB, of at least 1MB, or "auto" or "off".');
  }
  return bytes === 0 ? text : String(bytes);
}

export const throttleOption = (): Option =>
  new Option(
    "--throttle <size>",
    'copy at most this much in a second; "auto": as the source bears',
  ).argParser(rate);

/** About files and processes of this machine. */
export function localVerb(
  program: Command,
  name: string,
  summary: string,
  example: string,
  dir = "a local cluster's directory (default: $QUORATE_DIR, otherwise one per user)",
): Command {
  return program
    .command(name)
    .description(summary)
    .option("--dir <directory>", dir)
    .addHelpText("after", `\nExample:\n  $ ${example}`);
}

export function withAddress(command: Command): Command {
  return command
    .option("--at <address>", 'any node of the cluster (default: $QUORATE_AT, or see "quorate context")')
    .option("--cert <file>", "your operator's certificate (default: $QUORATE_CERT)");
}

/** About a cluster anywhere. */
export function verb(program: Command, name: string, summary: string, example: string): Command {
  return withAddress(localVerb(program, name, summary, example))
    .option("--shard <name>", "which shard, if the cluster has several")
    .addOption(
      new Option(
        "--tenant <database>",
        'a database of the fleet in --dir or $QUORATE_FLEET; "fleet": its own cluster',
      ).conflicts(["at", "cert", "shard", "twin"]),
    )
    .option("--twin", "during a major upgrade: the new cluster");
}

export function group(program: Command, name: string, summary: string, example: string): Command {
  return (
    program.commands.find((each) => each.name() === name) ??
    program.command(name).description(summary).addHelpText("after", `\nExample:\n  $ ${example}`)
  );
}
