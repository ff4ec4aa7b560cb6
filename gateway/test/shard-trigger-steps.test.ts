/** Triggers can't tell that shards run one statement in several steps: on copies, in parts, in runs and in turns. One plain server is the oracle. */
import { type Test, test } from "tap";
import { logged, note, trigger } from "./lib/logging-triggers.ts";
import { wire } from "./lib/raw-client.ts";
import { type Step, startTwins } from "./lib/twins.ts";

const copy = (table: string, lines: string): Step => [
  wire.query(`copy ${table} from stdin csv`),
  wire.copyData(`${lines.replaceAll(" ", "\n")}\n`),
  wire.copyDone(),
];

const sorted = "select what from log order by what";

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("a statement in several steps", async (t) => {
  const { same, errorsOf, sharded, servers, updateEach } = await startTwins(t);
  await Promise.all(
    servers.map((each) => each.sql("grant set on parameter temp_file_limit, quorate.calls to app")),
  );
  await same(t, [
    `create table log (id serial, what text); create table audit (id int, seen int);
     create table tenants (k int primary key, v int default 0);
     create table plans (id int primary key, k int references tenants on delete cascade on update cascade);
     create table billing (k int references tenants on delete cascade on update cascade);
     create table orders (k int not null, id int primary key, v int default 0, plan int)`,
  ]);
  t.equal(
    await errorsOf(
      "select quorate.reference_table('tenants'), quorate.reference_table('plans'), quorate.shard_table('orders', 'k')",
    ),
    "",
  );
  await same(t, [
    `alter table orders add constraint of_tenant foreign key (k) references tenants on delete cascade on update cascade;
     create table lines (id int primary key, parent int not null references orders on delete cascade);
     insert into tenants values (1), (2), (4); insert into plans values (1, 1), (2, 1), (3, 2); insert into billing values (1), (2);
     insert into orders values (1, 1, 0, 3), (2, 2, 0, 1), (4, 3, 0, 2), (1, 4, 0, null), (2, 5, 0, null), (4, 6, 0, null);
     insert into lines select n, n from generate_series(1, 6) n`,
  ]);
  const undone = (t: Test, ...steps: Step[]) => same(t, ["begin", ...steps, "rollback"]);
  const refused = async (t: Test, definitions: string, sql: string, message: RegExp) => {
    await same(t, ["begin", definitions]);
    t.match(await errorsOf(sql), message);
    await same(t, ["rollback"]);
  };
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
    const when = (condition: string) =>
      counts("true").replace("for each row", `for each row when (${condition})`);
    await undone(t, when("new.v = 1"), "update orders set v = 1", sorted);
    await refused(t, when("new.k = 2"), "update orders set v = 1", /0A000.*a row trigger with WHEN/);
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
        "alter table orders alter v set default counts()",
        "insert into orders values (4, 21), (1, 22), (2, 23)",
        copy("orders (k, id)", "2,24 1,25 4,26 2,27"),
        "select id, v from orders order by id",
      );
    },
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

  await t.test("the trigger of an audit table sees the row as its sender did, or is refused", async (t) => {
    const audits = [
      trigger("before insert or update on orders for each row", "insert into audit values (new.id)"),
      trigger("before insert on audit for each row", "new.seen := (select v from orders where id = new.id)"),
    ].join(";");
    const seen = "select * from audit order by id";
    await undone(t, audits, "with w as (update orders set v = 1 returning 1) select count(*) from w", seen);
    await undone(t, audits, "insert into orders values (2, 7), (1, 8), (2, 9)", seen);
    const stably = (column: string): string => `update orders set ${column} = one() where k = 2`;
    const one = "create function one() returns int stable language plpgsql as 'begin return 1; end'";
    for (const column of ["plan", "v", "k"]) {
      await undone(t, audits, one, stably(column), seen);
    }
    const merge = (column: string): string =>
      `merge into orders o using (values (2, 2), (4, 3)) s (k, id) on o.k = s.k and o.id = s.id
       when matched then update set ${column} = 1`;
    const changes = (column: string): string =>
      `${audits}; ${trigger("before update on orders for each row", `new.${column} := 1`)}`;
    await undone(t, changes("plan"), merge("plan"), seen);
    await refused(t, audits, merge("v"), /0A000.*cannot use "orders" here/);
    for (const column of ["v", "k"]) {
      await refused(t, changes(column), merge("plan"), /0A000.*cannot use "orders" here/);
    }
  });

  await t.test("the trigger of an audit table may write back", async (t) => {
    const definitions = (when: string, body: string): string[] => [
      trigger(
        "before insert or update on orders for each row",
        `insert into audit select new.id where new.id <> 5;
         new.v := (select count(*) from lines where parent = new.id)`,
      ),
      trigger(when, body),
    ];
    const writes = [
      "update orders set plan = 1 where k = 2 and id = 2",
      "update orders set plan = 2 where id > 0",
      "do 'begin update orders set plan = 3 where id = 3; end'",
      "select * from orders order by id",
      "select * from lines order by id",
    ];
    const removes = "delete from lines where parent = new.id";
    await undone(t, ...definitions("after insert on audit for each row", removes), ...writes);
    await undone(
      t,
      ...definitions("after insert on audit", "update tenants set v = v + 1"),
      ...writes,
      "select * from tenants order by k",
    );
    await undone(
      t,
      "drop table audit; create table audit (id int) partition by list (id); create table rest partition of audit default",
      ...definitions("before insert on rest for each row", removes),
      ...writes,
    );
    await undone(
      t,
      "insert into orders select 2, generate_series(101, 170); insert into lines values (170, 170)",
      ...definitions("after insert on audit for each row", `if new.id = 170 then ${removes}; end if`),
      "update orders set plan = 1 where k = 2 and id > 100",
      "select sum(v) from orders",
    );
  });

  await t.test("an audit row is a call only if its triggers could tell", async (t) => {
    const bodies = [
      ["new.seen := length(current_user || clock_timestamp()::text)", false],
      [note("new.id"), false],
      ["raise notice 'seen'", true],
      ["perform set_config('app.n', '1', true)", true],
      ["execute 'select'", true],
    ] as const;
    for (const [body, calls] of bodies) {
      await same(t, [
        "begin",
        trigger("before update on orders for each row", "insert into audit values (new.id)"),
        trigger("before insert on audit for each row", body),
      ]);
      const lines = await sharded("explain analyze update orders set v = 1 where k = 2");
      t.equal(/Shard Calls/.test(lines.join()), calls, body);
      t.notMatch(lines.join("\n"), /^E /m);
      await same(t, ["rollback"]);
    }
  });

  await t.test(
    "a STABLE function sees what was written before its statement, and nothing later",
    async (t) => {
      const functions = `create function seen() returns text stable language plpgsql as $$ begin
        return (select sum(v * k) || ' ' || count(*) from orders) || ' ' || (select count(*) from audit); end $$;
      create function changes(sql text) returns int language plpgsql as 'begin execute sql; return 1; end';
      create function around(sql text) returns text stable language plpgsql as
        'begin perform changes(sql); return seen(); end'`;
      const calls = [
        "update orders set v = v + 1 where k = 2",
        "update orders set v = v + 1",
        "update orders set k = 4 where id = 2",
        "delete from orders where id = 3",
      ].flatMap((sql) => [`select around('${sql}'), changes('${sql}'), seen()`, "select seen()"]);
      const audits = trigger("after update on orders for each row", "insert into audit values (new.id)");
      for (const level of ["read committed", "repeatable read"]) {
        await same(t, [`begin isolation level ${level}`, functions, audits, ...calls, "rollback"]);
      }
      const best = `create function best() returns int stable language plpgsql as
      'begin return (select k from orders order by v desc, id limit 1); end'`;
      const writes = [
        "update orders set v = v - 1 where k = best()",
        "do 'begin update orders set v = v - 1 where k = best(); update orders set v = v - 1 where k = best(); end'",
        "update orders set v = v + id, k = best() where length(seen()) > 0 and id > 3",
        "update orders set plan = split_part(seen(), ' ', 1)::int + split_part(seen(), ' ', 3)::int, v = v + 1",
        "delete from orders where k <> best()",
      ].flatMap((write) => [write, "select * from orders order by id"]);
      const early = trigger("before update on orders for each row", "insert into audit values (new.id)");
      for (const level of ["read committed", "repeatable read"]) {
        await same(t, [`begin isolation level ${level}`, functions, best, ...writes, "rollback"]);
        await same(t, [`begin isolation level ${level}`, functions, best, early, ...writes, "rollback"]);
      }
      await refused(
        t,
        `${functions}; create function now_seen() returns text language plpgsql as 'begin return seen(); end'`,
        "update orders set v = length(now_seen())",
        /QR012.*while its statement writes several/,
      );
      const counts = (when: string): string =>
        trigger(
          `${when} update on orders for each row`,
          "insert into audit values (new.id); raise notice '%', seen()",
        );
      await undone(t, functions, counts("before"), "update orders set v = 1 where k = 2 returning seen()");
      await undone(t, functions, counts("after"), "update orders set v = 1 where id > 0");
      await undone(
        t,
        functions,
        trigger(
          "after update on orders for each row",
          "raise notice '%', seen(); insert into audit values (new.id)",
        ),
        "update orders set v = 1 where id > 0",
      );
    },
  );
});
