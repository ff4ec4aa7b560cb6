/** The command `history`. */
import { isIP } from "node:net";
import { type Command, Option } from "commander";
import { clusterCommand, jsonOption } from "./options.ts";
import { run } from "./run.ts";

/** A time begins with a digit or a word such as "yesterday", so it can't be taken for a host name or an IP address. */
export const isAddress = (text: string): boolean =>
  isIP(text) !== 0 ||
  /^(\[|\d+\.\d+\.\d+\.\d+|\d[\w-]*\.[a-z])/i.test(text) ||
  (/^[a-z]\S*$/i.test(text) && !/^(now|today|yesterday)$/i.test(text));

export function addHistory(program: Command): void {
  const command = clusterCommand(
    program,
    "history",
    "show what changed at a time: the main figures, queries, tenants, blocking sessions, leader changes, jobs and DDL",
    "quorate history --at 03:00",
  )
    .option(
      "--since <time>",
      "the start of the period (default: 15 minutes before --at, or else an hour before its end)",
    )
    .option("--until <time>", "the end of the period (default: 15 minutes after --at, or else now)")
    .addOption(jsonOption())
    .addHelpText(
      "after",
      '\nA time is in UTC unless it has a zone: 03:00, "03:00 Europe/Berlin", "yesterday 03:00 +01", "2026-11-21 03:00", or 2h for two hours ago.',
    )
    .action(async ({ at = [], ...options }) => {
      const given: string[] = [program.opts()["at"] ?? [], at].flat();
      const [address, moment] = [given.findLast(isAddress), given.findLast((text) => !isAddress(text))];
      const { formatHistory } = await import("../format/history.ts");
      await run("history", { ...options, at: address, moment }, (history) =>
        console.log(formatHistory(history)),
      );
    });
  // Every command has --at for the address of the cluster. Here it also takes the time, and may be given twice.
  const at = command.options.find(({ long }) => long === "--at") ?? new Option("--at");
  at.flags = "--at <time>";
  at.description =
    "compare before and after this time (default: where the figures changed most). With the address of a node instead, it names the cluster, as for other commands";
  at.argParser((text, earlier: string[] = []) => [...earlier, text]);
}
