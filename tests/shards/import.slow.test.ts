// needs: postgres
/** From a single server onto shards: import to home, `database shard`, and `move`. */
import { once } from "node:events";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";
import { commandsOf } from "../lib/pages.ts";

test("an imported database is spread over two shards", async (t) => {
  const [old, cluster] = await Promise.all([
    startPostgres(),
    ShardedCluster.start(t, { shards: 2, nodes: 2 }),
  ]);
  t.teardown(() => old.stop());
  await old.sql("create role shop login password 'secret'; create database shop owner shop");
  await old.sql(
    `create extension citext; set role shop; create type mood as enum ('sad', 'glad');
     create table customers (id serial primary key, name citext not null, mood mood default 'glad');
     create table orders (customer_id int references customers, id int generated always as identity, primary key (customer_id, id));
     create table settings (name text primary key); create view buyers as select name from customers where mood = 'glad';
     insert into customers (name) select 'customer ' || n from generate_series(1, 1000) n;
     insert into orders (customer_id) select id from customers, generate_series(1, 3); insert into settings values ('one')`,
    "shop",
  );
  const source = `postgresql://postgres@127.0.0.1:${old.port}/shop`;
  const url = Object.assign(new URL(cluster.url), {
    username: "shop",
    password: "secret",
    pathname: "shop",
  }).href;
  const rowsOf = (sql: string) => withClient(url, async (client) => (await client.query(sql)).rows);
  await cluster.sql("create table kept (k int primary key); select quorate.shard_table('kept', 'k')");
  await cluster.sql("insert into kept select generate_series(1, 100)");

  t.match(await cluster.try("import", source, "--database", "app"), {
    code: 1,
    stdout: /app exists here, and is sharded/,
  });
  t.match(await cluster.run("import", source), /quorate database shard shop[\s\S]*no differences/);
  await rowsOf("insert into settings values ('through the gateway, to the old server')");
  t.equal(await old.sql("select count(*) from settings", "shop"), "2");
  await cluster.run("workflow", "switch");
  t.match(await cluster.try("database", "shard", "shop"), { code: 1, stderr: /workflow complete/ });
  t.match(await cluster.try("database", "shard", "postgres"), {
    code: 1,
    stderr: /no database postgres that/,
  });
  await cluster.run("workflow", "complete");

  const alter = ["alter", "settings", "ALTER name TYPE varchar(200)", "--one-way", "--dry-run"];
  t.match(await cluster.try(...alter, "--database", "shop"), { code: 0 }, "alter needs no shards");
  t.match(await cluster.try("move", "customers=id", "--database", "shop"), {
    code: 1,
    stderr: /"quorate database shard shop"/,
  });

  const onS2 = (database: string, sql: string) =>
    cluster.run("psql", "--superuser", "--shard", "s2", "--", "-d", database, "-Atc", sql);
  await onS2("postgres", "create database shop");
  await onS2("shop", "create extension quorate; create sequence theirs");
  t.match(await cluster.try("database", "shard", "shop"), {
    code: 1,
    stderr: /with the sequence public\.theirs/,
  });
  await onS2("shop", "drop sequence theirs");
  await withClient(url, async (before) => {
    const ended = once(before, "error");
    await cluster.run("database", "shard", "shop");
    t.same(await rowsOf("select count(*)::int from buyers"), [{ count: 1000 }]);
    t.match(await ended, [{ code: "57P01" }], "a session from before");
  });

  // The first of them has been run already, which does no harm.
  for (const line of commandsOf("docs/import.md", "Onto shards")) {
    await cluster.run(...line.split(" ").slice(1));
  }
  await cluster.run("workflow", "switch");
  const copied = "select count(*) from pg_replication_slots where synced and not temporary";
  const follower = ["--superuser", "--shard", "s2", "--role", "follower"];
  t.ok(
    Number(await cluster.run("psql", ...follower, "--", "-Atc", copied)) > 0,
    "s2's follower has the way back",
  );
  await cluster.run("workflow", "complete");
  await rowsOf("alter type mood add value 'calm'");
  await rowsOf("create table later (k int primary key, mood mood)");
  const added = await rowsOf(
    "insert into customers (name) select 'new' from generate_series(1, 20) returning id",
  );
  t.ok(added.every(({ id }) => id > 1000));
  await rowsOf("insert into orders (customer_id) select id from customers where id > 1000");
  const sql =
    "select count(*)::int as orders, (select count(*)::int from settings) as settings from orders join customers c on c.id = customer_id";
  t.same(await rowsOf(sql), [{ orders: 3020, settings: 2 }]);
  t.ok(Number(await onS2("shop", "select count(*) from orders")) > 1000, "s2 has its share");
  const kept = await withClient(cluster.url, (client) => client.query("select from kept"));
  t.equal(kept.rowCount, 100, "other databases are as they were");
});
