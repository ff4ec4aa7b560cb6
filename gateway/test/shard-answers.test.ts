// needs: postgres
/**
 * Answers that depend on what another shard has: the order of rows for triggers, rows that are apart from their parents
 * for a while, and a unique value that changes its shard. One plain server is the oracle.
 */
import { poll } from "@quorate/common";
import { type Test, test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

const trigger = (name: string, body: string): string =>
  `create function ${name}() returns trigger language plpgsql as $$ begin ${body}; end $$`;

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("answers that depend on other shards", async (t) => {
  const { same, errorsOf, servers, client, onEach } = await startTwins(t, { asSuperuser: true });
  /** `keyed`: the tables that are sharded by "k". Only the sharded database has the function for that. */
  const define = async (t: Test, sql: string, ...keyed: string[]): Promise<void> => {
    await same(t, [sql]);
    t.equal(await errorsOf(`select ${keyed.map((table) => `quorate.shard_table('${table}', 'k')`)}`), "");
  };

  await t.test("triggers of a write on several shards take effect in the order of the rows", async (t) => {
    await define(
      t,
      `create table readings (k int, id int, x int, primary key (k, id)); create table staged (k int, x int);
        create table parts (k int, id int, x int, primary key (k, id)) partition by list (id);
        create table part (x int, id int not null, k int not null); alter table parts attach partition part default`,
      "readings",
      "staged",
      "parts",
    );
    const body = `insert into trail (what) values (concat_ws(' ', tg_when, tg_op, coalesce(new.x, old.x)));
      insert into latest values (1, new.x) on conflict (id) do update set x = excluded.x; return coalesce(new, old)`;
    const triggers = ["readings", "parts"].flatMap((table) =>
      ["before", "after"].map(
        (when) => `create trigger ${when}_row ${when} insert or update or delete on ${table}
          for each row when (pg_trigger_depth() = 0) execute function note()`,
      ),
    );
    await same(t, [
      `create table latest (id int primary key, x int); create table trail (id serial, what text);
        ${trigger("note", body)}; ${triggers.join(";")}`,
      "insert into staged values (4, 20), (1, 21), (2, 22), (1, 23)",
      // On one server the order of MERGE depends on its plan. A nested loop has that of the source.
      "set enable_hashjoin = off; set enable_mergejoin = off",
    ]);
    t.equal(await errorsOf("reset enable_hashjoin; set enable_nestloop = off"), "");
    const rows = (n: number): string =>
      `values ${[2, 1, 4, 4, 2, 1, 2].map((k, id) => `(${k}, ${id}, ${n + id})`)}`;
    const merge = (table: string, source: string): string =>
      `merge into ${table} r using ${source} on r.k = s.k and r.id = s.id`;
    const upsert =
      "when matched then update set x = s.x when not matched then insert values (s.k, s.id, s.x)";
    const shown = "select (select x from latest), array_agg(what order by id) from trail; delete from trail";
    for (const step of [
      ...["readings", "parts"].flatMap((table) => [
        `with i as (insert into ${table} ${rows(10)} returning x) select count(*) from i`,
        `with i as (insert into ${table} ${rows(30)}, (1, 7, 37)
          on conflict (k, id) do update set x = excluded.x returning x) select count(*) from i`,
        `${merge(table, `(${rows(40)}, (4, 8, 48), (1, 9, 49)) s (k, id, x)`)} ${upsert}`,
        `${merge(table, `(${rows(50)}) s (k, id, x)`)} when matched and s.id > 3 then delete
          when matched then update set x = s.x + length(to_json(s)::text)`,
      ]),
      "with d as (delete from staged where x = 0) insert into readings select k, x, x from staged order by x desc",
      `with m as (${merge("readings", "(select k, x + 1, x from staged order by x desc) s (k, id, x)")} ${upsert}
        returning 1) select count(*) from m`,
      bound(
        `${merge("readings", "unnest($1::int[], $2::int[], $2::int[]) s (k, id, x)")} ${upsert}`,
        "{4,1,2,1}",
        "{60,61,62,63}",
      ),
    ]) {
      await same(t, [step, shown]);
    }
    await define(
      t,
      "create table replies (k int not null, id int primary key, x int, up int references replies)",
      "replies",
    );
    await same(t, [
      "create trigger note after insert on replies for each row execute function note()",
      "insert into replies values (2, 1, 1, 4), (1, 2, 2, null), (4, 3, 3, null), (2, 4, 4, null), (1, 5, 5, 2)",
      shown,
      "insert into replies select k, x, x from staged order by x desc",
      shown,
      "reset all",
      `${merge("parts", `(${rows(70)}) s (k, id, x)`)} ${upsert} when not matched by source then delete`,
      "select * from parts order by k, id",
      "select * from readings order by k, id",
    ]);
  });

  await t.test("a search by id finds rows that are apart from their parent", async (t) => {
    await define(
      t,
      `create table tasks (k int not null, id int primary key);
        create table notes (k int not null, task int references tasks deferrable initially deferred, n int);
        create table tags (k int not null, task int references tasks on delete cascade, n int)`,
      "tasks",
      "notes",
      "tags",
    );
    await same(t, [
      "insert into tasks values (1, 1), (2, 2), (4, 4)",
      "insert into notes select k, id, 0 from tasks; insert into tags table notes",
    ]);
    const searches = (table: string, id: number) => [
      bound(`select k from ${table} where task = $1 order by k`, String(id)),
      `select c.k, p.k from ${table} c join tasks p on p.id = c.task order by 1, 2`,
      `select c.k from ${table} c join tasks p on p.id = c.task where p.k = 1 order by 1`,
      `select task, count(*) from ${table} group by task order by 1`,
      bound(`update ${table} set n = n + 1 where task = $1`, String(id)),
    ];
    // The third time they take the fast path.
    await same(
      t,
      [1, 2, 3].flatMap(() => ["begin", ...searches("notes", 1), "commit"]),
    );
    const replica = "set local session_replication_role = replica";
    const copied = [
      wire.query("copy notes from stdin"),
      wire.copyData("2\t9\t0\n4\t9\t0\n"),
      wire.copyDone(),
    ];
    for (const [table, id, ...writes] of [
      ["notes", 1, "insert into notes values (2, 1, 0)"],
      ["notes", 1, "update notes set task = 1 where k = 4"],
      ["notes", 9, "insert into notes values (2, 9, 0)", "insert into notes values (4, 9, 0)"],
      ["notes", 9, copied],
      ["notes", 2, "delete from tasks where k = 2", "insert into tasks values (1, 2)"],
      ["tags", 2, replica, "delete from tasks where k = 2", "insert into tasks values (1, 2)"],
      ["tags", 1, "alter table tags disable trigger all", "insert into tags values (2, 1, 0)"],
    ] as const) {
      await same(t, ["begin", ...writes, ...searches(table, id), "rollback"]);
    }
    await same(t, [
      "alter table tasks disable trigger all",
      "delete from tasks where id = 2",
      "insert into tasks values (1, 2)",
      ...searches("tags", 2),
      "delete from tasks where id = 2",
      "insert into tasks values (2, 2)",
      "alter table tasks enable trigger all",
    ]);

    const app = await client();
    await app.query("begin; insert into notes values (2, 7, 0); insert into tasks values (2, 7)");
    await app.query("select from notes join tasks on id = task where tasks.k = 2");
    const users = "select count(*)::int from pg_locks where relation = 'notes'::regclass";
    t.same(
      (await onEach(users)).map(Boolean),
      [false, true, false],
      "a child before its parent needs one shard",
    );
    await app.query("commit");
    const { rows } = await app.query("explain (shards) select from tags where task = 2");
    t.match(JSON.stringify(rows), /likeliest/, "the foreign key is trusted again");
  });

  await t.test("a function that asks the other shards late sees no unique value twice", async (t) => {
    const [reader, writer] = [await client(), await client()];
    await writer.query(`create table names (k int not null, name text unique); select quorate.shard_table('names', 'k');
      create table single (n int); insert into single values (0);
      create function late_count() returns int stable language plpgsql as $$ declare n int; begin
        perform pg_advisory_xact_lock_shared(1); execute format('select count(*) from %I', 'names') into n; return n; end $$`);
    const gate = await (servers[0] as (typeof servers)[0]).connect("", "app");
    const during = async (from: number, to: number): Promise<unknown> => {
      await writer.query("delete from names");
      await writer.query(`insert into names values (${from}, 'a')`);
      await gate.query("select pg_advisory_lock(1)");
      const answer = reader.query("select late_count() as n from single");
      await poll(async () => (await gate.query("select from pg_locks where not granted")).rowCount !== 0, {
        what: "the function to pause",
        timeoutMs: 60_000,
      });
      await writer.query(`delete from names where k = ${from}`);
      await writer.query(`insert into names values (${to}, 'a')`);
      await gate.query("select pg_advisory_unlock(1)");
      return answer.then(
        ({ rows }) => rows[0].n,
        ({ code }) => code,
      );
    };
    t.equal(await during(1, 2), 1, "the statement is repeated");
    t.equal(await during(2, 4), 1, "control: the value passes between two other shards");
    await reader.query("begin; update single set n = n");
    t.equal(await during(1, 2), "40001", "or it fails, if its transaction has worked there");
    await reader.query("rollback");
  });
});
