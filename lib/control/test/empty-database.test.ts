// needs: postgres
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { someContentOf } from "../src/shards/empty-database.ts";

const server = await startPostgres({});
t.teardown(() => server.stop());

/** Of a new database after that SQL. */
async function contentAfter(sql: string): Promise<string | undefined> {
  await server.sql(
    `drop database if exists shop; create database shop strategy file_copy;\n\\c shop\n${sql}`,
  );
  return someContentOf({ socketDirectory: server.socket, port: server.port }, "shop");
}

t.test("a database without tables need not be empty", async (t) => {
  for (const [sql, content] of [
    ["", undefined],
    ["create schema more; create extension citext schema more", undefined],
    ["create schema quorate; drop schema public; create schema public", undefined],
    ["create table theirs (id serial)", "table public.theirs"],
    ["select lo_create(7)", "large object 7"],
    ["create sequence ids", "sequence public.ids"],
    ["create view one as select 1", "view public.one"],
    ["create function one() returns int return 1", "function public.one()"],
    ["create type pair as (a int, b int)", "type public.pair"],
    ["create schema later", "schema later"],
  ] as const) {
    t.equal(await contentAfter(sql), content, sql);
  }
});

t.test("what template1 has counts only when it was changed", async (t) => {
  await server.sql(
    `create extension citext; create table units as select 'm' as t; alter extension citext add table units;
     create function one() returns int return 1; create view two as select 2 as n; create sequence ids;
     select lo_from_bytea(7, 'a')`,
    "template1",
  );
  for (const [sql, content] of [
    ["", undefined],
    ["update units set t = 'kg'", "table public.units"],
    ["create or replace function one() returns int return 2", "function public.one()"],
    ["create or replace view two as select 3 as n", "view public.two"],
    ["select nextval('ids')", "sequence public.ids"],
    ["select lo_put(7, 0, 'b')", "large object 7"],
  ] as const) {
    t.equal(await contentAfter(sql), content, sql);
  }
});
