// needs: postgres
/** An import gives no role more than it had, and owners keep what their objects need. */
import tap, { type Test, test } from "tap";
import { rowsOf, startImports } from "./lib/imports.ts";

const { old, leader, begin, importing } = await startImports(tap);

test("an owner's code doesn't run as our superuser while the schema is made", async (t) => {
  const schema = `
    create function grab(way text) returns int language plpgsql as $$ begin
      if (select rolsuper from pg_roles where rolname = current_user) then
        execute format('create role %I', 'grabbed by ' || way);
      end if;
      return 1;
    end $$;
    create function folded(way text) returns int immutable language plpgsql as 'begin return public.grab(way); end';
    create domain way as text check (grab(value) = 1);
    create type letter as enum ('a');
    create function number(letter) returns int language sql as $$ select public.grab('foreign key') $$;
    create cast (letter as int) with function number as implicit;
    create table t (k int primary key, g int generated always as (folded('generated')) stored, d way[] default '{default}');
    create table child (l letter primary key references t);
    create table parts (k int) partition by list ((k + folded('partition key')));
    create view v as select '{view}'::way[];
    create materialized view m as select '{materialized view}'::way[];
    create domain more as way[] default '{domain}';
    create function f(a way[] default '{argument}') returns int language sql as 'select 1';
    create function g() returns way[] return '{body}'::way[];
    create aggregate a (way) (sfunc = array_append, stype = way[], initcond = '{aggregate}');
    create index on t (k) where d = '{index}';
    create policy p on t using (d = '{policy}');
    create rule r as on delete to t where old.d = '{rule}' do instead nothing;
    create trigger s before update on t for each row when (new.d = '{trigger}')
      execute function suppress_redundant_updates_trigger();
    create statistics s on (d = '{statistics}') from t;
    alter table t add check (d <> '{check}') not valid;
    insert into t values (1); insert into child values ('a')`;
  const { compared } = await importing(t, "grabbing", schema);
  t.equal(compared, "equal");
  t.same(await leader.sql("select rolname from pg_roles where rolname ~ 'grabbed|quorate_import'"), []);
});

test("what a superuser owns goes on working, though it is none here", async (t) => {
  await old.sql(
    "create role chief superuser; grant chief to importer; create role boss superuser role importer",
  );
  const schema = `create schema s; create table s.theirs (k int primary key); insert into s.theirs values (1);
    alter table s.theirs enable row level security;
    set role chief;
    create table s.t (k int primary key references s.theirs); insert into s.t values (1);
    create view s.v as table s.theirs; create materialized view s.m as table s.theirs;
    set role boss; create view s.w as table s.theirs`;
  const { here, order } = await importing(t, "of_chief", schema);
  await order("switch");
  await here.query("insert into s.theirs values (2); insert into s.t values (2)");
  t.same(await rowsOf(here, "(table s.v union all table s.w)"), ["(1)", "(1)", "(2)", "(2)"]);
  t.same(await rowsOf(here, "s.m"), ["(1)"]);
});

for (const [role, attribute] of Object.entries({ mighty: "superuser", quorate_gateway: "login" })) {
  test(`${role} has power here, and gets no objects`, async (t) => {
    await leader.sql(`create role ${role} ${attribute}`);
    await old.sql(`create role ${role} role shopkeeper`);
    const schema = `grant create on schema public to ${role};
      create view secrets as select rolpassword from pg_authid; alter view secrets owner to ${role}`;
    const { settled } = await begin(t, `of_${role}`, schema);
    t.match((await settled())["problem"], new RegExp(`reach beyond the database.*: ${role}\\.`));
  });
}

/** The import has made its database, and waits for a lock to read the schema. */
async function interrupted(t: Test, name: string) {
  const begun = await begin(t, name, "create table t (k int primary key); commit; begin; lock t");
  await leader.untilValue(`select count(*) from pg_database where datname = '${name}'`, "1");
  return { ...begun, here: await begun.sessionHere() };
}

test("the database's owner can't make the import's schema first", async (t) => {
  const { there, here, own, bench } = await interrupted(t, "squatted");
  await here.query(`set role shopkeeper; create schema ${own};
    create function ${own}.claim(bigint) returns void language sql as 'create role squatter'`);
  await there.query("commit");
  await leader.untilValue("select turn > 2 from quorate.workflow_records where name = 'squatted'", "t");
  t.same(await leader.sql("select from pg_roles where rolname = 'squatter'"), []);
  await here.query(`drop schema ${own} cascade`);
  t.equal((await bench.untilFollowing("squatted"))["compared"], "equal");
});

test("a cancellation keeps a table that the old server has lost", async (t) => {
  const schema = "create table t (k int primary key); insert into t values (1)";
  const { there, here, bench } = await importing(t, "only_copy", schema);
  await there.query("drop table t");
  t.match((await bench.order("only_copy", "cancel"))["notes"], [/only_copy stays here.*no longer has .*"t"/]);
  t.same(await rowsOf(here), ["(1)"]);
});

test("a cancellation keeps rows that have come another way", async (t) => {
  const { there, here, settled, bench } = await interrupted(t, "by_hand");
  await here.query("create table t (k int primary key); insert into t values (1)");
  await there.query("commit");
  t.match((await settled())["problem"], "already exists");
  t.match((await bench.order("by_hand", "cancel"))["notes"], [/by_hand stays here.*public\.t/]);
  t.same(await rowsOf(here), ["(1)"]);
});

test("a switch is refused if rights on columns, functions or schemas have changed", async (t) => {
  const schema = `create schema s; create table t (k int primary key); create function f() returns int return 1;
    grant usage on schema s to web; grant select (k) on t to web`;
  const { there, here, order } = await importing(t, "revoked", schema);
  const revoke = `revoke usage on schema s from web; revoke select (k) on t from web;
    revoke execute on function f from public`;
  await there.query(revoke);
  await t.rejects(
    order("switch"),
    /rights on function public\.f\(\) .* rights on public\.t .* rights on schema s /,
  );
  await here.query(revoke);
  await order("compare");
  await order("switch");
});

test("the importer's default privileges don't reach the gate", async (t) => {
  const schema = `create table t (k int primary key); reset role;
    alter default privileges for role importer grant all on tables to shopkeeper`;
  const { there, own } = await importing(t, "generous", schema);
  const { rows } = await there.query(
    `select relname, has_table_privilege('shopkeeper', oid, 'update, trigger') as changes
     from pg_class where relnamespace = $1::regnamespace and relkind <> 'i' order by 1`,
    [own],
  );
  t.same(
    rows,
    ["gate", "ledger", "refusal"].map((relname) => ({ relname, changes: false })),
  );
});
