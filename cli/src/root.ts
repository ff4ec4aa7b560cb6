/**
 * The top of the command line, and `status`. People and scripts run that verb most often, so it can be parsed without
 * loading all the others (program.ts).
 */
import { runningRelease } from "@quorate/common";
import { Command, Option } from "commander";
import { verb, withAddress } from "./commands/parts.ts";

/** Sets the exit code; a verb that throws ends with 1. */
export type Exit = (code: number) => void;

/** bin/quorate.js starts them. */
const programsHelp = `
Programs that a service manager runs:
  gateway --config <file>         a gateway in front of a cluster, or of any PostgreSQL
  sidecar --config <file>         the process beside each Postgres
  orchestrator --config <file>    watches the cluster and changes the leader`;

export function rootCommand(): Command {
  return withAddress(new Command("quorate"))
    .version(runningRelease)
    .description("PostgreSQL that keeps every acknowledged transaction, whatever fails")
    .showSuggestionAfterError()
    .showHelpAfterError("(quorate --help lists the commands, quorate COMMAND --help explains one)")
    .addHelpText("after", programsHelp)
    .enablePositionalOptions()
    .hook("preAction", (top, action) => {
      // --at and --cert may stand before the verb.
      for (const [name, value] of Object.entries(top.opts())) {
        if (!action.options.some(({ long }) => long === `--${name}`)) {
          action.error(`error: ${action.name()} is about this machine, so it takes no --${name}`);
        }
        action.setOptionValue(name, action.getOptionValue(name) ?? value);
      }
    });
}

export function addStatus(program: Command, exit: Exit): void {
  verb(program, "status", "show the leader, the ruleset and every node", "quorate status --json")
    .option("--json", "for programs: one JSON object (with --watch one per line and change)")
    .option("--watch", "keep running, and show each change")
    .addOption(
      new Option("--check", "exit with 1 if no leader answers, or there is an alarm").conflicts("watch"),
    )
    .action(async (options) => exit(await (await import("./format/status.ts")).showStatus(options)));
}

/** For arguments that begin with "status". */
export function buildStatusProgram(exit: Exit): Command {
  const program = rootCommand();
  addStatus(program, exit);
  return program;
}
