// needs: postgres
/**
 * Tables without the key follow their parents: through moves under writes, and for all kinds of statements.
 * QUORATE_ALL_FOLLOWERS adds the way back, a reshard, and orphans.
 */
import { codeOf, messageOf, poll, sleep } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import type pg from "pg";
import tap, { type Test, test } from "tap";
import { copyIn } from "./lib/bank.ts";
import { firstValue, startLogicalShards, withoutCarrying } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const skip = process.env["QUORATE_ALL_FOLLOWERS"] === undefined && "in followers-all.slow.test.ts";
const shards = await startLogicalShards(tap, 2, ["quorate.auto_far_keys = off"]);
const [app, writer, home] = [await shards.client(), await shards.client(), await shards.direct("s1")];
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, { moverOf: moversOn(shards.shard) });

const outcome = (sql: string, ...values: unknown[]): Promise<string | undefined> =>
  app.query(sql, values).then(
    () => "ok",
    (error: unknown) => app.query("rollback").then(() => codeOf(error)),
  );
const placesSql = `select string_agg(concat_ws(' ', r->>'name', r->>'key', '>' || (r->>'follows')), ', ' order by r->>'name')
  from jsonb_array_elements(quorate.map()->'relations') r where r->>'kind' = 'sharded'`;
const obstaclesOf = (tables: object): Promise<string> =>
  home.query("select quorate.plan_move($1)", [JSON.stringify(tables)]).then(
    () => "",
    ({ message, detail }: pg.DatabaseError) => `${message} ${detail}`,
  );

/** The order `id` belongs to the shop `id % 10`, and so does the user with that id. */
await app.query(`
  create table orders (id int primary key, shop int not null);
  create table users (id int primary key, shop int not null);
  create table lines (id bigint primary key, order_id bigint not null references orders on delete cascade on update cascade, body text);
  create table notes (line bigint not null references lines on update cascade deferrable initially deferred, seen int default 0);
  create table likes (order_id int not null references orders on delete cascade, user_id int references users, unique (order_id, user_id));
  create table logs (id int primary key, order_id int references orders on delete set null, seen int default 0);
  insert into orders select n, n % 10 from generate_series(1, 40) n; insert into users select n, n % 10 from generate_series(0, 9) n;
  insert into lines select id, id from orders; insert into notes select id from lines; insert into likes select id, shop from orders;
  insert into logs select id, nullif(id, id / 3 * 3) from orders`);

/** For each line its order, and what its one note has seen. */
const expected = new Map(Array.from({ length: 40 }, (_, at) => [at + 1, { order: at + 1, seen: 0 }]));
/** For each log its order. All writes count in those without one. */
const logs = new Map(
  Array.from({ length: 40 }, (_, at) => [at + 1, { order: (at + 1) % 3 === 0 ? null : at + 1, seen: 0 }]),
);
const faults: string[] = [];
let [nextId, writes, isWriting] = [1_000, 0, false];

async function write(random: Random): Promise<void> {
  const made = [...expected.keys()].filter((each) => each > 40);
  const [id, own] = [nextId++, made.length > 0 ? random.pick(made) : undefined];
  const old = random.whole(1, 40);
  await writer.query("begin");
  await writer.query("insert into orders values ($1, $2)", [id, id % 10]);
  await writer.query("insert into lines values ($1, $2)", [id, id]);
  await writer.query("insert into notes values ($1)", [id]);
  await writer.query("update notes set seen = seen + 1 where line = $1", [old]);
  await writer.query("update lines set order_id = $2 where id = $1", [(id % 10) + 10, id]);
  if (own !== undefined && own % 3 === 0) {
    await writer.query(`update lines set order_id = id where id = ${(own % 10) + 10} and order_id = ${own};
      delete from orders where id = ${own}; delete from notes where line = ${own}`);
  }
  await writer.query(`insert into logs values (${id}, ${id}), (${-id}, null); update logs set order_id = null where id = ${old};
    update logs set seen = seen + 1 where order_id is null`);
  await writer.query("commit");
  logs.set(id, { order: id, seen: 0 }).set(-id, { order: null, seen: 0 });
  for (const [number, log] of logs) {
    log.order = number === old || (number === own && own % 3 === 0) ? null : log.order;
    log.seen += Number(log.order === null);
  }
  expected.set(id, { order: id, seen: 0 }).set((id % 10) + 10, { ...lineOf((id % 10) + 10), order: id });
  lineOf(old).seen++;
  if (own !== undefined && own % 3 === 0) {
    expected.delete(own);
    const moved = lineOf((own % 10) + 10);
    moved.order = moved.order === own ? (own % 10) + 10 : moved.order;
  }
}

const lineOf = (id: number) => expected.get(id) as { order: number; seen: number };

async function whileWriting(t: Test, work: () => Promise<void>): Promise<void> {
  const random = new Random(nextId);
  isWriting = true;
  const running = (async () => {
    while (isWriting && faults.length === 0) {
      await write(random).catch((error: unknown) => faults.push(messageOf(error)));
      writes++;
      await sleep(250);
    }
  })();
  await work().finally(() => {
    isWriting = false;
    return running;
  });
  t.same(faults, [], "the writer notices nothing");
  const { rows } = await app.query(`select l.id::int, o.id as order, n.seen
    from lines l left join orders o on o.id = l.order_id left join notes n on n.line = l.id order by 1`);
  t.same(
    rows,
    [...expected].map(([id, line]) => ({ id, ...line })),
  );
  t.same(
    (await app.query("select id, order_id as order, seen from logs order by 1")).rows,
    [...logs].sort(([one], [other]) => one - other).map(([id, log]) => ({ id, ...log })),
  );
  t.equal(await firstValue(app, "select count(*)::int from notes"), expected.size);
  t.equal(await firstValue(app, "select count(*)::int from likes k join users u on u.id = k.user_id"), 40);
}

async function start(call: string, ...values: unknown[]): Promise<string> {
  const [{ name }] = (await bench.client.query(`select quorate.${call} as name`, values)).rows;
  bench.restart();
  const { compared, problem } = await bench.until(
    name,
    "to follow",
    (seen) => (seen["compared"] ?? seen["problem"]) !== null,
  );
  return compared === "equal" ? name : Promise.reject(new Error(`${name}: ${compared ?? problem}`));
}

async function carryOut(name: string, ...orders: Parameters<Workbench["order"]>[1][]): Promise<void> {
  for (const order of orders) {
    const before = writes;
    await poll(async () => writes > before + 1 || faults.length > 0, { what: "writes", timeoutMs: 60_000 });
    // For the rows without a parent, a reverse or a merge is followed by a new copy.
    const ordered = () =>
      bench
        .order(name, order, { mostPauseMs: 9_000 })
        .catch((error: unknown) =>
          /copying|indexing|until it follows/.test(messageOf(error)) ? false : Promise.reject(error),
        );
    const { compared } = await poll(ordered, { what: order, timeoutMs: 120_000 });
    void (compared === "different" && faults.push(`the sides differ at ${order}`));
  }
}

const byShop = { key: "shop" };
const wish = {
  orders: byShop,
  users: byShop,
  lines: { key: "order_id" },
  notes: { key: "line" },
  likes: { key: "order_id" },
  logs: { key: "order_id" },
};

test("a dry run refuses what can't follow", async (t) => {
  t.equal(await obstaclesOf(wish), "");
  t.equal(await obstaclesOf({ ...wish, likes: { key: "user_id" } }), "");
  t.match(
    await obstaclesOf({ ...wish, notes: undefined }),
    /"notes_line_fkey" .* could refer to a row on another shard/,
  );
  await app.query("insert into likes values (1, 2)");
  t.match(
    await obstaclesOf(wish),
    /rows of public.likes refer by foreign key "likes_user_id_fkey" to rows .* with another key/,
  );
  await app.query("delete from likes where (order_id, user_id) = (1, 2)");
});

test("they move while they are written", async (t) => {
  await whileWriting(t, async () => {
    const name = await start("move_tables('app', $1)", JSON.stringify(wish));
    // The stream writes a part of this statement before it has the parents, which come last.
    await app.query(`with parents as (insert into orders select n, n % 10 from generate_series(100, 109) n)
      insert into lines select n, 100 + n % 10, repeat('x', 100000) from generate_series(100, 159) n`);
    await carryOut(name, "compare");
    await app.query(`update orders set shop = (shop + 1) % 10 where id between 100 and 109;
      update lines set order_id = 100 + (order_id + 3) % 10 where id between 100 and 109`);
    await carryOut(name, "compare");
    await app.query("delete from orders where id between 100 and 109");
    if (!skip) {
      await carryOut(name, "switch", "compare", "reverse", "compare");
    }
    await carryOut(name, "switch", "complete");
  });
  t.equal(
    await firstValue(app, placesSql),
    "likes >order_id, lines >order_id, logs >order_id, notes >line, orders shop, users shop",
  );
  t.same(await shards.onEach("select count(*) > 10 from notes"), [true, true]);
});

/** Two shops on one shard, and one on the other. Each has the orders with its number as the last digit. */
async function threeShops(): Promise<number[]> {
  const sql = "select array_agg(shop order by shop) from users";
  const [many = [], few = []] = ((await shards.onEach(sql)) as number[][]).sort(
    (a, b) => b.length - a.length,
  );
  return [...many.slice(0, 2), ...few.slice(0, 1)];
}

test("new rows find their parents", async (t) => {
  const ids = async (sql: string, ...values: unknown[]) =>
    (await app.query(sql, values)).rows.map(({ id }) => Number(id));
  const all = Array.from({ length: 10 }, (_, at) => 200 + at);
  t.same(await ids(`insert into lines values ${all.map((id) => `(${id}, ${id - 190})`)} returning id`), all);
  await app.query("insert into lines select n + 10, n - 190 from unnest($1::int[]) n", [all]);
  await app.query("insert into lines select id + 210, id from orders where id between 10 and 19");
  await app.query(
    `with o as (insert into orders values (300, 3) returning id) insert into lines select 230, id from o`,
  );
  await app.query("begin; insert into orders select n, n from generate_series(301, 310) n");
  await copyIn(
    app,
    "copy lines (order_id, id) from stdin (format csv)",
    all.map((id) => ` ${id + 101},${id + 40}\n`).join(""),
  );
  const field = (value: number) => Buffer.from(`00000008${value.toString(16).padStart(16, "0")}`, "hex");
  const tuples = all.flatMap((id) => [Buffer.of(0, 2), field(id + 50), field(id + 101)]);
  const binary = Buffer.concat([
    Buffer.from("PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0", "latin1"),
    ...tuples,
    Buffer.of(255, 255),
  ]);
  await copyIn(app, "copy lines (id, order_id) from stdin (format binary)", binary);
  await app.query("commit");
  const joined =
    "select count(*)::int from lines l join orders o on o.id = l.order_id where l.id between 200 and 299";
  t.equal(await firstValue(app, joined), 51);
  t.equal(await firstValue(app, `${joined} and o.shop = 3`), 4);
  await t.rejects(app.query("insert into lines values (260, 1), (261, 999)"), {
    code: "23503",
    constraint: "lines_order_id_fkey",
  });
  await t.rejects(copyIn(app, "copy notes (line) from stdin", "1\n2\nx\n"), {
    code: "22P02",
    where: /line 3/,
  });
  const inWith = (rows: string) =>
    `with made as (insert into lines ${rows} returning id) select * from made order by 1`;
  t.same(
    await ids(inWith("select n + 70, n - 190 from unnest($1::int[]) n"), all),
    all.map((id) => id + 70),
  );
  await t.rejects(app.query(inWith("values (280, 1), (281, 999)")), { code: "23503" });
  await app.query(`with o as (insert into orders select n, n from generate_series(311, 320) n returning id)
    insert into lines select id - 31, id from o`);
  t.equal(await firstValue(app, joined), 71);
  t.same(
    await ids(
      "with made as (insert into logs values (90, null), (91, 1), (92, 2) returning id) select * from made order by 1",
    ),
    [90, 91, 92],
  );
  await app.query(
    "delete from lines where id between 200 and 299; delete from logs where id between 90 and 92",
  );
});

test("what would work for only some keys is refused for all", async (t) => {
  const [own = 0, ...others] = await threeShops();
  for (const other of others) {
    const refused = {
      [`insert into likes values (${20 + own}, ${other})`]: "23503",
      [`begin; insert into notes values (400); insert into lines values (400, ${20 + other}); commit`]:
        "23503",
      [`begin; delete from lines where id = ${20 + own}; insert into lines values (${20 + own}, ${20 + other}); commit`]:
        "23503",
      [`insert into lines values (${20 + own}, ${20 + other})`]: "23505",
      [`update orders set shop = ${other} where id = ${20 + own}`]: "23503",
      [`alter table likes alter order_id type int using case order_id when ${20 + own} then ${20 + other} else order_id end`]:
        "23503",
      [`alter table orders alter id type int using case id when ${20 + own} then ${20 + other} when ${20 + other} then ${20 + own} else id end`]:
        "23503",
      [`alter table likes drop constraint likes_order_id_fkey; update likes set order_id = ${20 + other} where order_id = ${20 + own};
        alter table likes add foreign key (order_id) references orders`]: "23503",
    };
    for (const [sql, code] of Object.entries(refused)) {
      t.equal(await outcome(sql), code, sql);
    }
    // The gateway finds the existing row, whichever parent it follows.
    const upsert = `insert into lines values (${20 + own}, ${20 + other}) on conflict (id) do update set body = ''`;
    t.equal(await outcome(upsert), "ok", upsert);
  }
  for (const sql of [
    `update lines set order_id = ${30 + own} where id = ${20 + own}`,
    `insert into likes values (${20 + own}, ${own}) on conflict do nothing`,
    `delete from lines where id = ${20 + own}; insert into lines values (${20 + own}, ${30 + own})`,
    `insert into lines values (${20 + own}, ${30 + own}) on conflict (id) do update set body = ''`,
    `update lines set id = 400 where id = ${20 + own}`,
    "alter table likes alter order_id type bigint using order_id::bigint",
  ]) {
    t.equal(await outcome(`begin; ${sql}; set constraints all immediate; rollback`), "ok", `control: ${sql}`);
  }
});

test("the error names the foreign key that one server would name", async (t) => {
  await app.query(
    `create table tags (user_id bigint references users, order_id int not null references orders)`,
  );
  t.match(await firstValue(app, placesSql), "tags >order_id");
  const blamed = (sql: string) =>
    app.query(sql).then(
      () => "ok",
      ({ constraint, hint }: pg.DatabaseError) => `${constraint}${hint === undefined ? "" : " with a hint"}`,
    );
  for (const shop of await threeShops()) {
    t.equal(await blamed(`insert into tags values (${shop}, 999)`), "tags_order_id_fkey");
    t.equal(await blamed(`insert into tags values (999, ${20 + shop})`), "tags_user_id_fkey");
  }
  t.equal(await blamed("update logs set order_id = 999 where id = 1"), "logs_order_id_fkey");
  t.equal(await blamed("insert into tags values (999, 999)"), "tags_user_id_fkey");
  await app.query("drop table tags");
});

test("foreign keys fire in the same order on all shards, whatever their ids are", async (t) => {
  await app.query(`create table roots (id int primary key); select quorate.reference_table('roots');
    create table z (root int references roots); create table y (root int references roots)`);
  const sql = `select string_agg(tgconstrrelid::regclass::text, ' ' order by tgname) from pg_trigger
    where tgrelid = 'roots'::regclass and tgtype & 8 = 8 and tgname ~ '_n0+[0-9]$'`;
  t.same(await shards.onEach(sql), ["z y", "z y"]);
  await app.query("alter table roots alter id type bigint");
  t.same(await shards.onEach(sql), ["z y", "z y"]);
  await app.query("drop table z, y, roots");
});

test("new tables are placed by their foreign keys", async (t) => {
  await app.query(`begin;
    create table a (id int primary key, line bigint not null, other int); create table b (a int not null, user_id int not null);
    alter table b add foreign key (a) references a; alter table a add foreign key (other) references orders;
    alter table a add constraint own foreign key (line) references lines deferrable initially deferred;
    alter table b add foreign key (user_id) references users;
    create table c (shop int not null, line bigint references lines);
    create table d (line bigint not null references lines) partition by list (line); create table d1 partition of d default;
    insert into a select n, n from generate_series(1, 10) n; insert into b values (1, 1), (2, 2); insert into d select id from a;
    commit`);
  t.match(await firstValue(app, placesSql), /^a >line, b >a, c shop, d >line, d1 >line, likes/);
  t.equal(await firstValue(app, "select count(*)::int from d join a using (line) join b on b.a = a.id"), 2);
  for (const [sql = "", code] of [
    // Its other foreign keys would have to become far.
    ["alter table a drop constraint own", "42P16"],
    ["alter table a alter line drop not null", "ok"],
    [
      "begin; alter table a drop constraint own; alter table a add foreign key (line) references lines not valid; rollback",
      "ok",
    ],
    ["begin; drop table a cascade; rollback", "ok"],
    ["create table e (line bigint references lines, other int references users); drop table e", "ok"],
    ["create table e (log int not null references logs); drop table e", "ok"],
    [
      "create table e (line bigint references lines); insert into e values (1), (2), (null); drop table e",
      "ok",
    ],
    [
      "create table e (line bigint not null); insert into e values (1); alter table e add foreign key (line) references lines; drop table e",
      "ok",
    ],
    [
      "alter table a drop constraint own; alter table a add foreign key (line) references lines on delete cascade",
      "ok",
    ],
    ["drop table a, b, c, d", "ok"],
  ]) {
    t.equal(await outcome(sql), code, sql);
  }
  t.equal(new Set(await shards.onEach("select quorate.definitions_digest()")).size, 1);
});

test("a row can get a parent with another key while it changes its partition", async (t) => {
  const [own = 0, ...others] = await threeShops();
  await app.query(`create table days (day int, order_id int references orders) partition by list (day);
    create table day1 partition of days for values in (1); create table day2 (order_id int, day int);
    alter table days attach partition day2 default; insert into days values (1, ${20 + own}), (1, null)`);
  for (const [at, shop] of [...others, own].entries()) {
    await app.query(`update days set day = ${2 - (at % 2)}, order_id = ${20 + shop}`);
    const joined = `select count(*)::int from days d join orders o on o.id = d.order_id where shop = ${shop}`;
    t.equal(await firstValue(app, joined), 2);
  }
  await app.query("drop table days");
});

test("an order that is made again for a shop of another shard keeps its lines", { skip }, async (t) => {
  const [[here], [there]] = (await shards.onEach("select array_agg(shop) from users")) as [
    [number],
    [number],
  ];
  const make = (shop: number) =>
    `insert into orders values (500, ${shop}); insert into lines values (500, 500); insert into notes values (500)`;
  await app.query(`${make(here)}; insert into orders values (501, ${here})`);
  const name = await withoutCarrying(home, () => start("balance_shards('app', '{s2}')"));
  const target = await shards.direct("s2");
  const shadow = await firstValue(
    target,
    "select shadow::text from quorate.held where relation = 'orders'::regclass",
  );
  // The stream of the old shard waits, so that of the new one comes first.
  await target.query(`begin; select quorate.unguarded('select from ${shadow} where id = 501 for update')`);
  await app.query("delete from orders where id = 501");
  const isTrue = (sql: string) => async () => (await shards.onEach(sql))[1] === true;
  await poll(isTrue("select count(*) > 0 from pg_locks where not granted"), {
    what: "a wait",
    timeoutMs: 60_000,
  });
  await app.query(`delete from notes where line = 500; delete from orders where id = 500; ${make(there)}`);
  const hasNew = isTrue(`select count(*) = 1 from ${shadow} where (id, shop) = (500, ${there})`);
  await poll(async () => (await bench.show(name))["problem"] !== null || hasNew(), {
    what: "the new order",
    timeoutMs: 60_000,
  });
  await target.query("rollback");
  await poll(() => bench.order(name, "switch", { mostPauseMs: 9_000 }).catch(() => false), {
    what: "the switch",
    timeoutMs: 120_000,
  });
  t.equal(
    await firstValue(app, "select count(*)::int from lines l join notes n on n.line = l.id where l.id = 500"),
    1,
  );
  await poll(() => bench.order(name, "reverse", { mostPauseMs: 9_000 }).catch(() => false), {
    what: "the reverse",
    timeoutMs: 120_000,
  });
  await bench.order(name, "cancel");
  await app.query("delete from notes where line = 500; delete from orders where id = 500");
});

test("they are resharded, and go home with their parents", { skip }, async (t) => {
  await whileWriting(t, async () => {
    const name = await start("balance_shards('app', '{s2}')");
    await carryOut(name, "switch", "compare");
    t.same(await shards.onEach("select count(*) > 0 from notes"), [false, true]);
    await carryOut(name, "reverse", "compare", "cancel");
    await carryOut(
      await start("move_tables('app', $1)", '{"orders": {"to": "s1"}, "users": {"to": "s1"}}'),
      "switch",
      "compare",
      "complete",
    );
  });
  t.equal(await firstValue(app, placesSql), null);
  t.same(await shards.onEach("select count(*)::int from pg_trigger where tgname ilike 'quorate%'"), [0, 0]);
});

test("a row without its parent isn't left behind in silence", { skip }, async (t) => {
  await shards.onEach(`select quorate.unguarded('set local session_replication_role = replica; insert into public.notes values (999)')
    from quorate.shard where name = home`);
  await t.rejects(start("move_tables('app', $1, 'orphans')", JSON.stringify(wish)), /different/);
});
