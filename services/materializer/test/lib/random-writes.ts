/** Tables of every shape that streams treat differently, and random transactions on them. */
import type { Random } from "@quorate/lab/random.ts";

export const randomTables = ["plain", "pairs", "named", "heap", "counted", "Odd ö", "keys"];

export const randomSchema = `
  create type mood as enum ('sad', 'glad');
  create domain small as int not null check (value < 1000000);
  create table plain (k int primary key, n small, big text, at timestamptz, f float8, twice int generated always as (2 * n) stored);
  alter table plain alter big set storage external, replica identity full;
  create table pairs (k int, id uuid, place int, big text, m mood[], primary key (id, k), unique (k, place) deferrable);
  alter table pairs alter big set storage external;
  create table named (name text collate "und-x-icu", k int, b bytea, primary key (name, k));
  create table heap (k int not null, j json, p point);
  alter table heap replica identity full;
  create table counted (k int not null, id int not null, no bigint generated always as identity, n int, unique (k, id));
  alter table counted replica identity using index counted_k_id_key;
  create table "Odd ö" ("a ""b" text, k int primary key, seat int, unique (seat, k));
  create table keys (k int, id int, primary key (id, k));`;

/** All but keys below 0 and above `keys` are in use. */
export const randomRows = (keys: number, where: string): string => `
  create temp table ks as select k from generate_series(0, ${keys - 1}) k where ${where};
  insert into plain select k, k, case when k % 50 = 0 then repeat(md5(k::text), 100) end, now(), 1.0 / (k + 3) from ks;
  insert into pairs select k, md5(k || ' ' || p)::uuid, p, case when k % 40 = 0 then repeat('ü', 3000) end, '{sad}' from ks, generate_series(1, 3) p;
  insert into named select 'Ä' || md5(k::text), k, '\\x00ff' from ks;
  insert into heap select k, '{"a": 1}', null from ks, generate_series(1, 2) where k % 4 = 0;
  insert into counted (k, id) select k, 1 from ks;
  insert into "Odd ö" select E'\\t\\\\N\\n', k, k from ks;
  insert into keys select k, k % 7 from ks;
  analyze`;

/** Statements that touch only rows with these values of k. `other` is on the same server. */
export function randomStatement(random: Random, k: number, other: number): string {
  const n = random.below(1000);
  return random.pick([
    `update plain set n = ${n}, at = clock_timestamp(), f = f / 3 where k = ${k}`,
    `update plain set big = repeat('${n}', 2000) where k = ${k}`,
    `update plain set k = ${other} where k = ${k} and not exists (select from plain where k = ${other})`,
    `delete from plain where k = ${k}`,
    `insert into plain values (${k}, ${n}) on conflict do nothing`,
    `update pairs set place = 4 - place where k = ${k}`,
    `update pairs set m = array['glad', null]::mood[] where k = ${k} and place = 2`,
    `update pairs set big = repeat('${n}', 2000) where k = ${k} and place = 1`,
    `update pairs set id = gen_random_uuid() where k = ${k} and big is null`,
    `update named set name = '${random.pick(["ä", "Z", "", "ß"])}' || md5(name) where k = ${k}`,
    `update named set b = b || '\\x5c' where k = ${k}`,
    `insert into heap select ${k}, '${n % 2}', point(${n % 2}, 0) from generate_series(1, 2)`,
    `insert into heap values (${k})`,
    `delete from heap where ctid = (select min(ctid) from heap where k = ${k})`,
    `update heap set k = ${other} where k = ${k}`,
    `update counted set no = default where k = ${k}`,
    `update counted set n = ${n}, id = id + ${n % 2} where k = ${k}`,
    `update "Odd ö" set "a ""b" = ${n % 2 === 0 ? "null" : "'{\"}'"}, seat = ${n} where k = ${k}`,
    `update keys set id = id where k = ${k}`,
    `update keys set id = ${n} where k = ${k}`,
    `savepoint s; delete from keys where k = ${k}; rollback to s`,
  ]);
}
