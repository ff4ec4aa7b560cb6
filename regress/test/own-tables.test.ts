// needs: postgres
/** Quorate's own tables are in no publication of all tables, and in no user's decoding. */
import { poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";

test("a publication of all tables, and its consumers", async (t) => {
  const cluster = await makeCluster({
    nodes: 1,
    settings: ["wal_level = logical", "logical_decoding_work_mem = 64kB"],
  });
  t.teardown(() => cluster.dispose());
  const n1 = cluster.node("n1");
  await n1.start();
  await cluster.lead("n1", 2, "1(n1)");
  await n1.sql(`create schema quorate_cluster; create table quorate_cluster.record (record text primary key);
    create schema quorate; create table quorate.marks (a int); create table quorate.named (a int);
    create table todo (id int primary key);
    create publication everything for all tables; create publication by_name for table quorate.named`);
  const published = `select string_agg(tablename, ' ' order by tablename) from pg_publication_tables
    where pubname = 'everything'`;
  t.equal(await n1.value(published), "named todo", "only a table that a publication names is listed");

  await t.test("an output plugin gets no change of ours", async (t) => {
    await n1.sql("select pg_create_logical_replication_slot('cdc', 'test_decoding')");
    await n1.sql(`insert into quorate_cluster.record select 'secret' || generate_series(1, 2000);
      insert into quorate.marks values (1); insert into todo values (1)`);
    await n1.sql("truncate quorate.marks; truncate quorate_cluster.record, todo");
    const changes = (options: string) =>
      n1.sql(`select data from pg_logical_slot_peek_changes('cdc', null, null${options})
        where data ~ '^table|^streaming (change|truncate)'`);
    const truncated = ["table public.todo: TRUNCATE: (no-flags)"];
    t.same(await changes(""), [["table public.todo: INSERT: id[integer]:1"], truncated]);
    t.equal((await changes(", 'stream-changes', 'on'")).length, 2, "nor in a streamed transaction");
  });

  await t.test("a subscriber without our tables copies, and goes on", async (t) => {
    await n1.sql("drop publication by_name; insert into todo values (1)");
    await n1.sql("create database subscriber");
    await n1.sql("select pg_create_logical_replication_slot('everything', 'pgoutput')");
    const subscriber = await n1.connect("", "subscriber");
    await subscriber.query("create table todo (id int primary key)");
    await subscriber.query(`create subscription everything
      connection 'host=${n1.socketDirectory} port=5432 user=postgres dbname=postgres' publication everything with (create_slot = false)`);
    const untilRows = (count: number) =>
      poll(async () => (await subscriber.query("select from todo")).rowCount === count, {
        what: `${count} rows at the subscriber`,
        timeoutMs: 30_000,
      });
    await untilRows(1);
    await n1.sql("insert into quorate_cluster.record values ('changed')");
    await n1.sql("insert into todo values (2)");
    await untilRows(2);
    t.notMatch(await n1.log(), /does not exist/);
  });

  await n1.sql("create role somebody; alter schema quorate owner to somebody");
  t.equal(await n1.value(published), "marks named todo", "a user's schema of that name is published");
});
