// needs: postgres
/** A provider has schemas, tables and extensions that its administrator can neither read nor drop. */
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import tap, { test } from "tap";
import { checkImport } from "../src/import/check.ts";
import { longTest, rowsOf, startImports } from "./lib/imports.ts";
import { sessionOf, specFor } from "./lib/shop.ts";
import { ownServer } from "./lib/workbench.ts";

const { old, leader, importing } = await startImports(tap, { max_slot_wal_keep_size: "-1" });
await old.sql("create role provider");

const schema = `create table t (k serial primary key, who int); create table "Log (1)" (n serial) partition by list (n);
  create table part partition of "Log (1)" default; create view recent as table "Log (1)";
  reset role; create schema auth authorization provider; create schema vault authorization provider;
  create extension seg schema vault; create extension cube; grant usage on schema auth to public;
  set role provider; create table auth.users (id serial primary key); insert into auth.users values (1);
  create function auth.uid() returns int return 1; create table vault.secrets (s vault.seg);
  reset role; alter table t add constraint "By" foreign key (who) references auth.users, alter who set default auth.uid();
  comment on constraint "By" on t is 'gone'; insert into t default values`;
const leftOut = { schemas: ["vault"], tables: ["auth.*", "Log (1)", "recent"], extensions: ["cu*"] };

test("the check says what to leave out, and what needs it", async (t) => {
  await old.sql("create database checked owner shopkeeper");
  await old.sql(`set role shopkeeper; ${schema}`, "checked");
  const found = async (
    changes?: Partial<ImportSpec["leftOut"]>,
    level = "blocks",
  ): Promise<Record<string, string>> => {
    const wish = { ...specFor(old, "checked"), ...(changes && { leftOut: { ...leftOut, ...changes } }) };
    const { report } = await checkImport(
      wish,
      (name) => ownServer(leader, name),
      new AbortController().signal,
    );
    const wanted = report.findings.filter((each) => each.level === level);
    return Object.fromEntries(wanted.map(({ topic, text, mend }) => [topic, [text, ...mend].join("\n")]));
  };
  t.match(await found(), { owners: /provider.*--exclude-schema/s, schemas: /vault/, identity: /part/ });
  t.same(await found({}), {});
  const warnings = await found({}, "warns");
  t.match(warnings, { dangling_keys: /"By" of public\.t\./, wal_unbounded: /provider's parameters/ });
  t.match(warnings, { left_out: /auth\.users.*extension cube.*schema vault/, partitions: undefined });
  t.match(await found({ tables: ["auth.*", "pa*"] }, "warns"), { partitions: /public.part of public."Log/ });
  t.notMatch(Object.values(warnings).join(), /ALTER SYSTEM/);
  t.match(await found({ schemas: ["auth", "vault", "valut"], tables: ["Log (1)"] }), {
    unmatched: /: --exclude-schema valut\./,
    dependants:
      /column who of table public.t needs function auth.uid.*view public.recent needs table public."Log \(1\)"/,
  });
  await old.sql("revoke execute on function pg_export_snapshot from public", "checked");
  t.match(await found({}), { functions: /GRANT EXECUTE ON FUNCTION pg_export_snapshot\(\) TO "importer"/ });
  t.match(await found({}), { catalog_rights: /pg_export_snapshot/ });
  await leader.sql("create database checked");
  const here = await sessionOf(await ownServer(leader, "checked").address());
  await here.query("revoke execute on function pg_export_snapshot from public").finally(() => here.end());
  t.notOk((await found({}))["catalog_rights"], "the right is revoked here, too");
  const label = (table: string) =>
    old.sql(
      `insert into pg_seclabel values ('${table}'::regclass, 'pg_class'::regclass, 1, 'anon', 'MASKED')`,
      "checked",
    );
  await label("auth.users");
  t.notOk((await found({}))["security_labels"], "its table is left out");
  await label("t");
  t.match(await found({}), { security_labels: /anon/ });
});

test("a pattern doesn't take a sequence from a table that is imported", async (t) => {
  const tables = `create table t (k int generated always as identity primary key);
    create table t_2019 (n serial); insert into t default values; insert into t default values`;
  const wish = { leftOut: { schemas: [], tables: ["t_*"], extensions: [] } };
  const { here, order } = await importing(t, "patterns", tables, { wish });
  await order("switch");
  t.same((await here.query("insert into t default values returning k")).rows, [{ k: 3 }]);
});

longTest("what is left out doesn't arrive, may change, and goes on working there", async (t) => {
  const { there, here, compared, order } = await importing(t, "hosted", schema, { wish: { leftOut } });
  t.equal(compared, "equal");
  await there.query("create table auth.sessions (n int); alter table vault.secrets add more int");
  await order("switch");
  const names = `(select relname from pg_class where relnamespace::regnamespace::text in ('public', 'auth')
    union all select extname from pg_extension where extname !~ 'quorate|plpgsql'
    union all select nspname from pg_namespace where nspname = 'vault')`;
  t.same(await rowsOf(here, names), ["(t)", "(t_k_seq)", "(t_pkey)"]);
  await here.query("insert into t default values");
  await there.query("insert into auth.users values (2)");
  await order("reverse");
  t.same(await rowsOf(there), ["(1,1)", "(2,1)"]);
});
