// needs: postgres, extension-headers
// timeout: 45 minutes
/** All extensions of the catalogue on one cluster with two shards. Each covers all shards, or fails with a clear error. */
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import t, { type Test } from "tap";
import { addCatalogue, admin, asAdmin, buildCatalogue, pgRepack, sqlAt, until } from "./common.ts";

type Query = readonly [sql: string, values: readonly unknown[], expected: string];

t.test("extensions on two shards", async (t) => {
  await buildCatalogue(t);
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 1 });
  const printed = await addCatalogue(t, cluster.dir);
  t.match(printed, /warning: in a sharded database, pg_partman's background worker can't create partitions/);

  const [app, superuser] = [sqlAt(cluster.url), sqlAt(asAdmin(cluster.url))];
  /** The column "n" of this query on each shard. */
  const onEach = (sql: string): Promise<number[]> =>
    Promise.all(cluster.names.map(async (name) => Number((await cluster.query(name, sql))[0]?.["n"])));
  const logOf = (name: string): string =>
    cluster.shard(name).log(cluster.shard(name).ids[0] ?? "", "postgres");

  const passwordFile = path.join(cluster.dir, "admin.password");
  await writeFile(passwordFile, admin.password);
  await cluster.run("role", "create", admin.name, "--password-file", passwordFile);
  for (const name of cluster.names) {
    await cluster.query(name, `alter role ${admin.name} superuser`, "postgres");
  }
  for (const name of ["pgaudit", "vector", "postgis", "pg_cron", "pg_repack", "hypopg"]) {
    await superuser(`create extension ${name}`);
  }
  await app(`create table items (tenant int, id int, kind int, embedding vector(3), g geometry(point, 4326),
    primary key (tenant, id));
  select quorate.shard_table('items', 'tenant')`);
  await app(`insert into items select n % 50, n, n % 3, array[n, 1, 1], st_point(n / 100.0, 1, 4326)
  from generate_series(1, 6000) n`);
  await app(`create index items_embedding on items using hnsw (embedding vector_l2_ops);
  create index items_g on items using gist (g)`);
  await app("analyze items");

  /** A shard counts a scan when its backend has been idle for a while. */
  async function assertScans(t: Test, index: string, scans: number): Promise<void> {
    const counted = `select idx_scan n from pg_stat_user_indexes where indexrelname = '${index}'`;
    await until(t, "the shards have counted the scans", async () =>
      (await onEach(counted)).every((n) => n >= scans),
    );
    t.same(await onEach(counted), [scans, scans], `each query has scanned ${index} once on each shard`);
  }

  await t.test("pgvector: a nearest-neighbour query uses each shard's index", async (t) => {
    const near = "[100.2,1,1]";
    const other = "(select embedding from items where tenant = 1 and id = 51)";
    await app(`create function nearest(wanted vector, k int) returns setof int stable language sql
    as 'select id from items order by embedding <-> wanted limit k'`);
    const queries: readonly Query[] = [
      ["select id from items order by embedding <-> $1 limit 3", [near], "100\n101\n99"],
      [
        "select id from items where kind = $2 order by embedding <-> $1 limit $3",
        [near, 1, 3],
        "100\n103\n97",
      ],
      [
        "select id, 1 - (embedding <-> $1) from items order by embedding <-> $1 limit 2 offset 1",
        [near],
        "101\n99",
      ],
      [`select id from items where id not in (50, 51) order by embedding <-> ${other} limit 1`, [], "52"],
      [
        "select id * 10 + rank() over (order by embedding <-> $1) from items order by embedding <-> $1 limit 2",
        [near],
        "1001\n1012",
      ],
      ["select * from nearest($1, 2)", [near], "100\n101"],
    ];
    for (const [sql, values, expected] of queries) {
      t.equal(await app(sql, values), expected, sql);
    }
    // An index returns at most ef_search rows, so the count shows that both shards have got the setting.
    const found = "select count(*)::int n from (select id from items order by embedding <-> $1 limit 100) s";
    await withClient(cluster.url, async (client) => {
      await client.query("set hnsw.ef_search = 5");
      t.equal((await client.query(found, [near])).rows[0].n, 10, "SET hnsw.ef_search");
      await client.query("begin; set local hnsw.ef_search = 7");
      t.equal((await client.query(found, [near])).rows[0].n, 14, "SET LOCAL hnsw.ef_search");
      await client.query("commit");
    });
    await assertScans(t, "items_embedding", queries.length + 2);
  });

  await t.test("PostGIS", async (t) => {
    const nearest = "select id from items order by g <-> st_point(1.002, 1, 4326) limit 3";
    t.equal(await app(nearest), "100\n101\n99");
    await assertScans(t, "items_g", 1);
    t.equal(
      await app("select st_extent(g) from items"),
      "BOX(0.01 1,60 1)",
      "an aggregate covers all shards",
    );
    const projected = "select count(*) from items where id <= 50 and st_x(st_transform(g, 3857)) > 0";
    t.equal(await app(projected), "50", "each shard has spatial_ref_sys");
  });

  await t.test("pg_cron runs jobs at home, and fails those that would leave a shard out", async (t) => {
    await superuser("grant usage on schema cron to app");
    await app("create table ticks (at timestamptz default now())");
    const outcomes: Readonly<Record<string, RegExp>> = {
      "insert into ticks default values": /^succeeded/,
      "vacuum ticks": /^succeeded/,
      "delete from items": /^failed .*would see only one shard's rows of "items"/,
      "truncate items": /^failed .*on only one shard/,
      "create table by_job ()": /^failed .*on only one shard/,
      "vacuum items": /^failed .*would run VACUUM only on shard "s1"/,
      analyze: /^failed .*would run ANALYZE only on shard "s1"/,
      "reindex index items_g": /^failed .*would run REINDEX only on shard "s1"/,
    };
    const ended = `select status || ' ' || return_message from cron.job_run_details
    where command = $1 and status in ('succeeded', 'failed') order by runid limit 1`;
    for (const [command, outcome] of Object.entries(outcomes)) {
      await app("select cron.schedule('job', '1 seconds', $1)", [command]);
      await until(t, `"${command}" has run`, async () => (await app(ended, [command])) !== "");
      t.match(await app(ended, [command]), outcome);
    }
    await app("select cron.unschedule('job')");
    t.equal(await app("select count(*) from items"), "6000");
  });

  await t.test("pg_partman makes partitions on all shards, and pgaudit logs that on each", async (t) => {
    const [, create = ""] = /as the role app: quorate psql -- -c '(.*)'/.exec(printed) ?? [];
    await cluster.run("psql", "--", "-c", create);
    await app(`create table parts (tenant int not null, id int not null) partition by range (id);
    select quorate.shard_table('parts', 'tenant')`);
    await app("select partman.create_parent('public.parts', 'id', '10')");
    await app("insert into parts select n, 35 from generate_series(1, 6) n");
    const made = "select count(*) n from pg_class where relname = 'parts_p70'";

    await cluster.run("cluster", "set", "--value", "pg_partman_bgw.interval=2");
    const refusal = /ERROR: .*would see only one shard's rows of "parts/;
    await until(t, "the background worker logs an error", async () => refusal.test(logOf("s1")));
    await cluster.run("cluster", "set", "--value", "pg_partman_bgw.interval=3600");
    t.same(await onEach(made), [0, 0], "and changes nothing");

    await app("select partman.run_maintenance()");
    t.same(await onEach(made), [1, 1], "maintenance through the gateway works");
    for (const name of cluster.names) {
      await until(t, `${name} has audited it`, async () =>
        /AUDIT: SESSION.*TABLE,public\.parts_p70/.test(logOf(name)),
      );
    }
  });

  await t.test("pg_repack is refused before it changes anything", async (t) => {
    const files = "select sum(relfilenode::bigint) n from pg_class";
    const before = await onEach(files);
    for (const options of [[], ["--only-indexes"]]) {
      const { code, stderr } = await pgRepack(
        cluster.shard("s1"),
        cluster.url,
        "--table",
        "items",
        ...options,
      );
      t.not(code, 0);
      t.match(stderr, "pg_repack is not supported in a sharded database");
    }
    t.same(await onEach(files), before);
  });

  await t.test("hypopg needs a chosen shard", async (t) => {
    const create = "select * from hypopg_create_index('create index on items (id)')";
    await t.rejects(app(create), { code: "QR012", hint: /SET quorate\.shard/ });
    await withClient(cluster.url, async (client) => {
      await client.query("set quorate.shard = 's2'");
      await client.query(create);
      const { rows } = await client.query("explain select * from items where id = 7");
      t.match(JSON.stringify(rows), "btree_items_id");
    });
  });

  await t.test("wal2json needs a slot on each shard", async (t) => {
    const create = "select pg_create_logical_replication_slot('json', 'wal2json')";
    await t.rejects(superuser(create), { code: "QR012", message: /would give only one shard's changes/ });
    await Promise.all(cluster.names.map((name) => cluster.query(name, create)));
    await app("insert into items (tenant, id) select n, 9000 + n from generate_series(1, 20) n");
    const counts = await onEach(`select count(*) n from pg_logical_slot_get_changes('json', null, null,
    'format-version', '2', 'add-tables', 'public.items') where data::json->>'action' = 'I'`);
    t.ok(
      counts.every((n) => n > 0),
      "each slot has its shard's rows",
    );
    t.equal(
      counts.reduce((a, b) => a + b),
      20,
      "and together they have all",
    );
  });
});
