/**
 * The top of the command line, and `status`. People and scripts run that command most often, so it can be parsed without
 * loading all the others (program.ts).
 */
import { runningRelease } from "@quorate/common";
import { Command, Option } from "commander";
import { clusterCommand, withAddressOptions } from "./commands/options.ts";

/** Sets the exit code; a command that throws ends with 1. */
export type Exit = (code: number) => void;

export function rootCommand(): Command {
  return withAddressOptions(new Command("quorate"))
    .version(runningRelease)
    .description("PostgreSQL that keeps every acknowledged transaction, whatever fails")
    .showSuggestionAfterError()
    .configureOutput({
      // Commander lists all arguments if there are too many, and a URL among them may have a password.
      outputError: (text, write) => write(text.replace(/^(error: too many arguments[^:]*):.*/s, "$1.\n")),
    })
    .showHelpAfterError(
      '("quorate --help-all" lists the commands, and "quorate COMMAND --help" explains one)',
    )
    .enablePositionalOptions()
    .hook("preAction", (top, action) => {
      // --at and --cert may stand before the command.
      for (const [name, value] of Object.entries(top.opts())) {
        if (!action.options.some(({ long }) => long === `--${name}`)) {
          action.error(`error: ${action.name()} only works on this machine, so it takes no --${name}`);
        }
        action.setOptionValue(name, action.getOptionValue(name) ?? value);
      }
    });
}

export function addStatus(program: Command, exit: Exit): void {
  clusterCommand(
    program,
    "status",
    "show the leader, the durability rules and the state of every node",
    "quorate status --json",
  )
    .option("--json", "print the status as a JSON object (with --watch, one line for each change)")
    .option("--watch", "keep running, and show each change")
    .addOption(
      new Option(
        "--check",
        "for health checks: exit with code 1 if no leader answers or there is an alarm",
      ).conflicts("watch"),
    )
    .action(async (options) => exit(await (await import("./commands/status.ts")).showStatus(options)));
}

/** For arguments that begin with "status". */
export function buildStatusProgram(exit: Exit): Command {
  const program = rootCommand();
  addStatus(program, exit);
  return program;
}
