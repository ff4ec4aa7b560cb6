// needs: postgres
/** An imported database behaves as it did, and what it computes is computed under its own settings. */
import type pg from "pg";
import tap, { type Test, test } from "tap";
import { checkImport } from "../src/import/check.ts";
import { rowsOf, startImports } from "./lib/imports.ts";
import { specFor } from "./lib/shop.ts";
import { ownServer } from "./lib/workbench.ts";

const settings = {
  timezone: "Asia/Kolkata",
  datestyle: "SQL, DMY",
  intervalstyle: "sql_standard",
  bytea_output: "escape",
  extra_float_digits: "-3",
  default_transaction_isolation: "serializable",
  default_text_search_config: "pg_catalog.german",
  search_path: "Sales, public",
  "shop.currency": "EUR",
  "shop.only_client": "c1",
  statement_timeout: "777s",
  max_files_per_process: "999",
};
const { old, leader, importing } = await startImports(
  tap,
  Object.fromEntries(Object.entries(settings).map(([name, value]) => [name, `'${value}'`])),
);

const variants = {
  zoned: "",
  latin: "template template0 encoding 'LATIN9' locale 'C' locale_provider icu icu_locale 'sv-SE'",
};

async function behavesAsItDid(t: Test, name: keyof typeof variants): Promise<void> {
  const schema = `
    create function day_of(timestamptz) returns date immutable language plpgsql as 'begin return $1::date; end';
    create function shown(anyelement) returns text immutable language plpgsql as 'begin return $1::text; end';
    create function currency() returns text language sql as $$ select current_setting('shop.currency') $$;
    create table t (k int primary key, at timestamptz, i interval default '-1 day +2 hours', b bytea default '\\x00', f float8 default pi(),
      texts text generated always as (shown(at) || shown(i) || shown(b) || shown(f)) stored);
    create index on t (day_of(at));
    insert into t select n, '2026-03-01'::timestamptz + n * interval '1 hour' from generate_series(0, 47) n;
    create materialized view days as select at::date, count(*) from t group by 1;
    create table keyless (f float8); alter table keyless replica identity full;
    insert into keyless values (1.00000000000001), (1.00000000000002);
    create unlogged table scratch as select 1 as n;
    create table words (w text primary key, big text generated always as (upper(w)) stored, seen int default 0);
    create function count_up() returns trigger language plpgsql as 'begin new.seen = new.seen + 1; return new; end';
    create function spell() returns trigger language plpgsql as
      $$ begin insert into public.words values ('ö€ ' || new.at || new.k); return null; end $$;
    create trigger count_up before insert on words for each row execute function count_up();
    create trigger spell after insert on t for each row execute function spell();
    insert into words values ('ärlig'), ('Zebra'), ('apa')`;
  const { there, compared, order, sessionHere } = await importing(t, name, schema, {
    creation: variants[name],
  });
  const here = await sessionHere();
  await here.query("set client_encoding = 'UTF8'; set search_path = public; set enable_seqscan = off");
  const seen = async (side: pg.Client): Promise<string[][]> => [
    await rowsOf(side, "(select '03/04/2027'::date - '2027-01-01'::date, currency(), to_tsvector('Kinder'))"),
    await rowsOf(side, "(select count(*), sum(k) from t where day_of(at) = '2026-03-01')"),
    await rowsOf(side, "t"),
    await rowsOf(side, "days"),
    await rowsOf(side, "(select array_agg(words order by w), sum(octet_length(w)) from words)"),
    await rowsOf(side, "(select f > 1.000000000000015 from keyless)"),
  ];
  const add = (k: number): string => `insert into t values (${k}, '2026-03-01 00:30')`;
  t.equal(compared, "equal");
  await there.query(`${add(100)}; delete from keyless where f > 1.000000000000015`);
  await order("switch");
  t.same(await seen(here), await seen(there));
  t.same((await seen(here)).slice(0, 2), [["(92,EUR,'kind':1)"], ["(25,376)"]]);
  t.match(await rowsOf(here, "current_setting('transaction_isolation')"), ["serializable"]);
  t.match(
    await leader.sql("select s.setconfig::text from pg_db_role_setting s"),
    /search_path=sales, public/,
  );

  await here.query(`${add(200)}; insert into scratch values (2)`);
  await order("reverse");
  await there.query("set enable_seqscan = off");
  t.same(await seen(there), await seen(here), "on the way back");
  t.same(await rowsOf(there, "scratch"), ["(1)", "(2)"], "an unlogged table comes along, both ways");
}

for (const name of Object.keys(variants) as (keyof typeof variants)[]) {
  test(`${name}: settings and locale arrive, all is computed under them, and triggers fire once`, (t) =>
    behavesAsItDid(t, name));
}

test("a generated column that comes out differently is a difference", async (t) => {
  const vat = (rate: number): string =>
    `create or replace function vat(numeric) returns numeric immutable return $1 * ${rate}`;
  const schema = `${vat(1.16)}; create table t (k int primary key, gross numeric generated always as (vat(k)) stored);
    insert into t values (100); ${vat(1.19)}`;
  const { there, compared, order } = await importing(t, "taxed", schema);
  t.equal(compared, "different");
  await there.query("update t set k = k");
  t.match(await order("compare"), { compared: "equal" });
});

test("the check says which settings it can't read", async (t) => {
  await old.sql("create database hiding owner shopkeeper");
  const hidden = async (sql: string): Promise<string | undefined> => {
    await old.sql(sql);
    const own = (name: string) => ownServer(leader, name);
    const { report } = await checkImport(specFor(old, "hiding"), own, new AbortController().signal);
    const finding = report.findings.find(({ topic }) => topic === "settings_hidden");
    return finding && `${finding.level} ${finding.text} ${finding.mend[0]}`;
  };
  t.match(
    await hidden("alter role importer in database hiding set timezone = 'UTC'"),
    /^blocks .*: timezone\. ALTER ROLE "importer" IN DATABASE "hiding" RESET TimeZone;$/,
  );
  t.match(
    await hidden("alter role web in database hiding set timezone = 'UTC'"),
    /^warns /,
    "nobody uses the server's",
  );
  t.equal(await hidden("alter database hiding set timezone = 'Asia/Kolkata'"), undefined);
});

test("the check names the server's settings that stay behind", async (t) => {
  await old.sql("create database leaving owner shopkeeper");
  const check = async () => {
    const own = (name: string) => ownServer(leader, name);
    const { report, facts } = await checkImport(specFor(old, "leaving"), own, new AbortController().signal);
    const mendOf = (wanted: string) => report.findings.find(({ topic }) => topic === wanted)?.mend ?? [];
    const carried = facts?.ours.settings.carried.map(({ name }) => name) ?? [];
    return { left: mendOf("server_settings").join("\n"), grants: mendOf("custom_settings"), carried };
  };
  const before = await check();
  t.match(before.left, `ALTER DATABASE "leaving" SET "statement_timeout" = '777s'; -- here`);
  t.match(before.left, "max_files_per_process = '999'");
  t.notMatch(before.left, /datestyle|listen_addresses|lock_timeout/);
  t.notOk(before.carried.includes("shop.only_client"), "nothing names it");

  await old.sql("alter role importer in database leaving set statement_timeout = '1h'");
  t.match((await check()).left, "statement_timeout: the server's value is hidden");
  await old.sql("create domain mine as text check (value = current_setting('shop.currency'))", "leaving");
  t.ok((await check()).carried.includes("shop.currency"), "a constraint names it");

  await old.sql(before.grants.filter((line) => line.startsWith("GRANT")).join(""), "leaving");
  const after = await check();
  t.same([after.grants, after.carried.includes("shop.only_client")], [[], true]);
  t.match(after.left, `"statement_timeout" = '777s'`);
});

test("a role that exists here gets its settings in the imported database only", async (t) => {
  await leader.sql("create role known; alter role known set work_mem = '5MB'");
  await old.sql(
    "create role known; alter role known set work_mem = '5MB'; alter role known set timezone = 'Asia/Tokyo'; alter role known set datestyle = 'German'",
  );
  const schema =
    "create table t (k int primary key); reset role; alter role known in database knowing set timezone = 'Asia/Kolkata'";
  const { here } = await importing(t, "knowing", schema);
  const settings = `(select setdatabase <> 0 as here, unnest(setconfig) from pg_db_role_setting where setrole = 'known'::regrole)`;
  t.same(await rowsOf(here, settings), [
    "(f,work_mem=5MB)",
    "(t,DateStyle=German)",
    "(t,TimeZone=Asia/Kolkata)",
  ]);
});
