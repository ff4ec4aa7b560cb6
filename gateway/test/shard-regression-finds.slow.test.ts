// needs: postgres
/** Faults that PostgreSQL's regression tests have shown on shards, with statements of our own. */
import t, { type Test } from "tap";
import { bound, startTwins } from "./lib/twins.ts";

t.setTimeout(600_000);
const twins = await startTwins(t);

t.test("a sharded table", async (t) => {
  await twins.same(t, ["create table stock (shop int primary key, count int)"]);
  t.equal(await twins.errorsOf("select quorate.shard_table('stock', 'shop')"), "");
  await twins.same(t, ["insert into stock select generate_series(1, 12), 0"]);
});

t.test("a statement of the fast path may raise a notice before it needs another shard", async (t) => {
  await twins.same(t, [
    `create function spread() returns trigger language plpgsql as $$ begin
       raise notice 'count %', new.count;
       if new.count < 0 then update stock set count = count + 1 where shop <= 12; end if;
       return new;
     end $$;
     create trigger spread before insert on stock for each row execute function spread()`,
    ...[20, 21, 22, 23, 24, 25].map((shop) => `insert into stock values (${shop}, '1')`),
    "insert into stock values (26, '-1')",
    ...[30, 31, 32, 33, 34, 35].map((shop) => bound("insert into stock values ($1, $2)", `${shop}`, "1")),
    bound("insert into stock values ($1, $2)", "36", "-1"),
    "select * from stock order by shop",
    "drop function spread cascade",
  ]);
});

t.test("a function's cursor is found in a transaction on several shards", async (t) => {
  await twins.same(t, [
    `create function open_for(wanted int, opened refcursor) returns refcursor language plpgsql as $$ begin
       open opened for select count from stock where shop = wanted;
       return opened;
     end $$`,
  ]);
  t.equal(await twins.errorsOf("select quorate.shard_function('open_for(int, refcursor)', 'wanted')"), "");
  const shops = [1, 2, 3, 4, 5, 6];
  await twins.same(
    t,
    [
      "begin",
      "update stock set count = shop * 10",
      ...shops.map((shop) => `select open_for(${shop}, 'it''s ${shop}')`),
      ...shops.map((shop) => (shop % 2 ? `fetch all "it's ${shop}"` : bound(`fetch all "it's ${shop}"`))),
      ...shops.map((shop) => `close "it's ${shop}"`),
      `fetch "it's 1"`,
      "rollback",
    ],
    1,
  );
  for (const step of ["begin", "select open_for(1, 'twice')", "select open_for(2, 'twice')"]) {
    t.equal(await twins.errorsOf(step), "");
  }
  t.match(
    await twins.errorsOf("fetch twice"),
    /C0A000.*on several shards/,
    "one name on two shards is ambiguous",
  );
  await twins.errorsOf("rollback");
});

t.test("the map leaves out the routines only while they are unchanged", async (t) => {
  const client = await twins.client();
  t.teardown(() => client.end());
  let known: string | null = null;
  const sendsRoutines = async (step: string): Promise<boolean> => {
    await client.query(step);
    const { rows } = await client.query("select quorate.map_changes(0, $1) as map", [known]);
    known = rows[0].map.routinesHash;
    return "routines" in rows[0].map;
  };
  for (const step of [
    "create schema tools",
    "create function twice(int) returns int return $1 * 2",
    "alter function twice stable",
    "select quorate.shard_function('twice(int)', '$1')",
    "create or replace function twice(n int) returns int stable return $1 * 2",
    "alter function twice rename to doubled",
    "alter function doubled set schema tools",
    "alter schema tools rename to kit",
    "drop function kit.doubled",
  ]) {
    t.ok(await sendsRoutines(step), step);
  }
  t.notOk(await sendsRoutines("create table shelves (id int)"));
});

t.test("the size of a table that the transaction has created or renamed covers all shards", async (t) => {
  await twins.same(t, ["begin; create table crates (shop int not null, label text)"]);
  t.equal(await twins.errorsOf("select quorate.shard_table('crates', 'shop')"), "");
  await twins.same(t, [
    "insert into crates select n, repeat('x', 1000) from generate_series(1, 300) n",
    "select pg_relation_size('crates') > 300000",
    "commit",
    "begin; alter table crates rename to boxes",
    "select pg_relation_size('boxes') > 300000",
    "rollback",
  ]);
});

t.test("a password is hashed with the session's scram_iterations", async (t) => {
  await Promise.all(twins.servers.map((server) => server.sql("alter role app createrole")));
  t.equal(await twins.errorsOf("set scram_iterations = 5000"), "");
  t.equal(await twins.errorsOf("create role clerk password 'secret'"), "");
  const [first, ...others] = await Promise.all(
    twins.servers.map((server) => server.sql("select rolpassword from pg_authid where rolname = 'clerk'")),
  );
  t.match(JSON.stringify(first), /SCRAM-SHA-256\$5000:/);
  t.same(others, [first, first], "all shards have the same verifier");
});

t.test("a password follows password_encryption", async (t) => {
  t.equal(await twins.errorsOf("set password_encryption = md5"), "");
  t.equal(await twins.errorsOf("alter role clerk password 'secret'"), "");
  const [first, ...others] = await twins.onEach("select rolpassword from pg_authid where rolname = 'clerk'");
  t.match(first, /^md5/);
  t.same(others, [first, first]);
});

/** Its key is the column `shop`. */
async function createSharded(t: Test, name: string, rest: string): Promise<void> {
  await twins.same(t, [`create table ${name} ${rest}`]);
  t.equal(await twins.errorsOf(`select quorate.shard_table_nullable('${name}', 'shop')`), "");
}

t.test("a definition gives the notices about the rows of all shards, and the others once", async (t) => {
  await createSharded(t, "tills", "(shop int)");
  const client = await twins.client();
  t.teardown(() => client.end());
  const heard: unknown[] = [];
  client.on("notice", ({ message }) => heard.push(message));
  await client.query(`insert into tills select generate_series(1, 9);
    create function loud(n int) returns bool immutable language plpgsql as $$ begin raise notice '%', n; return true; end $$`);
  await client.query("alter table tills drop if exists lid, add check (loud(shop))");
  t.same(heard.splice(0).sort(), [
    ..."123456789",
    'column "lid" of relation "tills" does not exist, skipping',
  ]);
  await client.query("create index concurrently on tills (loud(shop))");
  t.same(heard.sort(), [..."123456789"]);
});

t.test("an empty table from a prepared query has PostgreSQL's tag", async (t) => {
  await twins.same(t, [
    "prepare counts as select count from stock",
    "create table blank as execute counts with no data",
    "create table if not exists blank as execute counts with no data",
    "create table if not exists blank_too as execute counts with no data",
  ]);
});

t.test("a view may name the marks of its CYCLE clause", async (t) => {
  await twins.same(t, [
    `create view rounds as with recursive r (n) as (select 1 union all select shop % 3 + 1 from r join stock on shop = n)
       cycle n set again to 'yes' default 'no' using trail select n, again from r`,
    "select * from rounds order by 1, 2",
  ]);
});

t.test("an update may shift a deferrable unique key", async (t) => {
  await createSharded(t, "ranks", "(shop int unique deferrable, was int)");
  await twins.same(
    t,
    [
      "insert into ranks select n, n from generate_series(1, 30) n",
      "update ranks set shop = shop + 1",
      "update ranks set shop = 40 - shop",
      "select * from ranks order by shop",
      "update ranks set shop = 9 where was = 3",
    ],
    1,
  );
});

t.test("rows move when their key gets another type", async (t) => {
  await createSharded(t, "signs", "(shop int primary key, label text unique)");
  const found = [1, 2, 3, 4].map((n) => `select * from signs where shop = ${n}00`);
  await twins.same(t, [
    "insert into signs select n, n from generate_series(1, 30) n",
    "alter table signs alter shop type bigint using shop * 100",
    ...found,
    "select * from signs order by shop",
  ]);
  for (const other of [2, 3, 4, 5]) {
    const merging = `alter table signs alter shop type int using case label when '${other}' then 100 else shop end`;
    t.match(await twins.errorsOf(merging), /C23505/);
  }
});

t.test("tableoid is the id that the catalogs show", async (t) => {
  await createSharded(t, "sales", "(shop int, month int) partition by list (month)");
  await twins.same(t, [
    "create table sales_1 partition of sales for values in (1); create table sales_2 partition of sales default",
    "insert into sales select n, n % 3 from generate_series(1, 20) n",
    "insert into sales values (1, 1), (2, 2), (3, 1), (4, 2) returning tableoid::regclass, shop",
    "select tableoid::regclass, * from sales order by 1, 2, 3",
    "select tableoid::regclass, count(*), count(distinct tableoid) from sales group by 1 order by 1",
    "select relname, count(*) from sales s join pg_class c on c.oid = s.tableoid group by 1 order by 1",
    "select count(*) from sales where tableoid = (select oid from pg_class where relname = 'sales_1')",
    "select shop, s.tableoid::regclass from stock left join sales s using (shop) order by 1, 2",
    "with gone as (delete from sales where shop < 9 returning tableoid::regclass) select * from gone order by 1",
  ]);
  t.match(await twins.errorsOf("delete from sales where tableoid = 20000"), /C0A000/);
});

t.test("a write picks a batch of rows by ctid", async (t) => {
  await createSharded(t, "visits", "(shop int, at int, seen bool)");
  await twins.same(t, [
    "insert into visits select nullif(n % 7, 0), n from generate_series(1, 90) n",
    "delete from visits where ctid in (select ctid from visits order by at limit 10)",
    bound(
      "delete from visits where ctid = any (array(select ctid from visits order by at desc limit $1))",
      "9",
    ),
    "update visits v set seen = true where at > 12 and v.ctid in (select ctid from visits order by at limit 8 for update skip locked)",
    "delete from visits where ctid in (select ctid from visits where shop = 3 order by at limit 2)",
    "delete from visits where shop = 4 and ctid in (select ctid from visits order by at limit 20)",
    "with gone as (delete from visits where ctid in (select ctid from visits where at % 9 = 0) returning at) select sum(at) from gone",
    "do $$ begin delete from visits where ctid in (select ctid from visits order by at desc limit 3); end $$",
    "select * from visits order by at",
    "delete from visits where ctid in (select ctid from visits limit 25)",
    "select count(*) from visits",
  ]);
  for (const sql of [
    "delete from visits where ctid in (select ctid from stock)",
    "delete from visits where ctid > all (select ctid from visits limit 1)",
    "delete from sales where ctid in (select ctid from sales limit 1)",
  ]) {
    t.match(await twins.errorsOf(sql), /C0A000/, sql);
  }
});

t.test("a temporary function lasts for its session, and reaches all shards", async (t) => {
  await twins.same(t, [
    `create function pg_temp.restock() returns bigint language plpgsql as $$ begin
       update stock set count = shop; return (select sum(count) from stock); end $$`,
    ...[1, 2, 3].flatMap((shop) => [`select * from stock where shop = ${shop}`, "select pg_temp.restock()"]),
    "drop function pg_temp.restock",
  ]);
});

t.test("the functions that maintain an index reach all shards, or warn", async (t) => {
  await createSharded(t, "shelf_tags", "(shop int, tags int[]) with (autovacuum_enabled = off)");
  const client = await twins.client();
  t.teardown(() => client.end());
  await client.query("create index by_tag on shelf_tags using gin (tags)");
  await client.query("insert into shelf_tags select n, array[n] from generate_series(1, 30) n");
  const clean = "select gin_clean_pending_list('by_tag') as pages";
  t.same((await client.query(clean)).rows, [{ pages: "3" }]);
  t.same(await twins.onEach(clean), ["0", "0", "0"]);
  const heard: unknown[] = [];
  client.on("notice", ({ message }) => heard.push(message));
  await client.query("select gin_clean_pending_list(oid) from pg_class where relname = 'by_tag'");
  t.match(heard, [/on only one shard/]);
});

t.test("a subquery in RETURNING may use merge_action()", async (t) => {
  await twins.same(t, [
    `merge into stock s using ranks r on s.shop = r.was and r.was = 5 when matched then update set count = 0
       returning (select label from signs where label = length(merge_action())::text)`,
  ]);
});

t.test("an upsert whose key is a new id finds its row by a unique value", async (t) => {
  await createSharded(t, "owners", "(shop serial primary key, mail varchar(20) unique, visits int)");
  const upsert = (rows: string, visits = "o.visits + excluded.visits") =>
    `insert into owners as o (visits, mail) values ${rows} on conflict (mail) do update set visits = ${visits} returning *`;
  await twins.same(t, [
    upsert("(1, 'a'), (1, 'b'), (1, 'c'), (1, 'd')"),
    ...[..."abcde"].map((mail) => bound(upsert("($1, $2)"), "10", mail)),
    "begin",
    upsert("(5, 'd'), (5, 'f'), (5, null), (5, 'a'), (5, 7)"),
    upsert("(5, 'f')"),
    "commit",
    "select * from owners order by shop",
  ]);
  t.match(await twins.errorsOf(upsert("(1, 'a')", "excluded.shop")), /C0A000/, "the new id would be seen");
  await createSharded(t, "guests", "(shop uuid default gen_random_uuid(), mail text unique)");
  const again =
    "insert into guests (mail) values ('a') on conflict (mail) do update set mail = excluded.mail";
  await twins.same(t, [again, again, again, "select mail from guests"]);
});

t.test("the size and the compression of a value are those of its table", async (t) => {
  await createSharded(t, "manuals", "(shop int, body text)");
  await twins.same(t, [
    "insert into manuals select n, repeat('ab', 5000) from generate_series(1, 6) n",
    "select pg_column_compression(body), sum(pg_column_size(body)) from manuals group by 1",
    "select n, pg_column_size(body) from generate_series(5, 8) n left join manuals on shop = n order by n",
  ]);
});

t.test("a block may create a temporary table with EXECUTE", async (t) => {
  await twins.same(t, [
    "do $$ begin execute format('create temp table %I (n int)', 'jot'); end $$",
    "table jot",
  ]);
});

t.test("a query that locks rows may have a CASE with several branches", async (t) => {
  await twins.same(t, [
    "select case shop when 1 then 'a' when 2 then 'b' end from stock order by shop for update",
  ]);
});

t.test("a trigger under a cascade finds the rows that other shards have shipped", async (t) => {
  await twins.same(t, [
    "create table malls (id int primary key); create table sightings (found bigint, total bigint)",
  ]);
  t.equal(await twins.errorsOf("select quorate.reference_table('malls')"), "");
  for (const name of ["kiosks", "guards"]) {
    await twins.same(t, [
      `create table ${name} (shop int not null, mall int references malls on update cascade)`,
    ]);
    t.equal(
      await twins.errorsOf(
        `alter table ${name} alter mall set not null; select quorate.shard_table('${name}', '${name === "kiosks" ? "mall" : "shop"}')`,
      ),
      "",
    );
  }
  await twins.same(t, [
    `create function look() returns trigger language plpgsql as $$ declare found bigint; begin
       select count(*) into found from kiosks where mall = new.mall;
       insert into sightings select found, count(*) from kiosks; return null; end $$;
     create trigger look after update on guards for each row execute function look()`,
    "insert into malls values (1); insert into kiosks values (1, 1); insert into guards values (1, 1)",
    ...Array.from({ length: 10 }, () => "update malls set id = id + 1"),
    "select * from sightings order by 1, 2",
  ]);
});

t.test("two foreign keys to one parent are validated row by row", async (t) => {
  await Promise.all(twins.servers.map((server) => server.sql("create role broker; grant broker to app")));
  await twins.same(t, [
    `create table firms (id bigint primary key); grant references on firms to broker;
     create table deals (firm bigint not null, partner bigint, agent int); grant create on schema public to broker`,
  ]);
  t.equal(
    await twins.errorsOf("select quorate.shard_table('firms', 'id'), quorate.shard_table('deals', 'firm')"),
    "",
  );
  const add = `alter table deals ${["firm", "partner", "agent"].map((each) => `add foreign key (${each}) references firms`)}`;
  await twins.same(
    t,
    [
      "insert into firms select n + m from generate_series(1, 9) n, unnest('{0,5000000000}'::bigint[]) m",
      "insert into deals select 1, n + 5000000000, n from generate_series(1, 9) n union all values (10, 1, 1)",
      "alter table deals owner to broker",
      "set role broker",
      add,
      "delete from deals where firm = 10",
      add,
      "reset role",
    ],
    1,
  );
});

t.test("the index of a temporary table is maintained where it is", async (t) => {
  await twins.same(t, [
    "create temp table drafts (tags int[]); create index by_draft on drafts using gin (tags)",
    "select gin_clean_pending_list('by_draft')",
    "select gin_clean_pending_list('pg_temp.BY_DRAFT'::regclass)",
  ]);
});

t.test("a BEFORE trigger doesn't miss the rows that a cascade has deleted on another shard", async (t) => {
  await twins.same(t, [
    "create table tenants (mall int not null); create table leases (mall int); create table expired (mall int)",
  ]);
  t.equal(await twins.errorsOf("select quorate.shard_table('tenants', 'mall')"), "");
  await twins.same(t, [
    ...["tenants", "leases"].map(
      (name) => `alter table ${name} add foreign key (mall) references malls on delete cascade`,
    ),
    `create function expire() returns trigger language plpgsql as $$ begin
       insert into expired select mall from leases where mall = old.mall; return old; end $$;
     create trigger expire before delete on tenants for each row execute function expire()`,
    ...["malls", "tenants", "leases"].map((name) => `insert into ${name} values (1), (2), (3)`),
    "delete from malls where id = 1", // all its rows are at home
  ]);
  await twins.same(t, [
    "delete from malls where id = 2",
    "delete from malls where id = 3",
    "table expired order by 1",
  ]);
});

t.test("nor does an AFTER trigger miss those of a cascade's second step", async (t) => {
  await twins.same(t, [
    `drop trigger expire on tenants; alter table leases add unique (mall);
     create table deposits (mall int references leases (mall) on delete cascade);
     create function refund() returns trigger language plpgsql as $$ begin
       insert into expired select mall from deposits where mall = old.mall; return old; end $$;
     create trigger refund after delete on tenants for each row execute function refund()`,
    ...["malls", "tenants", "leases", "deposits"].map((name) => `insert into ${name} values (2)`),
  ]);
  await twins.same(t, ["delete from malls where id = 2", "table expired order by 1"]);
});

t.test("nor does a further trigger, which a call fires on another shard", async (t) => {
  await twins.same(t, [
    `drop trigger refund on tenants; create table closings (mall int, leases int);
     create function leases_of(int) returns bigint language plpgsql as
       'begin return (select count(*) from leases where mall = $1); end';
     create function count_leases() returns trigger language plpgsql as $$ begin
       if new.leases < 0 then new.leases = (select count(*) from leases where mall = new.mall); end if;
       return new; end $$;
     create trigger counts before insert or update on closings for each row execute function count_leases()`,
  ]);
  const closeBy = (sql: string): string[] => [
    `create or replace function expire() returns trigger language plpgsql as $$ begin ${sql}; return old; end $$;
     create or replace trigger expire before delete on tenants for each row execute function expire()`,
    ...["malls", "tenants", "leases", "closings"].map((name) => `insert into ${name} values (2)`),
  ];
  for (const sql of [
    "update closings set leases = -1",
    "insert into closings values (old.mall, -1) returning mall into old.mall",
    "perform from closings where leases_of(mall) > 0",
  ]) {
    await twins.same(t, [
      ...closeBy(sql),
      "delete from malls where id = 2",
      "delete from closings returning *",
    ]);
  }
  await twins.same(t, [
    ...closeBy("update closings set leases = 7"),
    "begin; delete from malls where id = 2; table closings; update closings set leases = -1; commit",
    "table closings",
  ]);
});

t.test("a further trigger may use a single table whose cascade has yet to run", async (t) => {
  await createSharded(t, "neighbours", "(shop int, mall int, leases int)");
  await twins.same(t, [
    `create trigger counts before update on neighbours for each row execute function count_leases();
     create or replace function expire() returns trigger language plpgsql as $$ begin
       update neighbours set leases = -1 where shop = 2; return old; end $$`,
    "insert into neighbours values (2, 1, 0)",
    ...["malls", "tenants", "leases"].map((name) => `insert into ${name} values (1)`),
    "delete from malls where id = 1",
    "table neighbours",
  ]);
});

t.test("maintenance in a function or a DO block reaches all shards, or warns", async (t) => {
  await createSharded(t, "bins", "(shop int, tags int[]) with (autovacuum_enabled = off)");
  const client = await twins.client();
  t.teardown(() => client.end());
  await client.query(`create index "Bins' tags" on bins using gin (tags); create index bins_shop on bins (shop);
    create index bins_range on bins using brin (shop);
    create table bin_sizes (size int primary key); select quorate.reference_table('bin_sizes');
    create function run(sql text) returns void language plpgsql as 'begin execute sql; end';
    create function clean(regclass) returns bigint language sql as 'select gin_clean_pending_list($1)';
    create function summarize(index oid) returns int language plpgsql as $$ begin
      perform brin_desummarize_range(index, 0); return brin_summarize_new_values(index); end $$`);
  await client.query("insert into bins select n, array[n] from generate_series(1, 30) n");
  const heard: unknown[] = [];
  client.on("notice", ({ message }) => heard.push(message));
  const { rows } = await client.query(`select clean('"Bins'' tags"'), summarize('bins_range'::regclass)`);
  t.same(rows, [{ clean: "3", summarize: 3 }]);
  for (const [sql, trace] of [
    ["reindex index bins_shop", "pg_relation_filenode('bins_shop')"],
    ["reindex table bin_sizes", "pg_relation_filenode('bin_sizes_pkey')"],
    ["cluster bins using bins_shop", "pg_relation_filenode('bins')"],
    ["analyze bins", "pg_stat_get_analyze_count('bins'::regclass)"],
  ]) {
    for (const [form, shards] of [
      [`select run('${sql}')`, 3],
      [`do $$ begin ${sql}; end $$`, 3],
      [`do $$ begin comment on table bins is 'a'; ${sql}; end $$`, 3],
      [`do $$ begin perform count(*) from bins; comment on table bins is 'b'; ${sql}; end $$`, 3],
      [`do $$ begin commit; ${sql}; end $$`, 1],
    ] as const) {
      const before = await twins.onEach(`select ${trace}`);
      await client.query(form);
      const changed = (await twins.onEach(`select ${trace}`)).filter((each, at) => each !== before[at]);
      t.same([changed.length, heard.splice(0).length], [shards, shards === 1 ? 1 : 0], form);
    }
  }
  await client.query("do $$ begin commit; perform brin_summarize_new_values('bins_range'); end $$");
  t.match(heard.splice(0), [/brin_summarize_new_values runs only on shard/]);
  await client.query("create temp table heap (tags int[]); create index heap_tags on heap using gin (tags)");
  await client.query("select clean('heap_tags'), run('analyze heap'), run('reindex table heap')");
  await client.query("begin read only; select run('analyze bins'); commit");
  t.same(heard, []);
  await client.query("select run('analyze heap, bins')");
  t.match(heard.splice(0), [/ANALYZE runs only on shard/]);
  await client.query(`create function tidy() returns trigger language plpgsql as 'begin analyze bins; return null; end';
    create trigger tidy after insert on bins execute function tidy()`);
  await client.query("insert into bins values (1), (2), (3)");
  t.match(heard, [/ANALYZE runs only on shard/], "a statement trigger may still fire on each shard");
});

t.test("a repeated statement takes its advisory locks once", async (t) => {
  await createSharded(t, "chores", "(shop int, runs int)");
  const job = (work: string): string =>
    `$$ begin perform pg_advisory_lock(7); perform pg_try_advisory_lock_shared(1, -2); ${work};
       perform pg_advisory_unlock(7); perform pg_advisory_unlock_shared(1, -2); end $$`;
  const define = (name: string, work: string): string =>
    `create function ${name}() returns void language plpgsql as ${job(work)}`;
  const held = "select pg_advisory_unlock(7), pg_advisory_unlock_shared(1, -2)";
  const write = "update chores set runs = runs + 1";
  await twins.same(t, [
    "insert into chores select generate_series(1, 12), 0",
    ...[write, "analyze chores", "lock chores"].flatMap((work) => [`do ${job(work)}`, held]),
    ...[define("first_job", write), "select first_job()", held],
    ...["select pg_advisory_lock(7)", `do ${job(write)}`, held, held],
    ...[define("second_job", write), "select pg_advisory_lock(7), second_job()", held, held],
    define("reading_job", "perform sum(runs) from chores"),
    ...["begin isolation level repeatable read", "select reading_job()", "commit", held],
    "select sum(runs) from chores",
  ]);
  // After an error of PostgreSQL's own the locks stay, and after a refusal those of earlier statements.
  await twins.same(t, [`do ${job(`${write}; raise 'stop'`)}`, held, held], 1);
  await twins.same(t, ["begin", "select pg_advisory_lock(7)"]);
  t.match(
    await twins.errorsOf(`do ${job("update chores set runs = 0 where xmin::text::int8 > 5")}`),
    /0A000/,
  );
  await twins.same(t, ["rollback", held, held]);
});

t.test("maintenance in a statement that can't be repeated any more only warns", async (t) => {
  await createSharded(t, "barrels", "(shop int)");
  const client = await twins.client();
  t.teardown(() => client.end());
  await client.query(`create function maintain(n int) returns text language plpgsql as $$ begin
    raise notice 'at %', n; if n = 3 then analyze barrels; end if; return repeat('x', 200000); end $$`);
  const heard: unknown[] = [];
  client.on("notice", ({ message }) => heard.push(message));
  t.equal((await client.query("select maintain(n) from generate_series(1, 3) n")).rowCount, 3);
  t.match(heard, ["at 1", "at 2", "at 3", /ANALYZE runs only on shard/]);
});
