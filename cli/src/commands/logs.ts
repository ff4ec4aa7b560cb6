/** quorate logs, and quorate support-bundle. */
import { createReadStream } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { pipeline } from "node:stream/promises";
import { logLevels } from "@quorate/common/log-search.ts";
import { bad } from "@quorate/control/error-codes.ts";
import { type Command, Option } from "commander";
import { Terminal } from "../format/terminal.ts";
import { clusterCommand, jsonOption, positiveInteger } from "./options.ts";
import { actionFor, type Options, performWith, run } from "./run.ts";

const times =
  'an age such as 30min, or a time such as 03:00 or "2026-11-21 03:00", in UTC unless it has a zone';

export function addLogs(program: Command): void {
  clusterCommand(
    program,
    "logs",
    "show the log of the whole cluster, or of one node, orchestrator or gateway",
    "quorate logs n1 --since 30min --level warn",
  )
    .argument(
      "[id]",
      "a node (n1), an orchestrator (o1) or a gateway (g1) (default: all of them, merged by time)",
    )
    .addOption(
      new Option(
        "-n, --lines <count>",
        "the number of lines to show (default: 100, or 10000 with --since)",
      ).argParser(positiveInteger),
    )
    .option("--since <time>", `show lines from this time on: ${times}`)
    .option("--until <time>", "show lines up to this time")
    .addOption(
      new Option("--level <level>", "show only lines of this level or a higher one").choices(logLevels),
    )
    .option("-f, --follow", "keep running, and show new lines as they are written")
    .option("--postgres", "include the PostgreSQL log (the default if you name a node)")
    .option("--no-postgres", "leave out the PostgreSQL log")
    .option("--json", "print one JSON object per line")
    .action(actionFor("logs", "id"));
}

/** This gets the archive out of a pod, or out of an SSH session. */
async function bundleToStdout(options: Options<"support-bundle">): Promise<void> {
  if (process.stdout.isTTY || options.json === true) {
    throw bad('"--output -" writes the archive itself: redirect it into a file, and leave out --json');
  }
  const dir = await mkdtemp(path.join(tmpdir(), "quorate-"));
  try {
    const output = path.join(dir, "bundle.tar.gz");
    await performWith(new Terminal(true), "support-bundle", { ...options, output });
    await pipeline(createReadStream(output), process.stdout, { end: false });
  } finally {
    await rm(dir, { recursive: true, force: true });
  }
}

export function addSupportBundle(program: Command): void {
  clusterCommand(
    program,
    "support-bundle",
    "write an archive of the cluster's state, history and logs, without secrets or row data, to send when you ask for help",
    "quorate support-bundle --since 6h",
  )
    .option(
      "-o, --output <file>",
      'the archive to create, or "-" for standard output (default: quorate-support-CLUSTER-TIME.tar.gz)',
    )
    .option("--since <time>", `include logs and history from this time on (default: 24h): ${times}`)
    .option("--until <time>", "include logs and history up to this time (default: now)")
    .addOption(jsonOption())
    .action(async (options: Options<"support-bundle">) => {
      await (options.output === "-" ? bundleToStdout(options) : run("support-bundle", options));
    });
}
