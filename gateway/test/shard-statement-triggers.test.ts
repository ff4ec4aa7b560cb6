// needs: postgres
/** Statement triggers and transition tables in writes over several shards. One plain server is the oracle. */
import { test } from "tap";
import { Tally } from "../src/stats/tally.ts";
import { logged, note, trigger } from "./lib/logging-triggers.ts";
import { copy, sorted, startTriggerTwins } from "./lib/trigger-twins.ts";

test("statement triggers", async (t) => {
  const { same, errorsOf, undone, refused } = await startTriggerTwins(t);

  await t.test("the actions of a statement fire a statement trigger once", async (t) => {
    const merge = `merge into orders o using (values (1, 1), (2, 2), (1, 4)) s (k, id) on o.k = s.k and o.id = s.id
      when matched and s.k = 1 then delete when matched then update set v = 1`;
    await undone(
      t,
      trigger("after update or delete on orders for each row", note("old.id, (select sum(v) from orders)")),
      trigger(
        "after delete on lines referencing old table as gone",
        "insert into log (what) select 'gone ' || id from gone order by id",
      ),
      trigger(
        "after delete on lines referencing old table as gone for each row",
        note("old.id, (select count(*) from gone)"),
      ),
      merge,
      logged,
    );
  });

  await t.test("a statement trigger without transition tables fires on only one shard", (t) =>
    undone(
      t,
      ...["orders", "lines"].map((table) =>
        trigger(
          `after insert or update or delete on ${table}`,
          `raise notice 'once'; ${note("tg_op, (select count(*) from orders), (select count(*) from lines)")}`,
        ),
      ),
      "insert into orders values (2, 7), (1, 8), (4, 9)",
      copy("orders", "4,10,0, 1,11,0,"),
      copy("lines", "7,1 8,2"),
      "update orders set v = 1",
      "update orders set v = 1 where v = 7",
      "do 'begin delete from orders where id < 4; end'",
      "with w as (update tenants set v = 1 returning 1) insert into orders values (2, 5) on conflict (id) do update set v = 3",
      "delete from tenants",
      logged,
    ),
  );

  await t.test("a transition table that could not be kept leaves nothing behind", async (t) => {
    await same(t, [
      "begin; insert into lines select n, 1 from generate_series(100, 20000) n",
      trigger("after delete on lines referencing old table as gone", "perform from gone where id < 0"),
      "savepoint s",
    ]);
    const limited = "set local work_mem = '64kB'; set local temp_file_limit = '450kB'; delete from lines";
    t.match(await errorsOf(limited), /C53400/);
    await same(t, ["rollback to s; release s", "delete from orders", "rollback"]);
  });

  await t.test("a row trigger gets the rows of all shards in its transition table", async (t) => {
    const counts = (condition: string): string =>
      trigger(
        "after update on orders referencing new table as changed for each row",
        note(`(select count(*) from changed where ${condition})`),
      );
    for (const condition of ["true", "k = 2 or v = 7", "id = new.id - 1", "v = new.v and k <> new.k"]) {
      await undone(t, counts(condition), "update orders set v = 1", sorted);
    }
    await undone(t, counts("true"), "update orders set v = 1 where v = 5 or id % 3 = 1", sorted);
    await undone(t, counts("k = new.k"), counts("v < 0"), "update orders set v = 1", sorted);
    await undone(
      t,
      trigger(
        "after update on orders referencing new table as changed for each row",
        "perform count(*) from changed",
      ),
      trigger("after update on lines for each row", "update orders set v = 1 where id = new.parent"),
      "update lines set id = id",
    );
  });

  await t.test("it also gets the rows of shards where its WHEN is never true", async (t) => {
    const when = (write: string, table: string, condition: string): string => {
      const side = write === "delete" ? "old" : "new";
      return trigger(
        `after ${write} on ${table} referencing ${side} table as changed for each row when (${side}.${condition})`,
        note(`tg_op, ${side}.id, (select array_agg(id order by id) from changed)`),
      );
    };
    const once = trigger("after insert or update or delete on orders", note("tg_op"));
    const writes = [
      "update orders set v = 1",
      "insert into orders values (4, 11), (1, 12), (2, 13), (4, 14)",
      copy("orders (k, id)", "2,21 1,22 4,23"),
      "insert into orders values (1, 1), (2, 2), (4, 3), (4, 31), (2, 32) on conflict (id) do update set v = 2",
      `merge into orders o using (values (1, 1), (2, 2), (4, 3), (2, 5), (1, 41), (2, 42)) s (k, id) on o.k = s.k and o.id = s.id
        when matched and s.id > 2 then delete when matched then update set v = 3 when not matched then insert values (s.k, s.id)`,
      "with d as (delete from orders where id > 20 returning id) select count(*) from d",
      "delete from tenants",
      sorted,
    ];
    for (const key of [1, 2, 4, 9]) {
      const all = ["insert", "update", "delete"].map((write) => when(write, "orders", `k = ${key}`));
      await undone(t, ...all, ...writes);
      await undone(t, ...all, once, when("delete", "lines", `id = ${key}`), ...writes);
    }
  });

  await t.test("the far cascade of a write for one key fills the same transition tables", async (t) => {
    const tree = `create table tree (k int not null references tenants, id int primary key, up int references tree on delete cascade)`;
    await same(t, [tree]);
    await same(t, [
      "insert into tree values (1, 1, null), (2, 2, 1), (4, 3, 2), (2, 4, 1), (1, 5, 1), (2, 6, null), (1, 7, 6), (2, 8, 6)",
    ]);
    const gone = note("old.id, (select array_agg(id order by id) from gone)");
    for (const level of ["statement", "row", "row when (old.id in (2, 7))"]) {
      await undone(
        t,
        trigger(`after delete on tree referencing old table as gone for each ${level}`, gone),
        "delete from tree where k = 1 and id = 1",
        "do $$ begin delete from tree where k = 2 and id = 6; insert into log (what) select count(*) from log; end $$",
        sorted,
      );
    }
    await same(t, ["drop table tree"]);
  });

  await t.test(
    "a statement trigger fires once, with the rows of all shards in the client's order",
    async (t) => {
      const tables = `alter table orders add gone int, add price numeric[] default '{1.5}'; alter table orders drop gone;
      create table totals (k int primary key references tenants, n bigint); insert into totals values (1, 0), (2, 0)`;
      const added = (body: string) => trigger("after insert on orders referencing new table as added", body);
      const copies = added("insert into log (what) select added::text from added");
      const writes = [
        "insert into orders values (4, 11), (1, 12), (2, 13), (4, 14)",
        copy("orders (k, id)", "2,21 1,22 4,23 2,24"),
      ];
      const inRuns = trigger("before insert on orders for each row", note("new.id"));
      await undone(t, tables, copies, ...writes, logged);
      await undone(t, inRuns, copies, ...writes, logged);
      await undone(
        t,
        tables,
        added(
          "insert into totals select k, count(*) from added group by k on conflict (k) do update set n = totals.n + excluded.n",
        ),
        added(
          "update tenants set v = (select count(*) from added); insert into lines select id, id from added",
        ),
        added(note("(select count(*) from added join lines on parent = added.id)")),
        ...writes,
        "insert into orders select k, id + 100 from orders",
        "create view recent as table orders",
        "insert into recent values (2, 31), (4, 32)",
        "with a as (update tenants set v = 0), b as (insert into orders values (2, 41)) insert into orders values (4, 42)",
        ...[logged, "select * from totals order by k", "select * from tenants order by k"],
      );
    },
  );

  await t.test("a BEFORE statement trigger fires once, and all rows get what it has set", async (t) => {
    const count = "coalesce(nullif(current_setting('app.batch', true), ''), '0')::int + 1";
    const writes = [
      "update orders set plan = 1",
      "insert into orders values (4, 11), (1, 12), (2, 13), (4, 14)",
      "insert into orders select k, id + 20 from orders",
      "insert into orders select n % 2 * 2 + 2, n from generate_series(41, 44) n",
      "insert into orders values (2, 2), (4, 51) on conflict (id) do update set plan = 2",
      "with w as (update orders set plan = 3 where id > 10 returning 1) select count(*) from w",
      "merge into orders o using (values (2, 2), (4, 61)) s (k, id) on o.k = s.k and o.id = s.id when matched then update set plan = 4 when not matched then insert values (s.k, s.id)",
      "do $$ begin update orders set plan = 5 where id < 5; update orders set plan = 6 where id > 30; end $$",
    ];
    await undone(
      t,
      trigger(
        "before insert or update on orders",
        `raise notice '%', tg_op; perform set_config('app.batch', (${count})::text, true); ${note("tg_op")}`,
      ),
      trigger("before insert or update on orders for each row", "new.v = current_setting('app.batch')"),
      ...writes.flatMap((write) => [write, "select id, v from orders order by id"]),
      logged,
    );
  });

  await t.test("the transition table of a single or a reference table can be joined with sharded ones", (t) =>
    undone(
      t,
      trigger(
        "after insert on audit referencing new table as added",
        "insert into orders select seen, id from added",
      ),
      trigger(
        "after update on tenants referencing new table as changed",
        "update orders o set v = c.v from changed c where c.k = o.k",
      ),
      "insert into audit values (11, 2), (12, 4), (13, 1)",
      "update tenants set v = 10 * k",
      "select k, id, v from orders order by id",
    ),
  );

  await t.test(
    "a trigger that only copies its rows makes no calls, and neither does one that picks its own row",
    async (t) => {
      for (const [each, condition] of [
        ["statement", "true"],
        ["row", "id = new.id"],
      ] as const) {
        await same(t, [
          "begin; create table history (k int not null, id int, parent int not null references orders)",
          trigger(
            `after update on orders referencing new table as changed for each ${each}`,
            `insert into history select k, v, id from changed where ${condition}`,
          ),
        ]);
        const calls = t.capture(Tally.prototype, "functionCalled");
        await same(t, ["update orders set v = id", "select * from history order by id", "rollback"]);
        t.equal(calls().length, 0, each);
        calls.restore();
      }
    },
  );

  await t.test(
    "one that fires on each shard is refused if it counts its copies, or pairs rows by a changed id",
    async (t) => {
      const large = `create table history (k int not null, id int, parent int not null references orders on update cascade);
      delete from lines; alter table orders add filling text; update orders set filling = repeat('x', 200000)`;
      const changed = (body: string): string =>
        `${large}; ${trigger("after update on orders referencing old table as olds new table as changed", body)}`;
      const pairs = changed(
        "insert into history select n.k, o.v, n.id from olds o join changed n using (id)",
      );
      const twice = /0A000.*would fire more than once/;
      await undone(t, pairs, "update orders set v = 1", "select * from history order by parent");
      await refused(t, pairs, "update orders set id = id + 10", twice);
      const found = changed(
        "insert into history select k, v, id from changed where id = 1; if not found then raise notice 'none'; end if",
      );
      await refused(t, found.replace("raise notice 'none'", "return null"), "update orders set v = 1", twice);
      const counts = changed(`${note("(select count(*) from changed)")}; perform from lines`);
      await undone(
        t,
        counts,
        "update orders set filling = filling || filling || filling where id % 3 = 1",
        logged,
      );
    },
  );

  await t.test("a copying trigger that reads its copies, or writes another row, fires once", async (t) => {
    const copies = "insert into history select k, v, id from changed c";
    for (const body of [
      `${copies} where not exists (select from history h where h.id = c.v)`,
      `${copies}; insert into history values (1, 0, 1)`,
      `${copies} where not exists (select from olds o where o.id = c.id and o.v = c.v)`,
    ]) {
      await undone(
        t,
        "create table history (k int not null, id int, parent int not null references orders)",
        trigger("after update on orders referencing old table as olds new table as changed", body),
        "update orders set v = 5",
        "select * from history order by parent, id",
      );
    }
  });

  await t.test("so does one whose copies depend on how the rows are divided", async (t) => {
    const history = `create table history (k int not null references tenants on update cascade, id int, parent int references orders on update cascade);
      delete from lines; create function total() returns bigint language sql stable as 'select count(*) from orders'`;
    const changed = (body: string): string =>
      trigger("after update on orders referencing old table as olds new table as changed", body);
    const insert = "insert into history (k, id) select";
    for (const triggers of [
      [changed(`${insert} k, count(*) from changed group by k`)],
      [changed(`${insert} n.k, o.id from changed n join olds o using (id)`)],
      [changed(`${insert} n.k, o.id from changed n, olds o where n.v = o.v`)],
      [changed(`${insert} t.k, n.id from tenants t left join changed n using (k)`)],
      [changed(`if exists (select from changed where id = 2) then ${insert} k, id from changed; end if`)],
      [changed(`${insert} k, total() from changed`)],
      [changed(`${insert} k, id from changed`), trigger("after insert on history", note("tg_op"))],
    ]) {
      await undone(
        t,
        history,
        ...triggers,
        "update orders set k = 1 where id in (2, 3)",
        "update orders set id = id + 10",
        "update tenants set k = k + 10",
        "select k, id from history order by k, id",
        logged,
      );
    }
  });

  await t.test("one that pairs rows keeps to its shard if it calls a declared function", async (t) => {
    await same(t, [
      "create function size(key int) returns bigint language sql stable as 'select count(*) from orders where k = key'",
    ]);
    t.equal(await errorsOf("select quorate.shard_function('size(int)', 'key')"), "");
    await undone(
      t,
      "create table history (k int not null, id int, parent int not null references orders)",
      trigger(
        "after update on orders referencing old table as olds new table as changed",
        "insert into history select n.k, size(n.k), o.id from changed n join olds o using (id)",
      ),
      "update orders set v = 1",
      "select * from history order by parent",
    );
  });

  await t.test("a BEFORE statement trigger can defer constraints for all parts", (t) =>
    undone(
      t,
      "alter table orders add unique (k, plan) deferrable",
      trigger("before update on orders", "set constraints all deferred"),
      "update orders set plan = 1",
    ),
  );

  await t.test("a trigger that a cascade queues again fires once, and that of an upsert twice", async (t) => {
    await undone(
      t,
      "update orders set plan = nullif(id - 1, 0); alter table orders add foreign key (plan) references orders on delete cascade",
      trigger(
        "after delete on orders referencing old table as gone",
        note("(select string_agg(id::text, ',' order by id) from gone)"),
      ),
      "delete from orders where plan is null",
      logged,
    );
    await undone(
      t,
      trigger("after insert or update on orders", note("tg_op")),
      trigger("after insert on orders referencing new table as added", note("(select count(*) from added)")),
      "insert into orders values (1, 1), (2, 2), (4, 13) on conflict (id) do update set v = 1",
      logged,
    );
  });

  await t.test("the refusal of a MERGE into a table that follows asks for no key", async (t) => {
    const merge = `merge into lines l using (values (1, 1), (9, 2)) s (id, parent) on l.id = s.id and l.parent = s.parent
      when not matched then insert values (s.id, s.parent)`;
    t.match(await errorsOf(merge), /0A000.*this MERGE.*follows its parent/);
  });

  await t.test("WHEN is no obstacle if only one shard has rows", (t) =>
    undone(
      t,
      trigger(
        "after update on orders referencing new table as changed for each row when (new.id = 2)",
        note("(select count(*) from changed)"),
      ),
      "update orders set v = 1 where id % 3 = 2",
      logged,
    ),
  );
});
