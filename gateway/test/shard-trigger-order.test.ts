// needs: postgres
/** Triggers and the actions of foreign keys, when their rows are on several shards. One plain server is the oracle. */
import { type Test, test } from "tap";
import { failure } from "../src/shards/connections/messages.ts";
import { earliest } from "../src/shards/copy/copy-dealer.ts";
import { checkNotReused } from "../src/shards/transactions/far-keys.ts";
import { dropLastTriggers, logged, note, trigger } from "./lib/logging-triggers.ts";
import { wire } from "./lib/raw-client.ts";
import { type Step, startTwins } from "./lib/twins.ts";

test("a reused value is noticed although only one shard tells its trigger depth", async (t) => {
  const seen = new Map<string, string>();
  checkNotReused(seen, { from: "s1", subject: "u1x61x62x63", rows: "x32=x31" });
  t.throws(() => checkNotReused(seen, { from: "s2", subject: "u1x61x62x63x32", rows: "x33=x32" }));
  t.doesNotThrow(() => checkNotReused(seen, { from: "s2", subject: "u1x61x62x64x32", rows: "x33=x32" }));
});

test("a failed COPY names the trigger's error, and not that of a shard which asked the failed one", async (t) => {
  const [probe, ofTrigger] = [
    failure({ code: "40001", message: "stale" }),
    failure({ code: "23514", message: "no" }),
  ];
  t.equal(earliest([probe, ofTrigger]), ofTrigger);
  t.equal(earliest([ofTrigger, probe]), ofTrigger);
  t.equal(earliest([probe, failure({ code: "57014", message: "it has failed on another shard" })]), probe);
});

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("the order of triggers", async (t) => {
  const { same, errorsOf } = await startTwins(t, { settings: ["track_functions = all"] });
  const place = async (t: Test, ...calls: string[]) =>
    t.equal(await errorsOf(`select ${calls.map((call) => `quorate.${call}`)}`), "");

  // It comes first, because a far key keeps all pipelines off the fast path.
  await t.test("a pipeline that parts rows finds its cascades done", async (t) => {
    await same(t, [
      `create table projects (k int not null, id int primary key);
       create table tasks (k int not null, id int primary key, project int references projects on delete cascade);
       create table notes (k int not null, task int references tasks on delete cascade)`,
    ]);
    await place(t, ...["projects", "tasks", "notes"].map((table) => `shard_table('${table}', 'k')`));
    const pipeline = [
      "update projects set k = 4 where k = 2 and id = 1",
      "delete from projects where k = 2 and id = 5",
      "select count(*) from notes where k = 2",
    ].flatMap((sql) => [wire.parse("", sql), wire.bind("", ""), wire.describe("P", ""), wire.execute("")]);
    await same(t, [
      trigger("after delete on tasks for each row", "null"),
      "insert into projects values (2, 1), (2, 5); insert into tasks values (2, 1, 1), (2, 5, 5); insert into notes values (2, 5)",
      ...[1, 2, 3].flatMap(() => ["begin", [...pipeline, wire.sync()], "rollback"]),
    ]);
  });

  await t.test("what follows a cascade doesn't overtake it", async (t) => {
    await same(t, [
      `create table products (id int primary key);
       create table orders (k int not null, id int primary key, product int)`,
    ]);
    await place(t, "reference_table('products')", "shard_table('orders', 'k')");
    await same(t, [
      "create table lines (o int not null references orders on update cascade on delete cascade, product int references products)",
      trigger("before update or delete on orders for each row", "null"),
      // The keys 2 and 3 share a shard, and so do 4 and 5. Each order with an odd id takes the place of one with lines.
      `insert into products values (7);
       insert into orders values (2, 12, 7), (3, 13, 7), (4, 22, 7), (5, 23, 7), (1, 32, 7)`,
      "insert into lines select id, 7 from orders where id % 2 = 0",
      "update orders set id = id - 1",
      "select * from lines order by 1",
      "with d as (delete from orders where product = 7 returning product) delete from products where id in (select product from d)",
      "table lines",
    ]);
  });

  await same(t, [
    `create table log (id serial, what text);
     create table p (k int not null, id int primary key, v int default 0);
     create table c (k int not null, id int primary key, p int references p on delete cascade on update cascade, v int default 0)`,
  ]);
  const far = (table: string, column: string) =>
    `quorate.far_foreign_key('${table}', '${table}_${column}_fkey')`;
  t.equal(
    await errorsOf(`select quorate.shard_table('p', 'k'), quorate.shard_table('c', 'k'), ${far("c", "p")}`),
    "",
  );
  await same(t, [
    "insert into p values (1, 1), (2, 2), (4, 3); insert into c values (2, 1, 1), (4, 2, 2), (1, 3, 3), (2, 4, 2)",
  ]);
  const rows = "select 'p', k, id, 0, v from p union all select 'c', * from c order by 1, 3";

  /** Runs each story after the definitions, and takes everything back. */
  const stories = (t: Test, definitions: readonly string[], all: readonly (readonly Step[])[], fails = 0) =>
    same(
      t,
      [
        ["begin", ...definitions, "savepoint s"].join(";"),
        ...all.flatMap((steps) => [...steps, "rollback to s"]),
        "rollback",
      ],
      fails,
    );

  await t.test("an action and a relayed insert have their trigger depth", async (t) => {
    await stories(
      t,
      [
        trigger(
          "before delete on c for each row",
          `${note("old.id")}; if pg_trigger_depth() = 1 then return null; end if`,
        ),
        trigger("after delete on c for each row", note("old.id")),
        trigger("before insert on log for each row", "new.what := new.what || ' at ' || pg_trigger_depth()"),
        trigger("after update on p for each row", "delete from p where k = new.k and id = new.id"),
      ],
      [
        ["delete from p where k = 1", rows, logged],
        ["update p set v = 1 where k = 4", rows, logged],
      ],
    );
  });

  await t.test("a trigger sees what a far action has done, and the children's triggers come after it", (t) =>
    stories(
      t,
      [
        trigger(
          "after delete or update on p for each row",
          note("(select count(*) from c where p = old.id)"),
        ),
        trigger("after delete or update on c for each row", note("old.p")),
        trigger(
          "after delete on p for each row when (old.id = 2)",
          "insert into p values (old.k, old.id, 1); insert into c values (4, 50, old.id)",
        ),
        `create function undone() returns bigint language plpgsql as $$ begin
           delete from p where k = 1; perform 1 / 0; exception when division_by_zero then
           delete from p where k = 4; return (select count(*) from log); end $$`,
      ],
      [
        ["delete from p where k = 2", rows, logged],
        ["update p set id = id + 10", rows, logged],
        ["select undone()", rows, logged],
      ],
    ),
  );

  await t.test("a check of a far key comes at its moment", async (t) => {
    await same(t, [
      `create table d (k int not null, first int references p, second int references p on delete restrict,
         last int references p on delete cascade)`,
    ]);
    t.equal(
      await errorsOf(
        `select quorate.shard_table('d', 'k'), ${["first", "second", "last"].map((each) => far("d", each))}`,
      ),
      "",
    );
    await stories(
      t,
      [],
      [
        ["insert into d values (4, 2, null, 2)", "delete from p where k = 2"],
        ["insert into d values (2, 2, null, 2)", "delete from p where id in (2, 9)"],
        ["insert into d values (4, null, 2, 3)", "delete from p"],
        ["insert into d values (4, 3, 3, 2)", "delete from p", "table d"],
      ],
      3,
    );
    await same(t, ["drop table d"]);
  });

  await t.test("a check doesn't overtake an action that comes late", async (t) => {
    await same(t, [
      `create table top (k int not null, id int primary key);
       create table r (owner int, creator int);
       create table c2 (k int not null, id int primary key, top int references top on delete cascade);
       create table c1 (k int not null, id int primary key, top int references top on delete cascade);
       create table g (k int not null, c2 int references c2 on delete cascade, c1 int references c1 on delete restrict)`,
    ]);
    const keys = [far("c2", "top"), far("c1", "top"), far("g", "c2"), far("g", "c1")];
    await place(
      t,
      ...["top", "c2", "c1", "g"].map((table) => `shard_table('${table}', 'k')`),
      "reference_table('r')",
    );
    t.equal(await errorsOf(`select ${keys}`), "");
    await same(t, [
      "alter table r add foreign key (owner) references top on delete cascade, add foreign key (creator) references top",
      "insert into top values (1, 1), (2, 2); insert into r values (2, 2)",
      "delete from top where k = 2 and id = 2",
      "table r",
      "insert into c2 values (2, 1, 1); insert into c1 values (2, 1, 1); insert into g values (4, 1, 1)",
      trigger("after delete on top for each statement", "null"),
      trigger("after delete on c1 for each row", "null"),
      "delete from top where k = 1",
      "table g",
    ]);
  });

  await t.test("only a later statement can reuse the id of a parent on another shard", async (t) => {
    await same(t, [
      `create table elder (k int not null, id int primary key);
       create table heir (k int not null, elder int references elder on update cascade)`,
    ]);
    await place(t, "shard_table('elder', 'k')", "shard_table('heir', 'k')");
    t.equal(await errorsOf(`select ${far("heir", "elder")}`), "");
    await same(t, [
      trigger("before update on elder for each row", "null"),
      "insert into elder values (1, 2), (2, 1); insert into heir values (1, 2), (2, 1)",
    ]);
    t.match(await errorsOf("update elder set id = id + 1"), /0A000/);
    await same(t, [
      "begin",
      "update elder set id = 3 where k = 1",
      "update elder set id = 2 where k = 2",
      "commit",
      "select * from heir order by 1",
    ]);
  });

  await t.test("a parent that has left its children still acts on them", async (t) => {
    await same(t, [
      `create table q (k int not null, id int primary key);
       create table near (k int not null, gone int references q on delete cascade, kept int references q on delete restrict)`,
    ]);
    t.equal(await errorsOf("select quorate.shard_table('q', 'k'), quorate.shard_table('near', 'k')"), "");
    await stories(
      t,
      ["insert into q values (2, 1), (2, 2); insert into near values (2, 1, null), (2, null, 2)"],
      [1, 2].map((id) => [
        `update q set k = 4 where id = ${id}`,
        `delete from q where id = ${id}`,
        "select count(*) from near",
      ]),
      2,
    );
  });

  await t.test("all rows are written before the first AFTER trigger fires", (t) =>
    stories(
      t,
      [
        trigger("before insert or update on p for each row", note("new.id")),
        trigger("before delete on p for each row", note("(select count(*) from c)")),
        trigger(
          "after insert or update or delete on p for each row",
          `declare n int; begin execute 'select sum(id + v) from ' || tg_table_name into n; ${note("new.id, n")}; end`,
        ),
        "create function seen(int) returns int stable language plpgsql as 'begin return (select count(*) from p where k = $1); end'",
      ],
      [
        [
          "insert into p values (2, 11, seen(2)), (4, 12, seen(4)), (2, 13, seen(2)), (1, 14, 0)",
          rows,
          logged,
        ],
        ["insert into p select k, 20 + k from unnest(array[4, 1, 2]) k", logged],
        ["insert into p values (2, 2), (4, 3), (1, 9) on conflict (id) do update set v = 7", rows, logged],
        ["update p set v = 1", logged],
        ["delete from p", logged],
      ],
    ),
  );

  await t.test("statement triggers and transition tables wait, too", async (t) => {
    const copies = (table: string, event: string): string =>
      trigger(
        `after ${event} on ${table} referencing ${event === "delete" ? "old" : "new"} table as changed for each statement`,
        "insert into log (what) select concat_ws(' ', 'changed', tg_table_name, id, current_setting('app.n')) from changed",
      );
    const counts = "perform set_config('app.n', (current_setting('app.n')::int + 1)::text, true)";
    const sorted = "select what from log order by what";
    await stories(
      t,
      [
        "set local app.n = 0; set local work_mem = '64kB'",
        trigger("after insert or update or delete on p for each row", counts),
        ...["insert", "update", "delete"].map((event) => copies("p", event)),
        trigger(
          "after update on p referencing old table as was for each row",
          note("(select v from was where id = new.id)"),
        ),
      ],
      [
        ["update p set v = 1", sorted],
        ["update p set v = 1 where id > 1", sorted],
        ["do 'begin update p set v = 1; end'", sorted],
        ["insert into p values (4, 11), (1, 12), (2, 13), (4, 14)", sorted],
        ["with d as (delete from p returning 1) select count(*) from d", sorted],
        // These transition tables are kept in files.
        [
          "insert into p select 1 + n / 2000, n from generate_series(101, 3000) n",
          "select md5(string_agg(what, '' order by what)) from log",
        ],
      ],
    );
    await stories(
      t,
      [
        "set local app.n = 0",
        "create table kept (id int, p int not null references p on delete cascade)",
        "insert into kept values (1, 1), (2, 2), (3, 3)",
        trigger(
          "after delete on p for each row",
          `${counts}; ${note("(select count(*) from c where p = old.id)")}`,
        ),
        copies("kept", "delete"),
      ],
      [
        ["delete from p", sorted],
        ["delete from p where k = 2", logged],
      ],
    );
  });

  await t.test("a statement trigger gets the rows of all shards in its transition table", async (t) => {
    await same(t, [
      "begin",
      "create table kept (id int, p int not null references p on delete cascade); insert into kept values (1, 1), (2, 2)",
      trigger("after update on p referencing old table as gone", note("(select count(*) from gone)")),
      trigger("after delete on kept referencing old table as gone", note("(select count(*) from gone)")),
      "savepoint s",
    ]);
    for (const write of ["update p set v = 1", "delete from p"].flatMap((sql) => [
      sql,
      `do 'begin ${sql}; end'`,
    ])) {
      await same(t, [write, logged, "rollback to s"]);
    }
    await same(t, ["rollback"]);
  });

  /** Rows of `p` with ids from 101, whose shards alternate. */
  const many = (count: number): string =>
    `select (array[4, 1, 2, 2])[n % 4 + 1] k, 100 + n id from generate_series(1, ${count}) n`;
  const merges = (count: number): string[] => [
    `insert into p ${many(count)}`,
    "delete from log",
    `merge into p using (${many(count)} order by n desc) s on p.k = s.k and p.id = s.id
     when matched and s.id % 3 = 0 then delete when matched then update set v = 1`,
    logged,
  ];

  await t.test("the AFTER triggers of a MERGE wait, and keep the order of its source", async (t) => {
    const after = (body: string) => trigger("after update or delete on p for each row", body);
    const plan = "set local enable_hashjoin = off; set local enable_mergejoin = off";
    for (const [definition, count] of [
      [after(note("old.id, (select count(*) from p where v = 1)")), 7],
      [after(`delete from log where what like '% ' || old.id + 2; ${note("old.id")}`), 7],
      // So many rows stop taking turns, unless a trigger needs that.
      [after(note("old.id")), 200],
      [after(`${note("old.id")}; raise notice '%', old.id`), 200],
    ] as const) {
      await stories(
        t,
        [plan, trigger("before update on p for each row", note("old.id")), definition],
        [merges(count)],
      );
    }
  });

  const copy = (head: string, lines: readonly string[]): Step => [
    wire.query(`copy ${head} from stdin with csv`),
    wire.copyData(`${lines.join("\n")}\n`),
    wire.copyDone(),
  ];
  const lines = (count: number): string[] =>
    Array.from({ length: count }, (_, n) => `${[4, 1, 2, 2][n % 4]},${101 + n}`);

  await t.test("all forms of a write reach all shards before their AFTER triggers fire", async (t) => {
    const source = `(${many(7)} order by n desc) s`;
    const writes = [
      copy("p (k, id)", lines(7)),
      `insert into p values (${lines(7).join("), (")})`,
      `insert into p select * from ${source} order by id desc`,
      `with i as (insert into p values (${lines(7).join("), (")}) returning id) select count(*) from i`,
      `merge into p using ${source} on p.k = s.k and p.id = s.id when not matched then insert values (s.k, s.id)`,
    ];
    // Runs are used only if the trigger doesn't name its table.
    for (const count of [
      "execute 'select count(*) from ' || tg_table_name into n",
      "n := (select count(*) from p)",
    ]) {
      await stories(
        t,
        [
          "set local enable_hashjoin = off; set local enable_mergejoin = off",
          trigger("before insert on p for each row", note("new.id")),
          trigger(
            "after insert on p for each row",
            `declare n int; begin ${count}; ${note("new.id, n")}; end`,
          ),
        ],
        writes.map((write) => [write, logged]),
      );
    }
    await stories(
      t,
      [trigger("after update on p for each row", note("(select sum(v) from p)"))],
      [
        ["update p set v = (select count(*) from c)", logged],
        ["with u as (update p set v = 2 returning id) select count(*) from u", logged],
      ],
    );
  });

  await t.test("all writes of a statement come before the AFTER triggers of any", async (t) => {
    const first = "with w as (update c set v = 3 returning id)";
    // The subquery makes one server finish the first write before the second.
    const afterwards = "(select count(*) from w) > 0";
    await stories(
      t,
      [
        trigger("after update on c for each row", note("(select sum(v) from p)")),
        trigger("after update on p for each row", note("(select sum(v) from c)")),
        trigger("after delete on p for each row", note("(select count(*) from c)")),
      ],
      [
        `${first} update p set v = 4 where ${afterwards}`,
        `${first} delete from p where ${afterwards}`,
        `${first}, x as (update p set v = 4 where ${afterwards} returning 1) select count(*) from x`,
        `${first} insert into log (what) select count(*) from w`,
        `do $$ begin ${first} update p set v = 4 where ${afterwards}; end $$`,
      ].map((write) => [write, logged]),
    );
  });

  await t.test("the AFTER triggers of a cascade from a reference table wait for all copies", async (t) => {
    await same(t, [
      `create table people (id int primary key); create table teams (id int primary key, seats int default 9);
       create table seats (team int not null, id int primary key, person int references people on delete cascade on update cascade)`,
    ]);
    await place(t, "reference_table('people')", "reference_table('teams')", "shard_table('seats', 'team')");
    await stories(
      t,
      [
        "create table badges (seat int not null references seats on delete cascade)",
        "insert into people values (1), (2), (3); insert into teams values (1), (2), (4)",
        "insert into seats select (array[1, 2, 4])[n % 3 + 1], n, n % 2 + 1 from generate_series(1, 7) n",
        "insert into badges select id from seats",
        trigger(
          "after delete on people for each row",
          note("(select count(*) from seats), (select count(*) from badges)"),
        ),
        trigger(
          "after update or delete on seats for each row",
          `update teams set seats = seats - 1 where id = old.team; ${note("(select sum(person) from seats)")}`,
        ),
        trigger("after delete on badges for each row", note("(select count(*) from badges)")),
      ],
      [
        "delete from people where id = 1",
        "update people set id = id + 10",
        "delete from people where id = 2 and random() < 2",
        "delete from people where id = (select person from seats where id = 1)",
        "do $$ begin delete from people where id = 1; end $$",
      ].map((write) => [write, logged, "table teams order by id"]),
    );
    await stories(
      t,
      [
        "insert into people values (1); insert into seats values (2, 7, 1)",
        trigger("before delete on seats for each row", "raise notice 'seat %', old.id"),
      ],
      [["delete from people"]],
    );
  });

  await t.test(
    "a cascade into a second reference table doesn't overtake that of a sharded one",
    async (t) => {
      await same(t, [
        `create table shops (id int primary key);
       create table sales (k int not null, id int primary key, shop int references shops on delete cascade);
       create table wares (id int primary key, shop int references shops on delete cascade)`,
      ]);
      await place(t, "reference_table('shops')", "reference_table('wares')", "shard_table('sales', 'k')");
      const filled = (references: string) => [
        `create table items (sale int not null references sales on delete cascade, ware int ${references})`,
        "insert into shops values (1); insert into wares values (1, 1)",
        "insert into sales values (1, 1, 1), (2, 2, 1), (4, 3, 1); insert into items select id, 1 from sales",
      ];
      await stories(
        t,
        [...filled("references wares"), trigger("after delete on sales for each row", "null")],
        [["delete from shops", "table items"]],
      );
      await stories(
        t,
        [...filled(""), trigger("after delete on wares for each row", note("(select count(*) from items)"))],
        [["delete from shops", logged]],
      );
    },
  );

  await t.test("the unnamed portal of a write keeps its rows while the triggers fire", async (t) => {
    const deleted = "with w as (delete from c returning v)";
    const writes = [
      `${deleted} select * from w`,
      `${deleted}, x as (update p set v = (select count(*) from w) returning v) select * from x`,
      `${deleted} insert into log (what) select v from w returning what`,
      "insert into c values (2, 11, 1), (2, 12, 1), (2, 13, 1) returning id",
    ];
    const inParts = (write: string): Step[] => [
      [wire.parse("", write), wire.bind("", ""), wire.execute("", 1), wire.sync()],
      [wire.describe("P", ""), wire.execute("", 1), wire.execute("", 5), wire.execute(""), wire.sync()],
      rows,
    ];
    await stories(t, [], writes.map(inParts));
    await stories(t, [trigger("after delete on c for each row", note("0"))], writes.map(inParts));
  });

  await t.test("foreign keys are checked after all writes of a statement", async (t) => {
    await same(t, [
      `create table carts (k int not null, id int, primary key (k, id));
       create table goods (k int not null, id int, cart int, foreign key (k, cart) references carts)`,
    ]);
    await place(t, "shard_table('carts', 'k')", "shard_table('goods', 'k')");
    const rows = "select * from carts full join goods using (k) order by k";
    await same(
      t,
      [
        "with i as (insert into goods values (1, 1, 1), (2, 2, 2) returning k, cart) insert into carts select * from i",
        rows,
        "with o as (delete from carts returning k) delete from goods where k = 1 and exists (select from o)",
        "with o as (delete from carts returning k) delete from goods where k in (select k from o)",
        rows,
      ],
      1,
    );
  });

  await t.test("the triggers of a load keep the order of its lines, also in partitions", async (t) => {
    await same(t, [
      `create table tree (k int not null, id int primary key, up int references tree);
       create table split (k int not null, id int) partition by range (id);
       create table low partition of split for values from (0) to (104); create table high partition of split default`,
    ]);
    await place(t, "shard_table('tree', 'k')", "shard_table('split', 'k')");
    const own = "(select count(*) from split where k = new.k)";
    await stories(
      t,
      [
        trigger("after insert on tree for each row", note("new.id")),
        trigger("after insert on split for each row", note(`new.id, ${own}`)),
      ],
      [
        [copy("tree (k, id)", lines(200)), logged],
        [copy("tree", ["2,1,3", "4,2,", "2,3,1"]), logged],
        [copy("split (k, id)", lines(200)), logged],
      ],
    );
  });

  await t.test("a failed trigger that has waited leaves nothing behind its savepoint", (t) =>
    stories(
      t,
      [
        trigger("after insert on p for each row", `${note("new.id")}; perform 1 / (new.id - 105)`),
        `create function tried() returns bigint language plpgsql as $$ begin
           insert into p values (${lines(7).join("), (")}); exception when division_by_zero then
           insert into p values (${lines(4).join("), (")}); return (select count(*) from log); end $$`,
      ],
      [
        [copy("p (k, id)", lines(7)), "rollback to s", copy("p (k, id)", lines(4)), rows, logged],
        ["select tried()", rows, logged],
      ],
      1,
    ),
  );

  await t.test("settings and defaults count the rows in their order", async (t) => {
    const counted = "set_config('app.n', (current_setting('app.n')::int + 1)::text, true)";
    const writes = [7, 40].flatMap((count) => [
      [`insert into p values (${lines(count).join("), (")})`, rows],
      [copy("p (k, id)", lines(count)), rows],
    ]);
    await stories(
      t,
      ["set local app.n = 0", trigger("before insert on p for each row", `new.v := ${counted}`)],
      writes,
    );
    await stories(
      t,
      [
        "create table counter (n int); insert into counter values (0)",
        `create function next_number() returns int language plpgsql as
           'declare x int; begin update counter set n = n + 1 returning n into x; return x; end'`,
        "alter table p alter v set default next_number()",
      ],
      writes,
    );
  });

  await t.test("the shards of a write in WITH pass on what their triggers have set", (t) =>
    stories(
      t,
      [
        "set local app.n = 0",
        ...["p", "c"].map((table) =>
          trigger(
            `before update on ${table} for each row`,
            "perform set_config('app.n', (current_setting('app.n')::int + 1)::text, true)",
          ),
        ),
      ],
      [
        "with w as (update p set v = 1 returning 1) select count(*) from w",
        "with w as (update p set v = 1 returning 1) update c set v = (select count(*) from w)",
        "with w as (update p set v = 1 returning 1), x as (update c set v = (select count(*) from w)) select",
      ].map((write) => [write, "show app.n"]),
    ),
  );

  await t.test("the triggers of an audit table fire when its row is inserted", (t) =>
    stories(
      t,
      [
        trigger(
          "before update on p for each row",
          `${note("new.id")}; new.v := (select max(what::int) + 1 from log)`,
        ),
        trigger("before insert on log for each row", "new.what := (select v from p where k = 2)"),
      ],
      [["update p set v = 99 where k = 2", rows, logged]],
    ),
  );

  await t.test(
    "the BEFORE triggers of a write without an order see the rows that it has written so far",
    async (t) => {
      const writes = ["update p set v = 99", "delete from p", "update p set k = 2, v = 99 where id > 0"];
      await stories(
        t,
        [
          trigger("before update or delete on p for each row", note("(select count(*) from p where v = 0)")),
          trigger("after update or delete on p for each row", note("(select count(*) from p where v = 0)")),
        ],
        writes.map((write) => [write, logged]),
      );
      const audited = trigger("before insert on log for each row", "new.what := (select sum(v + 1) from p)");
      await stories(
        t,
        [trigger("before update or delete on p for each row", note("0")), audited],
        writes.map((write) => [write, logged]),
      );
    },
  );

  await t.test("a reference table's trigger reaches the triggers of an audit table at once", async (t) => {
    await same(t, ["create table rates (id int primary key)"]);
    await place(t, "reference_table('rates')");
    await stories(
      t,
      [
        "insert into rates values (1)",
        trigger("after delete on rates for each row", `${note("0")}; update p set v = 5 where k = 4`),
        trigger("before insert on log for each row", "new.what := (select v from p where k = 4)"),
      ],
      [["delete from rates", logged]],
    );
  });

  await t.test("a STABLE function doesn't see the audit rows of its own statement", (t) =>
    stories(
      t,
      [
        "create function logged() returns int stable language plpgsql as 'begin return (select count(*) from log); end'",
        trigger("before update on c for each row", note("new.id")),
        trigger("before insert on log for each row", "new.what := upper(new.what)"),
      ],
      [
        ["update c set v = logged() where k = 2 returning v, logged()"],
        ["do 'begin update c set v = logged() where k = 2; end'", rows],
      ],
    ),
  );

  const shouts = (): string => trigger("before insert on log for each row", "new.what := upper(new.what)");

  await t.test("a STABLE trigger doesn't see the audit rows of its own statement", async (t) => {
    const counts = (when: string): string =>
      `create function counts() returns trigger stable language plpgsql as
         $$ begin raise notice 'sees %', (select count(*) from seen); return coalesce(new, old); end $$;
       create trigger z_counts ${when} for each row execute function counts()`;
    const definitions = (when: string): string[] => [
      "create view seen as table log",
      trigger("before insert or update or delete on p for each row", note("0")),
      shouts(),
      counts(when),
    ];
    await stories(t, definitions("before insert or update on p"), [
      ["update p set v = 1 where k = 2"],
      ["do 'begin update p set v = 1 where k = 2; end'"],
    ]);
  });

  await t.test("nor does a STABLE function in a condition that is prepared late", async (t) => {
    for (const condition of [
      "alter table p add check (v = 0 or logged() = 0)",
      trigger("after update on p for each row when (logged() = 0)", note("1")),
    ]) {
      await stories(
        t,
        [
          "create function logged() returns int stable language plpgsql as 'begin return (select count(*) from log); end'",
          trigger("before update on p for each row", note("0")),
          shouts(),
          condition,
        ],
        [["update p set v = 1 where k = 2", logged]],
      );
    }
  });

  await t.test("the values of an audit row are computed where its trigger runs", async (t) => {
    await same(t, [
      `create function total(who int) returns int stable language plpgsql as
         'begin return (select count(*) from c where k = who); end'`,
    ]);
    await place(t, "shard_function('total(int)', 'who')");
    for (const values of [
      "(total(coalesce(new.k, old.k)))",
      "(total(old.k)), (total(new.k))",
      "(set_config('app.n', '1', true))",
    ]) {
      await stories(
        t,
        [trigger("after update on p for each row", `insert into log (what) values ${values}`), shouts()],
        [["update p set v = 1 where k = 2", logged]],
      );
    }
  });

  await t.test("an audit row needs no snapshot on its shard", (t) =>
    same(t, [
      trigger("after update on p for each row", note("new.id")),
      shouts(),
      "begin isolation level repeatable read",
      ...["select * from p where k = 2", "select * from p where k = 4", "update p set v = 1 where k = 2"],
      "rollback",
      dropLastTriggers(2),
    ]),
  );

  await t.test("the trigger of an audit table may read what a REPEATABLE READ transaction has written", (t) =>
    same(t, [
      trigger("after update on p for each row", note("new.id")),
      trigger("before insert on log for each row", "new.what := (select v from p where k = 2)"),
      ...["begin isolation level repeatable read", "update p set v = 1 where k = 2", logged, "rollback"],
      dropLastTriggers(2),
    ]),
  );

  await t.test(
    "an upsert in WITH fires the statement trigger of its cascade once on each shard",
    async (t) => {
      await same(t, [
        `create table codes (k int not null, id int, code int, primary key (k, id), unique (k, code));
       create table uses (k int not null, code int, foreign key (k, code) references codes (k, code) on update cascade)`,
      ]);
      await place(t, "shard_table('codes', 'k')", "shard_table('uses', 'k')");
      const rows = "(values (2, 1), (4, 2), (2, 3), (4, 4)) given (k, id)";
      await stories(
        t,
        [
          `insert into codes select k, id, id from ${rows}; insert into uses select * from ${rows}`,
          trigger("after update on codes for each row", note("new.id")),
          trigger(
            "after update on uses referencing new table as changed for each statement",
            "insert into log (what) select k || ' has ' || count(*) from changed group by k",
          ),
        ],
        [
          [
            `with i as (insert into codes select k, id, id + 10 from ${rows}
             on conflict (k, id) do update set code = excluded.code returning 1) select count(*) from i`,
            "select what from log order by what",
          ],
        ],
      );
    },
  );

  await t.test("the notices of an audit table don't count as those of a statement trigger", async (t) => {
    await same(t, [
      "begin",
      trigger("after update on p for each row", note("new.id")),
      trigger("before insert on log for each row", "raise notice 'logged'"),
      trigger(
        "after update on p referencing new table as changed for each statement",
        "if exists (select from changed where v < 0) then raise check_violation; end if",
      ),
    ]);
    t.equal(await errorsOf("update p set v = 1 where id > 1"), "");
    await same(t, ["rollback"]);
  });

  await t.test("the runs of an INSERT share one batch of statement triggers on each shard", async (t) => {
    await same(t, [
      "begin",
      trigger("after insert on p for each row", note("new.id")),
      trigger("after insert on p for each statement", "null"),
    ]);
    // The counter includes earlier transactions whose statistics have not been sent yet.
    const steps = `do $$ begin raise '%', coalesce(pg_stat_get_xact_function_calls('quorate.far_step'::regproc), 0); end $$`;
    const stepsSoFar = async (): Promise<number> => {
      const error = await errorsOf(`savepoint s; set local quorate.shard = 's2'; ${steps}`);
      await errorsOf("rollback to s");
      return Number(/\|M(\d+)/.exec(error)?.[1]);
    };
    const before = await stepsSoFar();
    await same(t, [
      `insert into p values ${Array.from({ length: 40 }, (_, at) => `(${2 + 2 * (at % 2)}, ${100 + at})`)}`,
      logged,
    ]);
    const count = (await stepsSoFar()) - before;
    t.ok(count >= 20 && count < 25, `${count} steps for 20 runs`);
    await same(t, ["rollback"]);
  });

  await t.test("an EXCEPTION block catches the error of a trigger that follows a call", async (t) => {
    for (const id of [31, 32, 33]) {
      await stories(
        t,
        [
          trigger("after update on p for each row", "update c set v = v + 1 where p = new.id"),
          trigger("after update on p for each row", `if new.id = ${id} then raise check_violation; end if`),
        ],
        [["do 'begin update p set id = id + 30; exception when check_violation then null; end'", rows]],
      );
    }
  });

  await t.test("the parts of a function's statement share their settings", (t) =>
    stories(
      t,
      [
        trigger(
          "before update on p for each row",
          "perform set_config('app.n', (current_setting('app.n')::int + 1)::text, true)",
        ),
      ],
      [["set local app.n = 0", "do 'begin update p set v = 1; end'", "show app.n"]],
    ),
  );
});
