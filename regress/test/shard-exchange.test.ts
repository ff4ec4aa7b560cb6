// needs: postgres
/** A table and its shadow exchange their files: with all kinds of indexes, on followers, across a crash, and while WAL is decoded. */

import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { since18, virtual } from "@quorate/lab/version.ts";
import type pg from "pg";
import { test } from "tap";
import { connectTo, forAll } from "../lib/shards.ts";

const schema = `
  create extension amcheck; create extension btree_gist; create extension pg_trgm;
  create table goods (
    gone point, id int primary key, name varchar(20) unique deferrable, large text, tags int[], during int4range,
    twice int generated always as (id * 2) stored, thrice int generated always as (id * 3) ${virtual},
    exclude using gist (id with =, during with &&)) with (fillfactor = 70, toast.autovacuum_enabled = off);
  alter table goods alter large set storage external;
  create index on goods (lower(name) desc) include (id) where name in ('good 1', 'good 1001');
  create index on goods using gin (tags);
  create index on goods using hash (name);
  create index on goods using brin (id);
  create index on goods using gist (name gist_trgm_ops (siglen = 8));
  create index on goods using gist (name gist_trgm_ops (siglen = 64));
  create view names as select name from goods`;

const fill = (table: string, first: number, last: number): string => `
  insert into ${table} (id, name, large, tags, during)
  select n, 'good ' || n, repeat(md5(n::text), 200), array[n, -n], int4range(n, n + 1) from generate_series(${first}, ${last}) n`;

const shadow = "quorate.shadow_test";
const exchange = `select quorate.exchange('goods', '${shadow}')`;
const contents = (table: string): string =>
  `select min(id), count(*), min(added), bool_and(large = repeat(md5(id::text), 200) and twice = 2 * id and thrice = 3 * id) from ${table}`;
const [oldRows, newRows] = [[["1", "300", "before", "t"]], [["1001", "200", "after", "t"]]];

const faults = `
  select count(*) filter (where c.relam = 403 and bt_index_check(c.oid, true, true)::text <> '')
    ${since18("+ count(*) filter (where c.relam = 2742 and gin_index_check(c.oid)::text <> '')")}
    + (select count(*) from verify_heapam('goods', check_toast => true))
    + (select count(*) from verify_heapam('${shadow}', check_toast => true))
  from pg_index i join pg_class c on c.oid = i.indexrelid where i.indrelid in ('goods'::regclass, '${shadow}'::regclass)`;

test("the exchange", async (t) => {
  const settings = ["wal_level = logical", "max_prepared_transactions = 5"];
  const cluster = await threeNodes(t, majority, settings);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  await n1.sql(
    "drop table t; select quorate.init_shard('s1', 's1', '{s1}', array[(select system_identifier::text from pg_control_system())])",
  );
  const admin = await connectTo(n1, "postgres", "postgres");
  await admin.run(forAll(`${schema}; ${fill("goods", 1, 300)}; update goods set gone = point(id, id)`));
  await admin.run(forAll("alter table goods drop gone, add added text default 'before'"));
  await admin.run(`select quorate.make_shadow('goods', 'shadow_test'); ${fill(shadow, 1001, 1200)}`);
  await admin.run(`update ${shadow} set added = 'after'; analyze goods, ${shadow}`);

  await t.test("is refused unless the files fit", async (t) => {
    const whyNot = (other: string): Promise<unknown> =>
      admin
        .run(`select quorate.exchange('goods', '${other}')`)
        .catch((error: pg.DatabaseError) => error.detail);
    t.match(await whyNot(shadow), /an index like "goods_pkey"/);
    t.match(await whyNot("quorate.shards"), /columns differ/);
    t.match(await whyNot("names"), /ordinary/);
    t.match(await whyNot("goods"), /two/);
  });

  // In the opposite order, so that only their definitions can pair them.
  await admin.run(`select quorate.index_shadow(indexrelid, '${shadow}', indisprimary)
    from (select * from pg_index where indrelid = 'goods'::regclass order by indexrelid desc) i`);

  await t.test("is taken back with its transaction", async (t) => {
    t.same(await admin.run(`begin; ${exchange}; ${contents("goods")}`), newRows);
    t.same(await admin.run(`rollback; ${contents("goods")}`), oldRows);
  });

  await t.test("survives a crash while it is prepared", async (t) => {
    await n1.sql(`begin; ${exchange}; prepare transaction 'p'`);
    await n1.kill9();
    await n1.start();
    await cluster.lead("n1", 3, majority, ["n2", "n3"]);
    await n1.sql("commit prepared 'p'");
    await n2.untilValue("select min(name) from names", "good 1001");
    for (const server of [n1, n2]) {
      t.same(await server.sql(contents("goods")), newRows);
      t.same(
        await server.sql(contents(shadow)),
        oldRows,
        "old rows keep the values of columns that came later",
      );
      t.equal(await server.value(faults), "0");
    }
  });

  await t.test("each index finds the new rows, and the constraints hold", async (t) => {
    const session = await connectTo(n1, "postgres", "postgres");
    await session.run("set enable_seqscan = off");
    const conditions = [
      "id = 1001",
      "name = 'good 1001'",
      "tags @> '{-1001}'",
      "during @> 1001",
      "name like '%od 1001%'",
      "lower(name) = 'good 1001' and name in ('good 1', 'good 1001')",
    ];
    for (const condition of conditions) {
      t.same(await session.run(`select id from goods where ${condition}`), [["1001"]], condition);
    }
    t.equal(await session.attempt("insert into goods (id, name) values (1, 'good 1001')"), "23505");
    t.equal(await session.attempt("insert into goods (id, name) values (1, 'good 1')"), "ok");
    t.same(
      await session.run(`select reltuples, reltoastrelid::regclass::text = 'pg_toast.pg_toast_' || oid,
          (select (histogram_bounds::text::int[])[1] from pg_stats where tablename = 'goods' and attname = 'id'),
          (select reloptions from pg_class t where t.oid = c.reltoastrelid)
        from pg_class c where relname = 'goods'`),
      [["200", "t", "1001", "{autovacuum_enabled=off}"]],
    );
  });

  await t.test("changes before and after it are decoded as the table's", async (t) => {
    await n1.sql("select quorate.unguarded('create publication p for table public.goods')");
    await n1.sql("select pg_create_logical_replication_slot('s', 'pgoutput')");
    for (const id of [5001, 5002]) {
      await n1.sql(
        `${fill("goods", id, id)}; ${fill(shadow, id + 1000, id + 1000)}; ${exchange}; ${fill("goods", id + 2000, id + 2000)}`,
      );
    }
    const inserts = await n1.sql(`
      select substring(encode(data, 'escape') from 'good (\\d+)'), length(data) > 6400
      from pg_logical_slot_get_binary_changes('s', null, null, 'proto_version', '1', 'publication_names', 'p')
      where get_byte(data, 0) = ascii('I')`);
    t.same(
      inserts,
      ["5001", "7001", "5002", "7002"].map((id) => [id, "t"]),
    );
  });

  await t.test("the table outlives its shadow", async (t) => {
    await n1.sql(`select quorate.unguarded('drop table ${shadow}')`);
    await n1.sql("vacuum full goods");
    t.same(await n1.sql(`${contents("goods")} where id < 5000`), newRows);
  });
});
