/** Renders the list of commands in docs/cli.md: one line for each, because `--help` has the options. */

import { buildProgram } from "@quorate/cli/program.ts";
import type { Command } from "commander";
import { withPart } from "./marks.ts";

function verbsOf(command: Command): Command[] {
  const acts = command.commands.length === 0 || command.registeredArguments.length > 0;
  return [...(acts ? [command] : []), ...command.commands.flatMap(verbsOf)];
}

function wordsOf(command: Command): string[] {
  return command.parent === null ? [] : [...wordsOf(command.parent), command.name()];
}

function lineOf(verb: Command): string {
  const names = verb.registeredArguments.map((argument) => {
    const name = `${argument.name().toUpperCase()}${argument.variadic ? "…" : ""}`;
    return argument.required ? name : `[${name}]`;
  });
  const usage = [...wordsOf(verb), ...names].join(" ");
  return `- **\`${usage}\`**: ${verb.description().replace(/[<*\\]/g, "\\$&")}`;
}

/** The page with the present commands between its two marks. */
export function withCommands(page: string, program = buildProgram(() => undefined)): string {
  const groups = [...Map.groupBy(program.commands, (command) => command.helpGroup())];
  const lines = groups.flatMap(([heading, commands]) => [
    `### ${heading.replace(/:$/, "")}`,
    "",
    ...commands.flatMap(verbsOf).map(lineOf),
    "",
  ]);
  return withPart(page, "commands", lines.join("\n"));
}
