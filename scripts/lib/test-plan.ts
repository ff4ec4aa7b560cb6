/** From the arguments of `npm test` to the checks that they choose. */
import { statSync } from "node:fs";
import path from "node:path";
import { Command, InvalidArgumentError } from "commander";
import { type Check, checkOf, guessedSeconds } from "./checks.ts";

export type Options = {
  readonly paths: readonly string[];
  readonly all?: boolean;
  readonly slow?: boolean;
  readonly part?: readonly [index: number, count: number];
  readonly resume?: boolean;
  readonly anySources?: boolean;
  readonly repeat?: number;
  readonly list?: boolean;
};

function parsePart(text: string): [number, number] {
  const [index = 0, count = 0] = /^(\d+)\/(\d+)$/.exec(text)?.slice(1).map(Number) ?? [];
  if (index < 1 || index > count) {
    throw new InvalidArgumentError("Write it like 2/8, which is the second of eight parts.");
  }
  return [index, count];
}

function parseCount(text: string): number {
  if (!/^[1-9]\d{0,3}$/.test(text)) {
    throw new InvalidArgumentError("It must be a number from 1 to 9999.");
  }
  return Number(text);
}

export function parseArguments(argv: readonly string[]): Options {
  const command = new Command("npm test --")
    .description("check types and lint, and run the quick tests (CONTRIBUTING.md)")
    .argument("[paths...]", "run these files, or the tests that CI runs in these folders")
    .option("--all", "run what CI runs")
    .option("--slow", "run the slow tests, which CI leaves out")
    .option("--part <k/n>", "run only this part, which is the same on every machine", parsePart)
    .option("--resume", "leave out what has passed on these sources")
    .option("--any-sources", "with --resume: also leave out what had passed before the sources changed")
    .option("--repeat <n>", "run each check n times, every third time on a busy machine", parseCount)
    .option("--list", "print the chosen checks, and run nothing")
    .parse(argv, { from: "user" });
  const options = { ...command.opts<Omit<Options, "paths">>(), paths: command.args };
  if (options.anySources && !options.resume) {
    throw new Error("--any-sources goes with --resume");
  }
  return options;
}

export function choose(options: Options, checks: readonly Check[], root: string): Check[] {
  const { paths, all, slow, part: [index, count] = [1, 1] } = options;
  const isWanted = ({ level }: Check): boolean =>
    level === "slow" ? slow === true : all || (!slow && (level === "quick" || paths.length > 0));
  function named(given: string): Check[] {
    const name = path.relative(root, path.resolve(root, given));
    const known = checks.find((check) => check.name === name);
    if (known !== undefined) {
      return [known];
    }
    // A campaign is no check, but runs like one when it is named.
    if (name.endsWith(".campaign.ts") && statSync(path.join(root, name), { throwIfNoEntry: false })) {
      return [checkOf(name)];
    }
    const inside = checks.filter((check) => name === "" || check.name.startsWith(`${name}/`));
    if (inside.length === 0) {
      throw new Error(`"${given}" is no test, and no folder with tests. --all --slow --list names all tests`);
    }
    if (!inside.some(isWanted)) {
      throw new Error(`${given} has ${slow ? "no slow tests" : "only slow tests, so add --slow"}`);
    }
    return inside.filter(isWanted);
  }
  const chosen = paths.length === 0 ? checks.filter(isWanted) : paths.flatMap(named);
  const unique = [...new Map(chosen.map((check) => [check.name, check])).values()];
  if (index > Math.max(1, unique.length)) {
    throw new Error(`part ${index} of ${count} is empty, because only ${unique.length} checks are chosen`);
  }
  // Measured times differ between machines, so only the guesses may divide the checks.
  return unique
    .sort((a, b) => guessedSeconds(b) - guessedSeconds(a))
    .filter((_, at) => at % count === index - 1);
}
