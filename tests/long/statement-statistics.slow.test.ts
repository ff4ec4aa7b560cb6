// needs: postgres
/** A new cluster has pg_stat_statements built in. Nothing that expects an empty database may stumble over it. */
import { freePortRange } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { restored, waitForBackups } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";

const schemaSql = "select extnamespace::regnamespace from pg_extension where extname = 'pg_stat_statements'";

test("pg_stat_statements of a new cluster", async (t) => {
  const { dir } = await TestCluster.prepare(t);
  const cluster = TestCluster.at(dir, await freePortRange(2));
  const run = (line: string, ...more: string[]) => done(t, cluster, ...line.split(" "), ...more);
  const asSuperuser = (sql: string, database = "app", on = cluster) =>
    withClient(on.superuser("n1", database), async (client) => {
      const results = await client.query({ text: sql, rowMode: "array" });
      return [results].flat().at(-1)?.rows[0]?.[0];
    });
  await run(
    `up --as-machines --nodes 1 --set shared_preload_libraries=auto_explain --base-port ${cluster.basePort} --detach`,
  );
  t.equal(await asSuperuser("show shared_preload_libraries"), "quorate,auto_explain,pg_stat_statements");
  await asSuperuser("create view slow as select query from pg_stat_statements; grant select on slow to app");
  await asSuperuser("create extension if not exists pg_stat_statements");
  t.equal(await asSuperuser(schemaSql), "pg_catalog", "one that a view needs isn't replaced");

  await t.test("a restored cluster has it", async (t) => {
    await waitForBackups(cluster, "the first backup", ({ last }) => last ?? undefined);
    const copy = await restored(t, cluster, ["latest"]);
    t.equal(await asSuperuser("select count(*) > 0 from slow", "app", copy), true);
  });

  await t.test("an import brings its own, in another schema", async (t) => {
    const old = await startPostgres({ shared_preload_libraries: "pg_stat_statements" });
    t.teardown(() => old.stop());
    await old.sql("create role admin superuser login password 'secret'; create database shop");
    await old.sql(
      `create schema extensions; create extension pg_stat_statements schema extensions;
       create table orders (id int primary key); insert into orders values (7);
       create view slow as select query from extensions.pg_stat_statements`,
      "shop",
    );
    await run(`import postgresql://admin:secret@127.0.0.1:${old.port}/shop`);
    t.match(await run("workflow compare import-shop"), /no differences/);
    t.equal(await asSuperuser(schemaSql, "shop"), "extensions");
    await run("workflow cancel import-shop");
  });

  await t.test("a new shard gets a database whose view needs it", async (t) => {
    await run("shard add s2 --accept-limits");
    await run("database shard app");
    const value = (sql: string) =>
      withClient(gatewayUrl(cluster.open) as string, async (client) => {
        const warnings: unknown[] = [];
        client.on("notice", ({ message }) => warnings.push(message));
        const results = await client.query({ text: sql, rowMode: "array" });
        t.same(warnings, []);
        return [results].flat().at(-1)?.rows[0]?.[0];
      });
    await value("set quorate.shard = 's2'; select 1 as only_away, 2, 3, 4, 5, 6");
    t.equal(await value("select count(*)::int from slow where query ~ 'as only_awa[y]'"), 1);

    for (const shard of ["main", "s2"]) {
      const words = ["--superuser", "--shard", shard, "--dir", dir, "--", "-d", "postgres"];
      t.match(await quorate("psql", ...words, "-c", "alter role app superuser"), { code: 0 });
    }
    await value("drop view slow");
    await value("create extension pg_stat_statements");
    t.equal(await value(`set quorate.shard = 's2'; ${schemaSql}`), "public", "a program's own replaces it");
    t.equal(await value("select count(*)::int from pg_stat_statements where query ~ 'as only_awa[y]'"), 1);
  });
});
