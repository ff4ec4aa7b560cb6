/** Suites that others wrote, on shards and on one PostgreSQL, statement by statement: `npx node tests/shards/suites/judge.ts`. */
import path from "node:path";
import { parseArgs } from "node:util";
import { loadModule } from "libpg-query";
import { withPlainServer, withServers } from "../reads/servers.ts";
import { arbitraryConfigurations, queryGenerator } from "./citus.ts";
import { regress } from "./regress.ts";
import { sqllogictest } from "./sqllogictest.ts";
import type { Suite } from "./suite.ts";
import { type Judged, outcomes, Trio } from "./trio.ts";

const suites: Readonly<Record<string, Suite>> = {
  citus: arbitraryConfigurations,
  "citus-generator": queryGenerator,
  sqllogictest,
  regress,
};

const usage = `Usage: npx node tests/shards/suites/judge.ts --suite NAME [options] [files…]

  --suite NAME    ${Object.keys(suites).join(", ")}
  --sources DIR   has the checkouts citus and sqllogictest; default QUORATE_SUITES
  --shards N      default 3
  --pulled        with quorate.push_down = off
  --every N       sqllogictest: only one of N queries
  --most N        sqllogictest: at most N records of a file
  --details       prints the statements that were refused or excused, too

It fails on a wrong answer, and on an error that is no refusal.
An answer is excused if it shows plans, catalogs or times, or depends on the order of rows.`;

const { values: options, positionals: wanted } = parseArgs({
  allowPositionals: true,
  options: {
    suite: { type: "string", default: "" },
    sources: { type: "string", default: process.env["QUORATE_SUITES"] ?? "." },
    shards: { type: "string", default: "3" },
    pulled: { type: "boolean", default: false },
    every: { type: "string", default: "1" },
    most: { type: "string", default: "Infinity" },
    details: { type: "boolean", default: false },
    help: { type: "boolean", default: false },
  },
});

const print = (text: string): void => void process.stdout.write(`${text}\n`);

const isFault = (outcome: Judged["outcome"]): boolean => outcome === "wrong" || outcome === "other error";

const counted = (all: readonly { readonly outcome: string }[]): string =>
  outcomes
    .map((outcome) => [all.filter((each) => each.outcome === outcome).length, outcome] as const)
    .filter(([count, outcome]) => count > 0 || outcome === "wrong")
    .map((each) => each.join(" "))
    .join(", ");

/** The worst of its statements. */
const outcomeOf = (judged: readonly Judged[]): string =>
  outcomes.slice(0, -1).findLast((outcome) => judged.some((each) => each.outcome === outcome)) ?? "left out";

function printFile(file: string, judged: readonly Judged[], seconds: number): void {
  print(`${file}: ${counted(judged)} (${seconds.toFixed(1)} s)`);
  for (const { outcome, line, sql, why = "", detail } of judged) {
    if (isFault(outcome) || (options.details && (outcome === "refused" || outcome === "excused"))) {
      print(`  ${isFault(outcome) ? outcome.toUpperCase() : outcome} ${file}:${line} ${why}`);
      const lines = [sql.replaceAll(/\s+/g, " ").slice(0, 1_500), ...(detail?.split("\n") ?? [])];
      print(lines.map((each) => `      ${each}`).join("\n"));
    }
  }
}

function printSum(files: readonly (readonly Judged[])[]): void {
  const all = files.flat();
  const reasons = Map.groupBy(
    all.filter(({ why }) => why !== undefined),
    ({ outcome, why }) => `${outcome}: ${why?.replaceAll(/"[^"]*"/g, "…")}`,
  );
  for (const [reason, { length }] of [...reasons].sort(([, a], [, b]) => b.length - a.length).slice(0, 30)) {
    print(`  ${length} ${reason}`);
  }
  const failing = all.filter(({ outcome, fails }) => outcome === "identical" && fails).length;
  print(`${all.length} statements: ${counted(all)}. Of the identical ones, ${failing} are errors`);
  print(`${files.length} files: ${counted(files.map((judged) => ({ outcome: outcomeOf(judged) })))}`);
}

async function judge(suite: Suite): Promise<void> {
  await loadModule();
  const role = suite.needsSuperuser ? "superuser" : "";
  const files: Judged[][] = [];
  const stopping = new AbortController();
  process.once("SIGINT", () => stopping.abort()).once("SIGTERM", () => stopping.abort());
  const all = { ...suite, isPulled: options.pulled, signal: stopping.signal };
  print(suite.title);
  await withPlainServer(role, (whole) =>
    withServers(
      Number(options.shards),
      async ({ sharded, plain, build }) => {
        const given = {
          sources: path.resolve(options.sources),
          regress: path.join(build.sourceTree, "src/test/regress"),
          every: Number(options.every),
          most: Number(options.most),
        };
        for (const file of suite.files(given, wanted)) {
          const trio = new Trio({ sharded, plain, whole }, all);
          const startedMs = performance.now();
          await suite.run(trio, file, given).finally(() => trio.close());
          printFile(file, trio.judged, (performance.now() - startedMs) / 1000);
          files.push(trio.judged);
        }
      },
      role,
    ),
  );
  printSum(files);
  process.exitCode = files.flat().some(({ outcome }) => isFault(outcome)) ? 1 : 0;
}

const suite = suites[options.suite];
if (options.help || suite === undefined) {
  print(usage);
  process.exitCode = options.help ? 0 : 2;
} else {
  await judge(suite);
}
