/**
 * npx node test-tools/torture/bin/torture.ts: real clusters in network namespaces, random faults, checkers. Needs root.
 */
import { appendFileSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { loadavg } from "node:os";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import { Command } from "commander";
import { openElleFile } from "../src/elle-file.ts";
import { allFaults } from "../src/faults.ts";
import { judgeWithStock } from "../src/from-stock.ts";
import { appendsIn, journalIn, resultIn, stateIn } from "../src/journal.ts";
import { isClean, reportOf, rowsOf, summaryOf, withTable } from "../src/report.ts";
import type { Result } from "../src/result.ts";
import { type TortureOptions, torture } from "../src/run.ts";

type Options = {
  readonly seed: number;
  readonly faults: number;
  /** Sizes of clusters, used in turn. */
  readonly nodes: readonly number[];
  /** How many clusters, each with the next seed. */
  readonly clusters: number;
  /** Where each cluster's result goes as soon as it is known, a line of JSON each. */
  readonly out?: string;
  /** Where the cluster and what is known about it stay, so that the same command continues. */
  readonly dir?: string;
  /** Where the clients' history of this run goes. */
  readonly elle?: string;
  readonly only?: string;
  readonly except?: string;
  readonly policy: string;
  readonly json: boolean;
  readonly stories: boolean;
  readonly damping: boolean;
  readonly separate: boolean;
  readonly certificates: boolean;
  readonly list: boolean;
  /** What --out or --dir of earlier runs have written; nothing is run then. */
  readonly table?: readonly string[];
  readonly page?: string;
  /** An installation of stock PostgreSQL. */
  readonly stock?: string;
  readonly preload?: string;
  readonly onlyStockRestore: boolean;
};

const exitNotPossible = 3;

async function main(options: Options): Promise<number> {
  if (options.list) {
    for (const { name } of allFaults) {
      console.log(name);
    }
    return 0;
  }
  if (options.table !== undefined) {
    return tell(resultsIn(options.table), options.page);
  }
  if (options.onlyStockRestore) {
    return restoreWithStock(options);
  }
  const { only, except } = options;
  const faults = allFaults.filter(
    ({ name }) =>
      (options.separate || !name.includes("orchestrator")) &&
      (only === undefined || new RegExp(only).test(name)) &&
      (except === undefined || !new RegExp(except).test(name)),
  );
  if (faults.length === 0) {
    console.error(`torture: no fault is called "${options.only}": see --list`);
    return 2;
  }
  if ((options.dir ?? options.elle) !== undefined && options.clusters > 1) {
    console.error("torture: --dir and --elle are for one cluster, so they can't be used with --clusters");
    return 2;
  }
  const why = await whyNoLab();
  if (why !== undefined) {
    console.error(`torture: not run: ${why}`);
    return exitNotPossible;
  }
  const say = options.json ? () => undefined : console.log;
  const bin = await stockProgramsOf(options);
  const results: Result[] = [];
  for (let cluster = 0; cluster < options.clusters; cluster++) {
    const earlier = options.dir === undefined ? undefined : stateIn(journalIn(options.dir));
    const seed = earlier?.seed ?? options.seed + cluster;
    const nodes = options.nodes[cluster % options.nodes.length] ?? 3;
    say(
      `seed ${seed}, ${nodes} nodes, ${options.faults} faults, load of the machine ${loadavg()[0]?.toFixed(1)}`,
    );
    const stopping = new AbortController();
    const history = options.elle === undefined ? undefined : await openElleFile(options.elle);
    const result = await oneCluster(stopping, {
      ...options,
      asMachines: !options.separate,
      seed,
      nodes,
      count: options.faults,
      faults,
      stockBin: bin,
      checksModel: true,
      say,
      happened: history?.happened,
    }).finally(() => history?.close());
    results.push(result);
    const line = JSON.stringify({ seed, nodes, ...result, rows: rowsOf(result.strikes) });
    if (options.out !== undefined) {
      appendFileSync(options.out, `${line}\n`);
    }
    if (options.json) {
      console.log(line);
    } else {
      say(`seed ${seed}: ${summaryOf([result])}`);
    }
    // Whatever was found is to be looked at first.
    if (!isClean(result) || stopping.signal.aborted) {
      break;
    }
  }
  say(`\n${reportOf(results)}`);
  return results.every(isClean) ? 0 : 1;
}

const stockProgramsOf = async ({ stock }: Options): Promise<string> =>
  stock === undefined ? stockBin() : path.resolve(stock, "bin");

/** The last check of a run, by itself. It changes nothing in the run's directory. */
async function restoreWithStock(options: Options): Promise<number> {
  const { dir, preload } = options;
  const state = dir === undefined ? undefined : stateIn(journalIn(dir));
  if (dir === undefined || state?.restoredAfter !== resultIn(journalIn(dir)).strikes.length) {
    console.error(
      "torture: --only-stock-restore needs the --dir of a finished run, whose archive has every commit",
    );
    return 2;
  }
  const appends = appendsIn(journalIn(dir), state.valueLimit);
  const history = { appends, reads: [], sums: [], claims: [] };
  const cleanups: (() => Promise<void> | void)[] = [];
  try {
    const check = { dir, bin: await stockProgramsOf(options), preload, history, say: console.log };
    const { lost, other } = await judgeWithStock({ teardown: (each) => cleanups.unshift(each) }, check);
    const acknowledged = appends.filter(({ outcome }) => outcome === "acknowledged").length;
    console.log(
      [...lost.slice(0, 5), ...other, `${acknowledged} acknowledged appends, ${lost.length} lost`].join("\n"),
    );
    return lost.length + other.length === 0 ? 0 : 1;
  } finally {
    for (const each of cleanups) {
      await each();
    }
  }
}

function resultsIn(files: readonly string[]): Result[] {
  return files.flatMap((file) => {
    if (statSync(file).isDirectory()) {
      return [resultIn(journalIn(file))];
    }
    const lines = readFileSync(file, "utf8").split("\n");
    return lines.filter((line) => line !== "").map((line) => JSON.parse(line) as Result);
  });
}

function tell(results: readonly Result[], page: string | undefined): number {
  if (page !== undefined) {
    writeFileSync(page, withTable(readFileSync(page, "utf8"), reportOf(results)));
  }
  console.log(reportOf(results));
  return results.every(isClean) ? 0 : 1;
}

/**
 * None of its processes is left afterwards, however it ends. A run that can be continued finishes its fault and its
 * checks after a first signal.
 */
async function oneCluster(stopping: AbortController, options: TortureOptions): Promise<Result> {
  const cleanups: (() => Promise<void> | void)[] = [];
  let cleaned: Promise<void> | undefined;
  const clean = (): Promise<void> => {
    cleaned ??= (async () => {
      for (const each of cleanups) {
        await each();
      }
    })();
    return cleaned;
  };
  const broken = (): void => {
    if (options.dir === undefined || stopping.signal.aborted) {
      void clean().finally(() => process.exit(130));
    } else {
      options.say("The run ends after this fault and the checks. Another signal ends it at once.");
      stopping.abort();
    }
  };
  const signals = ["SIGINT", "SIGTERM"] as const;
  for (const signal of signals) {
    process.on(signal, broken);
  }
  try {
    return await torture(
      { teardown: (each) => cleanups.unshift(each) },
      { ...options, signal: stopping.signal },
    );
  } finally {
    await clean();
    for (const signal of signals) {
      process.removeListener(signal, broken);
    }
  }
}

const numbers = (text: string): number[] => text.split(",").map(Number);

const command = new Command("torture")
  .description("random faults on real clusters in network namespaces")
  .option("--seed <number>", "the same seed: the same faults", Number, Math.floor(Math.random() * 1e6))
  .option("--faults <count>", "how many, with those of earlier runs in --dir", Number, 50)
  .option("--dir <directory>", "keep the cluster and the results there, and continue if they are there")
  .option("--nodes <counts>", "sizes of the clusters, in turn: 3 or 3,5", numbers, [3])
  .option("--clusters <count>", "a series: so many clusters, each with the next seed", Number, 1)
  .option("--out <file>", "append each cluster's result to this file, a line of JSON each")
  .option("--elle <file>", "write the appends and reads of this run to a new file, for Jepsen's Elle")
  .option("--policy <policy>", "as of quorate up", "majority")
  .option("--only <text>", "only faults whose name matches this pattern")
  .option("--except <text>", "no faults whose name matches this pattern")
  .option("--damping", "with the damping of leader changes (a flapping link), which is off here", false)
  .option("--separate", "the processes of plain quorate up, with faults of orchestrators", false)
  .option("--certificates", "with --separate: mutual TLS, as after quorate certs init", false)
  .option("--stories", "what all components said when a gap was longer than its aim", false)
  .option(
    "--stock <directory>",
    "the installation of stock PostgreSQL for the last restore (default: $QUORATE_STOCK_POSTGRES, or a build)",
  )
  .option("--preload <library>", "a library for that restore, such as quorate_old_wal")
  .option("--only-stock-restore", "only repeat that restore, on the --dir of a finished run", false)
  .option("--json", "one line for programs", false)
  .option("--list", "print the faults", false)
  .option("--table <files...>", "one report over what --out or --dir of earlier runs have; runs nothing")
  .option("--page <file>", "with --table: put it between the marks of this page, too")
  .parse();

process.exitCode = await main(command.opts<Options>()).catch((error: unknown) => {
  console.error(`torture: ${messageOf(error)}`);
  return 1;
});
process.exit();
