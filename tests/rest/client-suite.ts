/** The tests of postgrest-js, unchanged, on their own schema. */
import { globSync } from "node:fs";
import { cp, readFile, rm } from "node:fs/promises";
import path from "node:path";
import { stripVTControlCharacters } from "node:util";
import { run } from "@quorate/common";
import type { TestPostgres } from "@quorate/lab/servers/plain.ts";
import { load, type Result } from "./exchange.ts";
import { serve } from "./serve.ts";

/** The tests have this address in their text. */
const port = 54321;
const tools = ["jest@29", "@swc/jest@0.2", "@swc/core@1", "zod@3"];

/** What a Supabase project has before its first migration. */
const project = `create role anon; create role authenticated; create role authenticator; grant anon to trusted;
  alter database client set effective_cache_size = '128MB'; alter database client set jit = on;
  create schema extensions; grant usage on schema extensions to anon;
  alter default privileges in schema public grant all on tables to anon;
  alter default privileges in schema public grant all on sequences to anon`;

type Report = {
  testResults: {
    name: string;
    message: string;
    assertionResults: { fullName: string; status: string; failureMessages: string[] }[];
  }[];
};

export async function judgeClient(
  postgres: TestPostgres,
  checkout: string,
  directory: string,
): Promise<Result[]> {
  for (const part of ["src", "test"]) {
    await cp(path.join(checkout, "packages/core/postgrest-js", part), path.join(directory, part), {
      recursive: true,
    });
  }
  await run(
    "npm",
    [
      "install",
      "--prefix",
      directory,
      "--no-audit",
      "--no-fund",
      "--ignore-scripts",
      "--prefer-offline",
      ...tools,
    ],
    { cwd: directory, timeoutMs: 600_000 },
  );
  await postgres.sql("create database client");
  await postgres.sql(project, "client");
  await load(postgres, "client", [
    ...globSync(`${directory}/test/supabase/migrations/*.sql`).sort(),
    `${directory}/test/supabase/seed.sql`,
  ]);
  const server = await serve(postgres, "client", {
    schemas: ["public", "personal"],
    extraSearchPath: ["public", "extensions"],
    anonRole: "anon",
    maxRows: 1000,
    plans: true,
    aggregates: true,
    txEnd: "commit-allow-override",
    pathPrefix: "/rest/v1",
    port,
  });
  // test/v12 checks what PostgREST 12 lacks, on another server.
  const config = {
    transform: { "\\.ts$": "@swc/jest" },
    testSequencer: "./test/testSequencer.js",
    testTimeout: 30_000,
    testPathIgnorePatterns: ["/v12/"],
    prettierPath: null,
  };
  const file = path.join(directory, "report.json");
  await rm(file, { force: true });
  // Jest fails if a test does. Only a missing report is the judge's own failure.
  const failure = await run(
    process.execPath,
    [
      "node_modules/jest/bin/jest.js",
      "--ci",
      "--runInBand",
      "--json",
      `--outputFile=${file}`,
      `--config=${JSON.stringify(config)}`,
    ],
    { cwd: directory, timeoutMs: 900_000 },
  ).catch((error: unknown) => error);
  await server.stop();
  const report: Report = JSON.parse(await readFile(file, "utf8").catch(() => Promise.reject(failure)));
  return report.testResults.flatMap(({ name, message, assertionResults }) =>
    (assertionResults.length > 0
      ? assertionResults
      : [{ fullName: "the file", status: "failed", failureMessages: [message] }]
    ).map(
      ({ fullName, status, failureMessages }): Result => ({
        id: `${path.basename(name, ".test.ts")}: ${fullName}`,
        outcome: status === "passed" || status === "failed" ? status : "skipped",
        note: stripVTControlCharacters(failureMessages[0] ?? "The suite skips it.").replace(
          /\n\s+at .*/g,
          "",
        ),
      }),
    ),
  );
}
