/** The options and parsers that several commands share, and the helpers that define a command. */

import { isIP } from "node:net";
import { parseDuration, parseSize } from "@quorate/common";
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
    "the resource manager id of Quorate's WAL records, if another extension already uses 128 (new clusters only)",
  );

export const localeOption = (when: string): Option =>
  new Option("--locale <name>", `the locale, such as en_US.UTF-8 or icu:de-DE (${when})`);

export const releaseArchiveOption = (): Option =>
  new Option(
    "--release-archive <location>",
    "the path or URL of a release archive, whose programs are used instead of building PostgreSQL (default: $QUORATE_RELEASE_ARCHIVE)",
  );

export function parseHostNames(text: string): string[] {
  const names = text.split(",");
  if (!names.every((name) => isIP(name) !== 0 || /^(\*\.)?[a-z\d]([a-z\d.-]*[a-z\d])?$/i.test(name))) {
    throw new InvalidArgumentError("Write names and addresses like db.example.com,10.0.1.5.");
  }
  return names;
}

export function parseSetting(text: string, previous: Record<string, string> = {}): Record<string, string> {
  const equals = text.indexOf("=");
  if (equals < 1) {
    throw new InvalidArgumentError("Write name=value, like shared_buffers=256MB.");
  }
  return { ...previous, [text.slice(0, equals).toLowerCase()]: text.slice(equals + 1) };
}

export const waitOption = (): Option =>
  new Option(
    "--wait <seconds>",
    "how long a switchover waits for long transactions to end, while clients keep working (default: 60)",
  ).argParser(positiveInteger);

export const acceptLossOption = (): Option =>
  new Option("--accept-loss", "go on although a restart or a change of the leader empties unlogged tables");

export const noRestartOption = (): Option =>
  new Option(
    "--no-restart",
    "leave the restart of the nodes for later, when you repeat the command without this option",
  );

export const jsonOption = (): Option =>
  new Option("--json", "print the result as a JSON object, and progress messages to standard error");

/** The server checks the rate too, but a dry run doesn't ask it, and a reshard has added its shards by then. */
export function parseRate(text: string): string {
  const bytes = parseSize(text.replace(/\/s$/, "")) ?? (/^\d{1,15}$/.test(text) ? Number(text) : 0);
  if (text !== "auto" && text !== "off" && bytes < 2 ** 20) {
    throw new InvalidArgumentError('Write a size like 20MB, of at least 1MB, or "auto" or "off".');
  }
  return bytes === 0 ? text : String(bytes);
}

export const throttleOption = (): Option =>
  new Option(
    "--throttle <size>",
    'the maximum amount to copy per second, such as 20MB, or "auto" to slow down when the source is overloaded',
  ).argParser(parseRate);

/** An option whose value goes into this field of the operation's input, instead of the field that its name gives. */
function forField(field: string, option: Option): Option {
  option.attributeName = () => field;
  return option;
}

export function milliseconds(text: string): number {
  const ms = Math.round(parseDuration(text) ?? Number.NaN);
  if (!(ms <= 3_600_000)) {
    throw new InvalidArgumentError("Write a time like 500ms, 5s or 1min, of at most an hour.");
  }
  return ms;
}

export const withMaxPause = (command: Command, byDefault: string): Command =>
  command.addOption(
    forField(
      "mostPause",
      new Option(
        "--max-pause <time>",
        `abort the switch if it pauses clients for longer than this (default: ${byDefault})`,
      ).argParser(milliseconds),
    ),
  );

export const withSkipCheck = (command: Command): Command =>
  command.addOption(
    forField(
      "despite",
      new Option(
        "--skip-check <function...>",
        "don't check whether these functions still work after the rows have moved",
      ),
    ),
  );

/** A command that works on the files and processes of this machine. */
export function localCommand(
  program: Command,
  name: string,
  summary: string,
  example: string,
  dir = "the directory of a local cluster or node (default: $QUORATE_DIR, or your user's default directory)",
): Command {
  return program
    .command(name)
    .description(summary)
    .option("--dir <directory>", dir)
    .addHelpText("after", `\nExample:\n  $ ${example}`);
}

export function withAddressOptions(command: Command): Command {
  return command
    .option(
      "--at <address>",
      'the address of any node of the cluster (default: $QUORATE_AT, or see "quorate context")',
    )
    .option("--cert <file>", "your operator certificate (default: $QUORATE_CERT)");
}

/** A command that works on a local or a remote cluster. */
export function clusterCommand(program: Command, name: string, summary: string, example: string): Command {
  return withAddressOptions(localCommand(program, name, summary, example))
    .option("--shard <name>", "the shard to work on, if the cluster has several")
    .addOption(
      new Option(
        "--tenant <database>",
        'work on this database of the fleet in --dir or $QUORATE_FLEET, or with "fleet" on the fleet\'s own cluster',
      ).conflicts(["at", "cert", "shard", "twin"]),
    )
    .option("--twin", "during a major upgrade, work on the new cluster instead of the old one");
}

export function commandGroup(program: Command, name: string, summary: string, example: string): Command {
  return (
    program.commands.find((each) => each.name() === name) ??
    program.command(name).description(summary).addHelpText("after", `\nExample:\n  $ ${example}`)
  );
}
