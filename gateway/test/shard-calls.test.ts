// needs: postgres
/** Functions and triggers that use rows of other shards, without declarations, compared with one server. */
import { message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import t from "tap";
import { fn, mixIn, startAccounts, state, tenants } from "./lib/accounts.ts";
import { wire } from "./lib/raw-client.ts";
import { bound, type Step } from "./lib/twins.ts";

const { twins, same, errorsOf, sharded } = await startAccounts(t);

await t.test("a function writes any rows, with counts, RETURNING and FOUND", (t) =>
  same(
    t,
    [
      fn(
        "transfer(a int, b int, amount int) returns text",
        `declare rest int; n int; begin
          update accounts set balance = balance + amount where tenant = b;
          if not found then return 'nobody'; end if;
          update accounts set balance = balance - amount where tenant = a returning balance into rest;
          update accounts set balance = balance where balance >= 100;
          get diagnostics n = row_count;
          update plans set uses = uses + 1;
          return rest || ' ' || n || ' ' || (select sum(balance) from accounts);
        end`,
      ),
      ...tenants.map((n) => `select transfer(${n}, ${n + 1}, ${n})`),
      bound("select transfer($1, $2, $3)", "7", "2", "5"),
      "select transfer(1, 99, 1)",
      "select transfer(1, 2, 1000)",
      "begin",
      "select transfer(3, 4, 10)",
      "select transfer(tenant, 5, 1) from accounts where tenant = 2",
      "rollback",
      ...state,
    ],
    1,
  ),
);

await t.test("a function fills a new table from all shards, and joins them with a temporary one", (t) =>
  same(t, [
    "begin",
    "create temp table chosen as select 2 as tenant union select 5",
    fn("keep() returns void", "begin create table kept as select * from accounts; end"),
    fn(
      "chosen_sum() returns bigint",
      "begin return sum(balance) from accounts join chosen using (tenant); end",
    ),
    "select keep()",
    "select * from kept order by 1",
    "select chosen_sum()",
    "rollback",
  ]),
);

await t.test("a trigger keeps a counter on another shard", (t) =>
  same(t, [
    fn(
      "count_note() returns trigger",
      `begin
        update totals set total = total + 1 where name = 'notes';
        update accounts set balance = balance + 1 where tenant = new.id;
        return new;
      end`,
    ),
    "create trigger counts after insert on notes for each row execute function count_note()",
    ...tenants.map((n) => bound("insert into notes values ($1, $2, 'a')", String(n), String(n + 1))),
    "insert into notes values (1, 9, 'b'), (2, 9, 'b'), (3, 9, 'b'), (4, 9, 'b')",
    ...state,
  ]),
);

await t.test("a trigger on a single table makes rows of a new tenant", (t) =>
  same(t, [
    "create table users (id int primary key)",
    fn(
      "sign_up() returns trigger",
      "begin insert into accounts values (new.id, 0); insert into notes values (new.id, 1, 'hello'); return new; end",
    ),
    "create trigger signs after insert on users for each row execute function sign_up()",
    "insert into users select generate_series(21, 26)",
    ...state,
  ]),
);

await t.test("an EXCEPTION block takes back what other shards have done", (t) =>
  same(t, [
    fn(
      "try_all(amount int) returns text",
      `declare said text := ''; begin
        for n in 1..6 loop
          begin
            update accounts set balance = balance + 1 where tenant = n + 6;
            insert into notes values (n, amount, 'tried');
            update accounts set balance = balance - amount * (n % 2) where tenant = n;
          exception when check_violation then said := said || n || sqlerrm;
          end;
        end loop;
        return said;
      end`,
    ),
    "select try_all(500)",
    "begin",
    "savepoint s",
    "select try_all(600)",
    "rollback to s",
    "select try_all(700) from accounts where tenant = 3",
    "commit",
    ...state,
  ]),
);

await t.test("calls come back to a shard that waits", async (t) => {
  await same(t, ["create table chain (tenant int primary key, hits int not null, depth int)"]);
  t.equal(await errorsOf("select quorate.shard_table('chain', 'tenant')"), "");
  await same(
    t,
    [
      "insert into chain select n, 0 from generate_series(1, 9) n",
      fn(
        "pass_on() returns trigger",
        `declare next int := new.tenant + 1; begin
            if new.tenant = 9 and new.hits = 2 then raise exception 'the end'; end if;
            if new.tenant = 4 and current_setting('app.catches', true) = 'on' then
              begin
                update chain set hits = hits + 1, depth = pg_trigger_depth() where tenant = next;
              exception when raise_exception then perform set_config('app.caught', sqlerrm, true);
              end;
            else
              update chain set hits = hits + 1, depth = pg_trigger_depth() where tenant = next;
            end if;
            return null;
          end`,
      ),
      "create trigger passes after update on chain for each row execute function pass_on()",
      "update chain set hits = hits + 1 where tenant = 1",
      "update chain set hits = hits + 1 where tenant = 1",
      "begin",
      "set local app.catches = on",
      "update chain set hits = hits + 1 where tenant = 1",
      "select current_setting('app.caught')",
      "commit",
      "select * from chain order by 1",
    ],
    1,
  );
});

await t.test("a DO block that calls a function, and definitions in functions", (t) =>
  same(t, [
    "do $$ begin for n in 1..6 loop perform transfer(n, n + 2, 1); end loop; end $$",
    fn(
      "widen(name text) returns void",
      "begin execute format('alter table notes add column %I int default 7', name); end",
    ),
    "select widen('extra')",
    ...state,
  ]),
);

/** Runs the expression once for each tenant, on that tenant's shard. */
const onEachShard = (expression: string): string[] =>
  tenants.map((n) => `select ${expression} from public.accounts where tenant = ${n}`);

await t.test("a temporary table doesn't take the place of a function's table", async (t) => {
  t.equal(await errorsOf("create role other"), "");
  await same(t, [
    "grant select on accounts to other",
    fn(
      "bump() returns int",
      "declare n int; begin update public.totals set total = total + 1 returning total into n; return n; end",
    ),
    fn(
      "wealth() returns bigint",
      "begin return (select sum(balance) from public.accounts); end",
      "security definer",
    ),
    "alter function wealth owner to other",
    "create temp table totals as select 'temporary' as name, 0 as total",
    "create temp table accounts as select 1 as tenant, 1000000 as balance",
    ...onEachShard("bump()"),
    ...onEachShard("wealth()"),
    "select * from pg_temp.totals",
    "drop table pg_temp.totals, pg_temp.accounts",
    ...state,
  ]);
});

await t.test("a function's plans follow the setting", async (t) => {
  await same(t, [
    fn("give(n int) returns void", "begin update accounts set balance = balance + n; end"),
    "set plan_cache_mode = force_custom_plan",
    "select give(1)",
    "set plan_cache_mode = force_generic_plan",
    "set quorate.calls = off",
  ]);
  t.match(await errorsOf("select give(1)"), /CQR012/);
  await same(t, ["set quorate.calls = on", "select give(1)", "reset plan_cache_mode", ...state]);
});

await t.test("no notice shows an envelope", async (t) => {
  const client = await twins.client();
  const contexts: string[] = [];
  client.on("notice", ({ where }) => contexts.push(where ?? ""));
  for (const format of ["hex", "escape"]) {
    await client.query(`begin; set local bytea_output = ${format}; set local client_min_messages = log;
      set local log_parameter_max_length_on_error = -1; set local debug_print_plan = on`);
    await client.query("select give(0)");
    await client.query("rollback");
  }
  await client.end();
  t.not(contexts.length, 0);
  t.equal(contexts.filter((each) => each.includes("$1 = '")).length, 0);
});

await t.test("policies route a call by its function's settings", async (t) => {
  await same(t, ["create table docs (tenant int primary key, hits int not null)"]);
  t.equal(await errorsOf("select quorate.shard_table('docs', 'tenant')"), "");
  await same(t, [
    "insert into docs select n, 0 from generate_series(1, 6) n",
    "grant select, update on docs to other",
    "alter table docs enable row level security",
    "create policy own on docs using (tenant = current_setting('app.tenant')::int)",
    ...tenants.map((n) =>
      fn(`hit_${n}() returns void`, `begin update docs set hits = hits + ${n}; end`, `set app.tenant = ${n}`),
    ),
    "begin",
    "set local role other",
    "set local app.tenant = 1",
    ...tenants.flatMap((n) => [`select hit_${n}()`, "update docs set hits = hits + 10"]),
    "commit",
    "select * from docs order by 1",
  ]);
});

await t.test("a function takes jobs from a queue", async (t) => {
  await same(t, ["create table jobs (tenant int primary key, place int not null)"]);
  t.equal(await errorsOf("select quorate.shard_table('jobs', 'tenant')"), "");
  await same(t, [
    "insert into jobs select n, 20 - n from generate_series(1, 12) n",
    fn(
      "take() returns int",
      `declare job int; begin
        select tenant into job from jobs order by place limit 1 for update skip locked;
        delete from jobs where tenant = job;
        return job;
      end`,
    ),
    ...onEachShard("take()"),
    "select * from jobs order by 1",
  ]);
});

await t.test("a SERIALIZABLE transaction makes calls", (t) =>
  same(t, [
    "begin isolation level serializable",
    "select give(2) is null",
    "select transfer(2, 9, 1)",
    "commit",
    ...state,
  ]),
);

await t.test("the effects of a called INSERT keep the order of its rows", async (t) => {
  await same(t, ["create table events (tenant int primary key)"]);
  t.equal(await errorsOf("select quorate.shard_table('events', 'tenant')"), "");
  const rows = (from: number): string => tenants.map((n) => `(${from + n})`).join();
  await same(t, [
    fn(
      "log_event() returns trigger",
      "begin insert into audit (tenant) values (new.tenant); return null; end",
    ),
    "create trigger logs after insert on events for each row execute function log_event()",
    fn("add_events() returns void", `begin insert into events values ${rows(10)}; end`),
    "begin",
    `insert into events values ${rows(0)}`,
    "select add_events()",
    "commit",
    "select tenant from audit order by id",
  ]);
});

await t.test("the calls of triggers keep the order of an INSERT's rows", (t) =>
  same(t, [
    fn(
      "note_event() returns trigger",
      "begin update accounts set balance = (balance * 7 + new.tenant) % 1000 where tenant = 1; return null; end",
    ),
    "create trigger notes after insert on events for each row execute function note_event()",
    `insert into events values ${tenants.map((n) => `(${20 + n})`)}`,
    "select tenant from audit order by id",
    "select balance from accounts where tenant = 1",
  ]),
);

const trigger = (name: string, when: string, body: string): string[] => [
  fn(`${name}() returns trigger`, `declare n int; begin ${body}; return new; end`),
  `create trigger ${name} ${when} for each row execute function ${name}()`,
];

const copy = (target: string, ...parts: string[]): Step => [
  wire.query(`copy ${target} from stdin`),
  ...parts.map((part) => message(fe.copyData, part)),
  message(fe.copyDone),
];

const mixedTenants = [6, 1, 5, 2, 2, 4, 3, 1];

await t.test("a trigger that only updates keeps the order of the rows, also under COPY", async (t) => {
  await sharded(t, "visits", "seen int");
  await same(t, [
    ...trigger("mixes", "before insert on visits", `${mixIn} returning total into new.seen`),
    `insert into visits values ${mixedTenants.map((n) => `(${n})`)}`,
    "insert into visits select 9 - n from generate_series(1, 8) n",
    copy("visits (tenant)", mixedTenants.map((n) => `${n}\n`).join("")),
    "select * from visits order by 1, 2",
    "create table imports (tenant int)",
    ...trigger("imports", "before insert on imports", "insert into visits values (new.tenant)"),
    copy("imports", ...mixedTenants.map((n) => `${n}\n`)),
    "select * from visits order by 1, 2",
  ]);
});

await t.test(
  "the calls of a MERGE, and of a table that refers to itself, keep the order of the rows",
  async (t) => {
    await sharded(t, "posts", "id int, parent int, primary key (tenant, id)");
    const rows = (id: number): string => tenants.map((n) => `(${7 - n}, ${id})`).join();
    const writes = (id: number): string[] => [
      `insert into posts values ${rows(id)}`,
      `merge into posts p using (values ${rows(id + 1)}) v (t, i) on (p.tenant, p.id) = (t, i)
       when not matched then insert values (t, i)`,
    ];
    const counts = "update totals set total = total + new.tenant where name = 'notes'";
    await same(t, [
      "alter table posts add foreign key (tenant, parent) references posts",
      ...trigger("posted", "after insert on posts", counts),
      ...writes(1),
      ...state,
    ]);
    const inOrder = [
      "begin; set local enable_hashjoin = off; set local enable_mergejoin = off",
      ...writes(3).flatMap((sql) => [sql, ...state]),
      "rollback",
    ];
    for (const body of [mixIn, `${counts}; select total into n from totals`]) {
      // AFTER triggers wait, and then keep the order. On one server that of MERGE depends on its plan.
      await same(t, [
        "drop function posted cascade",
        ...trigger("posted", "after insert on posts", body),
        ...inOrder,
        "drop trigger posted on posts; create trigger posted before insert on posts for each row execute function posted()",
      ]);
      await same(t, inOrder);
    }
    await same(t, ["insert into posts values (2, 9)", "select * from posts order by 1, 2", ...state]);
  },
);

await t.test("an AFTER trigger sees all rows of its statement", async (t) => {
  await sharded(t, "entries", "amount int");
  await same(t, [
    fn(
      "balance_of(t int) returns int",
      "begin return (select sum(amount) from entries where tenant = t); end",
    ),
    ...trigger("balanced", "after insert on entries", "assert balance_of(new.tenant) = 0"),
    `insert into entries values ${[1, -1].flatMap((amount) => tenants.map((n) => `(${n}, ${amount})`))}`,
  ]);
});

await t.test("SELECT INTO locks and computes only the row that it reads", async (t) => {
  const next = "from jobs order by place for update skip locked";
  await same(t, [
    fn("peek() returns int", `declare job int; begin select tenant into job ${next}; return job; end`),
    `create function peek_in_sql() returns int language sql as 'select tenant ${next}'`,
    `create function peek_all() returns setof int language sql as 'select tenant ${next}'`,
    fn(
      "only_one() returns int",
      `declare job int; begin select tenant into strict job ${next}; return job; end`,
    ),
  ]);
  const other = await twins.client();
  for (const name of ["peek", "peek_in_sql"]) {
    await same(t, ["begin", `select ${name}()`]);
    t.equal((await other.query(`select ${next}`)).rowCount, 5, `${name} leaves the other jobs`);
    await same(t, ["rollback"]);
  }
  await other.end();
  await same(t, ["select peek_all()", "select only_one()"], 1);
  const loop = (query: string): string =>
    `declare r record; begin for r in ${query} loop exit; end loop; end`;
  const locking = "from accounts order by tenant for update";
  await same(t, [
    `begin; create sequence steps; do $$ ${loop(`select nextval('steps') ${locking}`)} $$`,
    `do $$ ${loop(`select give(1) ${locking}`)} $$`,
    "select nextval('steps'), sum(balance) from accounts",
    "rollback",
    `create function give_each() returns setof bool language sql as 'select give(1) is null ${locking}'`,
  ]);
  t.match(
    await errorsOf("select give_each() limit 1"),
    /C0A000/,
    "a caller that stops early would hide effects",
  );
});

await t.test("away from home, a name doesn't find the permanent table behind a temporary one", async (t) => {
  await same(t, [
    fn("raise_total() returns int", "begin update totals set total = total + 1; return 1; end"),
    fn("empty_notes() returns int", "begin truncate notes; return 1; end"),
    "create temp table totals as select 0 as total",
    "create temp table notes ()",
  ]);
  for (const call of ["raise_total()", "empty_notes()"]) {
    const errors: string[] = [];
    for (const sql of onEachShard(call)) {
      errors.push(await errorsOf(sql));
    }
    t.match(errors.join(), /CQR011.*temporary table/, call);
  }
  await same(t, [
    "drop table pg_temp.totals, pg_temp.notes",
    ...state,
    ...onEachShard("raise_total()"),
    ...state,
  ]);
});

await t.test("a statement that has sent a notice is still repeated in a transaction", (t) =>
  same(t, [
    ...["one", "two"].map((name) =>
      fn(
        `${name}(n int) returns int`,
        "begin raise notice 'a'; perform give(n); raise notice 'b'; return n; end",
      ),
    ),
    "select one(1)",
    bound("select two($1) from accounts where tenant = $2", "1", "2"),
    "do $$ begin raise notice 'c'; insert into accounts values (31, 0), (32, 0), (33, 0); end $$",
    ...state,
  ]),
);

await t.test("a declaration is a hint where to start", async (t) => {
  await same(t, [
    fn("richest() returns int", "begin return (select max(balance) from accounts); end"),
    fn("lend(a int, b int) returns text", "begin return transfer(a, b, 1) || richest(); end"),
  ]);
  t.equal(await errorsOf("select quorate.shard_function('lend(int, int)', 'a')"), "");
  await same(t, [...tenants.map((n) => `select lend(${n}, 4)`), ...state]);
});

await t.test("a procedure that locks a table can still commit", async (t) => {
  const body =
    "lock accounts in share mode; update totals set total = 1; commit; update totals set total = 2";
  await same(t, [
    `create procedure steps() language plpgsql as $$ begin ${body}; end $$`,
    "call steps()",
    ...state,
  ]);
  t.match(await errorsOf("do $$ begin perform give(1); commit; end $$"), /C2D000.*one transaction/);
});

await t.test("DO blocks write any rows", (t) =>
  same(t, [
    "drop trigger counts on notes",
    `do $$ declare a record; made int; begin
       for a in select * from accounts order by tenant loop
         insert into notes values (a.tenant, 1000, 'inbox') returning id into made;
         update accounts set balance = balance + made where tenant = a.tenant;
         update plans set uses = uses + a.tenant;
       end loop;
     end $$`,
    `do $$ declare n int; begin
       with gone as (delete from notes where id = 9 returning 1) select count(*) into n from gone;
       raise notice '% gone', n;
       alter table notes add flag bool;
       loop
         update notes set flag = true
           where (tenant, id) in (select tenant, id from notes where flag is null order by 1, 2 limit 7);
         get diagnostics n = row_count;
         raise notice '% done', n;
         exit when n = 0;
       end loop;
       alter table notes alter flag set not null;
       create unique index on notes (id) where id = 1 and tenant = 21;
     end $$`,
    ...state,
  ]),
);

await t.test("a function's query gives the notices of all shards", async (t) => {
  await same(t, [
    fn("loud(n int) returns int", "begin raise notice 'seen'; return n; end", "immutable"),
    fn("loud_sum() returns int", "begin return (select sum(loud(balance)) from accounts); end"),
  ]);
  for (const step of ["select loud_sum()", bound("select loud_sum()"), "begin; select loud_sum(); commit"]) {
    // Their context doesn't name the calling function.
    const [found, wanted] = (await twins.answersTo(step)).map((all) =>
      all.map((line) => line.split("|W")[0]),
    );
    t.same(found, wanted);
  }
});

await t.test("a trigger of a reference table has its effects once", async (t) => {
  await same(t, ["create table people (id int primary key, name text, touched timestamptz)"]);
  t.equal(await errorsOf("select quorate.reference_table('people')"), "");
  await sharded(t, "members", "person int references people, role text");
  await same(
    t,
    [
      ...trigger("touches", "before update on people", "new.touched := now()"),
      ...trigger(
        "welcomes",
        "after insert or update on people",
        `if new.name = '' then raise 'no name'; end if;
         raise notice 'welcome %', new.name;
         insert into members values (new.id, new.id, tg_op || (random() < 2));
         insert into audit (tenant) values (new.id);
         update plans set uses = uses + 1 where name = 'free'`,
      ),
      ...tenants.map((n) => bound("insert into people values ($1, 'a')", String(n))),
      ...["begin", "insert into people select n, 'b' from generate_series(7, 12) n", "savepoint s"],
      ...["insert into people values (13, 'c'), (14, '')", "rollback to s", "commit"],
      "update people set name = 'd' where id = 2",
      "update people set name = (random() < 2)::text where id = 4",
      "select * from members order by 1, 3",
      "select tenant from audit order by id",
      "select uses from plans where name = 'free'",
    ],
    1,
  );
  const copies = await twins.onEach("select array_agg(p order by id)::text from people p");
  t.equal(new Set(copies).size, 1, "the copies are equal");
});

await t.test("the deletion of a tenant cascades to rows whose triggers make calls", async (t) => {
  await same(t, [
    `create table clubs (id int primary key, size int); create table farewells (club int, remaining bigint);
     create table players (club int not null, name text); create table fans (club int not null, idol text)`,
  ]);
  const places =
    "reference_table('clubs'), quorate.shard_table('players', 'club'), quorate.shard_table('fans', 'club')";
  t.equal(await errorsOf(`select quorate.${places}`), "");
  const deletions = [1, 2, 3, 4, 5, 6, 7, 8].map((id) => `delete from clubs where id = ${id} returning id`);
  const contents = ["clubs", "players", "fans", "farewells"].map((table) => `table ${table} order by 1, 2`);
  await same(t, [
    `alter table players add foreign key (club) references clubs on delete cascade;
     create function retire() returns trigger language plpgsql as $$ begin
       delete from fans where idol = old.name;
       update clubs set size = size - 1 where id in (old.club, 20);
       return old; end $$;
     create trigger retire before delete on players for each row execute function retire();
     create function farewell() returns trigger language plpgsql as $$ begin
       insert into farewells select old.id, count(*) from players; return null; end $$;
     create trigger farewell after delete on clubs for each row execute function farewell()`,
    "insert into clubs select n, 1 from generate_series(1, 20) n",
    "insert into players select n, 'p' || n from generate_series(1, 19) n",
    "insert into fans select n, 'p' || n % 20 from generate_series(1, 60) n",
    "begin",
    ...deletions,
    ...contents,
    "rollback",
    ...deletions,
    bound("delete from clubs where id = $1 returning id", "9"),
    "do 'begin for n in 10..14 loop delete from clubs where id = n; end loop; end'",
    "delete from clubs where id = 20",
    ...contents,
  ]);
  await same(t, ["delete from clubs", ...contents]);
});

await t.test("a trigger inserts rows whose keys it computes", async (t) => {
  await sharded(t, "letters", "readers int[]");
  await same(t, [
    ...trigger("delivers", "after insert on letters", "insert into members select unnest(new.readers)"),
    "insert into letters values (2, '{1, 2, 3, 4}')",
    "select * from members order by 1, 3",
  ]);
});

// It comes last, because only the sharded database gets its writes.
await t.test("calls that race with each other are repeated like a client's statements", async (t) => {
  await sharded(t, "handles", "name text unique");
  await same(t, [
    fn(
      "claim(t int, wanted text) returns int",
      `declare n int; begin
        update plans set uses = uses + 1 where name = 'free';
        insert into plans select wanted || t, count(*) from plans;
        insert into handles values (t, wanted) on conflict do nothing;
        select count(*) into n from accounts;
        return n;
      end`,
    ),
  ]);
  const clients = await Promise.all(tenants.map(() => twins.client()));
  const codes = new Set<unknown>();
  const work = async (client: (typeof clients)[0], at: number): Promise<void> => {
    for (let round = 0; round < 6; round++) {
      const sql =
        at === 0
          ? `comment on table handles is '${round}'`
          : `select claim(${at}, 'n${round}') from accounts where tenant = ${at}`;
      await client
        .query(sql)
        .catch((error: { code: string; message: string }) => codes.add(`${error.code} ${error.message}`));
    }
    await client.end();
  };
  await Promise.all(clients.map(work));
  t.same(
    [...codes].filter((code) => !/^(40001|40P01)/.test(String(code))),
    [],
  );
});

await t.test("a BEFORE trigger gives all copies of a reference table one clock_timestamp()", async (t) => {
  await same(t, ["create table prices (id int primary key, cents int, changed_at timestamptz)"]);
  t.equal(await errorsOf("select quorate.reference_table('prices')"), "");
  // The gateway compares the copies at each commit.
  await same(t, [
    "begin",
    fn("stamp() returns trigger", "begin new.changed_at = clock_timestamp(); return new; end"),
    "create trigger stamps before insert or update on prices for each row execute function stamp()",
    "insert into prices values (1, 10), (2, 20)",
    "commit",
    "insert into prices values (3, 30)",
    "begin",
    "update prices set cents = 11 where id = 1",
    "do $$ begin for n in 2..3 loop update prices set cents = cents + 1 where id = n; end loop; end $$",
    "select array_agg(id order by changed_at), count(distinct changed_at), bool_and(changed_at > now()) from prices",
    "commit",
    "update prices set cents = (random() * 0)::int",
    "select id, cents from prices order by id",
  ]);
});
