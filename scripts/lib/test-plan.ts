/** From the arguments of `npm test` to what runs, in which order, and for how long. */
import path from "node:path";
import { Command, InvalidArgumentError, Option } from "commander";
import { basePath, type Change, changedTests } from "./change.ts";
import { type Check, checkOfFile, majorsSuite, minorSuite, timedSuite } from "./checks.ts";
import { type Costs, costOf, costsPath } from "./costs.ts";
import { features, featuresOf, featuresOfCheck } from "./features.ts";
import type { Ledger } from "./ledger.ts";
import { longSuites } from "./long-suites.ts";
import { repoRoot } from "./repo.ts";
import { commandSuites, pooledSuites, programSuites } from "./suites.ts";
import { isInGate, type Tier, tiers } from "./tiers.ts";
import { type IsCurrent, notPassed, type Verdict, verdictOn } from "./verdict.ts";

/** What a plan is made from. The functions are called only by the commands that need them. */
export type Project = {
  readonly checks: readonly Check[];
  readonly costs: Costs;
  /** Whether this version's verdict has been begun. */
  readonly hasCandidate: boolean;
  /** The candidate's verdict or this clone's results, and whether an entry there is of the present sources. */
  readonly results: (ofCandidate: boolean) => { readonly ledger: Ledger; readonly isCurrent: IsCurrent };
  readonly change: () => Change | undefined;
  readonly hasFile: (file: string) => boolean;
};

export const runsInARow = 10;
const busyRuns = [2, 5, 8];

export type Stage = {
  readonly what: string;
  readonly checks: readonly Check[];
  /** One check at a time, with all its output. */
  readonly isLive?: boolean;
  /** Threads that never rest compete with the checks for every processor. */
  readonly isBusy?: boolean;
  /** The stage ends so long after the start of the whole run. */
  readonly untilMs?: number | undefined;
};

export type RunPlan = {
  readonly kind: "run";
  readonly stages: readonly Stage[];
  /** Results also go into the candidate's verdict. */
  readonly ofCandidate: boolean;
  /** The run is worthless unless its results are recorded. */
  readonly mustRecord: boolean;
  /** The run goes on with earlier work, so it may find nothing left to do. */
  readonly resumes: boolean;
  /** Each check must pass in every stage, so one that is skipped or stopped fails the run. */
  readonly repeats: boolean;
  /** Lines for the summary, about what the run leaves out by design. */
  readonly notes: readonly string[];
};

export type TestPlan =
  | RunPlan
  | { readonly kind: "costs" }
  | { readonly kind: "list"; readonly checks: readonly Check[]; readonly notes: readonly string[] }
  | { readonly kind: "verdict"; readonly verdict: Verdict; readonly ofCandidate: boolean };

type Options = {
  readonly suite?: string;
  readonly only?: string;
  readonly tier?: readonly Tier[];
  readonly feature?: readonly string[];
  readonly minutes?: number;
} & {
  readonly [flag in
    | "all"
    | "long"
    | "everything"
    | "verdict"
    | "anyTree"
    | "record"
    | "list"
    | "tenRuns"
    | "saveCosts"]?: boolean;
};

const otherSuites = [...commandSuites, ...pooledSuites, majorsSuite, minorSuite, timedSuite];

function table(): string {
  const rows = (title: string, suites: readonly { name: string; what: string }[]) =>
    `\n${title}\n${suites.map(({ name, what }) => `  ${name.padEnd(22)}${what}\n`).join("")}`;
  return [
    rows("Suites whose files run side by side:", otherSuites),
    rows("Long suites, whose files run one after the other:", longSuites),
    rows("Programs. Their options follow the name, as in --suite sim --help:", programSuites),
  ].join("");
}

const listAmong =
  <Name extends string>(what: string, known: readonly Name[]) =>
  (text: string): Name[] =>
    text.split(",").map((given) => {
      const name = known.find((each) => each === given);
      if (name === undefined) {
        throw new InvalidArgumentError(`The ${what} are ${known.join(", ")}.`);
      }
      return name;
    });

function parseMinutes(text: string): number {
  if (!/^\d+(\.\d+)?$/.test(text) || Number(text) > 10_080) {
    throw new InvalidArgumentError("It must be a number of minutes, up to a week.");
  }
  return Number(text);
}

function parse(argv: readonly string[]): { options: Options; names: readonly string[] } {
  const command = new Command("npm test --")
    .description(
      "run the quick checks, or what CI runs, or everything, or some suites or files (docs/testing.md)",
    )
    .addOption(
      new Option("--all", "what CI runs: the tiers quick and gate, and the changed tests").conflicts([
        "everything",
        "verdict",
        "tier",
      ]),
    )
    .addOption(new Option("--long", "the files that --all adds").conflicts(["everything", "verdict", "tier"]))
    .option(
      "--everything",
      "every check that hasn't passed on these sources; without a selection, it begins a release's verdict",
    )
    .addOption(
      new Option(
        "--verdict",
        "run nothing; name the checks that failed, are stale or were skipped",
      ).conflicts(["everything", "list"]),
    )
    .option(
      "--feature <names>",
      `the checks of these features up to the tier rotation, or with --everything or --verdict up to release, comma-separated: ${features.join(", ")}`,
      listAmong("features", features),
    )
    .addOption(
      new Option(
        "--ten-runs",
        "run each check ten times in a row, and admit the cluster tests to the gate; by default those that owe these runs",
      ).conflicts(["all", "long", "everything", "verdict", "record"]),
    )
    .option(
      "--tier <names>",
      `only these tiers, comma-separated: ${tiers.join(", ")}`,
      listAmong("tiers", tiers),
    )
    .option("--any-tree", "with --everything or --verdict: a pass on other sources counts, too")
    .option(
      "--minutes <n>",
      "stop after so long; with --all, only the changed tests are cut short",
      parseMinutes,
    )
    .option("--record", "also write the results into the verdict of the release candidate, if there is one")
    .option("--save-costs", `run nothing; write the rounded costs of this clone's results to ${costsPath}`)
    .option("--list", "run nothing; print the chosen checks with their tiers and costs")
    .option("--suite <names>", "comma-separated, from the table below")
    .option("--only <names>", "the same; tap stands for the test files of npm test, or of --all")
    .argument("[checks...]", "test files, or names that --list prints")
    .addHelpText("after", table())
    .parse(argv, { from: "user" });
  const options = command.opts<Options>();
  if (options.anyTree && !options.everything && !options.verdict) {
    throw new Error("--any-tree goes with --everything or --verdict");
  }
  return { options, names: command.args };
}

/** The command line of a program such as the simulator, if the arguments name one. */
export function programOf(argv: readonly string[]): string[] | undefined {
  const suite = programSuites.find(({ name }) => argv[0] === "--suite" && argv[1] === name);
  return suite && [path.join(repoRoot, suite.program), ...argv.slice(argv[2] === "--" ? 3 : 2)];
}

function suitesOf(options: Options): string[] {
  const names = (options.suite ?? options.only)?.split(",") ?? [];
  const known = ["tap", ...[...otherSuites, ...longSuites].map(({ name }) => name)];
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new Error(
      programSuites.some(({ name }) => name === unknown)
        ? `${unknown} is a program, and runs alone: npm test -- --suite ${unknown} [its options]`
        : `there is no suite "${unknown}". npm test -- --help lists them`,
    );
  }
  return names;
}

/** A file stands for its smallest size. */
function checkNamed(given: string, { checks, hasFile }: Project): Check {
  const name = path.relative(repoRoot, path.resolve(repoRoot, given));
  const known = checks.find((each) => each.name === name) ?? checks.find(({ file }) => file === name);
  const isScript = /\.[jt]s$/.test(name) && hasFile(name);
  if (known === undefined && !isScript) {
    throw new Error(
      `there is no check or test file "${given}". npm test -- --everything --list names all checks`,
    );
  }
  return known ?? checkOfFile(name);
}

/** The tiers that run unless suites or files are named. */
function usualTiers(options: Options): readonly Tier[] {
  if (options.everything || options.verdict) {
    return tiers.filter((tier) => tier !== "campaign");
  }
  if (options.feature || options.tenRuns) {
    return ["quick", "gate", "rotation"];
  }
  return options.long ? ["gate"] : options.all ? ["quick", "gate"] : ["quick"];
}

/** So that no long check is left over in the end. */
const longestFirst = (checks: readonly Check[], costs: Costs): Check[] =>
  checks.toSorted((a, b) => costOf(b, costs)[0] - costOf(a, costs)[0]);

/** The tiers that tell most come first, so that hours of Kubernetes don't keep them waiting. */
function stagesOfEverything(left: readonly Check[], costs: Costs, untilMs: number | undefined): Stage[] {
  const stage = (what: string, has: (check: Check) => boolean) => ({
    what,
    checks: left.filter(has),
    untilMs,
  });
  const isLong = ({ tier }: Check): boolean => tier === "release" || tier === "campaign";
  const gate = stage("quick and gate", isInGate);
  return [
    { ...gate, checks: longestFirst(gate.checks, costs) },
    stage("rotation", ({ tier }) => tier === "rotation"),
    stage("long checks", (check) => isLong(check) && !check.isAlone),
    stage("long checks that run alone", (check) => isLong(check) && check.isAlone === true),
  ];
}

/** The changed tests that CI adds to the gate, and what else the change asks of its author. */
function additionsOfCi({ checks, costs, change }: Project): { taken: Check[]; notes: string[] } {
  const { base, files } = change() ?? {};
  if (base === undefined || files === undefined) {
    return { taken: [], notes: [`this clone lacks the commit in ${basePath}, so no changed test is known`] };
  }
  const { taken, leftOut } = changedTests(checks, files, costs);
  const touched = features.filter((name) => files.some((file) => featuresOf(file).includes(name)));
  const owing = checks.filter(({ owesTenRuns }) => owesTenRuns).map(({ name }) => name);
  const notes = [
    `${files.length} files have changed since ${base.slice(0, 8)} (${basePath})`,
    ...leftOut,
    ...(touched.length > 0 ? [`the checks of the touched features: npm test -- --feature ${touched}`] : []),
    ...(owing.length > 0 ? [`these owe ten runs: npm test -- --ten-runs ${owing.join(" ")}`] : []),
  ];
  return { taken, notes };
}

export function planTests(argv: readonly string[], project: Project): TestPlan {
  const { checks, costs } = project;
  const { options, names } = parse(argv);
  if (options.saveCosts) {
    return { kind: "costs" };
  }
  const suites = suitesOf(options);
  const named = names.map((name) => checkNamed(name, project));
  const isUsual = suites.length === 0 && named.length === 0;
  const isWanted = (check: Check): boolean => isUsual || (suites.includes("tap") && check.file !== undefined);
  const isInSuite = (check: Check, among = suites): boolean =>
    check.suites.some((name) => among.includes(name));
  const isOfFeature = (check: Check): boolean =>
    options.feature?.some((name) => featuresOfCheck(check).includes(name)) ?? true;
  const inTiers = options.tier ?? usualTiers(options);
  const chosen = [
    ...new Set([
      ...checks.filter((check) => isInSuite(check) || (isWanted(check) && inTiers.includes(check.tier))),
      ...named,
    ]),
  ].filter((check) => (options.tier?.includes(check.tier) ?? true) && isOfFeature(check));
  if (chosen.length === 0) {
    throw new Error("no check matches these options");
  }

  const usesLedger = options.everything === true || options.verdict === true || options.record === true;
  const isWhole = isUsual && !options.tier && !options.feature && (options.everything || options.verdict);
  const ofCandidate = usesLedger && (project.hasCandidate || isWhole === true);
  const untilMs = options.minutes === undefined ? undefined : options.minutes * 60_000;
  let stages: Stage[];
  let notes: string[] = [];
  if (options.everything || options.verdict) {
    const { ledger, isCurrent: isOfTheseSources } = project.results(ofCandidate);
    const isCurrent = options.anyTree ? () => true : isOfTheseSources;
    if (options.verdict) {
      return { kind: "verdict", verdict: verdictOn(chosen, ledger, isCurrent), ofCandidate };
    }
    const left = notPassed(chosen, ledger, isCurrent);
    stages = stagesOfEverything(left, costs, untilMs);
    notes = [`${chosen.length - left.length} of ${chosen.length} checks had passed before`];
  } else if (options.tenRuns) {
    const owing = longestFirst(isUsual ? chosen.filter(({ owesTenRuns }) => owesTenRuns) : chosen, costs);
    stages = Array.from({ length: runsInARow }, (_, index) => {
      const isBusy = busyRuns.includes(index + 1);
      return {
        what: `run ${index + 1}${isBusy ? ", on a busy machine" : ""}`,
        checks: owing,
        isBusy,
        untilMs,
      };
    });
  } else {
    const long = suites.filter((name) => longSuites.some((suite) => suite.name === name));
    const isCi = options.all || options.long;
    const additions = isCi ? additionsOfCi(project) : { taken: [], notes: [] };
    const changed = additions.taken.filter(
      (check) => isWanted(check) && isOfFeature(check) && !chosen.some(({ name }) => name === check.name),
    );
    const limit = isCi ? {} : { untilMs };
    const pooled = chosen.filter((check) => !isInSuite(check, long));
    stages = [
      { what: "checks", checks: longestFirst(pooled, costs), ...limit },
      {
        what: "long suites",
        checks: chosen.filter((check) => isInSuite(check, long)),
        isLive: true,
        ...limit,
      },
      { what: "changed tests", checks: longestFirst(changed, costs), untilMs },
    ];
    const others = checks.length - stages.flatMap((stage) => stage.checks).length;
    notes = isUsual ? [`${others} other checks were not part of this run`, ...additions.notes] : [];
  }
  if (options.list) {
    return { kind: "list", checks: [...new Set(stages.flatMap((stage) => stage.checks))], notes };
  }
  return {
    kind: "run",
    stages: stages.filter((stage) => stage.checks.length > 0),
    ofCandidate,
    mustRecord: usesLedger || options.tenRuns === true,
    resumes: options.everything === true || (options.tenRuns === true && stages[0]?.checks.length === 0),
    repeats: options.tenRuns === true,
    notes,
  };
}
