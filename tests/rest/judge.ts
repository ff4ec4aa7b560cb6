/**
 * REST through a real gateway, judged by what others wrote: `npx node tests/rest/judge.ts`. Prints each failure with its reason,
 * and fails on one that known.ts does not give.
 */
import { existsSync } from "node:fs";
import { chmod, rm } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory, run } from "@quorate/common";
import { unpack } from "@quorate/config/programs/bundles/archive.ts";
import { makeBundle } from "@quorate/config/programs/bundles/make.ts";
import { terminalProgress } from "@quorate/config/programs/progress.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { Command, Option } from "commander";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { judgeClient } from "./client-suite.ts";
import { judgeExamples } from "./examples.ts";
import type { Result } from "./exchange.ts";
import { known } from "./known.ts";
import { judgeSpec } from "./spec.ts";

const judges = {
  client: { title: "The tests of postgrest-js", repository: "supabase/supabase-js", run: judgeClient },
  examples: {
    title: "The examples of PostgREST's API reference",
    repository: "PostgREST/postgrest",
    run: judgeExamples,
  },
  spec: { title: "The pairs in PostgREST's tests", repository: "PostgREST/postgrest", run: judgeSpec },
};

const command = new Command("judge:rest")
  .requiredOption("--sources <directory>", "has checkouts named postgrest and supabase-js")
  .addOption(new Option("--only <judges...>").choices(Object.keys(judges)).default(Object.keys(judges)))
  .parse();
const { sources, only } = command.opts<{ sources: string; only: (keyof typeof judges)[] }>();
const chosen = only.map((name) => ({
  ...judges[name],
  checkout: path.resolve(sources, path.basename(judges[name].repository)),
}));
for (const { checkout, repository } of chosen.filter((each) => !existsSync(each.checkout))) {
  command.error(`${checkout} is missing. Clone https://github.com/${repository} there.`);
}

function report(title: string, results: Result[]): void {
  const { passed = [], failed = [], skipped = [] } = Object.groupBy(results, ({ outcome }) => outcome);
  const reasonOf = ({ id }: Result): string | undefined =>
    Object.keys(known).find((reason) => known[reason]?.includes(id));
  console.log(
    `## ${title}\n\nOf ${results.length}: ${passed.length} passed, ${failed.length} failed, ${skipped.length} not asked.\n`,
  );
  const groups = Map.groupBy([...failed, ...skipped], (each) =>
    each.outcome === "failed" ? `failed | ${reasonOf(each) ?? "Unexplained."}` : `not asked | ${each.note}`,
  );
  if (groups.size > 0) {
    console.log(
      `| | why | which |\n|---|---|---|\n${[...groups].map(([why, all]) => `| ${all.length} ${why} | ${all.map(({ id }) => id).join(", ")} |\n`).join("")}`,
    );
  }
  const unexplained = failed.filter((each) => reasonOf(each) === undefined);
  for (const { id, note } of unexplained) {
    console.error(`${id}: ${note.replace(/\s+/g, " ")}`);
  }
  if (unexplained.length > 0 || passed.length === 0) {
    process.exitCode = 1;
  }
}

/** A signal takes the way of an error, so that the servers are stopped. */
const interrupted = new Promise<string>((resolve) => {
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) {
    process.on(signal, resolve);
  }
});

const directory = await makePostgresTempDirectory("quorate-rest-");
try {
  await chmod(directory, 0o755);
  // All three schemas use PostGIS. This server has no sidecar, so a copy of the installation gets the files.
  const { prefix } = await ensurePostgres();
  const copy = path.join(directory, "postgres");
  await run("cp", ["-a", prefix, copy], { timeoutMs: 300_000 });
  await unpack((await makeBundle("postgis", { prefix, progress: terminalProgress("PostGIS") })).file, copy);
  const postgres = await startPostgres(
    { timezone: "UTC", autovacuum: "off", jit: "off", compute_query_id: "on" },
    path.join(copy, "bin"),
  );
  try {
    await postgres.sql("create role trusted login noinherit");
    for (const { title, run, checkout } of chosen) {
      const results = await Promise.race([
        interrupted,
        run(postgres, checkout, path.join(directory, "suite")),
      ]);
      if (typeof results === "string") {
        throw new Error(`the judge was ended by ${results}`);
      }
      report(title, results);
    }
  } finally {
    await postgres.stop();
  }
} finally {
  await rm(directory, { recursive: true, force: true });
}
