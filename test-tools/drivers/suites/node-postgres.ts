/** node-postgres and its companions: pg, pg-pool, pg-cursor, pg-query-stream. */
import { appendFile, readdir } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { fromCheckout, mocha } from "./checkout.ts";
import { type Database, password } from "./context.ts";
import type { Place } from "./library.ts";

const environment = (port: number) => ({
  PGHOST: "127.0.0.1",
  PGPORT: String(port),
  PGUSER: "postgres",
  PGPASSWORD: password,
  PGDATABASE: "postgres",
  SCRAM_TEST_PGUSER: "scram_test",
  SCRAM_TEST_PGPASSWORD: "test4scram",
  SCRAM_TEST_PGUSER_UNICODE: "scram_unicode_test",
  SCRAM_TEST_PGPASSWORD_UNICODE: "IX-\u2168",
});

/** They end server processes that pg_stat_activity shows, and expect that a client goes with its process. */
const ownSessions = [
  "client/query-error-handling-prepared-statement-tests.js",
  "connection-pool/error-tests.js",
];

/** pg's tests are programs, each for itself. */
async function programs(place: Place, env: Record<string, string>, tests: readonly string[]): Promise<void> {
  const folder = path.join(place.directory, "packages/pg");
  const all = await readdir(path.join(folder, "test/integration"), { recursive: true });
  for (const file of all.filter((name) => name.endsWith("-tests.js")).sort()) {
    const name = `pg ${file}`;
    if (tests.length > 0 && !tests.some((test) => name.includes(test))) {
      continue;
    }
    const own = ownSessions.includes(file) ? { PGOPTIONS: "-c quorate.pool=session" } : {};
    const outcome = await run(process.execPath, [path.join("test/integration", file)], {
      cwd: folder,
      env: { ...env, ...own, TEST_TIMEOUT: "30000" },
      timeoutMs: 120_000,
      okCodes: Array.from({ length: 256 }, (_, code) => code),
    }).then(
      ({ code, stdout, stderr }) => [code === 0 ? "ok" : "failed", code === 0 ? "" : stdout + stderr],
      (error: unknown) => ["failed", String(error)],
    );
    await appendFile(place.results, `${JSON.stringify([name, ...outcome])}\n`);
  }
}

async function runAll({ sql, port }: Database, place: Place, tests: readonly string[]): Promise<void> {
  await sql("create role scram_test login password 'test4scram'");
  await sql("create role scram_unicode_test login password U&'IX-\\2168'");
  const env = environment(port);
  await programs(place, env, tests);
  for (const name of ["pg-pool", "pg-cursor"]) {
    await mocha(place, { cwd: `packages/${name}`, args: ["test/*.js"], env }, tests);
  }
  await mocha(place, { cwd: "packages/pg-query-stream", args: ["-r", "tsx/cjs", "test/*.ts"], env }, tests);
}

export const nodePostgres = fromCheckout({
  database: "postgres",
  title: "node-postgres: pg, pg-pool, pg-cursor, pg-query-stream",
  checkout: "node-postgres",
  known: [
    {
      test: "pg gh-issues/1105-tests.js",
      reason:
        "it wants 5,000 statements in 5 s, which a busy machine may miss with one more program in between",
    },
  ],
  published: [
    { name: "pg", version: "8.23.0", at: "packages/pg" },
    { name: "pg-pool", version: "3.14.0", at: "packages/pg-pool" },
    { name: "pg-cursor", version: "2.22.0", at: "packages/pg-cursor" },
    { name: "pg-query-stream", version: "4.17.0", at: "packages/pg-query-stream/src", folder: "dist" },
  ],
  manifest: "packages/pg/package.json",
  parts: ["pg", "pg-pool", "pg-cursor", "pg-query-stream"].map((name) => `packages/${name}/test`),
  packages: [
    ...["async", "bluebird", "co", "pg-copy-streams"],
    ...["expect.js@0.3.1", "lodash@4", "mocha@11"],
    ...["JSONStream@1.3", "concat-stream@1.0", "stream-spec@0.3", "tsx@4"],
  ],
  run: runAll,
});
