// needs: postgres
/** What a major upgrade does to a shard's map, on one version: it is saved, dropped and loaded while a gateway runs. */
import { dropMapSql, loadMapSql, mapObstaclesSql, saveMapSql } from "@quorate/sharding/sql/shard-map-copy.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

const triggersSql = `select string_agg(tgrelid::regclass || ' ' || tgfoid::regproc, ', ' order by tgrelid::regclass::text, tgfoid::regproc::text)
  from pg_trigger where tgisinternal`;
const mapSql = "select (quorate.map() - 'version')::text";

test("a map is carried by names", async (t) => {
  const shards = await startShards(t);
  const client = await shards.client();
  const plain = await Promise.all(
    shards.servers.map((server) => server.connect(`${asPlainOption} -c search_path=pg_catalog`, "app")),
  );
  t.teardown(() => Promise.all([client, ...plain].map((each) => each.end())));
  for (const sql of [
    "create table people (key int not null, id int primary key, email text unique); select quorate.shard_table('people', 'key')",
    "create table visits (key int not null, person int references people); select quorate.shard_table('visits', 'key')",
    "create table pets (id int primary key, person int not null references people)",
    "create table polls (key int, person int constraint k references people); select quorate.shard_table_nullable('polls', 'key')",
    "select quorate.far_foreign_key('polls', 'k')",
    "create schema away; select quorate.place_schema('away', 's2'); create table away.notes (n int)",
    "create function twice(n int) returns int language sql return 2 * n; select quorate.shard_function('twice(int)', 'n')",
    "insert into people select n, n, n from generate_series(1, 9) n",
  ]) {
    await client.query(sql);
  }
  const [home] = plain;
  const obstacles = async (...names: string[]) => (await home?.query(mapObstaclesSql(names)))?.rows;
  t.same(await obstacles("s1", "s2"), []);
  t.match(await obstacles("s1"), [{ text: /names the shard s2/ }]);
  await home?.query("begin; create view public.needy as select quorate.is_here(1)");
  t.match(await obstacles("s1", "s2"), [{ text: /view public.needy needs the extension/ }]);
  await home?.query("rollback");

  const before = [await shards.onEach(mapSql), await shards.onEach(triggersSql)];
  const [s1 = "", s2 = ""] = (await shards.onEach("select quorate.own_identifier()")).map(String);
  for (const session of plain) {
    await session.query("grant execute on function quorate.definitions to app");
    const [{ text }] = (await session.query(saveMapSql)).rows;
    await session.query(dropMapSql);
    await t.rejects(session.query(loadMapSql(text, { s1: "1", s2: "2" })), { message: /not the new shard/ });
    await session.query(loadMapSql(text, { s1, s2 }));
  }
  t.same([await shards.onEach(mapSql), await shards.onEach(triggersSql)], before);
  t.same(await shards.onEach("select has_function_privilege('app', 'quorate.definitions()', 'execute')"), [
    true,
    true,
  ]);
  for (const key of [1, 2, 3, 4]) {
    await t.rejects(client.query(`insert into people values (${key}, 99, '9')`), { code: "23505" });
  }
  await client.query("insert into polls select key, 1 from people; update polls set key = null");
  t.equal((await client.query("select from polls where key is null")).rowCount, 9);
  await client.query("alter table people add note text");

  await t.test("a home that doesn't serve gives out no ids", async (t) => {
    await client.query("create sequence numbers");
    const admin = await shards.servers[0]?.connect("", "app");
    t.teardown(() => admin?.end());
    const take = async () => admin?.query("select low::int from quorate.take_block('public.numbers', 1)");
    const gate = (refusal: string) =>
      home?.query(`create schema if not exists quorate_import_0123456789ab;
        create or replace view quorate_import_0123456789ab.refusal as select ${refusal}::text as message`);
    await gate("'closed'");
    await t.rejects(take(), { code: "QR020" });
    await gate("null");
    t.same((await take())?.rows, [{ low: 1 }], "none was drawn");
  });

  await t.test("a plain session can choose the ids of new types", async (t) => {
    await home?.query(`begin; create function public.chosen(oid) returns oid language sql return ($1::bigint + 1500000000)::oid;
      select set_config('quorate_sharding.type_ids', 'public.chosen(oid)'::regprocedure::oid::text, true)`);
    await home?.query(
      "create type public.mood as enum ('sad'); create table public.moods (m public.mood[] default '{sad}')",
    );
    await home?.query("insert into public.moods default values");
    const idsSql = "select count(*)::int from pg_type where oid > 1500000000";
    t.same((await home?.query(idsSql))?.rows, [{ count: 4 }], "both types, and their arrays");
    await home?.query("rollback");
  });
});
