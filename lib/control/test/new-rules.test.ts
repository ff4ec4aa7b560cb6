// needs: postgres
/** The dry run of an upgrade names the stored objects that new rules affect, with the SQL of each earlier release. */
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import { test } from "tap";
import { type Ask, affectedObjects, describeAffected } from "../src/upgrades/new-rules.ts";

const code = (name: string, returns: string, body: string): string =>
  `create function ${name} returns ${returns} language plpgsql as $$ begin ${body}; end $$`;

const schema = `set quorate.everywhere = on;
  create table projects (tenant int, id int, title text, about oid, primary key (tenant, id));
  create unlogged table cache (k int); create table audit (what text); create table plain (n int);
  select quorate.shard_table('projects', 'tenant'), quorate.shard_table('cache', 'k');
  ${code("guard()", "trigger", "return null")}; ${code("audited()", "trigger", "insert into audit values (found); return new")};
  create trigger guard before update on projects for each statement execute function guard();
  create trigger guard before update on plain for each statement execute function guard();
  create trigger sift before insert on audit for each row execute function guard();
  create trigger audited after insert on projects for each row execute function audited();
  ${code("helper(p int)", "text stable", "return (select title from projects where id = p)")};
  ${code("caller(t int)", "text", "return helper(t)")};
  ${code("by_id(p int)", "text", "return (select title from projects x where x.id = p)")};
  ${code("by_key(t int)", "text", "return (select title from projects where tenant = $1 and id = t)")};
  ${code("unrelated()", "int", "return (select count(*) from plain)")};
  select quorate.shard_function('caller(int)', 't'), quorate.shard_function('by_id(int)', 'p'), quorate.shard_function('by_key(int)', 't')`;

test("objects that new rules affect", async (t) => {
  const { servers, updateEach } = await startRawShards(t, 1, ["wal_level = logical"], { sqlVersion: "1.0" });
  const ask: Ask = async (sql, database) => {
    const session = await (servers[0] as (typeof servers)[0]).connect("-c search_path=public", database);
    return [await session.query(sql).finally(() => session.end())].flat().at(-1)?.rows ?? [];
  };
  const objects = async (): Promise<string[]> => (await affectedObjects(ask)).map(({ object }) => object);
  await ask(schema, "app");
  await ask("select pg_create_logical_replication_slot('cdc', 'pgoutput')", "app");
  const ofLast = [
    'database "app"',
    'replication slot "cdc"',
    "unlogged table cache",
    "function by_id(integer)",
    'trigger "audited" on projects',
    "function audited()",
  ];
  t.same(await objects(), [
    'trigger "guard" on projects',
    "function by_id(integer)",
    "function by_key(integer)",
    "function helper(integer)",
    "function audited()",
    "function helper(integer)",
    "column projects.about",
    ...ofLast,
  ]);
  t.match(describeAffected(await affectedObjects(ask)).slice(0, 3), [
    'New rules affect objects in the database "app":',
    /^ {2}These statement triggers/,
    '    trigger "guard" on projects',
  ]);

  await updateEach("alter extension quorate_sharding update to '1.1'");
  await ask(
    `set quorate.everywhere = on; create table parents (k int, id int primary key, tx bigint default txid_current()); create table kids (k int, parent int);
    select quorate.shard_table('parents', 'k'), quorate.shard_table('kids', 'k'); alter table kids add foreign key (parent) references parents on delete cascade;
    create trigger emptied after delete on kids referencing old table as gone for each statement execute function guard();
    create trigger changed after update on kids for each statement execute function guard();
    create trigger emptied after delete on parents for each statement execute function guard()`,
    "app",
  );
  t.same(await objects(), [
    ...ofLast,
    'foreign key "kids_parent_fkey" of kids',
    'trigger "emptied" on kids',
    "column parents.tx",
  ]);
  await updateEach("alter extension quorate_sharding update to '1.2'");
  t.same(await objects(), ["column parents.tx"]);
  await updateEach("alter extension quorate_sharding update");
  t.same(await objects(), []);
});
