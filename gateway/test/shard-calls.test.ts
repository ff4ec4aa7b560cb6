/** Functions and triggers that use rows of other shards, without declarations, compared with one server. */
import t from "tap";
import { bound, startTwins } from "./lib/twins.ts";

const twins = await startTwins(t, { asSuperuser: true });
const { same, errorsOf } = twins;

const fn = (head: string, body: string, options = ""): string =>
  `create function ${head} language plpgsql ${options} as $$ ${body} $$`;

await t.test("the schema", async (t) => {
  await same(t, [
    "set quorate.calls = on",
    "create table accounts (tenant int primary key, balance int not null check (balance >= 0))",
    "create table notes (tenant int, id int, body text, primary key (tenant, id))",
    "create table totals (name text primary key, total int not null)",
    "create table plans (name text primary key, uses int not null)",
  ]);
  for (const sql of [
    "select quorate.shard_table('accounts', 'tenant')",
    "select quorate.shard_table('notes', 'tenant')",
    "select quorate.reference_table('plans')",
  ]) {
    t.equal(await errorsOf(sql), "");
  }
  await same(t, [
    "insert into accounts select n, 100 from generate_series(1, 12) n",
    "insert into totals values ('notes', 0)",
    "insert into plans values ('free', 0)",
  ]);
});

const state = [
  "select * from accounts order by 1",
  "select * from notes order by 1, 2",
  "select * from totals order by 1",
  "select * from plans order by 1",
];
const tenants = [1, 2, 3, 4, 5, 6];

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
  await client.query("set quorate.calls = on");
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
  await same(t, [
    "create table events (tenant int primary key)",
    "create table audit (id serial, tenant int)",
  ]);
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
