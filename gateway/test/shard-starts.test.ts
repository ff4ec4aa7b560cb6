// needs: postgres
/** Where undeclared functions start, what that saves, and that the answers stay those of one server. */
import { poll } from "@quorate/common";
import { ask, startRest } from "@quorate/lab/servers/rest.ts";
import t, { type Test } from "tap";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { askMapWithCode } from "../src/shards/routing/map-reading.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { shopApi, shopRoles } from "./lib/rest.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const twins = await startTwins(t, { asSuperuser: true });
const { same, errorsOf } = twins;
const client = await twins.client();
t.teardown(() => client.end());

const fn = (head: string, body: string, options = ""): string =>
  `create or replace function ${head} language plpgsql ${options} as $$ ${body} $$`;
const tenants = [1, 2, 3, 4, 5, 6];
const state = ["select * from accounts order by 1", "select * from notes order by 1, 2"];
const touch = "update accounts set balance = balance + 1 where tenant = who;";

async function shardOf(sql: string): Promise<string> {
  const { rows } = await client.query({ text: `explain (shards) ${sql}`, rowMode: "array" });
  return /Runs on (.*)/.exec(rows.join("\n"))?.[1] ?? rows.join();
}

/** The shard of each request that the steps send for their session. */
async function tripsOf(t: Test, steps: readonly Step[]): Promise<string[]> {
  const captures = (["request", "pass"] as const).map((name) =>
    t.capture(ShardSession.prototype, name, ShardSession.prototype[name]),
  );
  await same(t, steps);
  const trips = captures.flatMap((calls) => calls().map(({ receiver }) => (receiver as ShardSession).shard));
  captures.forEach((each) => void each.restore());
  return trips;
}

const places = new Map<number, string>();
/** A tenant away from home, and its shard. */
let [away, there] = [0, ""];

await t.test("the schema", async (t) => {
  await same(t, [
    `create table accounts (tenant int primary key, balance int not null check (balance >= 0));
  create table notes (tenant int, id int, body text, primary key (tenant, id));
  create table audited (tenant int primary key references accounts on delete cascade); create table log (tenant int);
  create table plans (name text primary key, uses int); create sequence numbers;
  create schema other; create table other.twice (tenant int); create table twice (tenant int);
  create view seen as select *, pg_backend_pid() as pid from accounts`,
  ]);
  t.equal(
    await errorsOf(`select quorate.shard_table('accounts', 'tenant'), quorate.shard_table('notes', 'tenant'),
    quorate.shard_table('audited', 'tenant'), quorate.shard_table('twice', 'tenant'), quorate.reference_table('plans')`),
    "",
  );
  await same(t, [
    "insert into accounts select n, 100 from generate_series(1, 12) n; insert into plans values ('free', 0)",
    fn(
      "spend(amount int, who int) returns int",
      `declare rest int; begin
      select balance into strict rest from accounts where tenant = who for update;
      if rest < amount then raise exception 'only % left', rest using hint = 'Save ' || amount - rest; end if;
      insert into notes values (who, rest, 'spent');
      update accounts set balance = balance - amount where tenant = who returning balance into rest;
      return rest;
    end`,
    ),
    "create function notes_of(int) returns setof notes language sql as 'select * from notes where tenant = $1 order by id'",
    "create procedure pay(who int, inout rest int) language plpgsql as 'begin rest := spend(1, who); end'",
  ]);
  for (const who of tenants) {
    places.set(who, await shardOf(`select from accounts where tenant = ${who}`));
  }
  [away, there] = [...places].find(([, shard]) => shard !== "s1") as [number, string];
});

await t.test("a call for one tenant takes one round trip", async (t) => {
  const forms: ((who: number) => Step)[] = [
    (who) => `select spend(1, ${who})`,
    (who) => `select * from spend(who => '${who}', amount => 1)`,
    (who) => bound("select spend($1, $2)", "1", String(who)),
    (who) => bound("select * from notes_of($1)", String(who)),
    (who) => `call pay(${who}, null)`,
    (who) => bound("call pay($1, null)", String(who)),
  ];
  for (const form of forms) {
    await same(t, [...tenants, ...tenants].map(form));
    t.same(await tripsOf(t, tenants.map(form)), [...places.values()]);
  }
  const block = ["begin", `select spend(1, ${away})`, bound("call pay($1, null)", String(away)), "commit"];
  await same(t, [...block, ...block, ...block]);
  t.same(await tripsOf(t, block), [there, there, there], "so does each one in a transaction block");
  await same(
    t,
    [`select spend(1000, ${away})`, "select spend(1, null)", "select spend(1, 'x')", ...state],
    3,
  );
  await same(t, [
    "alter function notes_of stable",
    ...tenants.map((who) => `select * from notes_of(${who})`),
  ]);
  await same(t, [`select ${tenants.map((who) => `spend(1, ${who})`)}`, ...state]);
});

await t.test(
  "a REPEATABLE READ transaction that begins with a call also has its snapshot at home",
  async (t) => {
    const [definition, write] = [
      "create table flags (n int); insert into flags values (0)",
      "update flags set n = n + 1",
    ];
    await same(t, [definition]);
    for (let n = 0; n < 4; n++) {
      await same(t, [
        "begin isolation level repeatable read",
        bound("select count(*) from notes_of($1)", `${away}`),
      ]);
      await client.query(write);
      t.match(await twins.sharded("select 'is ' || n from flags"), [/^T/, new RegExp(`is ${n}`)]);
      await same(t, ["commit"]);
    }
  },
);

await t.test("REST", async (t) => {
  const body = "begin raise log 'tells %', who; return (select tenant from accounts where tenant = who); end";
  await client.query(fn("tells(who int) returns int", body));
  await Promise.all(twins.servers.map((server) => server.sql(shopRoles)));
  await client.query("grant select on accounts to anon");
  const { url } = await startRest(t, twins.addresses, shopApi);
  t.has(await ask(url, "POST /rpc/tells", { who: away }), { status: 200, body: away });
  const writers = async (): Promise<string | undefined> => {
    const logs = await Promise.all(twins.servers.map((server) => server.log()));
    return (
      logs.flatMap((log, at) => (log.includes(`tells ${away}`) ? [`s${at + 1}`] : [])).join() || undefined
    );
  };
  t.equal(await poll(writers, { what: "the function's line in a log", timeoutMs: 60_000 }), there);
});

await t.test("what a function may do away from home", async (t) => {
  const moves = [
    "if who > 0 then null; elsif who < 0 then return; else raise notice 'x %', who; end if;",
    "<<l>> for n in reverse 3..1 by 1 loop exit l when n = 2; continue when n = 3; end loop l;",
    "for r in select * from notes n where n.tenant = who loop n := r.id; end loop;",
    "foreach n in array a loop a[n] = n; end loop; while false loop end loop;",
    "case who when 1, 2 then null; else assert true, 'x'; end case; case when found then null; end case;",
    "begin perform 1 / 0; exception when division_by_zero or sqlstate '22003' then get stacked diagnostics s = message_text; end;",
    "perform spend(1, who), gen_random_uuid(), current_setting('app.user', true), uses from plans; get diagnostics n = row_count;",
    "insert into notes select tenant, 0, 'a' from accounts where tenant = f.who on conflict do nothing;",
    "delete from notes where tenant = $1;",
  ];
  const stays = [
    ...[
      "execute 'select 1';",
      "commit;",
      "notify x;",
      "lock accounts;",
      "create temp table x ();",
      "declare c refcursor; begin open c for select 1; end;",
    ],
    ...[
      "set local work_mem = '1MB';",
      "perform set_config('a.b', 'c', true);",
      "perform pg_notify('x', '');",
    ],
    ...[
      "n := nextval('numbers');",
      "n := currval('numbers');",
      "n := lastval();",
      "n := random();",
      "s := current_setting('port');",
    ],
    ...["perform pg_advisory_xact_lock(who);", "perform pg_current_xact_id();", "perform lo_create(0);"],
    ...[
      "raise notice '%', pg_backend_pid();",
      "raise using detail = inet_server_addr();",
      "a[pg_backend_pid()] := 1;",
    ],
    ...["if pg_is_in_recovery() then end if;", "for n in 1..pg_backend_pid() loop end loop;"],
    ...["declare x int := pg_backend_pid(); begin end;", "declare x regclass = 'log'; begin end;"],
    ...[
      "declare x cursor for select 1; begin end;",
      "perform from pg_class;",
      "perform from seen where tenant = who;",
    ],
    ...[
      "insert into log values (who);",
      "perform from log;",
      "update plans set uses = 1;",
      "perform from plans for share;",
    ],
    ...[
      "perform from unknown;",
      "perform from twice where tenant = who;",
      "perform at_home();",
      "perform f(who);",
    ],
    ...[
      "perform from accounts;",
      "perform from accounts where tenant = n;",
      "perform from accounts where tenant = 1;",
    ],
    ...[
      "who := 1;",
      "select 1 into who;",
      "declare who int = 1; begin end;",
      "for who in 1..2 loop end loop;",
    ],
    ...[
      "insert into audited values (who);",
      "delete from accounts where tenant = who;",
      "perform with_default();",
    ],
  ];
  await same(t, [
    fn("at_home() returns int", "begin return pg_backend_pid(); end"),
    fn("with_default(n int = pg_backend_pid()) returns int", "begin return n; end"),
  ]);
  const definition = (body: string, at: number): string =>
    fn(
      `f${at}(who int) returns void`,
      `declare n int; s text; a int[] = '{}'; r record; begin ${touch} ${body} end`,
    ).replace(/\bf(?=[.(])/g, `f${at}`);
  await client.query([...moves, ...stays].map(definition).join(";"));
  await client.query(`${fn("logs() returns trigger", "begin insert into log values (1); return null; end")};
    create trigger logs after insert or delete on audited for each row execute function logs()`);
  const startsOf = async (from: number, bodies: string[]): Promise<string[][]> => {
    const found: string[][] = [];
    for (const [at, body] of bodies.entries()) {
      found.push([body, await shardOf(`select f${from + at}(${away})`)]);
    }
    return found;
  };
  t.same(
    await startsOf(0, moves),
    moves.map((body) => [body, "s1"]),
    "any write of accounts might cascade to a trigger that needs home",
  );
  await client.query("alter table audited drop constraint audited_tenant_fkey");
  t.same(
    await startsOf(0, moves),
    moves.map((body) => [body, there]),
  );
  t.same(
    await startsOf(moves.length, stays),
    stays.map((body) => [body, body.startsWith("delete from accounts") ? there : "s1"]),
  );
  t.equal(await shardOf(`select spend(1, ${away}), pg_backend_pid()`), "s1");
  await client.query("create domain hiding as int check (value <> at_home())");
  t.equal(await shardOf(`select spend(1, ${away})`), "s1", "no text shows the function of a domain");
  await client.query("drop domain hiding");
  t.equal(await shardOf(`select spend(1, ${away})`), there);
});

await t.test("a function that starts on the wrong shard gives the same answers", async (t) => {
  // With this setting, "tenant" is the variable and not the column, so the function uses the rows of all tenants.
  const misread = fn(
    "misread(who int) returns bigint",
    `declare tenant int := who; sum bigint; begin
      update accounts set balance = balance + 1 where tenant = who;
      select sum(balance) into sum from accounts where tenant = who;
      insert into notes values (who, sum, 'all');
      return sum;
    end`,
    "set plpgsql.variable_conflict = use_variable",
  );
  await same(t, [misread]);
  t.equal(await shardOf(`select misread(${away})`), there);
  const calls = tenants.map((who) => `select misread(${who})`);
  await same(t, [...calls, "begin", ...calls, "commit", "begin", ...calls, "rollback", ...state]);
});

await t.test("policies that call functions", async (t) => {
  await client.query("create role clerk");
  await same(t, [
    "grant all on accounts, notes, plans to clerk",
    fn("session_id() returns text", "begin return pg_backend_pid(); end", "stable"),
    fn(
      "mine() returns setof int",
      "begin return query select tenant from notes where body = 'mine'; end",
      "stable",
    ),
    fn("plans_seen(who int) returns bigint", `begin ${touch} return (select count(*) from plans); end`),
    "insert into notes values (1, -1, 'mine'), (2, -1, 'mine'), (3, -1, 'mine'), (4, -1, 'mine')",
    `alter table accounts enable row level security; alter table plans enable row level security;
      create policy own on accounts using (tenant in (select mine())); create policy own on plans using (true)`,
  ]);
  const asClerk = [
    "begin; set local role clerk; select from set_config('app.id', session_id(), true)",
    ...tenants.map((who) => `select plans_seen(${who})`),
    "commit",
    ...state,
  ];
  t.equal(await shardOf(`select plans_seen(${away})`), there);
  await same(t, asClerk);
  await same(t, ["alter policy own on plans using (session_id() = current_setting('app.id'))", ...asClerk]);
  await same(t, ["alter table accounts disable row level security; drop policy own on plans"]);
  t.equal(await shardOf(`select plans_seen(${away})`), there);
});

await t.test("a statement has only so much text read", async (t) => {
  const long = (at: number) =>
    fn(
      `long${at}(who int) returns void`,
      `begin ${touch} perform long${at + 1}(who); /*${"x".repeat(12_000)}*/ end`,
    );
  await client.query(Array.from({ length: 14 }, (_, at) => long(at)).join(";"));
  await client.query(fn("long14(who int) returns void", "begin end"));
  t.equal(await shardOf(`select long0(${away})`), "s1");
  t.equal(await shardOf(`select long11(${away})`), there);
});

await t.test("a map isn't taken without the texts because a connection was lost", async (t) => {
  const home = await twins.servers[0]?.connect("", "app");
  t.teardown(() => home?.end());
  const failing = (code: string) => async (text: string) => {
    if (text.includes("prosrc")) {
      throw Object.assign(new Error("no texts"), { code });
    }
    return String((await home?.query({ text, rowMode: "array" }))?.rows[0]?.[0]).replace(/^true$/, "t");
  };
  await t.rejects(askMapWithCode(failing("57P01"), undefined), { code: "57P01" });
  t.equal((await askMapWithCode(failing("42501"), undefined)).code, undefined);
});

await t.test("a temporary table hides a sharded one", async (t) => {
  const call = `select spend(1, ${away})`;
  const hide = `create temp table accounts as select ${away} as tenant, 7000 as balance`;
  await same(t, ["delete from notes", fn("hides() returns void", `begin ${hide}; end`)]);
  for (const first of [hide, "select hides()"]) {
    await same(t, [call, call, "begin", first, "discard plans", call, "rollback"]);
  }
  await same(t, ["discard plans", hide, call, "drop table accounts", "discard plans", call, ...state]);
});

await t.test("a function is replaced through another gateway", async (t) => {
  const other = await startTestGateway(twins.addresses.server, twins.addresses);
  t.teardown(() => other.close());
  const changer = await other.client({ user: "app", database: "app" });
  const started = "pg_postmaster_start_time()::text";
  const [home] = await twins.onEach(`select ${started}`);
  for (const [language, body] of [
    ["plpgsql", `begin return ${started}; end`],
    ["sql", `select ${started}`],
  ] as const) {
    await client.query(fn("replaced(who int) returns text", `begin ${touch} return 'old'; end`));
    for (const _ of tenants) {
      await client.query(`select replaced(${away})`);
    }
    t.equal(await shardOf(`select replaced(${away})`), there);
    await changer.query(
      `create or replace function replaced(who int) returns text language ${language} as $$ ${body} $$`,
    );
    t.same((await client.query(`select replaced(${away})`)).rows, [{ replaced: home }], language);
  }
  await changer.end();
});
