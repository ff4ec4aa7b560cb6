// needs: postgres
/** A move that passes its checks leaves triggers and functions working, after the switch and after the way back. */
import { codeOf, messageOf } from "@quorate/common";
import type pg from "pg";
import tap, { test } from "tap";
import { workflowByHand } from "./lib/by-hand.ts";
import { firstValue, startLogicalShards } from "./lib/shards.ts";

// Without calls, shards refuse all code that needs another shard.
const shards = await startLogicalShards(tap, 2, ["quorate.calls = off"]);
const [app, home] = [await shards.client(), await shards.direct("s1")];
const outcome = (sql: string): Promise<string | undefined> => app.query(sql).then(() => "ok", codeOf);
const moveOf = (tables: object) => workflowByHand(shards, "move", { database: "app", tables });
const code = (body: string, returns = "trigger"): string =>
  `returns ${returns} language plpgsql as $f$ begin ${body}; return ${returns === "trigger" ? "new" : "null"}; end $f$`;
const trigger = (name: string, table: string, body: string): string =>
  `create function ${name}() ${code(body)}; create trigger ${name} before insert or update on ${table} for each row execute function ${name}()`;

/** One line for each. */
const obstaclesOf = (call: string, ...values: unknown[]): Promise<string[]> =>
  home.query(`select quorate.${call}`, values).then(
    () => [],
    ({ message, detail = "", hint }: pg.DatabaseError) =>
      /\d+ obstacles/.test(message) ? detail.split("\n") : [`${message}. ${detail} ${hint}`],
  );
const dryRun = (tables: object): Promise<string[]> => obstaclesOf("plan_move($1)", JSON.stringify(tables));

test("a dry run lists all obstacles at once", async (t) => {
  await app.query(`
    create table users (id int primary key); create table log (what text); create unlogged table drafts (org int not null);
    create table docs (id int primary key, org int not null, slug text unique, exclude (slug with =), author int references users);
    create table tags (org int); create table keyless (id int);
    ${trigger("logged", "docs", "insert into log values (new.slug) returning what into new.slug")}; ${trigger("told", "docs", "perform pg_advisory_xact_lock(1)")}`);
  await shards.onEach("select quorate.unguarded('create publication feed for table public.docs')");
  await home.query("select pg_create_logical_replication_slot('alone', 'pgoutput')");
  const byOrg = { key: "org" };
  const found = await dryRun({ docs: byOrg, drafts: byOrg, tags: byOrg, keyless: byOrg });
  t.equal(found.length, 7);
  t.match(found, [
    /keyless has no column "org"/,
    /drafts. It is unlogged/,
    /docs while it is in the publication "feed"/,
    /docs_slug_excl .* must contain its key/,
    /foreign key "docs_author_fkey"/,
    /trigger "logged" on public.docs would use public.log, which is only on shard s1/,
    /trigger "told" on public.docs would call pg_advisory_xact_lock away from home/,
  ]);
  await home.query("select pg_drop_replication_slot('alone')");
  await shards.onEach("select quorate.unguarded('drop publication feed')");
});

test("it refuses a trigger exactly if the shards would", async (t) => {
  await app.query(`
    create table settings (n int); create table rates (n int); create table "Odd Name" (n int); create view shown as table settings;
    create table totals (k int, totals int); create table items (k int not null, settings int, at date default now());
    select quorate.reference_table('rates'), quorate.shard_table('totals', 'k');
    create table placed (like items including all); select quorate.shard_table('placed', 'k');
    create function helper() returns int language sql return (select count(*) from settings);
    ${trigger("probe", "items", "null")}; create trigger probe before insert on placed for each row execute function probe()`);
  const bodies = [
    "new.settings := 1 -- from settings\n /* update settings */",
    "raise debug 'delete from settings'",
    "perform n, new.settings from rates r where n is distinct from new.settings order by n, new.settings",
    "perform extract(year from settings) from (select now() as settings) s",
    "perform (with settings as (select 1) select count(*) from settings)",
    "insert into totals values (new.k, 1)",
    "perform from rates, settings",
    "perform from rates join (settings s cross join rates r) on true",
    'perform from only public."Odd Name"',
    "perform from shown",
    "perform helper()",
    "IF NOT EXISTS (TABLE Settings) THEN NULL; END IF",
    "update settings set n = 1",
    "insert into settings values (1) returning n into new.settings",
    "update totals set totals = totals + 1 where k = new.k",
    "perform from totals",
    "perform pg_advisory_xact_lock(1)",
    "execute 'truncate ' || 'settings'",
  ];
  for (const [at, body] of bodies.entries()) {
    await app.query(`create or replace function probe() ${code(body)}`);
    const refused = (await dryRun({ items: { key: "k" } })).length > 0;
    const outcomes = [
      await outcome("insert into placed values (1)"),
      await outcome("insert into placed values (2)"),
    ];
    t.same([refused, ...outcomes.map((each) => each !== "ok")], Array(3).fill(at >= 6), body);
  }
  t.same(await dryRun({ items: { key: "k", despite: ["probe"] } }), []);
  t.match(await dryRun({ items: { key: "k", despite: ["probe", "nobody"] } }), [/no function nobody/]);
  await app.query("drop function probe cascade");
});

test("it knows the other refusals of a trigger", async (t) => {
  await app.query(`
    create sequence tickets; create materialized view frozen as select 1 as n; create table spare (n int);
    ${trigger("probe", "items", "null")}; create trigger probe before insert on placed for each row execute function probe()`);
  const passing = [
    "perform from rates for share",
    "insert into settings values (new.k)",
    "perform pg_catalog.pg_notify('a', 'b'); notify a",
    "create temp table if not exists scratch (n int) on commit drop",
    "if new.k = 0 then new.settings := new.k; end if",
  ];
  const failing = [
    "perform lastval()",
    "perform setval('tickets', 5)",
    "perform pg_catalog.currval('tickets')",
    "perform from rates for update",
    "perform from rates as r for no key update of r",
    "create temporary table kept (n int)",
    "refresh materialized view frozen",
    "perform lo_unlink(1)",
    "new.k := 3 - new.k",
    "select 3 - new.k into new.k",
  ];
  for (const body of [...passing, ...failing]) {
    await app.query(`create or replace function probe() ${code(body)}`);
    const refused = (await dryRun({ items: { key: "k" } })).length > 0;
    const outcomes = [
      await outcome("insert into placed values (1)"),
      await outcome("insert into placed values (2)"),
    ];
    const isRefusal = (each = ""): boolean => /^(0A000|QR01.|23514|42704)$/.test(each);
    t.same([refused, ...outcomes.map(isRefusal)], Array(3).fill(failing.includes(body)), body);
  }

  await app.query(
    "create table copied (k int); create table history (k int); select quorate.shard_table('history', 'k')",
  );
  const wide = "insert into placed values (1), (2)";
  for (const [body, works] of [
    ["if current_setting('app.frozen', true) = 'on' then raise 'no insert'; end if", true],
    ["insert into copied (k) select abs(a.k) from added a where a.k > 0", true],
    ["insert into history select k from added", true],
    ["if exists (select from added where k < 0) then raise 'negative'; end if", true],
    ["notify probed", true],
    ["insert into copied select count(*) from added", false],
    ["if exists (select from added) then insert into copied values (1); end if", false],
    ["insert into copied values (1)", false],
  ] as const) {
    await app.query(`drop function probe cascade; create function probe() ${code(body)};
      create trigger probe after insert on items referencing new table as added execute function probe();
      create trigger probe after insert on placed referencing new table as added execute function probe()`);
    const obstacles = await dryRun({ items: { key: "k" } });
    t.same([await outcome(wide), obstacles.length], works ? ["ok", 0] : ["0A000", 1], body, { obstacles });
  }
  t.match(await dryRun({ items: { key: "k" } }), [/"probe" on public.items would fire once .* --declare/]);
  t.same(await dryRun({ items: { key: "k", declare: { probe: null } } }), []);
  t.same(await dryRun({ items: { key: "k", despite: ["probe"] } }), []);
  t.same(await dryRun({ items: { to: "s2" } }), []);
  await app.query("drop function probe cascade; drop table copied, history");
});

test("it knows the refusals of functions, defaults, rules and sequences", async (t) => {
  await app.query(`
    create table cards (k int not null, id serial, no int generated always as identity, weight float8);
    create table own (id serial); create function unrelated() ${code("perform lastval(), currval('own_id_seq')", "int")}`);
  const [byKey, away, copied] = [{ key: "k" }, { to: "s2" }, { reference: true }];
  const same = { ...copied, declare: { f: null } };
  const f = (body: string): string => `create function f() ${code(body, "int")}`;
  const cases: [string, object, RegExp | undefined][] = [
    [f("perform currval('cards_id_seq')"), byKey, /f\(\) would call currval for public.cards_id_seq/],
    [f("perform setval('public.cards_no_seq'::regclass, 1)"), away, /setval for public.cards_no_seq/],
    [f("perform setval(pg_get_serial_sequence('cards', 'id'), 1)"), byKey, /setval for public.cards_id_seq/],
    [f("execute format('select setval(%L, 1)', current_user)"), byKey, /setval for public.cards_id_seq/],
    [f("perform setval(pg_get_serial_sequence('own', 'id'), 1)"), byKey, undefined],
    [f("perform currval('cards_id_seq')"), copied, undefined],
    [f("perform lastval() from cards"), byKey, /would call lastval/],
    [
      `${f("perform currval('tickets')")}; ${trigger("g", "cards", "perform nextval('tickets')")}`,
      byKey,
      /f\(\) would call currval for public.tickets/,
    ],
    ["alter table spare alter n set default currval('cards_id_seq')", byKey, /default on public.spare/],
    ["create view v as select currval('cards_id_seq')", byKey, /view public.v would call currval/],
    ["alter table cards add check (pg_try_advisory_xact_lock(k))", byKey, /constraint .* away from home/],
    ["alter sequence cards_no_seq set unlogged", byKey, /public.cards_no_seq is unlogged/],
    [
      `create trigger w before update on cards for each row when (helper() > 0)
        execute function suppress_redundant_updates_trigger()`,
      byKey,
      /condition of trigger "w" .* public.settings/,
    ],
    ["create rule r as on insert to spare do also delete from cards", away, /rule "r" .* only on shard s2/],
    ["create rule r as on insert to spare do also delete from cards", copied, /rule "r" .* would write/],
    [f("truncate spare, cards"), byKey, /sharded table public.cards/],
    [f("set local role app; perform from cards"), byKey, /sharded table public.cards/],
    [
      `create materialized view m as select k from cards; ${f("refresh materialized view m")}`,
      byKey,
      /sharded table public.cards/,
    ],
    [f("truncate cards"), same, /would truncate/],
    [f("insert into cards (k) values (1)"), same, /default of "id"/],
    [f("update cards set k = (select sum(c.weight) from cards c)"), same, /would call sum/],
    [f("update cards set k = (select sum(k) from cards)"), same, undefined],
    [f("create temp table x () on commit drop"), same, /temporary table/],
    ["create procedure f() language plpgsql as 'begin delete from cards; commit; end'", same, /COMMIT/],
  ];
  for (const [definition, wish, wanted] of cases) {
    await home.query("begin; set local role app; set local quorate.everywhere = on");
    await home.query(definition);
    await home.query("reset role; set local quorate.everywhere = off");
    t.match((await dryRun({ cards: wish })).join("\n"), wanted ?? /^$/, definition);
    await home.query("rollback");
  }
  await app.query(`create materialized view counted as select count(*) from placed;
    create function refreshes() ${code("refresh materialized view counted", "int")}`);
  t.equal(
    await outcome("select refreshes()"),
    "QR012",
    "control: a function's refresh can't ask other shards",
  );
  await app.query("drop materialized view counted; drop function refreshes");
  await app.query("drop table cards, own; drop function unrelated");
});

test("it finds the code of domains, indexes and event triggers", async (t) => {
  await app.query(`
    create function known(int) returns bool immutable language plpgsql as 'begin perform from settings; return true; end';
    create domain checked as int check (known(value)); create domain wrapped as checked; create type pair as (a int, b wrapped[]);
    create domain filled as int default helper(); create domain plain as int check (value > 0)`);
  for (const [column, value, wanted, index] of [
    ["checked", "1", /constraint "checked_check" of domain public.checked on public.fresh/],
    ["pair", "row(1, array[2])::pair", /of domain public.checked on public.fresh/],
    ["filled", "", /default of domain public.filled on public.fresh/],
    ["int", "1", /index .* on public.fresh/, "(k) where known(v)"],
    ["plain", "1", undefined],
  ] as const) {
    await app.query(
      `create table fresh (k int not null, v ${column}); ${index ? `create index on fresh ${index}` : ""}`,
    );
    t.match((await dryRun({ fresh: { key: "k" } })).join("\n"), wanted ?? /^$/, column);
    await app.query("select quorate.shard_table('fresh', 'k')");
    const insert = value === "" ? "(k) values (2)" : `values (2, ${value})`;
    t.equal(await outcome(`insert into fresh ${insert}`), wanted ? "QR011" : "ok", "control");
    await app.query("drop table fresh");
  }
  for (const body of [
    "perform new.k::wrapped",
    "perform cast(1 as public.checked)",
    "declare a int; b pair; begin end",
  ]) {
    await app.query(trigger("probe", "items", body));
    t.match(await dryRun({ items: { key: "k" } }), [/trigger "probe" .* public.settings/], body);
    await app.query("drop function probe cascade");
  }
  await app.query("drop type pair; drop domain wrapped, checked, filled, plain; drop function known");

  await app.query(`create table rules (k int not null); select quorate.reference_table('rules');
    create function on_ddl() returns event_trigger language plpgsql as 'begin perform random() from public.rules; end'`);
  const define = (sql: string) => shards.onEach(`select quorate.unguarded('${sql}')`);
  await define("create event trigger on_ddl on ddl_command_end execute function public.on_ddl()");
  t.equal(await outcome("comment on table rules is 'a'"), "ok");
  t.match(await dryRun({ rules: { to: "s1" } }), [/event trigger "on_ddl" would use public.rules/]);
  t.match(await dryRun({ rules: { key: "k" } }), [/event trigger "on_ddl" .* sharded table public.rules/]);
  t.same(await dryRun({ rules: { to: "s1", despite: ["on_ddl"] } }), []);
  t.same(await dryRun({ items: { key: "k" } }), [], "other tables are free");
  for (const table of ["settings", "placed"]) {
    const replace = `create or replace function on_ddl() returns event_trigger language plpgsql as 'begin perform from public.${table}; end'`;
    t.match(await outcome(replace), /^QR01[12]$/, `control: ${table}`);
  }
  await define("drop event trigger on_ddl");
});

test("it finds a function that updates the key", async (t) => {
  await app.query("create table carts (k int not null unique, n int); create view cart_view as table carts");
  const passing = [
    "update carts set n = k where k = $1",
    "update carts set n = greatest(1, k), k = k where k = $1",
    "update carts set n = case when k = 1 then 2 end where k = $1 returning n, k = 1 into a, a",
    "insert into carts values ($1) on conflict (k) do update set k = excluded.k, n = 1",
    "update carts set (n) = row(k) where k = $1",
  ];
  const failing = [
    "update carts set k = 2 where k = $1",
    'update only public.carts c set n = (select 1 from rates), "k" = k + 1 where k = $1',
    "update carts set (n, k) = (1, 2) where k = $1",
    "update cart_view set k = 2 where k = $1",
    "insert into carts values ($1) on conflict (k) do update set k = excluded.k + 1",
    "merge into carts using rates on k = $1 when matched then update set K = 2",
    "execute 'update carts set k = 2'",
  ];
  for (const body of [...passing, ...failing]) {
    await app.query(`create or replace function hand_over(cart int, a int) ${code(body, "int")}`);
    const found = await dryRun({ carts: { key: "k", declare: { hand_over: "cart" } } });
    t.match(
      found.join("\n"),
      failing.includes(body) ? /would update the key "?k"? of public.carts/ : /^$/,
      body,
    );
  }
  await app.query("drop function hand_over; drop table carts cascade");
});

test("it names the statements without a key that declared code reaches", async (t) => {
  await app.query(`create table sales (k int not null, n int); create view sale_view as table sales;
    create function total_all() returns bigint language sql as 'select sum(n) from sales';
    create function total_of(k int) returns bigint return (select sum(n) from sales where sales.k = total_of.k)`);
  const check = async (body: string): Promise<string> => {
    await app.query(`create or replace function share(t int) ${code(body, "int")}`);
    return (await dryRun({ sales: { key: "k", declare: { share: "t" } } })).join("\n");
  };
  for (const body of [
    "update sales set n = 1 where k = t; perform total_of(t)",
    "perform from sale_view s where t = s.k for update",
    "perform from sales a join sales b on a.k = b.k where a.k::bigint in (t)",
    "perform from sales a join sales b using (k) where (k, a.n) = (t, 1)",
    "insert into sales values (t)",
  ]) {
    t.equal(await check(body), "", body);
  }
  for (const body of [
    "perform from sales where k = t; delete from sales where n = t",
    "perform from sale_view where k >= t",
    "perform from sales a join sales b on a.k = b.k",
    "perform n / (select sum(n) from sales) from sales where k = t",
  ]) {
    t.match(await check(body), /only one shard's rows of public.sales: a statement in public.share/, body);
  }
  t.match(
    await check("update sales set n = 1 where k = t; return total_all()"),
    /share\(integer\) would be refused .* public.total_all\(\) names no key/,
  );
  await app.query(`alter table sales add id int unique;
    create or replace function total_all() returns bigint language sql as 'select sum(n) from sales where id = 1'`);
  t.equal(await check("return total_all()"), "", "a helper may look up an id");
  await app.query("create or replace function total_all() returns bigint return 1");
  await app.query("drop function share; create procedure purge() language sql as 'delete from sales'");
  t.match(await dryRun({ sales: { key: "k" } }), [/purge\(\) .* has no argument for a key(?!.*--declare)/]);
  await app.query("drop routine purge, total_all, total_of; drop table sales cascade");
});

test("a declared trigger may reach rows by foreign keys", async (t) => {
  await app.query(`create table boards (id int primary key, org int not null, n int);
    create table cards (board int not null references boards); ${trigger("counted", "cards", "null")}`);
  const check = async (condition: string): Promise<string[]> => {
    await app.query(
      `create or replace function counted() ${code(`update boards set n = 1 where ${condition}`)}`,
    );
    return dryRun({ boards: { key: "org", declare: { counted: null } }, cards: { key: "board" } });
  };
  t.same(await check("id = new.board"), []);
  t.match(await check("n = new.board"), [/names no key/], "control");
  await app.query("drop table cards, boards; drop function counted");
});

test("it looks at all code that a new place breaks", async (t) => {
  await app.query(`
    create table bills (k int not null, n int default helper()); create table inbox (k int);
    create policy own on bills using (n in (table settings));
    ${trigger("forward", "inbox", "insert into bills values (new.k)")};
    create function report() ${code("perform from bills", "int")};
    create function locking() ${code("perform from bills for update", "int")};
    create function built() ${code("execute 'insert into log select ''x'' from bills'", "int")};
    create function definer() returns bigint security definer language sql as 'select count(*) from bills'`);
  const names = async (wish: object) =>
    (await dryRun({ bills: wish })).map((line) => /(\S+ \S+) (on|would|runs)/.exec(line)?.[1]);
  t.same(await names({ key: "k" }), [
    "a default",
    "function public.built()",
    "function public.definer()",
    "function public.locking()",
    'policy "own"',
    'trigger "forward"',
  ]);
  t.same(await names({ reference: true }), ['policy "own"', 'trigger "forward"']);
  t.match(await names({ to: "s2" }), { length: 6 });
  await app.query("drop table bills, inbox; drop function report, locking, built, definer");
});

test("declared triggers and functions work on both sides", async (t) => {
  await app.query(`
    create table posts (blog int primary key, comments int not null default 0);
    create table comments (blog int not null, author int not null default 0);
    ${trigger("counted", "comments", "update posts set comments = comments + 1 where blog = new.blog")};
    create function reset(b int) ${code("update posts set comments = 0 where blog = b", "int")};
    insert into posts values (1), (2)`);
  const tables = { posts: { key: "blog" }, comments: { key: "blog" } };
  t.match(await dryRun(tables), [
    /--declare 'public.reset\(integer\)=ARGUMENT'/,
    /--declare 'public.counted\(\)'/,
  ]);
  await app.query("select quorate.shard_function('counted()', null)");
  const works = async (when: string): Promise<void> => {
    await app.query("select reset(1); select reset(2); insert into comments values (1), (2), (2)");
    t.equal(
      await firstValue(app, "select string_agg(comments::text, ' ' order by blog) from posts"),
      "1 2",
      when,
    );
  };
  const move = moveOf({ ...tables, posts: { key: "blog", declare: { reset: "b" } } });
  await move.mover.prepare(move.next());
  await works("before");

  await app.query(`create function late() ${code("delete from posts", "int")}`);
  t.match(await move.switch().catch(messageOf), /function public.late/, "the switch checks again");
  await app.query("drop function late");
  for (const side of ["new", "old", "new"]) {
    await move.copy();
    await move.switch();
    await works(side);
    t.equal(new Set(await shards.onEach("select quorate.definitions_digest()")).size, 1);
    await app.query(
      `${side === "new" ? "create" : "drop"} function if_late() ${side === "new" ? code("delete from posts", "int") : ""}`,
    );
  }
  await move.end();
  t.match(await dryRun({ comments: { key: "author" } }), [/"counted" .* is declared for an old key/]);
  t.match(await dryRun({ comments: { to: "s1" } }), [
    /"counted" .* sharded table public.posts without a key/,
  ]);

  await app.query(
    "create table letters (blog int); create trigger c after insert on letters for each row execute function counted()",
  );
  t.equal(
    await outcome("insert into letters values (1)"),
    "QR012",
    "a declaration doesn't count on a single table",
  );
});

test("with calls, code that needs other shards is only a cost", async (t) => {
  await app.query(`create table boards (k int not null); create table signups (k int);
    ${trigger("counts_boards", "boards", "update settings set n = n + 1")};
    create function clears_boards() ${code("delete from boards", "int")};
    create function welcomes() ${code("insert into boards values (new.k + random())")};
    create trigger welcomes after insert on signups for each row execute function welcomes()`);
  const tables = { boards: { key: "k" }, signups: { reference: true } };
  t.equal((await dryRun(tables)).length, 3, "control");
  const costs: (string | undefined)[] = [];
  home.on("notice", ({ code, message }) => code === "01Q01" && costs.push(message));
  await home.query("set quorate.calls = on");
  t.same(await dryRun(tables), []);
  t.same(costs, [
    "function public.clears_boards() may need other shards for public.boards",
    'trigger "counts_boards" on public.boards may need other shards for public.settings',
    'trigger "welcomes" on public.signups may need other shards for public.boards',
  ]);
  await app.query(
    trigger("locks_board", "boards", "perform pg_advisory_xact_lock(1), lastval(), lo_creat(-1)"),
  );
  t.match(await dryRun(tables), { length: 1, 0: /"locks_board" .* lo_creat away from home/ });
  await home.query("reset quorate.calls");
  await app.query(
    "drop table boards, signups; drop function counts_boards, clears_boards, welcomes, locks_board",
  );
});

test("with calls, so are statement triggers and a policy's function that gets nothing from the row", async (t) => {
  await app.query(`create table notes (k int not null);
    create function noted() ${code("insert into settings values (1)")};
    create trigger opened before update on notes execute function noted();
    create trigger closed after insert or truncate on notes execute function noted();
    create function mine() returns setof int language sql stable as 'select k from notes';
    create function has(n int) returns boolean language sql stable as 'select count(*) > n from notes';
    create policy own on notes using (k in (select mine()))`);
  const tables = { notes: { key: "k" } };
  t.equal((await dryRun(tables)).length, 3, "control");
  const costs: (string | undefined)[] = [];
  home.on("notice", ({ code, message }) => code === "01Q01" && costs.push(message));
  await home.query("set quorate.calls = on");
  t.same(await dryRun(tables), []);
  t.match(costs, [
    /policy "own" on public.notes may need other shards/,
    /"closed" on public.notes fires once for all shards, which fails for TRUNCATE/,
    /"opened" on public.notes fires once for all shards/,
  ]);
  await app.query(`create trigger emptied after truncate on notes execute function noted();
    alter policy own on notes using (k in (select mine()) and has(k))`);
  t.match(await dryRun(tables), {
    length: 2,
    0: /policy "own" .* --skip-check 'public.has\(integer\)'/,
    1: /"emptied" on public.notes would fire once on each shard/,
  });
  await home.query("reset quorate.calls");
  await app.query("drop table notes; drop function noted, mine, has");
});

test("a table with triggers becomes a reference table, and single again", async (t) => {
  await app.query(`
    create table towns (id int primary key, name text, words tsvector, updated_at timestamptz); insert into towns values (1);
    ${trigger("touch", "towns", "new.updated_at := timeofday()")};
    create trigger words before update on towns for each row execute function tsvector_update_trigger(words, 'pg_catalog.simple', name)`);
  const tables = { towns: { reference: true } };
  t.match(await dryRun(tables), [
    /run SELECT quorate.shard_function\('public.touch\(\)', NULL\)/,
    /would call timeofday/,
  ]);
  await app.query(
    `create or replace function touch() ${code("perform from rates; new.updated_at := now()")}; select quorate.shard_function('touch()', null)`,
  );
  const move = moveOf(tables);
  await move.start();
  await move.switch();
  await app.query("update towns set name = 'Ulm'");
  t.equal(
    await outcome("select quorate.unshard_function('touch()')"),
    "0A000",
    "its trigger needs the declaration",
  );
  const [one, other] = await shards.onEach("select towns::text from towns");
  t.same([one, /'ulm':1,"\d/.test(String(one))], [other, true]);
  await move.copy();
  await move.switch();
  await move.end();
  t.equal(await outcome("update towns set name = 'Bonn'"), "ok");
});

test("a move keeps its own way back open, and that of others", async (t) => {
  await app.query(`
    create table owners (id int primary key); create table pets (k int not null, owner int references owners);
    create table lands (id int); select quorate.reference_table('lands')`);
  await home.query(`begin; select quorate.unguarded(
    'create trigger late before insert on public.lands for each row execute function public.logged()')`);
  t.match(await dryRun({ lands: { to: "s1" } }), [/the way back would be closed: trigger "late"/]);
  await home.query("rollback");

  const first = moveOf({ owners: { reference: true } });
  await first.start();
  await first.switch();
  t.match(await dryRun({ pets: { key: "k" } }), [
    /the way back of the move of public.owners would be closed: foreign key .* Complete that workflow/,
  ]);
  t.same(await dryRun({ lands: { to: "s2" } }), [], "other moves are free");
  await first.end();
  t.same(await dryRun({ pets: { key: "k" } }), []);
});

test("a reshard is checked, too", async (t) => {
  const check = (at: string | null, despite: string[] = []) =>
    obstaclesOf("check_reshard($1, $2)", at, despite);
  t.same(await check(null), []);
  const publish = `begin; select quorate.unguarded('create publication feed for table public.posts, public.comments')`;
  await home.query(publish);
  t.same(await check(null), [], "a change feed follows the rows");
  await home.query("rollback");
  await home.query("select pg_create_logical_replication_slot('alone', 'pgoutput')");
  await home.query(publish);
  t.match(await check(null), { length: 2, 0: /publication "feed", and the slot "alone"/ });
  await home.query("rollback; select pg_drop_replication_slot('alone')");

  await app.query(trigger("audited", "totals", "delete from log"));
  t.same(await check(null), [], "what fails already is no obstacle");
  await home.query("begin; update quorate.shards set low = null where name = 's2'");
  t.same([await check("s1"), await check(null, ["audited"])], [[], []]);
  t.match(await check(null), [/"audited" on public.totals would use public.log/]);
  await home.query("rollback");
});
