/** From the arguments of `npm test` to what is built and what runs. */
import path from "node:path";
import { Command } from "commander";
import { longSuites } from "./long-suites.ts";
import { type Need, otherMajors } from "./needs.ts";
import { versionVariable } from "./postgres/release.ts";
import { repoRoot } from "./repo.ts";
import type { FileSuite } from "./suite.ts";
import { ciSuites, filesForOtherMajors, filesOf, programSuites, shortFilesOf } from "./suites.ts";
import type { TestFile } from "./test-files.ts";

/** What isn't a tap test. Plain `npm test` runs them all. */
export const checks = {
  types: "type check",
  page: "type check of the web page",
  lint: "lint and format",
  c: "unit tests in C",
  postgres: "PostgreSQL's own core regression tests",
} as const;

export type Check = keyof typeof checks;

export type TestPlan =
  | { readonly kind: "program"; readonly args: readonly string[] }
  | {
      readonly kind: "tests";
      readonly needs: readonly Need[];
      readonly checks: readonly Check[];
      /** Several at a time, with a line for each. */
      readonly files: readonly TestFile[];
      /** One at a time, with all their output. */
      readonly longFiles: readonly TestFile[];
      /** How many files of CI plain `npm test` leaves out. */
      readonly leftOut: number;
    };

const majorsSuite = { name: "majors", what: "a few of these files on the other major versions" };
const checkNames = Object.keys(checks) as Check[];

function table(): string {
  const rows = (title: string, suites: readonly { name: string; what: string }[]) =>
    `\n${title}\n${suites.map(({ name, what }) => `  ${name.padEnd(22)}${what}\n`).join("")}`;
  return [
    rows("Suites of --all. Plain npm test runs the checks, and short forms of the others:", [
      ...checkNames.map((name) => ({ name, what: checks[name] })),
      ...ciSuites,
      majorsSuite,
    ]),
    rows("Long suites:", longSuites),
    rows("Programs. Their options follow the name, as in --suite sim --help:", programSuites),
  ].join("");
}

function testFile(file: string, suite: FileSuite | undefined): TestFile {
  const defaults = Object.entries(suite?.env ?? {}).filter(([name]) => process.env[name] === undefined);
  return {
    file,
    env: Object.fromEntries(defaults),
    under: suite?.under ?? [],
    isAlone: suite?.isAlone === true,
    ...(suite?.timeoutMinutes === undefined ? {} : { timeoutMs: suite.timeoutMinutes * 60_000 }),
  };
}

type Choice = { readonly suite: FileSuite | undefined; readonly files: readonly string[] };

function choiceOfFile(given: string): Choice {
  const file = path.relative(repoRoot, path.resolve(repoRoot, given));
  return { suite: [...ciSuites, ...longSuites].find((each) => filesOf(each).includes(file)), files: [file] };
}

export function planTests(argv: readonly string[]): TestPlan {
  const program = programSuites.find(({ name }) => argv[0] === "--suite" && argv[1] === name);
  if (program !== undefined) {
    const options = argv.slice(argv[2] === "--" ? 3 : 2);
    return { kind: "program", args: [path.join(repoRoot, program.program), ...options] };
  }
  const command = new Command("npm test --")
    .description("run the short tests, or all of CI, or some suites, or some files")
    .option("--all", "all that CI runs")
    .option("--long", "the files that --all adds")
    .option("--suite <names>", "comma-separated, from the table below")
    .option("--only <names>", "the same; tap stands for the test files of npm test, or of --all")
    .argument("[files...]", "test files")
    .addHelpText("after", table())
    .parse(argv, { from: "user" });
  const options = command.opts<{
    suite?: string;
    only?: string;
    all?: boolean;
    long?: boolean;
  }>();
  const usual = options.long ? ["tap"] : [...checkNames, "tap", ...(options.all ? [majorsSuite.name] : [])];
  const names = (options.suite ?? options.only)?.split(",") ?? (command.args.length > 0 ? [] : usual);
  const known = [...checkNames, "tap", ...[...ciSuites, majorsSuite, ...longSuites].map(({ name }) => name)];
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new Error(
      programSuites.some(({ name }) => name === unknown)
        ? `${unknown} is a program, and runs alone: npm test -- --suite ${unknown} [its options]`
        : `there is no suite "${unknown}". npm test -- --help lists them`,
    );
  }

  const chosenFiles = (suite: FileSuite): string[] => {
    if (names.includes(suite.name) || (names.includes("tap") && options.all)) {
      return filesOf(suite);
    }
    if (!names.includes("tap")) {
      return [];
    }
    const short = shortFilesOf(suite);
    return options.long ? filesOf(suite).filter((file) => !short.includes(file)) : short;
  };
  const inCi = ciSuites.map((suite) => ({ suite, files: chosenFiles(suite) }));
  const pooled: Choice[] = [...inCi, ...command.args.map(choiceOfFile)];
  const long = longSuites
    .filter(({ name }) => names.includes(name))
    .map((suite) => ({ suite, files: filesOf(suite) }));
  const repeated = (names.includes(majorsSuite.name) ? otherMajors() : []).flatMap((major) =>
    filesForOtherMajors.map((file) => ({
      file,
      title: `${file} on PostgreSQL ${major}`,
      env: { [versionVariable]: String(major) },
    })),
  );
  const needs: Need[] = [
    ...(names.includes("postgres") ? (["postgres"] as const) : []),
    ...[...pooled, ...long].flatMap(({ suite, files }) => (files.length > 0 ? (suite?.needs ?? []) : [])),
    ...(repeated.length > 0 ? (["other-majors", "addon"] as const) : []),
  ];
  const asFiles = (choices: readonly Choice[]) =>
    choices.flatMap(({ suite, files }) => files.map((file) => testFile(file, suite)));
  const isPlain = names === usual && !options.all && !options.long;
  return {
    kind: "tests",
    needs: [...new Set(needs)],
    checks: checkNames.filter((name) => names.includes(name)),
    files: [...asFiles(pooled), ...repeated],
    longFiles: asFiles(long),
    leftOut: isPlain ? ciSuites.flatMap(filesOf).length - asFiles(inCi).length : 0,
  };
}
