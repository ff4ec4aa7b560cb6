// needs: postgres
/** The extensions' scripts (sql/README.md): updates from each released version end at the objects of a fresh database. */
import { createHash } from "node:crypto";
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";
import { repoRoot } from "../../scripts/lib/repo.ts";
import { currentSqlVersion, releasedSqlVersions } from "../../scripts/lib/sql-releases.ts";
import { catalogSql } from "../lib/extension-catalog.ts";
import { connectTo } from "../lib/shards.ts";

const firstScriptHash = "c43bf215c794d04cc3f6f114e7c3e4569751db315560b9e6213e91f110c39e59";
const extensions = ["quorate", "quorate_sharding", "quorate_workflows", "quorate_materialized"];

const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");
const hashOf = (text: string): string => createHash("sha256").update(text).digest("hex");

test('the first "1.0" lacks only the functions for shards', async (t) => {
  const first = read("sql/quorate--1.0.sql").replace(/-- Shards\. [\s\S]*?(?=-- Clients need)/, "");
  t.equal(hashOf(first), firstScriptHash);
  t.equal(globSync("extension/*.control", { cwd: repoRoot }).length, extensions.length);
});

test("an updated database has the objects of a fresh one", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  // Workflows can only be there.
  const admin = await connectTo(server, "postgres", "postgres");
  const catalogAfter = async (...steps: string[]): Promise<string[]> => {
    await admin.run(`begin; ${steps.join("; ")}; set local search_path = pg_catalog`);
    // PostgreSQL 17.12 gives each column an option whose value depends on when the column was made.
    const lines = (await admin.run(catalogSql)).map(([line = ""]) => line.replace(/(?<=pg_attver=)\d+/, ""));
    await admin.run("rollback");
    return lines;
  };
  const create = (version: string): string =>
    extensions.map((name) => `create extension ${name} ${version}`).join("; ");
  const update = extensions.map((name) => `alter extension ${name} update`).join("; ");
  const asFirst = ["init_shard", "map_version", "map"]
    .map((name) => `alter extension quorate drop function quorate.${name}; drop function quorate.${name}`)
    .join("; ");
  const fresh = await catalogAfter(create(""));
  const differences = (lines: readonly string[]): string[] => [
    ...fresh.filter((line) => !lines.includes(line)).map((line) => `only when fresh: ${line}`),
    ...lines.filter((line) => !fresh.includes(line)).map((line) => `only when updated: ${line}`),
  ];

  const earlier = releasedSqlVersions(repoRoot).filter((version) => version !== currentSqlVersion(repoRoot));
  for (const version of earlier) {
    const steps = [create(`version '${version}'`), update];
    t.same(differences(await catalogAfter(...steps)), [], `from ${version}`);
  }
  t.same(differences(await catalogAfter(create("version '1.0'"), asFirst, update)), [], "from the first 1.0");

  const materialize = `create table source (a int); create table target (a int); create view query as table source;
    insert into quorate.materialized values ('copy', '{}', 'source', 'target', 'query');
    update quorate.materialized m set facts = array(select quorate.facts_of(m))`;
  await admin.run(`begin; ${create("version '1.0'")}; ${materialize}; ${update}`);
  await t.rejects(
    admin.run("alter table source rename a to b"),
    { code: "55006" },
    "a materialised table stays guarded",
  );
  await admin.run("rollback");

  for (const change of [
    "alter function quorate.map() security invoker",
    "alter function quorate.term() owner to pg_monitor",
    "grant execute on function quorate.exchange to public",
    "grant select (name) on quorate.shard to public",
    "comment on column quorate.shard.low is 'x'",
    "comment on function quorate.rule is 'x'",
    "alter extension quorate drop function quorate.rule",
    "alter table quorate.moves alter since set default 1",
    "alter table quorate.moves add check (turn > 0)",
    "alter table quorate.materialized disable row level security",
    "create index on quorate.held (move)",
    "alter view quorate.workflows reset (security_invoker)",
    "alter sequence quorate.oid_leases no cycle",
    "alter event trigger quorate_check_drop enable",
    "update pg_extension set extconfig = array['quorate.shard'::regclass], extcondition = '{x}' where extname = 'quorate'",
    "delete from quorate.clock",
  ]) {
    t.not(differences(await catalogAfter(create(""), change)).length, 0, `control: ${change}`);
  }

  await admin.run("create role owner");
  for (const trap of [
    "alter schema quorate owner to owner",
    "grant create on schema quorate to public",
    "create function quorate.map(int = 0) returns int return 1; alter function quorate.map(int) owner to owner",
  ]) {
    t.equal(
      await admin.attempt(`${create("version '1.0'")}; ${trap}; ${update}`),
      "42501",
      `refused: ${trap}`,
    );
  }
});
