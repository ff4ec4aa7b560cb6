// needs: postgres
/** A query of a function stays on its shard only if it finds there what one server would find. */
import { codeOf } from "@quorate/common";
import t, { type Test } from "tap";
import { startShards, withoutCalls } from "./lib/shards.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const twins = await startTwins(t);
const { same, errorsOf } = twins;

const fn = (head: string, body: string, options = ""): string =>
  `create function ${head} language plpgsql ${options} as $$ ${body} $$`;

function trigger(event: string, body: string): string {
  const kind = event.includes("deferred") ? "constraint trigger" : "trigger";
  const code = fn("fired() returns trigger", `begin ${body}; return coalesce(new, old); end`);
  return `${code}; create ${kind} fired ${event} execute function fired()`;
}

const logs = (query: string): string => `insert into log (what) ${query}`;

async function onShards(t: Test, sql: string): Promise<void> {
  t.equal(await errorsOf(sql), "", sql);
}

const state = `select (select string_agg(o::text, '' order by o) from orgs o), (select string_agg(o::text, '' order by id) from orders o),
  (select string_agg(l::text, '' order by id) from lines l), (select array_agg(what order by n) from log)`;

/** Runs the steps in a transaction, compares the tables, and takes it all back. */
const briefly = (t: Test, steps: readonly Step[]) => same(t, ["begin", ...steps, state, "rollback"]);

/** Key 1 is at home. The keys 2 and 3 share the second shard, and key 4 is on the third. */
await t.test("the schema", async (t) => {
  await same(t, [
    `create table orgs (k int primary key, name text); create table orders (k int not null, id int primary key, total int default 0);
      create table parts (k int not null, id int, primary key (k, id)) partition by range (id);
      create table projects (k int, id int, title text, primary key (k, id));
      create table tasks (k int, id int, project int, primary key (k, id)); create table log (n serial, what text)`,
  ]);
  await onShards(
    t,
    "select quorate.shard_table(t, 'k') from unnest('{orgs,orders,parts,projects,tasks}'::regclass[]) t",
  );
  await same(t, [
    `alter table orders add foreign key (k) references orgs on update cascade;
      alter table tasks add foreign key (k, project) references projects`,
    "create table lines (id int primary key, order_id int not null references orders on delete cascade, amount int)",
    "create table low partition of parts for values from (0) to (10); create table high partition of parts default",
    "insert into orgs values (1, 'a'), (2, 'b'), (3, 'b2'), (4, 'c')",
    "insert into orders values (1, 1, 3), (2, 2, 30), (4, 3, 300)",
    "insert into lines values (11, 1, 1), (12, 1, 2), (21, 2, 10), (22, 2, 20), (31, 3, 300)",
    "insert into parts values (2, 1)",
    "insert into projects select k, 100 + k, 'p' || k from generate_series(1, 4) k",
    "insert into tasks select k, 10 * k, 100 + k from generate_series(1, 4) k",
  ]);
  const places = await twins.onEach("select string_agg(k::text, '' order by k) from orgs");
  t.same(places, ["1", "23", "4"]);
});

/** Runs the checks twice: with the function as it is, and with a declaration. */
async function withAndWithoutDeclaration(
  t: Test,
  definition: string,
  declaration: string,
  check: () => Promise<void>,
): Promise<void> {
  await same(t, [definition]);
  await check();
  await onShards(t, `select quorate.shard_function(${declaration})`);
  await check();
  await same(t, [`drop function ${declaration.split("'")[1]} cascade`]);
}

await t.test("a trigger finds a row that has moved, however that happened", async (t) => {
  const finds = `update orders set total = total + 1000 where id = new.id; update lines set amount = amount * 2 where order_id = new.id;
    ${logs("select name || sum(amount) from orders o join orgs using (k) join lines on order_id = o.id where o.id = new.id group by name")}`;
  const move = "update orders set k = 4 where id = 2";
  await withAndWithoutDeclaration(
    t,
    trigger("after update of k on orders for each row", finds),
    "'fired()', null",
    async () => {
      for (const steps of [
        [move, "update orders set k = 2 where id = 2"],
        ["savepoint s", move, "rollback to s", "update orders set k = 3 where id = 2", move],
        [bound("update orders set k = $1 where id = $2", "1", "2")],
        [
          "merge into orders using (values (2, 2)) v (k, id) on (orders.k, orders.id) = (v.k, v.id) when matched then update set k = 4",
        ],
        ["insert into orders values (2, 2) on conflict (id) do update set k = 4"],
        ["with moved as (update orders set k = 4 where k = 2 returning id) select count(*) from moved"],
        ["delete from orgs where k = 4 and false", "update orgs set k = 5 where k = 2"],
        [
          `do $$ begin begin ${move}; raise 'undo'; exception when raise_exception then null; end; ${move}; end $$`,
        ],
      ]) {
        await briefly(t, steps);
      }
    },
  );
  const counts = logs(
    "select count(*) || name from parts join orgs using (k) where k = new.k and id = new.id group by name",
  );
  await briefly(t, [
    trigger("after insert or update on parts for each row", counts),
    "update parts set k = 4 where k = 2",
    "update parts set k = 2, id = 11 where k = 4",
  ]);
});

await t.test("a deferred check finds a row that moves later", async (t) => {
  const check = `if exists (select from orders o where id = new.id and total <> (select sum(amount) from lines where order_id = o.id))
    then raise check_violation; end if`;
  const event = "after update of total on orders deferrable initially deferred for each row";
  await withAndWithoutDeclaration(t, trigger(event, check), "'fired()', null", () =>
    same(
      t,
      [
        "begin",
        "update orders set total = 999 where id = 2",
        "update orders set k = 4 where id = 2",
        "commit",
        state,
      ],
      1,
    ),
  );
});

await t.test("a trigger finds an id that was deleted, and inserted again with another key", async (t) => {
  const counts = `declare seen int := (select k from orders where id = old.id); begin ${logs("values (seen)")}; end`;
  await briefly(t, [
    trigger("after delete on orders for each row", `insert into orders values (4, old.id); ${counts}`),
    "delete from orders where k = 2",
  ]);
  await same(t, [
    trigger("after delete on orders deferrable initially deferred for each row", counts),
    "insert into orders values (2, 7), (2, 8)",
    "begin",
    "delete from orders where k = 2 and id in (7, 8)",
    "insert into orders values (4, 7)",
    "commit",
    state,
    "drop function fired cascade",
    "delete from orders where id = 7; delete from log",
  ]);
});

await t.test("a function's write joins its rows by the key that it has given them", async (t) => {
  const name = "(select name from orgs where orgs.k = orders.k)";
  const moves = (write: string, check: () => Promise<void>) =>
    withAndWithoutDeclaration(
      t,
      fn("moves(own int, other int) returns text", `declare s text; begin ${write} into s; return s; end`),
      "'moves(int, int)', 'own'",
      check,
    );
  for (const write of [
    `update orders set k = other where total = 30 returning ${name}`,
    `update orders set k = k + other - own where total = 30 returning ${name}`,
    "update lines set order_id = other - 1 where amount = 10 returning (select total from orders where id = order_id)",
    `merge into orders using (select own) v (o) on k = o when matched then update set k = other returning ${name}`,
    "with moved as (update orders set k = other where k = own returning k) select name from orgs join moved using (k)",
  ]) {
    await moves(write, async () => {
      await briefly(t, ["savepoint s", "select moves(2, 3)", "rollback to s", "select moves(2, 4)"]);
    });
  }
  // Declared code inserts on its own shard, and a gateway can't run such a MERGE.
  for (const write of [
    `insert into orders select k + other - own, 9 from orgs where k = own returning ${name}`,
    `merge into orders using (select other) v (o) on id = 9 when not matched then insert values (o, 9) returning ${name}`,
  ]) {
    await same(t, [
      fn("moves(own int, other int) returns text", `declare s text; begin ${write} into s; return s; end`),
    ]);
    await onShards(t, "select quorate.shard_function('moves(int, int)', 'own')");
    await briefly(t, ["select moves(2, 3)"]);
    t.match(await errorsOf("select moves(2, 4)"), /C0A000.*key of another shard/, write);
    await same(t, ["drop function moves"]);
  }
});

await t.test("declared code and its helpers find the rows of every key that they name", async (t) => {
  const queries = [
    "select count(*) from orgs where k = own or (k = other and name <> '')",
    "select count(*) from orgs where k = (select other)",
    "select count(*) from orgs where k::text = other::text",
    "select count(*) from orgs where k = (select id - 100 + other - own from projects where k = own)",
    "select count(*) from orgs join unnest(array[own, other]) v (x) on k = x",
    "select count(*) from projects p join orgs o on o.k = p.id - 100 + other - own where p.k = own",
    "select count(*) from orgs join (values (own), (other)) v (x) on k = x",
    "select count(*) from orgs where k in (select unnest(array[own, other]))",
    "select count(*) from orgs where other = 4 and name = 'c' and k = 4 or k = own",
  ];
  const all = `array[(${queries.join("), (")})]`;
  const each = `declare n int; a int[]; begin ${queries.map((query) => `${query} into n; a := a || n;`).join(" ")} return a; end`;
  await same(t, [fn("helper(own int, other int) returns int[]", each)]);
  for (const body of [each, `begin return ${all}; end`, "begin return helper(own, other); end"]) {
    await withAndWithoutDeclaration(
      t,
      fn("counts(own int, other int) returns int[]", body),
      "'counts(int, int)', 'own'",
      () => same(t, ["select counts(2, 2)", "select counts(2, 3)", "select counts(2, 4)"]),
    );
  }
});

await t.test("a function's query takes each alternative of a condition into account", async (t) => {
  await same(t, [
    fn(
      "counts(one int, other int) returns bigint[]",
      `begin return array[(select count(*) from orgs where other is null or k = one or k = other)]; end`,
      "set plan_cache_mode = force_generic_plan",
    ),
    fn(
      "kept(one int, other int) returns bigint",
      `begin return (select count(*) from (values (one), (other)) v (x)
      full join orgs on k = x); end`,
    ),
    fn(
      "parses(given text) returns bigint",
      "begin return (select count(*) from orgs where given = '' or k = given::int); end",
    ),
    "select counts(1, 1), counts(1, 4), counts(1, null), kept(1, 1), parses(''), parses('4')",
    "drop function counts, kept, parses",
  ]);
});

await t.test("a query doesn't keep to the shard of a setting that has changed since its start", async (t) => {
  const key = "current_setting('app.key')::int";
  const sets = (value: string) => `perform set_config('app.key', (${value})::text, true)`;
  await same(t, [
    fn(
      "opens(other int) returns text",
      `declare c refcursor; s text; begin ${sets("1")};
      open c for select name from orgs where k = ${key}; ${sets("other")}; fetch c into s; return s; end`,
    ),
    fn(
      "inserts(other int) returns text",
      `declare s text; begin ${sets("1")};
      insert into orders select ${key}, 9 from (select set_config('app.key', other::text, true) offset 0) q
        where set_config is not null returning (select name from orgs where orgs.k = orders.k) into s; return s; end`,
    ),
    fn(
      "updates(other int) returns text",
      `begin ${sets("1")}; perform set_config('app.next', other::text, true);
      update lines set amount = (select count(*) from orgs where k = ${key} and lines.id > 0) where order_id = 1;
      return (select sum(amount) from lines where order_id = 1); end`,
    ),
    trigger("before update on lines for each row", sets("current_setting('app.next')")),
  ]);
  for (const name of ["opens", "inserts", "updates"]) {
    await briefly(t, [`select ${name}(1)`]);
    t.match(await errorsOf(`select ${name}(4)`), /C0A000.*setting/, name);
  }
  await same(t, ["drop function fired cascade"]);
});

const items = `create table items (k int not null, id int primary key, n int default 0);
  create view titles as select * from projects; create view totals as select * from orders`;
const plans = ["force_custom_plan", "force_generic_plan"];

/** Replaces the helper of the declared function asks(). */
const helps = (query: string, plan: string): string =>
  fn(
    "helps(own int, other int) returns text",
    `declare s text; nobody int; begin ${query} into s; return s; end`,
    `set plan_cache_mode = ${plan}`,
  ).replace("create", "create or replace");
const asks = fn("asks(own int, other int) returns text", "begin return helps(own, other); end");
const declaresAsks = "select quorate.shard_function('asks(int, int)', 'own')";

/** Only the plan shows that these keep to the key "other". */
const limitedByPlan = [
  ["select title from titles where k = other", "p2"],
  ["select title from titles where id = 100 + other", "p2"],
  ["with p as (select * from projects) select title from p where k = other", "p2"],
  ["select n from (select k, count(*) n from tasks group by k) q where k = other", "1"],
  ["select count(*) from (select k from tasks union all select k from projects) q where k = other", "2"],
  ["select count(*) from totals o join lines on order_id = o.id where k = other", "2"],
  ["select count(*) from tasks where project = 100 + other and (nobody is null or k = nobody)", "1"],
  [
    "select name from projects p, lateral (select name from orgs where k = p.id - 100 + other - own offset 0) o where p.k = own",
    "b",
  ],
] as const;

const keyOrId = [
  "select count(*) from items where k = own or id = other + 1",
  "select count(*) from items where (own = 2 and k = own) or id = other + 1",
  "with u as (update items set n = 1 where k = own or id = other + 1 returning n) select sum(n) from u",
];

await t.test("a helper finds the rows of an id or a key that only running it shows", async (t) => {
  await same(t, [items, asks]);
  await onShards(t, `select quorate.shard_table('items', 'k'); ${declaresAsks}`);
  await same(t, ["insert into items values (2, 3), (4, 5)"]);
  for (const plan of plans) {
    for (const query of [...keyOrId, ...limitedByPlan.map(([each]) => each)]) {
      await briefly(t, [helps(query, plan), "select asks(2, 2)", "select asks(2, 4)"]);
    }
  }
});

const movesAtCursor = `create function moves(own int, target int) returns int language plpgsql as $$
  declare c cursor for select from lines where id = 21 for update; s int; begin open c; move c;
  update lines set order_id = target where current of c returning (select total from orders where id = order_id) into s;
  return s; end $$`;
const declaresMoves = "select quorate.shard_function('moves(int, int)', 'own')";

await t.test("a write that can't become a call doesn't join a row that leaves", async (t) => {
  await same(t, [movesAtCursor]);
  await onShards(t, declaresMoves);
  await briefly(t, ["select moves(2, 2)"]);
  t.match(await errorsOf("select moves(2, 3)"), /C0A000.*key of another shard/);
});

await t.test("without calls, declared code and its helpers give the right answer or an error", async (t) => {
  const client = await (await startShards(t, { shards: 3, ...withoutCalls })).client();
  const outcome = (text: string) =>
    client.query({ text, rowMode: "array" }).then(({ rows }) => String(rows[0]), codeOf);
  for (const step of [
    `create table orgs (k int primary key, name text); create table orders (k int not null, id int primary key, total int);
      create table projects (k int, id int, title text, primary key (k, id));
      create table tasks (k int, id int, project int, primary key (k, id)); ${items}`,
    "select quorate.shard_table(t, 'k') from unnest('{orgs,orders,projects,tasks,items}'::regclass[]) t",
    "alter table tasks add foreign key (k, project) references projects",
    "create table lines (id int primary key, order_id int not null references orders)",
    "insert into orgs values (2, 'b'), (4, 'c'); insert into items values (2, 3), (4, 5)",
    "insert into orders values (2, 2, 30), (4, 3, 300); insert into lines values (21, 2), (22, 2), (31, 3)",
    "insert into projects values (2, 102, 'p2'), (4, 104, 'p4'); insert into tasks values (2, 20, 102), (4, 40, 104)",
    `${asks}; ${declaresAsks}; ${movesAtCursor}; ${declaresMoves}`,
  ]) {
    await client.query(step);
  }
  const both = async () => [await outcome("select asks(2, 2)"), await outcome("select asks(2, 4)")];
  for (const plan of plans) {
    for (const [query, wanted] of limitedByPlan) {
      await client.query(helps(query, plan));
      t.same(await both(), [wanted, "QR012"], `${plan}: ${query}`);
    }
    for (const query of [
      ...keyOrId,
      "select count(*) from titles",
      "select count(*) from tasks where nobody is null or k = nobody",
    ]) {
      await client.query(helps(query, plan));
      t.same(await both(), ["QR012", "QR012"], `${plan}: ${query}`);
    }
  }
  await client.query(
    helps("select count(*) from orgs where k in (select unnest(array[own, other]))", "auto"),
  );
  await client.query("select quorate.shard_function('helps(int, int)', 'own')");
  // A nested loop would show the keys to the scan.
  await client.query("set enable_nestloop = off");
  t.same(await both(), ["1", "QR012"], "keys in a subquery");
  t.same([await outcome("select moves(2, 2)"), await outcome("select moves(2, 3)")], ["30", "23503"]);
});
