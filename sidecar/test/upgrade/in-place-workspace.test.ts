// needs: postgres, other-majors
/** The data that an upgrade in place makes, with real programs but without a cluster. */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { makePostgresTempDirectory, postgresUser, run } from "@quorate/common";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import { test } from "tap";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { makeWork, removeWork, upgradePaths } from "../../src/in-place/files.ts";
import { UpgradeWorkspace } from "../../src/in-place/workspace.ts";
import { statisticsFile, statisticsSql } from "../../src/statement-statistics.ts";

test("text search finds the old rows, though 18 lowers more letters, and pg_stat_statements stays", async (t) => {
  const old = (await ensurePostgres({ major: 17 })).bin;
  const next = (await ensurePostgres({ major: 18 })).bin;
  const owner = postgresUser("postgres");
  const dir = await makePostgresTempDirectory();
  t.teardown(() => removeWork(dir).then(() => rm(dir, { recursive: true })));
  const options = { cwd: dir, timeoutMs: 300_000, ...(owner === undefined ? {} : { user: owner }) };
  const ask = async (bin: string, data: string, input: string, database = "postgres"): Promise<string> => {
    const args = [
      "--single",
      "-jF",
      "-D",
      data,
      "-c",
      "exit_on_error=on",
      "-c",
      "shared_preload_libraries=",
      database,
    ];
    return (await run(join(bin, "postgres"), args, { ...options, input })).stdout;
  };
  const likeANode =
    "-kN -U postgres -E UTF8 --locale=C --locale-provider=builtin --builtin-locale=C.UTF-8 data";
  await run(join(old, "initdb"), likeANode.split(" "), options);
  await run("mkdir", ["data/quorate"], options);
  await run("touch", [`data/${statisticsFile}`], options);
  await ask(old, "data", `${statisticsSql} create extension quorate`);
  // Otherwise single-user mode gives out the ids of built-in objects.
  await run(join(old, "pg_resetwal"), ["-o", "20000", "data"], options);
  await ask(
    old,
    "data",
    `create table words as select word, to_tsvector('simple', word) as stored from (values ('École')) v (word);
     create index on words using gin (to_tsvector('simple', word));
     create extension pg_trgm; create index on words using gin (word gin_trgm_ops);
     create view slow as select query from pg_stat_statements`,
  );
  await ask(old, "data", "create database own");
  await ask(old, "data", "create extension pg_stat_statements", "own");
  const config = sidecarConfigSchema.parse({
    cluster: "main",
    node: { id: "n1" },
    dir,
    ports: { postgres: 5501, grpc: 5511, http: 5521 },
    postgres: { binDir: old },
    tokenFile: "unused",
    replication: { passwordFile: "unused" },
    app: { passwordFile: "unused" },
  });
  await makeWork(dir, owner);
  await new UpgradeWorkspace(config, next, owner, new AbortController().signal).upgrade();

  const count = (condition: string) =>
    ask(
      next,
      upgradePaths(dir).upgraded,
      `set enable_seqscan = off; select count(*) from words where ${condition}`,
    );
  t.match(
    await count("stored @@ to_tsquery('simple', 'École')"),
    'count = "0"',
    "control: what 17 has computed",
  );
  t.match(await count("to_tsvector('simple', word) @@ to_tsquery('simple', 'École')"), 'count = "1"');
  t.match(await count("word like 'École%'"), 'count = "1"');

  const schemaSql = `select extnamespace::regnamespace as schema, to_regclass('slow') as view
    from pg_extension where extname = 'pg_stat_statements'`;
  const schemaIn = (database: string) => ask(next, upgradePaths(dir).upgraded, schemaSql, database);
  t.match(await schemaIn("postgres"), /schema = "pg_catalog".*view = "slow"/s, "the built-in one");
  t.match(await schemaIn("own"), 'schema = "public"', "a user's own");
});
