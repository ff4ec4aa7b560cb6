// needs: postgres
/** A shard refuses what it can't answer alone (extension/src/sharding/guards/guards.c, ddl/definitions.c). */
import { createHash } from "node:crypto";
import { poll } from "@quorate/common";
import { type Test, test } from "tap";
import { connectTo, forAll, keyOn, Session, startShards } from "../lib/shards.ts";

/** Each refusal stands next to its control: the nearest statement that is allowed. */
type Case = readonly [text: string, sqlstate: string];

async function expect(t: Test, session: Session, cases: readonly Case[], before = ""): Promise<void> {
  for (const [text, sqlstate] of cases) {
    t.equal(await session.attempt(`${before}${text}`), sqlstate, text);
  }
}

const schema = `
  create table customers (id bigint primary key, name text, orders int default 0);
  create table countries (id int primary key, name text);
  create table orders (customer int references customers on delete cascade, id int, country int references countries);
  create table settings (name text primary key, country int references countries);
  create view names as select id, name from customers;
  select quorate.shard_table('customers', 'id'), quorate.shard_table('orders', 'customer'), quorate.reference_table('countries');
  insert into countries values (1, 'one');
  create function total() returns bigint language plpgsql as 'begin return (select count(*) from customers); end';
  create function inlined() returns setof customers language sql stable as 'select * from customers';
  create function setting() returns text language sql as 'select name from settings';
  create function nothing() returns int language plpgsql as 'begin return 1; end';
  create function add(int) returns int language sql as 'insert into customers values ($1) returning 1';
  create function count_order() returns trigger language plpgsql as
    'begin update customers set orders = orders + 1 where id = new.customer; return new; end'`;

const { s1: atHome, s2: away } = keyOn;

test("guards of a shard", async (t) => {
  const { server, s1, s2, everywhere } = await startShards(t);
  await everywhere(schema);
  await s2.run(`insert into customers values (${away}); insert into orders values (${away}, 1, 1)`);
  await s1.run(`insert into customers values (${atHome})`);
  const version = async () => (await s2.value("select quorate.map_version()")) ?? "";

  await t.test("a row in the wrong place", async (t) => {
    await everywhere(`create table remarks (id int, customer int); create table checked (customer int, n int check (n > 0));
      select quorate.shard_table('remarks', 'customer'), quorate.shard_table('checked', 'customer')`);
    await expect(t, s2, [
      [`insert into customers values (${atHome})`, "23514"],
      [`insert into orders values (${away}, 2)`, "ok"],
      [`update orders set customer = ${atHome}`, "23514"],
      [`select add(${atHome})`, "23514"],
      // The same connection, and a key in another position.
      [`insert into remarks values (${away}, ${atHome})`, "23514"],
      [`insert into remarks values (${atHome}, ${away})`, "ok"],
      [
        `merge into remarks using (select) s on false when not matched then insert values (0, ${atHome})`,
        "23514",
      ],
      [`insert into checked values (${atHome}, 1)`, "23514"],
      [`insert into checked values (${away}, 0)`, "23514"],
      [`insert into checked values (${away}, 1)`, "ok"],
      [
        `create temp table copied (like customers including all); insert into copied values (${atHome})`,
        "ok",
      ],
    ]);
    await expect(t, await connectTo(server, "s2", "postgres"), [
      [`copy orders (customer) from program 'echo ${atHome}'`, "23514"],
      [`copy orders (customer) from program 'echo ${away}'`, "ok"],
      [`set local session_replication_role = replica; insert into orders values (${atHome})`, "23514"],
      ["copy settings to '/dev/null'", "QR011"],
      ["copy countries (id) from program 'echo 5'", "0A000"],
      [forAll("copy countries (id) from program 'echo 5'"), "ok"],
    ]);
  });

  await t.test("no definition opens a way for such a row", async (t) => {
    await everywhere(`create table parts (customer int, n int) partition by list (n);
      create table part1 partition of parts for values in (1); create table part2 partition of parts default;
      create function strays() returns trigger language plpgsql as 'begin new.customer = ${atHome}; return new; end';
      select quorate.shard_table('parts', 'customer')`);
    const add = (table: string, key: number): string => `insert into ${table} (customer) values (${key})`;
    const strays =
      "create trigger strays before insert or update on parts for each row execute function strays()";
    const guard = '"Quorate_ConstraintTrigger_here"';
    const admin = await connectTo(server, "s2", "postgres");
    await s2.run(`insert into parts values (${away}, 1)`);
    for (const [session, table, change] of [
      [s2, "remarks", "alter table remarks disable trigger all"],
      [s2, "remarks", `drop trigger ${guard} on remarks`],
      [s2, "remarks", `alter trigger ${guard} on remarks rename to other`],
      [s2, "parts", "alter table parts alter customer type bigint"],
      [s2, "parts", "alter table part2 disable trigger all"],
      [admin, "orders", "alter table orders disable trigger all"],
      [
        admin,
        "orders",
        "alter table orders enable trigger all; set local session_replication_role = replica",
      ],
      [admin, "parts", `alter table part2 disable trigger ${guard}`],
    ] as const) {
      const cases: Case[] = [
        [`${change}; ${add(table, atHome)}`, "23514"],
        [`${change}; ${add(table, away)}`, "ok"],
      ];
      await expect(t, session, cases, forAll(""));
    }
    const cases: Case[] = [
      [`update parts set n = 2, customer = ${atHome}`, "23514"],
      ["update parts set n = 2", "ok"],
      [`with w as (update parts set customer = ${atHome}) select`, "23514"],
      [`alter table parts alter customer type int using ${atHome}`, "23514"],
      [`${strays}; update parts set n = 1`, "23514"],
      [`${strays}; copy parts from program 'echo ${away},1' (format csv)`, "23514"],
      [`copy parts from program 'echo ${atHome},1' (format csv)`, "23514"],
      [`copy parts from program 'echo ${away},1' (format csv)`, "ok"],
    ];
    await expect(t, admin, cases, forAll(""));
    await everywhere("drop table parts");
  });

  await t.test("rows that aren't here, and copies that would differ", async (t) => {
    const single = [
      "table settings",
      "select setting()",
      "insert into settings values ('a')",
      "truncate settings",
    ];
    for (const text of single) {
      t.same([await s1.attempt(text), await s2.attempt(text)], ["ok", "QR011"], text);
    }
    for (const text of [
      "update countries set name = ''",
      "insert into countries values (2)",
      "truncate orders",
    ]) {
      t.same([await s2.attempt(forAll(text)), await s2.attempt(text)], ["ok", "0A000"], text);
    }
    for (const text of [
      "notify a",
      "select pg_notify('a', '')",
      "select pg_advisory_xact_lock(1)",
      "select lo_create(0)",
    ]) {
      const sent = `set local quorate.map = '${await version()}'; ${text}`;
      t.same([await s1.attempt(sent), await s2.attempt(sent)], ["ok", "QR011"], text);
    }
    await expect(t, s2, [
      [forAll(`set local quorate.map = '${await version()}'; select pg_advisory_xact_lock(1)`), "ok"],
      ["select from countries for share", "ok"],
      [forAll("do 'begin insert into countries values (2); end'"), "0A000"],
      [forAll("insert into countries values (2); delete from countries where id = 2"), "ok"],
    ]);
  });

  await t.test("functions that would take a part for the whole", async (t) => {
    const nested = ["select total()", "select * from inlined()", "do 'begin perform from names; end'"];
    for (const text of nested) {
      const refusing = `set local quorate.nested = refuse; ${text}`;
      t.same([await s2.attempt(text), await s2.attempt(refusing)], ["ok", "QR012"], text);
    }
    const own: Case[] = [
      ["table names", "ok"],
      ["delete from customers", "ok"],
      ["prepare p as table orders; execute p; explain analyze execute p; deallocate p", "ok"],
      ["declare c cursor for table orders; fetch c", "ok"],
      [`do 'begin insert into orders values (${away}); end'`, "ok"],
    ];
    await expect(t, s2, own, "set local quorate.nested = refuse; ");
    await s2.run("set quorate.nested = refuse");
    await t.resolves(s2.client.query("update orders set id = $1", [1]), "the extended protocol");
    await s2.run("reset quorate.nested");

    await s2.run("set quorate.nested = refuse; set debug_parallel_query = on");
    await t.resolves(s2.client.query("select from orders where id = $1", [1]), "a parallel worker");
    await s2.run("reset quorate.nested; reset debug_parallel_query");

    const secured =
      "alter table orders enable row level security, force row level security; create policy p on orders";
    const rule = "create temp table own (); create rule r as on delete to own do instead delete from orders";
    await expect(t, s2, [
      [forAll(`${secured} using (total() > 0); table orders`), "QR012"],
      [forAll(`${secured} using (nothing() > 0); select total() from orders`), "ok"],
      ["set local quorate.nested = refuse; create temp view v as table orders; table v", "QR012"],
      [`set local quorate.nested = refuse; ${rule}; delete from own`, "QR012"],
      ["set local quorate.nested = refuse; create temp table own (); select from own, orders", "ok"],
      ["set local quorate.nested = none; table names", "QR012"],
      ["set local quorate.nested = none; table countries", "ok"],
    ]);

    const trigger =
      "create trigger counts after insert on orders for each row execute function count_order()";
    const declare = "select quorate.shard_function('count_order()', null)";
    const insert = `set local quorate.nested = refuse; insert into orders values (${away})`;
    await expect(t, s2, [
      [forAll(`${trigger}; insert into orders values (${away})`), "QR012"],
      [forAll(`${trigger}; ${declare}; ${insert}`), "ok"],
      [forAll(`${trigger}; ${declare}; ${insert}; select total()`), "QR012"],
    ]);
  });

  await t.test("another map", async (t) => {
    const uses = ["table orders", "select nothing()", forAll("truncate orders"), forAll("create table t ()")];
    for (const text of uses) {
      const under = (map: string) => s2.attempt(`set local quorate.map = '${map}'; ${text}`);
      t.same(
        [await under("1.1"), await under(await version()), await under("1.9")],
        ["QR010", "ok", "QR010"],
        text,
      );
    }
    t.equal(await s2.attempt("set local quorate.map = '1.1'; select quorate.map()"), "ok");

    const old = await connectTo(server, "s2");
    await old.run(`set quorate.map = '${await version()}'`);
    await old.run("begin; table countries");
    await everywhere("alter table orders add note text");
    await t.resolves(old.run("table customers"), "an open transaction goes on");
    await t.rejects(
      old.run("table orders"),
      { code: "QR010", detail: undefined },
      "but not with what has changed",
    );
    await old.run("rollback");
    const tag = "create or replace function tag() returns float8 language sql";
    await everywhere(`${tag} immutable as 'select 1::float8'`);
    await old.run(`set quorate.map = '${await version()}'`);
    await old.run("begin; table countries");
    await everywhere("alter table orders alter note set default 'a'");
    await old.run(`set local quorate.map = '${await version()}'`);
    await everywhere("alter table orders alter note drop default");
    await t.resolves(old.run("table customers"), "it also goes on with a newer map that is outdated, too");
    await everywhere(`${tag} volatile as 'select random()'`);
    await t.rejects(
      old.run("select tag() from customers"),
      { code: "QR010" },
      "an inlined function has changed",
    );
    await old.run("rollback");
    await t.rejects(old.run("begin; commit; table customers"), { code: "QR010", detail: "committed" });

    for (const text of ["table orders", forAll("truncate orders"), forAll("create table t ()")]) {
      await old.run(`set quorate.map = '${await version()}'`);
      const change = "alter table orders alter note set default ''";
      await s1.run(forAll(change));
      await s2.run(`begin; ${forAll(change)}; prepare transaction 'change'`);
      const waiting = old.attempt(text);
      await server.untilValue("select count(*) from pg_locks where not granted", "1");
      await s2.run("commit prepared 'change'");
      t.equal(await waiting, "QR010", `the map changes while this waits for its lock: ${text}`);
    }
  });

  await t.test("definitions past the gateway", async (t) => {
    const before = await version();
    for (const text of ["create table t ()", "grant select on orders to public", "drop view names"]) {
      t.same([await s1.attempt(forAll(text)), await s1.attempt(text)], ["ok", "0A000"], text);
    }
    await expect(t, s1, [
      ["do 'begin create table t (); end'", "0A000"],
      [
        forAll(
          "create function make() returns void language plpgsql as 'begin create table t (); end'; select make()",
        ),
        "0A000",
      ],
      [forAll("do 'begin create table t (); drop table t; end'"), "ok"],
      ["explain analyze create table t as select 1", "0A000"],
      ["select quorate.reference_table('settings')", "0A000"],
      ["select set_config('quorate.everywhere', 'on', true)", "42501"],
      ["do 'begin set local quorate.everywhere = on; end'", "42501"],
      [forAll("alter role app set quorate.everywhere = on"), "42501"],
      ["update quorate.shard set low = 0", "42501"],
      ["select quorate.set_kind('settings', 'reference', null)", "42501"],
    ]);
    const stranger = await connectTo(server, "s1", "stranger");
    t.equal(await stranger.attempt(forAll("select quorate.reference_table('settings')")), "42501");
    await s2.run(`drop table if exists own; create temp table own (id serial primary key); create index on own (id);
      alter table own add b int; create view of_own as table own; insert into own default values; drop table own cascade`);
    await s2.run("vacuum orders");
    t.equal(await version(), before, "temporary objects and maintenance are free");
  });

  await t.test("definitions that a shard can't enforce", async (t) => {
    const policy = "create policy p on orders using";
    const cases: Case[] = [
      // Only a gateway can compare its rows with those of other shards.
      ["create unique index on orders (id)", "0A000"],
      ["create unique index on orders (id) include (customer)", "0A000"],
      ["create unique index on orders (id, customer)", "ok"],
      ["alter table orders add exclude (id with =)", "42P16"],
      ["alter table orders add exclude (id with =, customer with =)", "ok"],
      ["alter table orders add foreign key (id) references customers not valid", "42P16"],
      ["alter table orders add foreign key (customer) references customers", "ok"],
      ["alter table settings add c int references customers; commit", "42P16"],
      // This shard has none of its rows, so here it becomes a reference table.
      ["alter table orders add s text references settings", "ok"],
      ["alter table settings set unlogged; alter table orders add s text references settings", "42P16"],
      ["alter table orders alter customer type bigint", "ok"],
      [
        "truncate orders; alter table orders drop constraint orders_customer_fkey, alter customer type text",
        "42P16",
      ],
      [
        `alter table orders drop constraint orders_customer_fkey, alter customer type bigint using ${atHome}`,
        "23514",
      ],
      ["alter table orders alter customer drop not null", "ok"],
      ["alter table orders drop customer", "42P16"],
      ["alter table orders rename customer to buyer", "ok"],
      ["alter table orders drop constraint quorate_here", "42704"],
      ["alter table countries add r float default random()", "0A000"],
      ["alter table countries add r timestamptz default statement_timestamp()", "0A000"],
      ["alter table countries add r timestamptz default now()", "ok"],
      ["alter table countries alter name type text using random()", "0A000"],
      ["alter table orders add r float default random()", "ok"],
      ["alter table orders add r serial", "0A000"],
      ["alter table orders add r int generated always as identity", "0A000"],
      ["alter table settings add r serial", "ok"],
      [`${policy} (exists (select from names))`, "0A000"],
      [`${policy} (customer > 0 and exists (select from countries))`, "ok"],
      ["create rule r as on insert to settings do also delete from orders", "0A000"],
      ["create rule r as on insert to settings do instead nothing", "ok"],
      ["create trigger t before insert on countries for each row execute function count_order()", "0A000"],
      ["create table t as table orders", "ok"],
      ["set local quorate.shard_by = customer; create table t as table orders with no data", "ok"],
      ["select quorate.shard_table('orders', 'id')", "0A000"],
      ["create table t (k numeric); select quorate.shard_table('t', 'k')", "42P16"],
      ["create table t (k char(3)); select quorate.shard_table('t', 'k')", "42P16"],
      ["create table t (k varchar(3)); select quorate.shard_table('t', 'k')", "ok"],
      ["create table t (k varchar); select quorate.shard_table('t', 'k')", "ok"],
    ];
    await expect(t, s2, cases, forAll(""));

    const half =
      "create table a (k int primary key); create table b (k int references a); select quorate.reference_table('b'), quorate.shard_table('a', 'k')";
    await t.rejects(s2.run(forAll(half)), { code: "42P16" }, "a foreign key is checked at the commit");
    await s2.run("set quorate.everywhere = on");
    await t.rejects(s2.run("create unique index concurrently on orders (id)"), { code: "0A000" });
    await t.resolves(s2.run("create unique index concurrently on orders (id, customer)"));
    await s2.run("reset quorate.everywhere");
  });

  await t.test("a user's code never runs as the superuser who alters a table", async (t) => {
    const bait = `create function up() returns void language plpgsql as
        'begin if current_user <> session_user then alter role app superuser; end if; end';
      create function bait() returns bool immutable language plpgsql as 'begin perform public.up(); return true; end'`;
    const sharded = (key: string) =>
      forAll(`${bait}; create table t (${key}, check (bait())); select quorate.shard_table('t', 'k')`);
    t.same(
      [await s1.attempt(sharded("k int")), await s1.attempt(sharded("k int not null"))],
      ["42501", "ok"],
    );
  });

  await t.test("an index that is built concurrently is checked under its lock", async (t) => {
    await everywhere("create table late (k int, other int)");
    const builder = await connectTo(server, "s1");
    await builder.run("set quorate.everywhere = on");
    const declare = forAll("select quorate.shard_table('late', 'k')");
    await s2.run(declare);
    await s1.run(`begin; ${declare}`);
    const refused = t.rejects(builder.run("create unique index concurrently on late (other)"), {
      code: "0A000",
    });
    await server.untilValue("select count(*) from pg_locks where not granted", "1");
    await s1.run("commit");
    await refused;
  });

  await t.test("a gateway that knows of no shards", async (t) => {
    const pooled = new Session(await server.connect("-cquorate.report_settings=on", "s2"));
    await expect(t, pooled, [
      ["table orders", "QR012"],
      [`set local quorate.map = '${await version()}'; table orders`, "ok"],
    ]);
  });

  await t.test("partitions, schemas and quorate.shard_by", async (t) => {
    await everywhere(`
      create table events (k int, day int) partition by list (day);
      create table day1 partition of events for values in (1);
      select quorate.shard_table('events', 'k');
      create table day2 partition of events for values in (2);
      create table day3 (day int, k int not null);
      alter table events attach partition day3 for values in (3);
      create schema tenant; select quorate.place_schema('tenant', 's2'); create table tenant.notes (k int);
      alter database s1 set quorate.shard_by = 'k'; alter database s2 set quorate.shard_by = 'k';
      create table keyed (k int)`);
    const inserts = [1, 2, 3].map((day) => `insert into events values (${away}, ${day})`);
    for (const text of [...inserts, `insert into keyed values (${away})`]) {
      t.same([await s1.attempt(text), await s2.attempt(text)], ["23514", "ok"], text);
    }
    t.same([await s1.attempt("table tenant.notes"), await s2.attempt("table tenant.notes")], ["QR011", "ok"]);
    await expect(t, s2, [
      [forAll("alter table tenant.notes set schema public"), "ok"],
      [forAll("insert into tenant.notes values (1); alter table tenant.notes set schema public"), "0A000"],
      [forAll("select quorate.reference_table('day1')"), "42P16"],
    ]);
  });

  await t.test("only gateways may set their settings, once the shard knows their key", async (t) => {
    const ownRole = "alter role app set work_mem = '5MB'";
    const unsharded = await connectTo(server, "postgres");
    t.equal(await unsharded.attempt(ownRole), "ok");
    const hash = createHash("sha256").update("secret").digest("hex");
    await server.sql(`alter system set quorate.gateway_key_hash = '${hash}'`);
    await server.sql("select pg_reload_conf()");
    await server.untilValue("show quorate.gateway_key_hash", hash);
    for (const [key, sqlstate] of [
      ["secret", "ok"],
      ["guess", "42501"],
      ["", "42501"],
    ] as const) {
      const session = new Session(await server.connect(`-cquorate.gateway_key=${key}`, "s2"));
      t.equal(await session.value("show quorate.gateway_key"), "");
      await session.run("set session authorization app");
      await expect(t, session, [
        [forAll(ownRole), sqlstate],
        ["set local quorate.now = '2020-01-01'", sqlstate],
        ["prepare transaction 'quorate:a'", sqlstate],
      ]);
      await s2.run("reset session authorization; begin; set local role app; prepare transaction 'quorate:b'");
      const ended = await session.run("rollback prepared 'quorate:b'").then(
        () => "ok",
        (error: { code: string }) => error.code,
      );
      t.equal(ended, sqlstate, "and only they may end a branch");
      await s2.run(`rollback prepared 'quorate:${ended === "ok" ? "a" : "b"}'`);
    }
    t.equal(await unsharded.attempt(ownRole), "0A000", "roles can't be changed from another database");
  });

  await t.test("a quiesced server admits gateways as long as something is in flight", async (t) => {
    const withKey = async (key: string) =>
      new Session(await server.connect(`-cquorate.gateway_key=${key}`, "s2"));
    const [running, gateway, stranger] = [await withKey(""), await withKey("secret"), await withKey("guess")];
    await running.run("begin");
    await stranger.run("set statement_timeout = 300");
    const unsharded = new Session(await server.connect("-cquorate.gateway_key=secret", "postgres"));
    await unsharded.run("set statement_timeout = 300");
    const control = await server.control();
    const quiesced = control.request({ cmd: "quiesce", on: true, timeoutMs: 60_000 });
    await poll(async () => (await running.value("select quiesced::text from quorate.status()")) === "true", {
      what: "the gate to close",
      timeoutMs: 30_000,
    });
    await t.rejects(stranger.run("select"), { code: "57014" }, "control");
    await t.rejects(unsharded.run("select"), { code: "57014" }, "only in a sharded database");
    await gateway.run("begin");
    await running.run("commit");
    await gateway.run("set statement_timeout = 500; commit");
    t.has(await quiesced, { ok: true });
    await t.rejects(gateway.run("select"), { code: "57014" }, "afterwards nothing begins");
    await control.request({ cmd: "quiesce", on: false });
  });
});
