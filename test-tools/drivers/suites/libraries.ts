/** Knex, Kysely, Sequelize, TypeORM and Drizzle: which tests of theirs, and where they look for their server. */
import { appendFile, readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { filesOf, fromCheckout, mocha, replaceIn } from "./checkout.ts";
import { password, suiteTimeoutMs } from "./context.ts";

/** Tests whose time limits a busy machine would miss. */
const patience = ["--timeout", "60000"];

export const knex = fromCheckout({
  title: "Knex's suite",
  database: "knex_test",
  checkout: "knex",
  published: [{ name: "knex", version: "3.3.0", at: "." }],
  parts: ["test"],
  packages: [
    ...["pg", "pg-query-stream", "chai", "chai-as-promised", "chai-subset-in-order", "sinon", "sinon-chai"],
    ...["mocha", "cli-testlab", "rimraf", "source-map-support", "semver", "JSONStream"],
  ],
  async run({ port }, place, tests) {
    const settings = path.join(place.directory, "judge.json");
    const connection = { host: "127.0.0.1", port, user: "postgres", password, database: "knex_test" };
    await writeFile(settings, JSON.stringify({ postgres: { adapter: "postgresql", ...connection } }));
    const others = ["test/integration2/dialects/{sqlite,better-sqlite3,mssql}.spec.js"];
    const files = [
      "test/prep-db-mocha.js",
      ...filesOf(place, "test/integration-test-suite.js"),
      ...filesOf(place, "test/integration2/**/*.spec.js", others),
    ];
    const env = { DB: "postgres", KNEX_TEST: settings, KNEX_TEST_TIMEOUT: "60000" };
    await mocha(place, { args: [...patience, ...files], env }, tests);
  },
});

export const kysely = fromCheckout({
  title: "Kysely's suite",
  database: "kysely_test",
  checkout: "kysely",
  published: [{ name: "kysely", version: "0.29.5", at: "." }],
  parts: ["test/node/src"],
  packages: [
    ...["pg", "pg-cursor", "mysql2", "better-sqlite3", "tarn", "tedious", "@electric-sql/pglite"],
    ...["chai", "chai-as-promised", "sinon", "mocha", "semver", "std-env", "pathe", "remeda", "tsx"],
    "prototype-pollution-vulnerable-lodash.merge-dont-upgrade",
  ],
  async configure(directory) {
    await replaceIn(
      path.join(directory, "test/node/src/test-setup.ts"),
      "port: 5434",
      "port: Number(process.env.PGPORT)",
    );
  },
  async run({ sql, port }, place, tests) {
    await sql("create role kysely superuser login password 'kysely'");
    const env = { DIALECTS: "postgres", PGPORT: String(port) };
    const files = filesOf(place, "test/node/src/**/*.test.ts");
    await mocha(place, { args: [...patience, "-r", "tsx", ...files], env }, tests);
  },
});

export const sequelize = fromCheckout({
  title: "Sequelize's suite",
  database: "sequelize_test",
  checkout: "sequelize",
  published: [{ name: "sequelize", version: "6.37.8", at: "." }],
  parts: ["test"],
  packages: [
    ...["pg", "pg-hstore", "chai", "chai-as-promised", "chai-datetime", "sinon", "sinon-chai", "mocha"],
    ...["delay", "p-map", "p-props", "p-settle", "p-timeout", "js-combinatorics", "fs-jetpack", "cls-hooked"],
    ...["node-hook", "esbuild@0.25", "module-alias", "source-map-support"],
  ],
  async run({ sql, port }, place, tests) {
    await sql("create extension hstore; create extension btree_gist");
    const env = {
      DIALECT: "postgres",
      SEQ_PG_USER: "postgres",
      SEQ_PG_PW: password,
      SEQ_PG_HOST: "127.0.0.1",
      SEQ_PG_PORT: String(port),
      SEQ_TEST_CLEANUP_TIMEOUT: "60000",
      // Each test begins with an empty database, so a part can have single tests instead of files.
      JUDGE_PART: JSON.stringify(place.part),
    };
    const args = ["--no-config", "--check-leaks", ...patience, "-r", "./test/registerEsbuild"];
    await mocha(place, { args: [...args, "test/integration/**/*.test.[tj]s"], env }, tests);
  },
});

/** How mocha reads TypeORM's tests, which have decorators. */
const withDecorators = {
  TS_NODE_SKIP_PROJECT: "true",
  TS_NODE_COMPILER_OPTIONS: JSON.stringify({
    module: "commonjs",
    moduleResolution: "node",
    target: "es2023",
    esModuleInterop: true,
    emitDecoratorMetadata: true,
    experimentalDecorators: true,
    strictNullChecks: true,
    useDefineForClassFields: false,
  }),
};

export const typeorm = fromCheckout({
  title: "TypeORM's suite",
  database: "typeorm",
  checkout: "typeorm",
  published: [{ name: "typeorm", version: "1.1.0", at: "src" }],
  parts: ["test"],
  packages: [
    ...["pg", "pg-query-stream", "mocha", "chai", "chai-as-promised", "sinon", "sinon-chai"],
    ...["source-map-support", "mongodb", "ts-node", "typescript"],
  ],
  async run({ port }, place, tests) {
    const connection = { host: "127.0.0.1", port, username: "postgres", password, database: "typeorm" };
    await writeFile(
      path.join(place.directory, "ormconfig.json"),
      JSON.stringify([{ type: "postgres", skip: false, logging: false, ...connection }]),
    );
    // The first needs Redis. The others import files that only a build makes or finds.
    const without = [
      "test/functional/cache/redis-*",
      "test/functional/commands/migration-generate.*",
      "test/github-issues/4219/*",
      "test/github-issues/9984/*",
    ];
    const args = [
      ...["-r", "ts-node/register/transpile-only"],
      ...["--file", "test/utils/test-setup.ts", "--timeout", "90000"],
      ...filesOf(place, "test/{functional,github-issues,other-issues}/**/*.test.ts", without),
    ];
    await mocha(place, { args, env: withDecorators }, tests);
  },
});

type Vitest = {
  readonly testResults: readonly {
    readonly name: string;
    readonly message: string;
    readonly assertionResults: readonly {
      readonly fullName: string;
      readonly status: string;
      readonly failureMessages: readonly string[];
    }[];
  }[];
};

/** Of vitest's report: a line for each test, as of the other runners. */
async function vitestLines(report: string): Promise<string> {
  const { testResults } = JSON.parse(await readFile(report, "utf8")) as Vitest;
  const outcomes: Readonly<Record<string, string>> = { passed: "ok", failed: "failed" };
  return testResults
    .flatMap(({ name, message, assertionResults }) => {
      const file = path.basename(name, ".test.ts");
      const tests = assertionResults.map(({ fullName, status, failureMessages }) => [
        `${file}: ${fullName}`,
        outcomes[status] ?? "skipped",
        failureMessages.join("\n"),
      ]);
      return tests.length > 0 ? tests : [[file, "failed", message]];
    })
    .map((line) => `${JSON.stringify(line)}\n`)
    .join("");
}

/** The report comes only at the end. So a line after each test tells which requests were its own. */
const vitestSetup = `import { appendFileSync } from "node:fs";
import path from "node:path";
import { afterEach } from "vitest";
const titlesOf = (task) => (task === undefined || task === task.file ? [] : [...titlesOf(task.suite), task.name]);
afterEach(({ task }) => {
  const name = path.basename(task.file.name, ".test.ts") + ": " + titlesOf(task).join(" ");
  appendFileSync(process.env.JUDGE_RESULTS, JSON.stringify([name, "skipped", ""]) + "\\n");
});
`;

const vitestConfig = `import path from "node:path";
export default {
  resolve: { alias: { "~": path.resolve("tests") } },
  test: { testTimeout: 100000, hookTimeout: 200000, fileParallelism: false, maxWorkers: 1, setupFiles: ["judge.mjs"] },
};
`;

export const drizzle = fromCheckout({
  title: "Drizzle's suite, with pg and postgres.js",
  database: "drizzle",
  checkout: "drizzle-orm",
  published: [{ name: "drizzle-orm", version: "0.45.2" }],
  manifest: "integration-tests/package.json",
  parts: ["integration-tests/tests", "integration-tests/drizzle2"],
  packages: [
    ...["pg", "postgres", "vitest", "async-retry", "dockerode", "get-port"],
    ...["uuid", "keyv", "dotenv", "@electric-sql/pglite", "@neondatabase/serverless"],
  ],
  async run({ port }, place, tests) {
    const { directory, results } = place;
    const folder = path.join(directory, "integration-tests");
    const names = "pg/{node-postgres,postgres-js,pg-custom},relational/{pg,pg.postgresjs},replicas/postgres";
    const files = filesOf({ ...place, directory: folder }, `tests/{${names}}.test.ts`);
    await writeFile(path.join(folder, "judge.mjs"), vitestSetup);
    await writeFile(path.join(folder, "vitest.config.mjs"), vitestConfig);
    const output = path.join(directory, "vitest.json");
    const titles = tests.map((test) => test.replace(/^[\w.-]+: /, "").replaceAll(/[^\w\s]/g, "\\$&"));
    await run(
      process.execPath,
      [
        path.join(directory, "node_modules/vitest/vitest.mjs"),
        ...["run", "--reporter", "json", "--outputFile", output],
        ...(tests.length === 0 ? [] : ["-t", titles.join("|")]),
        ...files,
      ],
      {
        cwd: folder,
        env: {
          PG_CONNECTION_STRING: `postgres://postgres:${password}@127.0.0.1:${port}/drizzle`,
          JUDGE_RESULTS: results,
        },
        timeoutMs: suiteTimeoutMs,
        okCodes: [0, 1],
      },
    );
    await appendFile(results, await vitestLines(output));
  },
});
