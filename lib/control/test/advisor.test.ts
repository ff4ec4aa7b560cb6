// needs: postgres
/** quorate shard plan on a PostgreSQL without our extensions, and the file that quorate move takes. */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import tap, { test } from "tap";
import { parsePlan, readPlan } from "../src/advisor/plan-file.ts";
import { type Input, perform } from "../src/operations/index.ts";
import { linesTo, reportingTo } from "../src/report.ts";

const postgres = await startPostgres({ shared_preload_libraries: "pg_stat_statements" });
const admin = new pg.Client({ host: postgres.socket, port: postgres.port, user: "postgres" });
await admin.connect();
tap.teardown(() => admin.end().then(() => postgres.stop()));

let printed = "";
function plan(input: Input<"shard plan"> = {}, login = "postgres", database = "postgres") {
  const url = `postgresql://${login}@127.0.0.1:${postgres.port}/${database}`;
  const event = (each: object): void => {
    printed = "text" in each ? String(each.text) : printed;
  };
  return perform("shard plan", {}, { url, ...input }, { event });
}

await admin.query(`
  create role reader login password 'secret'; create schema "Odd Place";
  create table shops (id serial primary key, touched timestamptz);
  create table users (id uuid primary key default gen_random_uuid(), shop_id int not null references shops, email text);
  create unique index one_email on users (lower(email));
  create table orders (id bigint generated always as identity primary key, shop_id int not null references shops, buyer uuid references users);
  create table "Odd Place"."Line's" ("Order" bigint not null references orders, seller uuid references users);
  create table events (shop_id int not null, at date) partition by range (at); create table events_all partition of events default;
  create unlogged table carts (shop_id int not null); create table drafts (shop_id int references shops);
  create policy own on carts using (exists (select from orders));
  create view large as select * from orders;
  create function touch() returns trigger language plpgsql as 'begin new.touched := now(); return new; end';
  create trigger touch before update on shops for each row execute function touch();
  insert into shops select from generate_series(1, 10); insert into users (shop_id) select id from shops;
  insert into orders (shop_id, buyer) select shop_id, id from users, generate_series(1, 30);
  insert into "Odd Place"."Line's" select id, buyer from orders;
  insert into "Odd Place"."Line's" select o.id, u.id from orders o, users u where o.shop_id <> u.shop_id limit 2`);

test("it proposes places, and lists all obstacles", async (t) => {
  const found = await plan();
  const byShop = { key: "shop_id" };
  t.same(found.tables, {
    ...{
      shops: { reference: true },
      users: byShop,
      orders: byShop,
      events: byShop,
      carts: byShop,
      drafts: byShop,
    },
    [`"Odd Place"."Line's"`]: { key: "Order" },
  });
  t.match(found, { verdict: "mend first", declare: { "touch()": null }, tenant: { table: "shops" } });
  t.same(found.obstacles.map(({ level, topic }) => `${level} ${topic}`).sort(), [
    "blocks policy",
    "blocks unmovable",
    "costs crossing_rows",
    "costs nullable_key",
    "costs probed_index",
    "costs reference_table",
    "note equal_keys",
  ]);
  t.match(found.obstacles[2]?.text, /"Line's_seller_fkey" .* will be far, because 2 of 302 rows/);
  t.same(found.far, [`"Odd Place"."Line's"."Line's_seller_fkey"`]);
  t.ok(Math.abs(Number(found.largestTenant) - 0.1) < 0.01);
  t.match(printed, /No update of shops has been counted/);
  t.match(printed, /No prediction .* lacks the view pg_stat_statements/);
  t.same(parsePlan(JSON.stringify(found), "plan.json").tables, found.tables);
});

test("it predicts from pg_stat_statements, without its own statements", async (t) => {
  await admin.query("create extension pg_stat_statements; select pg_stat_statements_reset()");
  await plan();
  for (const sql of [1, 2, 3]
    .map((shop) => `select * from large where shop_id = ${shop}`)
    .concat("table events")) {
    await admin.query(sql);
  }
  t.match((await plan()).calls, { calls: 4, shares: { oneShard: 0.75, allShards: 0.25 } });
  t.match(printed, /75% stay on one shard/);
  t.match(printed, /will rise only within each tenant: .*orders_id_seq/);
  await admin.query("select * from orders where id > 7 order by id");
  t.same((await plan()).ordered, ["orders_id_seq"], "a poller over all tenants needs ordered ids");
});

test("deferred checks of foreign keys and Quorate's own work aren't the application's calls", async (t) => {
  await admin.query(`alter table orders alter constraint orders_buyer_fkey initially deferred;
    select pg_stat_statements_reset()`);
  await admin.query("insert into orders (shop_id, buyer) select shop_id, id from users where shop_id = 1");
  await admin.query("alter table orders alter constraint orders_buyer_fkey not deferrable");
  t.match((await plan()).calls, { calls: 1 });

  // This setting makes the server look like a node.
  await admin.query("alter role postgres set quorate.read_proof = lease");
  const { calls } = await plan().finally(() => admin.query("alter role postgres reset all"));
  t.match(calls, { problem: /counted no statement/ });
});

test("it says which policies route statements", async (t) => {
  await admin.query(`alter table orders enable row level security; alter table "Odd Place"."Line's" enable row level security;
    create policy own on orders using (shop_id = nullif(current_setting('app.shop', true), '')::int);
    create policy own on "Odd Place"."Line's" using (exists (select from orders o where o.id = "Order"))`);
  const { obstacles } = await plan().finally(() =>
    admin.query(`drop policy own on orders; drop policy own on "Odd Place"."Line's"`),
  );
  t.match(
    obstacles.filter(({ topic }) => topic === "policy").map(({ level, text }) => `${level} ${text}`),
    [/^blocks .* of carts/, /^note the policies of orders, "Odd Place"."Line's" send/],
  );
});

test("locked and forbidden tables cost only their own samples", async (t) => {
  await admin.query("begin; lock users");
  const locked = await plan().finally(() => admin.query("rollback"));
  t.match(locked.obstacles.at(-2), { topic: "unsampled", text: /they are locked/ });
  const forbidden = await plan({}, "reader:secret");
  t.match(forbidden.obstacles.at(-2), { topic: "unsampled", text: /may not read/ });
  t.match(forbidden.calls, { problem: /pg_read_all_stats/ });
  t.same([locked.tables, forbidden.tables], [(await plan({ sample: 50 })).tables, locked.tables]);
});

test("a queue for a row's lock doesn't hide the size of its table", async (t) => {
  const waiter = new pg.Client({ host: postgres.socket, port: postgres.port, user: "postgres" });
  await waiter.connect();
  t.teardown(() => waiter.end());
  await admin.query("create table queued with (autovacuum_enabled = off) as select 1 as shop_id");
  await admin.query("begin; select from queued for update");
  const waiting = waiter.query("select from queued for update");
  await poll(
    async () => (await admin.query("select from pg_locks where locktype = 'tuple'")).rowCount === 1,
    {
      what: "the second session to wait for the row",
      timeoutMs: 30_000,
    },
  );
  const { details } = await plan().finally(() => admin.query("rollback"));
  await waiting;
  await admin.query("drop table queued");
  t.equal(details.find(({ table }) => table === "queued")?.bytes, 8192);
});

test("a lock in a copy of the database doesn't hide the size of a table", async (t) => {
  await admin.query("create table copied with (autovacuum_enabled = off) as select 1 as shop_id");
  await admin.query("create database twin template postgres");
  const inTwin = new pg.Client({
    host: postgres.socket,
    port: postgres.port,
    user: "postgres",
    database: "twin",
  });
  await inTwin.connect();
  await inTwin.query("begin; lock copied");
  const { details } = await plan().finally(() => inTwin.end());
  await admin.query("drop table copied");
  t.equal(details.find(({ table }) => table === "copied")?.bytes, 8192);
});

test("a table whose tenant is nearly always null stays single", async (t) => {
  await admin.query("insert into drafts select from generate_series(1, 50); analyze drafts");
  t.match(
    (await plan()).details.find(({ table }) => table === "drafts"),
    { place: "single: its shop_id is null in nearly all rows" },
  );
});

test("the sample chooses among parents, and a null key isn't another tenant", async (t) => {
  await admin.query("create database guests");
  const own = new pg.Client({
    host: postgres.socket,
    port: postgres.port,
    user: "postgres",
    database: "guests",
  });
  await own.connect();
  t.teardown(() => own.end());
  // Each kind of row has the ids 1 to 100, and those with equal ids belong to one shop.
  await own.query(`create extension pg_stat_statements;
    create table shops (id int primary key);
    create table customers (id int primary key, shop_id int not null references shops);
    create table sales (id int primary key, shop_id int not null references shops);
    create table orders (id int primary key, sale_id int references sales);
    create table addresses (id int primary key, customer_id int references customers, order_id int unique references orders);
    create table labels (customer_id int references customers, address_id int references addresses);
    create table notes (customer_id int references customers, sale_id int references sales);
    create table visits (customer_id int references customers, last_sale int references sales);
    create table replies (id int primary key, sale_id int references sales, reply_to int references replies);
    create table gifts (sale_id int not null references sales, reply_id int references replies);
    insert into shops select generate_series(1, 100);
    insert into customers select id, id from shops; insert into sales select id, id from shops;
    insert into orders select id, id from shops;
    insert into addresses select id, case when id <= 20 then id end, id from shops;
    insert into labels select case when id <= 20 then id end, id from shops;
    insert into notes select case when id <= 50 then id end, case when id > 50 then id when id <= 3 then id + 1 end from shops;
    insert into visits select case when id <= 20 then id end, id from shops;
    insert into replies select id, case when id <= 20 then id end, case when id > 20 then 1 end from shops;
    insert into gifts values (30, 30)`);
  const planned = (sample = 1_000) => plan({ tenantTable: "shops", sample }, "postgres", "guests");
  t.match((await planned(0)).tables, { addresses: { key: "customer_id" } }, "without a sample");
  await own.query("select pg_stat_statements_reset()");
  await own.query("select from orders o left join addresses a on a.order_id = o.id where o.sale_id = 2");
  const { tables, obstacles, calls } = await planned();
  t.match(tables, {
    ...{ addresses: { key: "order_id" }, labels: { key: "address_id" }, notes: { key: "customer_id" } },
    ...{ visits: { key: "customer_id" }, replies: { key: "sale_id" } },
  });
  const about = (topic: string): string[] =>
    obstacles
      .flatMap((each) => (each.topic === topic ? each.text.replace(/.*, because/, `${each.table}:`) : []))
      .sort();
  t.same(about("crossing_rows"), [
    "gifts: 1 of 1 rows that were read refer to a row of replies that has no tenant",
    "notes: 3 of 100 rows that were read refer to another tenant's row of sales, and 50 get no tenant from customer_id but refer to a tenant's row of sales",
    "replies: 80 of 100 rows that were read get no tenant from sale_id but refer to a tenant's row of replies",
    "visits: 80 of 100 rows that were read get no tenant from customer_id but refer to a tenant's row of sales",
  ]);
  t.same(about("sampled_parent"), [
    "addresses: 80 of 100 rows that were read get a tenant from order_id, but none from customer_id",
    "labels: 80 of 100 rows that were read get a tenant from address_id, but none from customer_id",
  ]);
  t.match(calls, { calls: 1, shares: { byId: 1 } });
});

test("people get the commonest statements for all shards in short, and programs get all of them whole", async (t) => {
  await admin.query("create extension if not exists pg_stat_statements; select pg_stat_statements_reset()");
  const wide = `select ${Array(60).fill("orders.id").join(", ")} -- all of them\nfrom orders where buyer is null order by 1`;
  const others = Array.from({ length: 11 }, (_, at) => `select ${Array(at + 1).fill("at")} from events`);
  await admin.query([...others, wide, wide].join(";"));
  const { calls } = await plan();
  const statements = "statements" in calls ? calls.statements : [];
  t.equal(statements.length, 12);
  t.match(statements[0], { calls: 2, way: "allShards" });
  t.same([statements[0]?.sql, statements[0]?.text], [wide, wide.replace("\n", " ")]);
  t.match(
    printed,
    "2 calls: select orders.id, … from orders where buyer is null order by 1\n    no condition limits orders to a known shop_id\n",
  );
  t.match(printed, "--json lists 2 more statements");
});

test("the tenants can be named, and bad input is refused", async (t) => {
  t.match((await plan({ tenantTable: "Public.Users" })).tenant, { table: "users" });
  t.match((await plan({ key: "shop_id" })).tenant, { table: "shops" });
  await t.rejects(plan({ tenantTable: "nobody" }), /there is no table nobody/);
  await t.rejects(plan({ key: "mail" }), /no table has a column "mail"/);
  await t.rejects(plan({}, "reader:wrong"), /can't connect to .* password authentication failed/);
  await admin.query("insert into orders (shop_id) select 1 from generate_series(1, 9000)");
  t.match(await plan(), { verdict: "don't shard", reasons: [/^one tenant has \d+% of the rows/] });
});

test("a plan as people save and edit it", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  const tables = { tables: { key: "a" }, b: { reference: true } };
  const text = JSON.stringify({ tables, later: 1 }, undefined, 2).replaceAll("\n", "\r\n");
  writeFileSync(path.join(dir, "plan"), `\ufeff${text}`);
  const said: string[] = [];
  const hear = (line: string): void => void said.push(line);
  t.same(
    reportingTo(linesTo({ log: hear, error: hear }), () => readPlan(path.join(dir, "plan"))),
    { tables },
  );
  t.match(said, [/unknown field "later"/]);
  t.same(parsePlan(JSON.stringify(tables), "f"), { tables }, "only its tables");
  t.throws(() => readPlan(path.join(dir, "none")), /can't read the plan/);
  for (const [bad, message] of [
    ['{"tables": {"a": {"kye": "b"}}}', /tables\.a: write \{"key"/],
    ['{"tables": {"a": {"key": "b"},}}', /not valid JSON \(line 1 column 31\)/],
    ['{"Database": "shop", "tables": {"a": {"key": "b"}}}', /"Database": write "database"/],
    ['{"Despite": ["x"], "tables": {"a": {"key": "b"}}}', /"Despite": write "despite"/],
    ['{"tables": {}}', /doesn't move any table/],
    ['{"format": 2, "tables": {}}', /has format 2/],
    ["[]", /is not a valid plan/],
    ["reading the catalogs of", /--json/],
  ] as const) {
    t.throws(() => parsePlan(bad, "f"), message);
  }
});
