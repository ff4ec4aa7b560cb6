/** Renders the part of docs/cli.md that follows from the commands: what `--help` says, with shared options once. */

import { buildProgram } from "@quorate/cli/program.ts";
import type { Command, Option } from "commander";
import { withPart } from "./marks.ts";

/** Most commands take all of these, so they are listed once, first. */
const whichCluster = ["--dir", "--at", "--cert", "--shard", "--tenant", "--twin"];

/** These do the job of another command, so they stand in its entry, with this explanation. */
const otherNames: Readonly<Record<string, readonly [of: string, text: string]>> = {
  "leader switchover": ["switchover", "another name for this command"],
  "leader failover": ["failover", "another name for this command"],
  "import check": [
    "import",
    "run the checks of --dry-run, without showing the steps, and exit with code 1 if something blocks the import",
  ],
  "fleet psql": ["psql", "wake a database of a fleet, and open psql there as its superuser"],
  "fleet suspend": [
    "cluster suspend",
    "the same for a fleet's database, but only once: afterwards, its usual idle time applies again",
  ],
  "fleet resume": ["cluster resume", 'wake a fleet\'s database, without taking back a "cluster suspend"'],
  "node restart": [
    "cluster restart",
    "restart one node, after a switchover if it leads. It also does so while other nodes are down or the switchover fails, so writes may have to wait for it",
  ],
  "web status": [
    "status",
    "show the web page's overview instead, with a login link (--link=URL) in place of a certificate. It also takes --watch",
  ],
};

/** An option or an argument. */
type Parameter = { readonly name: string; readonly form: string; readonly text: string };

const keyOf = ({ form, text }: Parameter): string => `${form} ${text}`;
const code = (text: string): string => `\`${text}\``;
const escaped = (text: string): string => text.replace(/[<*\\]/g, "\\$&");
const withoutEmptyDefault = (text: string): string => text.replace(/ \(default: (\{\}|\[\])\)$/, "");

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
    const text = withoutEmptyDefault(command.createHelp().argumentDescription(argument));
    return { name: argument.required ? name : `[${name}]`, form: name, text };
  });
}

function parameterOf(command: Command, option: Option): Parameter {
  const text = withoutEmptyDefault(command.createHelp().optionDescription(option));
  return {
    name: option.long ?? option.flags,
    form: option.flags.replace(/ <(.+)>/, (_, value: string) => `=${value.toUpperCase()}`),
    text,
  };
}

function optionsOf(command: Command): Parameter[] {
  const options = command.options.filter(({ hidden, long }) => !hidden && long !== "--json");
  const takesAll = whichCluster.every((name) => options.some(({ long }) => long === name));
  return options
    .filter(({ long = "" }) => !(takesAll && whichCluster.includes(long)))
    .map((option) => parameterOf(command, option));
}

const isAmong = (list: readonly Parameter[], each: Parameter): boolean =>
  list.some((other) => keyOf(other) === keyOf(each));

/** For each name, the commonest meaning that it has in several of these lists. */
function sharedBy(lists: readonly (readonly Parameter[])[]): Parameter[] {
  const alike = Map.groupBy(
    lists.flatMap((list) => [...new Map(list.map((each) => [keyOf(each), each])).values()]),
    keyOf,
  );
  const byName = new Map<string, Parameter>();
  for (const [first, second] of [...alike.values()].sort((a, b) => b.length - a.length)) {
    if (first !== undefined && second !== undefined && !byName.has(first.name)) {
      byName.set(first.name, first);
    }
  }
  return [...byName.values()];
}

/** Says once which of the shared options all commands of a family take, such as those of `login`. */
function familyOf(verb: Command, isShared: (each: Parameter) => boolean): Parameter[] {
  const family = wordsOf(verb).length > 1 && verb.parent !== null ? verbsOf(verb.parent) : [];
  return family.length < 3
    ? []
    : optionsOf(verb).filter((each) => isShared(each) && family.every((v) => isAmong(optionsOf(v), each)));
}

const usageOf = (verb: Command): string =>
  [...wordsOf(verb), ...argumentsOf(verb).map(({ name }) => name)].join(" ");

function otherNamesOf(verb: Command, program: Command): string[] {
  return verbsOf(program).flatMap((other) => {
    const [of, text] = otherNames[wordsOf(other).join(" ")] ?? [];
    return of === wordsOf(verb).join(" ") ? `  - **${code(usageOf(other))}**: ${text}` : [];
  });
}

const namesOf = (list: readonly Parameter[]): string => code(list.map(({ name }) => name).join(" "));

function renderJob(
  program: Command,
  heading: string,
  verbs: readonly Command[],
  common: readonly Parameter[],
): string[] {
  const shared = sharedBy(verbs.map(optionsOf)).filter((each) => !isAmong(common, each));
  // A name has one meaning in a group: its own comes before the common one.
  const known = [...shared, ...common.filter(({ name }) => !shared.some((each) => each.name === name))];
  const isShared = (each: Parameter): boolean => isAmong(known, each);
  const explained = new Set<string>();
  const families = new Set<string>();
  const lines: string[] = [];
  for (const verb of verbs) {
    if (wordsOf(verb).join(" ") in otherNames) {
      continue;
    }
    const ofFamily = familyOf(verb, isShared);
    if (ofFamily.length > 0) {
      families.add(`All ${code(wordsOf(verb)[0] ?? "")} commands take ${namesOf(ofFamily)}.`);
    }
    const options = optionsOf(verb).filter((each) => !isAmong(ofFamily, each));
    const named = options.filter(isShared);
    const also = named.length === 0 ? "" : ` ${namesOf(named)}`;
    const none = verb.options.some(({ long = "" }) => whichCluster.includes(long))
      ? ""
      : " (none of the six)";
    lines.push(`- **${code(usageOf(verb))}**${also}${none}: ${escaped(verb.description())}`);
    // "the name of the node" says no more than the argument's own name.
    for (const argument of argumentsOf(verb).filter(({ text }) => !/^the name of the \w+$/.test(text))) {
      if (!explained.has(keyOf(argument))) {
        lines.push(`  - ${renderParameter(argument)}`);
      }
      explained.add(keyOf(argument));
    }
    lines.push(...options.filter((each) => !isShared(each)).map((each) => `  - ${renderParameter(each)}`));
    lines.push(...otherNamesOf(verb, program));
  }
  return [
    `### ${heading.replace(/:$/, "")}`,
    "",
    ...(families.size === 0 ? [] : [[...families].join(" "), ""]),
    ...lines,
    "",
    ...(shared.length === 0 ? [] : ["Shared options:", "", ...renderList(shared)]),
  ];
}

const renderParameter = ({ form, text }: Parameter): string => `${code(form)}: ${escaped(text)}`;
const renderList = (list: readonly Parameter[]): string[] => [
  ...list.map((each) => `- ${renderParameter(each)}`),
  "",
];

function renderCommands(program: Command): string {
  const jobs = Map.groupBy(program.commands, (command) => command.helpGroup());
  const all = program.commands
    .flatMap(verbsOf)
    .flatMap((verb) => verb.options.map((each) => parameterOf(verb, each)));
  const parameters = whichCluster.flatMap((wanted) => all.find(({ name }) => name === wanted) ?? []);
  const groups = [...jobs].map(([heading, commands]) => ({ heading, verbs: commands.flatMap(verbsOf) }));
  const common = sharedBy(groups.map(({ verbs }) => verbs.flatMap(optionsOf))).filter(
    ({ name }) => !whichCluster.includes(name),
  );
  return [
    ...renderList(parameters),
    "Commands of several groups share these:",
    "",
    ...renderList(common),
    ...groups.flatMap(({ heading, verbs }) => renderJob(program, heading, verbs, [...parameters, ...common])),
  ].join("\n");
}

/** The page with the present commands between its two marks. */
export function withCommands(page: string, program = buildProgram(() => undefined)): string {
  return withPart(page, "commands", renderCommands(program));
}
