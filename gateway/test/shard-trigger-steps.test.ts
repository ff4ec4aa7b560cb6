// needs: postgres
/** Triggers can't tell that shards run one statement in several steps: on copies, in parts, in runs and in turns. One plain server is the oracle. */
import { test } from "tap";
import { logged, note, trigger } from "./lib/logging-triggers.ts";
import { copy, sorted, startTriggerTwins } from "./lib/trigger-twins.ts";

test("a statement in several steps", async (t) => {
  const { same, errorsOf, updateEach, undone, refused } = await startTriggerTwins(t);
  const ofTenants = trigger(
    "after delete on tenants for each row",
    note("old.k, (select count(*) from orders)"),
  );

  await t.test("a reference table's trigger comes between the cascades of its rows", (t) =>
    undone(t, ofTenants, "delete from tenants", logged),
  );

  await t.test("also if a copy stores its rows in another order", async (t) => {
    await same(t, ["create index backward on tenants (k desc)"]);
    await updateEach("cluster public.tenants using backward", 2);
    await undone(t, ofTenants, "delete from tenants", logged);
  });

  await t.test("the BEFORE triggers of several tenants' rows make calls", (t) =>
    undone(
      t,
      trigger("before delete on orders for each row", note("old.k, (select count(*) from orders)")),
      "delete from tenants",
      logged,
    ),
  );

  await t.test("a cascade goes on in a reference table, and in a single one", (t) =>
    undone(
      t,
      "alter table orders add foreign key (plan) references plans on delete cascade",
      trigger("before delete on plans for each row", "raise notice 'plan %', old.id"),
      trigger("after delete on plans for each row", note("old.id, (select count(*) from orders)")),
      trigger("after delete on billing", note("(select count(*) from orders)")),
      trigger("after delete on lines for each row", note("(select count(*) from plans)")),
      "delete from tenants where k = 1",
      logged,
    ),
  );

  await t.test("a tenant gets the old key of another", (t) =>
    undone(
      t,
      trigger("after update on orders for each row", note("old.id, old.k, new.k")),
      "insert into tenants values (2), (1) on conflict (k) do update set k = 2 * tenants.k - tenants.k / 2",
      sorted,
      "select * from orders order by id",
      "rollback; begin",
      "insert into tenants values (13), (12), (11); insert into orders values (11, 11), (12, 12), (13, 13)",
      trigger("before update on orders for each row", "null"),
      "update tenants set k = k + 1 where k > 10",
      "select * from orders order by id",
    ),
  );

  await t.test("the actions of many tenants stop taking turns", (t) =>
    undone(
      t,
      "insert into tenants select generate_series(200, 101, -1); insert into orders select k, k from tenants where k > 100",
      trigger("before update on orders for each row", "new.v := old.k"),
      "update tenants set k = k + 1 where k > 100",
      "select * from orders order by id",
    ),
  );

  await t.test("a function in a write of a reference table runs once", (t) =>
    undone(
      t,
      "create sequence drawn; create function draws() returns bool language plpgsql as $$ begin return nextval('drawn') > 0; end $$",
      "delete from tenants where draws() and random() < 2",
      "select nextval('drawn')",
    ),
  );

  await t.test("the triggers of a write that nobody reads come last", async (t) => {
    const removed = ["tenants", "orders"].map((table) => `with w as (delete from ${table} where k + 0 = 1)`);
    await same(t, ["begin", `${removed[0]} insert into orders values (1, 50)`, "rollback"], 1);
    await undone(
      t,
      ...["tenants", "orders", "plans"].map((table) =>
        trigger(`after update on ${table} for each row`, note("0")),
      ),
      "with a as (update plans set k = 1), b as (update tenants set v = 1) update orders set v = 1",
      "with a as (update plans set k = 1 returning 1), b as (update tenants set v = 1) update orders set v = (select count(*) from a)",
      logged,
    );
    await same(t, ["begin", `${removed[1]} insert into lines values (50, 1)`, "rollback"], 1);
  });

  await t.test("the parts of a statement are all written before any trigger or check", async (t) => {
    await undone(
      t,
      trigger("after insert on tenants for each row", note("(select count(*) from orders)")),
      trigger("after insert on orders for each row", note("new.id")),
      "with w as (insert into tenants values (7) returning k) insert into orders select k, 7 from w",
      logged,
    );
    await undone(
      t,
      "with w as (insert into orders values (7, 7) returning k) insert into tenants select k from w",
      "select * from orders order by id",
    );
  });

  await t.test(
    "the functions of VALUES and of defaults have their effects in the order of the rows",
    async (t) => {
      const many = Array.from({ length: 20 }, (_, n) => `(${[4, 1, 2][n % 3]}, ${30 + n}, counts())`);
      await undone(
        t,
        `create function counts() returns int language plpgsql as $$ begin
         return set_config('app.n', (coalesce(nullif(current_setting('app.n', true), ''), '0')::int + 1)::text, true); end $$;
       create function numbers() returns int language sql as 'insert into audit values (1) returning (select count(*)::int from audit)'`,
        "insert into orders values (4, 11, counts()), (1, 12, counts()), (2, 13, counts()), (4, 14, 0)",
        "insert into orders values (4, 15, numbers()), (1, 16, numbers()), (2, 17, numbers())",
        `insert into orders values ${many}`,
        `create function "Inner"() returns int language plpgsql as 'begin return public.Counts(); end';
       create function wraps() returns int language sql return "Inner"()`,
        "insert into orders values (4, 51, wraps()), (1, 52, wraps()), (2, 53, wraps()), (4, 54, wraps())",
        "alter table orders alter v set default counts()",
        "insert into orders values (4, 21), (1, 22), (2, 23)",
        copy("orders (k, id)", "2,24 1,25 4,26 2,27"),
        "alter table orders alter v set default wraps()",
        "insert into orders values (4, 61), (1, 62), (2, 63)",
        copy("orders (k, id)", "2,64 1,65 4,66 2,67"),
        "select id, v from orders order by id",
      );
    },
  );

  await t.test("the planner of a later part can't fold a function that would see the earlier parts", (t) =>
    refused(
      t,
      `create function total() returns int immutable language plpgsql as 'begin return (select sum(v) + 1 from orders); end';
       ${trigger("before update on orders for each row", "insert into lines values (100 + new.id, 2)")}`,
      "update orders set v = total()",
      /QR012/,
    ),
  );

  await t.test("a trigger finds a row that has left its parent's shard", (t) =>
    undone(
      t,
      `create table items (k int not null, id int primary key, parent int references orders);
       insert into items values (2, 1, 2), (2, 2, 2)`,
      trigger(
        "after update on items for each row",
        note("(select count(*) from items where parent = new.parent)"),
      ),
      "update items set k = 4 where id = 1",
      logged,
    ),
  );

  await t.test("a reference table's declared triggers keep their place among the others", async (t) => {
    await same(t, [
      "begin",
      `create function counts_plans() returns trigger language plpgsql as 'begin update orders set v = v * 10 + (select count(*) from plans); return null; end'`,
    ]);
    t.equal(await errorsOf("select quorate.shard_function('counts_plans()', null)"), "");
    await same(t, [
      "create trigger a after update on tenants for each row execute function counts_plans()",
      trigger("after update on tenants for each row", "insert into plans values (new.k + 100)"),
      "update tenants set v = 1",
      "select id, v from orders order by id",
      "rollback",
    ]);
  });

  await t.test("a caught error doesn't leave its snapshot to the STABLE triggers of later statements", (t) =>
    undone(
      t,
      "update orders set plan = id % 6 + 1; alter table orders add foreign key (plan) references orders on delete cascade",
      trigger(
        "after update or delete on orders for each row",
        "if tg_op = 'UPDATE' then raise 'no'; end if; raise notice '%', (select sum(v) from tenants)",
      ).replace("plpgsql", "plpgsql stable"),
      `do $$ begin begin update orders set v = 1; exception when raise_exception then null; end;
         update tenants set v = 9; delete from orders where id in (1, 2); end $$`,
    ),
  );

  await t.test("a STABLE trigger sees nothing of its statement, and lets the others wait", async (t) => {
    const stable = (table: string, seen: string): string =>
      trigger(`after update or delete on ${table} for each row`, `raise notice 'saw %', ${seen}`).replace(
        "plpgsql",
        "plpgsql stable",
      );
    const own = "(select v from orders where k = old.k and id = old.id)";
    const sums = trigger("after update on orders for each row", note("(select sum(v) from orders)"));
    await undone(t, stable("orders", own), sums, "update orders set v = 1", logged);
    await undone(t, stable("orders", "(select count(*) from tenants)"), "delete from tenants");
    await undone(
      t,
      stable("orders", "(select sum(v) from tenants)"),
      "with w as (update tenants set v = 1 returning 1) update orders set v = (select count(*) from w)",
    );
    await same(t, [
      "begin",
      "alter table orders add constraint far foreign key (plan) references orders on delete cascade",
    ]);
    await same(t, [
      stable("orders", "(select count(*) from tenants)"),
      "delete from tenants where k = 1",
      "rollback",
    ]);
    await undone(t, stable("tenants", "(select count(*) from orders)"), "update tenants set v = 1");
    await refused(
      t,
      stable("orders", "(select v from orders where k = 4 and id = 3)"),
      "update orders set v = 1",
      /0A000.*STABLE function cannot read other shards/,
    );
  });

  await t.test("BEFORE triggers keep the order of new rows, although others need them all", async (t) => {
    const definitions = [
      "set local app.n = 0; alter table orders add foreign key (plan) references orders not valid",
      trigger(
        "before insert on orders for each row",
        "new.v := set_config('app.n', (current_setting('app.n')::int + 1)::text, true)",
      ),
    ];
    const rows = "select * from orders order by id";
    const lines = "2,7,0,9 1,8,0, 2,9,0, 4,10,0,";
    await undone(t, ...definitions, copy("orders", lines), rows);
    await undone(
      t,
      ...definitions,
      trigger("after insert on orders for each row", note("new.id, (select count(*) from orders)")),
      trigger(
        "after insert on orders referencing new table as added",
        "insert into log (what) select 'added ' || id from added",
      ),
      copy("orders", lines),
      "insert into orders values (4, 11, 0, 13), (1, 12, 0, null), (4, 13, 0, null)",
      rows,
      sorted,
    );
  });

  await t.test("a foreign key to the same table holds in runs, also without triggers or calls", async (t) => {
    const ofSelf = "alter table orders add foreign key (plan) references orders not valid";
    const insert = "insert into orders (k, id, plan) values (1, 7, 9), (2, 8, null), (1, 9, null)";
    await undone(
      t,
      `${ofSelf}; create function logs() returns int language sql as $$ insert into log (what) values ('drawn') returning 0 $$;
       alter table orders alter v set default logs()`,
      insert,
    );
    await undone(
      t,
      ofSelf,
      trigger("before insert on orders for each row", "perform set_config('app.n', '1', true)"),
      "set local quorate.calls = off",
      insert,
    );
  });

  await t.test("a BEFORE trigger sees the rows that have been written so far", async (t) => {
    const counts = trigger(
      "before insert or delete on orders for each row",
      note("(select count(*) from orders)"),
    );
    await undone(
      t,
      counts,
      "insert into orders values (2, 7), (1, 8), (2, 9)",
      copy("orders", "4,10,0, 1,11,0,"),
      logged,
    );
    await undone(t, counts, "with w as (delete from orders returning 1) select count(*) from w", logged);
  });

  await t.test("the triggers of a write in WITH make calls, although its keys share a shard", (t) =>
    undone(
      t,
      trigger("after insert on orders for each row", "update tenants set v = v + 1"),
      "insert into tenants values (3)",
      "with w as (insert into orders select * from (values (2, 7), (3, 8)) s (k, id) order by id returning 1) select count(*) from w",
      "select * from tenants order by k",
    ),
  );
});
