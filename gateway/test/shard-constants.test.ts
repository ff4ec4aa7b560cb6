// needs: postgres
/** statement_timestamp() and the subqueries of VALUES have one value in a write over several shards. */
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

test("constants that are computed first", async (t) => {
  const { same, errorsOf } = await startTwins(t);
  await same(t, [
    `create type mood as enum ('calm', 'busy');
     create table notes (k int not null, n int, body text, mood mood, at timestamptz);
     create table plans (id int primary key, at timestamptz);
     create table counts (n int); insert into counts values (1), (2);
     create function seen() returns bigint language sql as 'select count(*) from notes'`,
  ]);
  t.equal(await errorsOf("select quorate.shard_table('notes', 'k'), quorate.reference_table('plans')"), "");
  const rows = "select k, n, body, mood from notes order by k, n, body";

  await t.test("statement_timestamp()", async (t) => {
    const times =
      "select count(at), count(distinct at), bool_and(at between now() and clock_timestamp()) from notes";
    await same(t, [
      "begin",
      "insert into notes (k, at) values (1, statement_timestamp()), (2, pg_catalog.statement_timestamp()), (4, null)",
      times,
      "update notes set at = STATEMENT_TIMESTAMP ( ), body = 'statement_timestamp()' /* statement_timestamp() */",
      times,
      bound(`update notes set n = $1, at = "statement_timestamp"() where at < statement_timestamp()`, "3"),
      times,
      rows,
      "with w as (update notes set at = statement_timestamp() returning at, statement_timestamp()) select bool_and(at = statement_timestamp) from w",
      "insert into plans values (1, statement_timestamp()), (2, statement_timestamp())",
      "select count(distinct at) from plans",
      "delete from notes where at < statement_timestamp()",
      "commit",
    ]);
  });

  await t.test("statement_timestamp() in defaults and triggers", async (t) => {
    await same(t, [
      `create table stamps (k int not null, at timestamptz default statement_timestamp(), began timestamptz default now());
       create table seen (at timestamptz);
       create function stamp() returns trigger language plpgsql as 'begin new.at = statement_timestamp(); return new; end';
       create function note() returns trigger language plpgsql as
         'begin insert into seen select statement_timestamp() from counts where n = 1; return null; end'`,
    ]);
    t.equal(await errorsOf("select quorate.shard_table('stamps', 'k')"), "");
    const times = "select count(distinct at), bool_and(at = began) from stamps";
    const all =
      "select count(*), count(distinct at) from (select at from stamps union all table seen) each_time";
    const copy = [wire.query("copy stamps (k) from stdin"), wire.copyData("4\n2\n1\n"), wire.copyDone()];
    await same(t, [
      ...["insert into stamps values (2), (4), (1)", times, "delete from stamps"],
      ...["insert into stamps values (2, default), (4, statement_timestamp())", times, "delete from stamps"],
      ...[copy, times],
      "begin; alter table stamps add check (at = statement_timestamp()) not valid",
      ...["insert into stamps values (2), (1)", "rollback"],
      `create trigger stamp before update on stamps for each row execute function stamp();
       create trigger note after update on stamps for each row execute function note()`,
      ...["update stamps set began = now()", times, all, "delete from seen"],
      ...[
        "begin",
        "update stamps set began = now()",
        times,
        all,
        "update stamps set began = now()",
        all,
        "commit",
      ],
    ]);
  });

  await t.test("subqueries in VALUES", async (t) => {
    const count = "(select count(*) from notes)";
    await same(
      t,
      [
        `insert into notes (k, n) values (4, (select max(n) from counts)), (2, ${count}::int), (1, ${count}) returning k, n`,
        `insert into notes (k, body, mood) values ((select min(n) from counts), (select 'it''s, (' || n from counts where n = 1), (select 'busy'::mood)),
           (2, (select null::text from counts limit 1), 'calm')`,
        bound(
          "insert into notes (k, n) values ($1, (select n from counts where n = $2)), (4, $3)",
          "2",
          "1",
          "9",
        ),
        "insert into notes (k, n) values (1, (select n from counts)), (2, 0)",
        rows,
      ],
      1,
    );
    const withCode =
      "insert into notes (k, n) values (1, (select seen() from counts limit 1)), (2, (select seen()))";
    const ofSession =
      "insert into notes (k, body) values (1, (select current_setting('work_mem') from counts limit 1)), (2, '')";
    t.match(await errorsOf(ofSession), /C0A000/, "a trigger of an earlier row could change the setting");
    await same(t, [
      `create view memory as select current_setting('work_mem') as amount;
       create collation any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
       alter table plans add name text collate any_case; insert into plans (id, name) values (9, 'GOLD')`,
      `insert into notes (k, n, body) values (2, (select max(n) from counts), (select name from plans where id = 9) = 'gold'),
         (4, 0, null) returning body`,
    ]);
    const ofView =
      "insert into notes (k, n, body) values (1, (select 1 from counts limit 1), ''), (2, 0, (select amount from memory))";
    t.match(await errorsOf(ofView), /C0A000/, "also if a view reads it");
    t.match(await errorsOf(withCode), /C0A000/, "a function would see the earlier rows");
  });
});
