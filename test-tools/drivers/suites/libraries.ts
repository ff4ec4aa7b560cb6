/** Knex, Kysely, Sequelize, TypeORM and Drizzle: which tests of theirs, and where they look for their server. */
import { readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { type Library, mocha, replaceIn } from "./checkout.ts";
import { password, suiteTimeoutMs } from "./context.ts";

/** Tests whose time limits a busy machine would miss. */
const patience = ["--timeout", "60000"];

export const knex: Library = {
  title: "Knex's suite",
  checkout: "knex",
  published: [{ name: "knex", version: "3.3.0", at: "." }],
  parts: ["test"],
  packages: [
    ...["pg", "pg-query-stream", "chai", "chai-as-promised", "chai-subset-in-order", "sinon", "sinon-chai"],
    ...["mocha", "cli-testlab", "rimraf", "source-map-support", "semver", "JSONStream"],
  ],
  async run({ postgres, port }, place, tests) {
    await postgres.sql("create database knex_test");
    const settings = path.join(place.directory, "judge.json");
    const connection = { host: "127.0.0.1", port, user: "postgres", password, database: "knex_test" };
    await writeFile(settings, JSON.stringify({ postgres: { adapter: "postgresql", ...connection } }));
    const files = [
      "test/prep-db-mocha.js",
      "test/integration-test-suite.js",
      "test/integration2/**/*.spec.js",
    ];
    const others = ["sqlite", "better-sqlite3", "mssql"].flatMap((name) => [
      "--ignore",
      `test/integration2/dialects/${name}.spec.js`,
    ]);
    const env = { DB: "postgres", KNEX_TEST: settings, KNEX_TEST_TIMEOUT: "60000" };
    await mocha(place, { args: [...patience, ...others, ...files], env }, tests);
  },
};

export const kysely: Library = {
  title: "Kysely's suite",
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
  async run({ postgres, port }, place, tests) {
    await postgres.sql("create role kysely superuser login password 'kysely'");
    await postgres.sql("create database kysely_test owner kysely");
    const env = { DIALECTS: "postgres", PGPORT: String(port) };
    await mocha(place, { args: [...patience, "-r", "tsx", "test/node/src/**/*.test.ts"], env }, tests);
  },
};

export const sequelize: Library = {
  title: "Sequelize's suite",
  checkout: "sequelize",
  published: [{ name: "sequelize", version: "6.37.8", at: "." }],
  parts: ["test"],
  packages: [
    ...["pg", "pg-hstore", "chai", "chai-as-promised", "chai-datetime", "sinon", "sinon-chai", "mocha"],
    ...["delay", "p-map", "p-props", "p-settle", "p-timeout", "js-combinatorics", "fs-jetpack", "cls-hooked"],
    ...["node-hook", "esbuild@0.25", "module-alias", "source-map-support"],
  ],
  async run({ postgres, port }, place, tests) {
    await postgres.sql("create database sequelize_test");
    await postgres.sql("create extension hstore; create extension btree_gist", "sequelize_test");
    const env = {
      DIALECT: "postgres",
      SEQ_PG_USER: "postgres",
      SEQ_PG_PW: password,
      SEQ_PG_HOST: "127.0.0.1",
      SEQ_PG_PORT: String(port),
      SEQ_TEST_CLEANUP_TIMEOUT: "60000",
    };
    const args = ["--no-config", "--check-leaks", ...patience, "-r", "./test/registerEsbuild"];
    await mocha(place, { args: [...args, "test/integration/**/*.test.[tj]s"], env }, tests);
  },
};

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

export const typeorm: Library = {
  title: "TypeORM's suite",
  checkout: "typeorm",
  published: [{ name: "typeorm", version: "1.1.0", at: "src" }],
  parts: ["test"],
  packages: [
    ...["pg", "pg-query-stream", "mocha", "chai", "chai-as-promised", "sinon", "sinon-chai"],
    ...["source-map-support", "mongodb", "ts-node", "typescript"],
  ],
  async run({ postgres, port }, place, tests) {
    await postgres.sql("create database typeorm");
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
      ...without.flatMap((files) => ["--ignore", files]),
      "test/{functional,github-issues,other-issues}/**/*.test.ts",
    ];
    await mocha(place, { args, env: withDecorators }, tests);
  },
};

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

export const drizzle: Library = {
  title: "Drizzle's suite, with pg and postgres.js",
  checkout: "drizzle-orm",
  published: [{ name: "drizzle-orm", version: "0.45.2" }],
  manifest: "integration-tests/package.json",
  parts: ["integration-tests/tests", "integration-tests/drizzle2"],
  packages: [
    ...["pg", "postgres", "vitest", "async-retry", "dockerode", "get-port"],
    ...["uuid", "keyv", "dotenv", "@electric-sql/pglite", "@neondatabase/serverless"],
  ],
  configure: (directory) =>
    writeFile(
      path.join(directory, "integration-tests/vitest.config.mjs"),
      `import path from "node:path";
export default {
  resolve: { alias: { "~": path.resolve("tests") } },
  test: { testTimeout: 100000, hookTimeout: 200000, fileParallelism: false, maxWorkers: 1 },
};
`,
    ),
  async run({ postgres, port }, { directory, results }, tests) {
    await postgres.sql("create database drizzle");
    const folder = path.join(directory, "integration-tests");
    const files = [
      "pg/node-postgres",
      "pg/postgres-js",
      "pg/pg-custom",
      "relational/pg",
      "relational/pg.postgresjs",
      "replicas/postgres",
    ];
    const output = path.join(directory, "vitest.json");
    const titles = tests.map((test) => test.replace(/^[\w.-]+: /, "").replaceAll(/[^\w\s]/g, "\\$&"));
    await run(
      process.execPath,
      [
        path.join(directory, "node_modules/vitest/vitest.mjs"),
        ...["run", "--reporter", "json", "--outputFile", output],
        ...(tests.length === 0 ? [] : ["-t", titles.join("|")]),
        ...files.map((file) => `tests/${file}.test.ts`),
      ],
      {
        cwd: folder,
        env: { PG_CONNECTION_STRING: `postgres://postgres:${password}@127.0.0.1:${port}/drizzle` },
        timeoutMs: suiteTimeoutMs,
        okCodes: [0, 1],
      },
    );
    await writeFile(results, await vitestLines(output));
  },
};
