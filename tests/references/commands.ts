/** Renders the part of docs/cli.md that follows from the commands: what `--help` says, with shared options once. */

import { buildProgram } from "@quorate/cli/program.ts";
import type { Command, Option } from "commander";
import { withPart } from "./marks.ts";

/** Most commands take all of these, so they are listed once, first. */
const whichCluster = ["--dir", "--at", "--cert", "--shard", "--tenant", "--twin"];

/** An option or an argument. */
type Parameter = { readonly name: string; readonly form: string; readonly text: string };

const keyOf = ({ form, text }: Parameter): string => `${form} ${text}`;
const code = (text: string): string => `\`${text}\``;
const escaped = (text: string): string => text.replace(/[<*\\]/g, "\\$&");

function verbsOf(command: Command): Command[] {
  const acts = command.commands.length === 0 || command.registeredArguments.length > 0;
  return [...(acts ? [command] : []), ...command.commands.flatMap(verbsOf)];
}

function wordsOf(command: Command): string[] {
  return command.parent === null ? [] : [...wordsOf(command.parent), command.name()];
}

function argumentsOf(command: Command): Parameter[] {
  return command.registeredArguments.map((argument) => {
    const name = `${argument.name().toUpperCase()}${argument.variadic ? "…" : ""}`;
    const text = command.createHelp().argumentDescription(argument);
    return { name: argument.required ? name : `[${name}]`, form: name, text };
  });
}

function parameterOf(command: Command, option: Option): Parameter {
  return {
    name: option.long ?? option.flags,
    form: option.flags.replace(/ <(.+)>/, (_, value: string) => `=${value.toUpperCase()}`),
    text: command.createHelp().optionDescription(option),
  };
}

function optionsOf(command: Command): Parameter[] {
  const options = command.options.filter(({ hidden, long }) => !hidden && long !== "--json");
  const takesAll = whichCluster.every((name) => options.some(({ long }) => long === name));
  return options
    .filter(({ long = "" }) => !(takesAll && whichCluster.includes(long)))
    .map((option) => parameterOf(command, option));
}

/** For each name, the commonest meaning that several of these commands give it. */
function sharedBy(verbs: readonly Command[]): Parameter[] {
  const alike = Map.groupBy(verbs.flatMap(optionsOf), keyOf);
  const byName = new Map<string, Parameter>();
  for (const [first, second] of [...alike.values()].sort((a, b) => b.length - a.length)) {
    if (first !== undefined && second !== undefined && !byName.has(first.name)) {
      byName.set(first.name, first);
    }
  }
  return [...byName.values()];
}

function renderJob(heading: string, verbs: readonly Command[], common: readonly Parameter[]): string[] {
  const isAmong = (list: readonly Parameter[], each: Parameter): boolean =>
    list.some((other) => keyOf(other) === keyOf(each));
  const shared = sharedBy(verbs).filter((each) => !isAmong(common, each));
  const isShared = (each: Parameter): boolean => isAmong([...common, ...shared], each);
  const explained = new Set<string>();
  const lines = [`### ${heading.replace(/:$/, "")}`, ""];
  for (const verb of verbs) {
    const options = optionsOf(verb);
    const named = options.filter(isShared).map(({ name }) => name);
    const usage = [...wordsOf(verb), ...argumentsOf(verb).map(({ name }) => name)].join(" ");
    const also = named.length === 0 ? "" : ` ${code(named.join(" "))}`;
    const none = verb.options.some(({ long = "" }) => whichCluster.includes(long))
      ? ""
      : " (none of the six)";
    lines.push(`- **${code(usage)}**${also}${none}: ${escaped(verb.description())}`);
    // "the node" and "its name" say no more than the argument's own name.
    for (const argument of argumentsOf(verb).filter(({ text }) => !/^(the|its) \w+$/.test(text))) {
      if (!explained.has(keyOf(argument))) {
        lines.push(`  - ${renderParameter(argument)}`);
      }
      explained.add(keyOf(argument));
    }
    lines.push(...options.filter((each) => !isShared(each)).map((each) => `  - ${renderParameter(each)}`));
  }
  const list = shared.map((each) => `- ${renderParameter(each)}`);
  return [...lines, "", ...(list.length === 0 ? [] : ["Shared options:", "", ...list, ""])];
}

const renderParameter = ({ form, text }: Parameter): string => `${code(form)}: ${escaped(text)}`;

function renderCommands(program: Command): string {
  const jobs = Map.groupBy(program.commands, (command) => command.helpGroup());
  const all = program.commands
    .flatMap(verbsOf)
    .flatMap((verb) => verb.options.map((each) => parameterOf(verb, each)));
  const parameters = whichCluster.flatMap((wanted) => all.find(({ name }) => name === wanted) ?? []);
  return [
    ...parameters.map((each) => `- ${renderParameter(each)}`),
    "",
    ...[...jobs].flatMap(([heading, commands]) => renderJob(heading, commands.flatMap(verbsOf), parameters)),
  ].join("\n");
}

/** The page with the present commands between its two marks. */
export function withCommands(page: string, program = buildProgram(() => undefined)): string {
  return withPart(page, "commands", renderCommands(program));
}
