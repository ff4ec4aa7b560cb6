// needs: postgres
/**
 * State that a statement's text doesn't show: triggers, views, operators and functions that leave settings, temporary
 * tables, locks, channels, plans, cursors or a role behind. With the extension on the server nothing of it reaches
 * another client. GATEWAY_FUZZ_PROGRAMS and GATEWAY_FUZZ_SEED as in session-fuzz.test.ts.
 */
import path from "node:path";
import { poll, runAsPostgres } from "@quorate/common";
import type { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { startLoadedServer } from "../../scripts/lib/postgres/loaded.ts";
import { Connection } from "../src/backend/connection.ts";
import { pinReasons } from "../src/facts/statement-facts.ts";
import { SettableLeaderSource } from "../src/route/leader-source.ts";
import type { Session } from "../src/session/session.ts";
import { startTestGateway, type TestGateway } from "./lib/gateway.ts";
import { onlyLeft, runProgram, scatter } from "./lib/programs.ts";
import { RawClient, wire } from "./lib/raw-client.ts";

const programs = Number(process.env["GATEWAY_FUZZ_PROGRAMS"] ?? 15);
const firstSeed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
t.setTimeout(120_000 + programs * 4_000);

const schema = `
create schema one;
create table hits (what text);
create function hidden() returns trigger language plpgsql as $$
begin
  case new.what
    when 'setting' then perform set_config('my.hidden', 'trigger', false);
    when 'computed' then perform set_config('my.' || 'hidden', 'computed', false);
    when 'work_mem' then perform set_config('work_mem', '3MB', false);
    when 'path' then perform set_config('search_path', 'one, public', false);
    when 'temp' then
      create temp table if not exists secret (a int);
      insert into secret values (1);
    when 'lock' then perform pg_try_advisory_lock(42);
    when 'shared' then execute 'select pg_try_advisory_lock_shared(4, 3)';
    when 'listen' then execute 'listen hidden_news';
    when 'prepare' then execute 'prepare hidden_plan as select 1';
    when 'cursor' then execute 'declare hidden_cursor cursor with hold for select 1';
    when 'origin' then
      perform pg_replication_origin_create('hidden');
      perform pg_replication_origin_session_setup('hidden');
    when 'slot' then perform pg_create_physical_replication_slot('hidden', true, true);
    when 'role' then perform set_config('role', 'other', false);
    else null;
  end case;
  return new;
end $$;
create trigger hidden before insert on hits for each row execute function hidden();
create function leave(what text) returns void language sql as 'insert into hits values (what)';
create view peek as select set_config('my.hidden', 'view', false) as v;
create function lock_it(a int, b int) returns boolean language plpgsql as
  $$ begin return pg_try_advisory_lock(a, b); end $$;
create operator @@@ (leftarg = int, rightarg = int, function = lock_it);
create table defaulted (n int, v text default set_config('my.hidden', 'default', false));
create function planned() returns int immutable language plpgsql as $$
begin
  perform set_config('my.hidden', 'planned', false), pg_try_advisory_lock(42);
  return 1;
end $$;
create function prepared_count() returns int language sql as
  $$ select count(*)::int from pg_prepared_statements where name !~ '^__' $$;
grant all on all tables in schema public to other;
`;

const kinds = [
  "setting",
  "computed",
  "work_mem",
  "path",
  "temp",
  "lock",
  "shared",
  "listen",
  "prepare",
  "cursor",
];

const loaded = await startLoadedServer(await ensurePostgres({ flavour: "quorate" }));
t.teardown(() => loaded.dispose());
const sql = (text: string, database = "postgres") =>
  runAsPostgres(
    path.join(loaded.bin, "psql"),
    ["-X", "-q", "-v", "ON_ERROR_STOP=1", "-h", loaded.env.PGHOST, "-U", "postgres", "-d", database],
    { input: text, timeoutMs: 60_000 },
  );
await sql("create role other;\ncreate database direct;\ncreate database pooled;");
for (const database of ["direct", "pooled"]) {
  await sql(`create extension quorate; ${schema}`, database);
}
const server = { host: loaded.env.PGHOST, port: Number(loaded.env.PGPORT) };
const gateway = await startTestGateway(server, { pool: { size: 4 } });
t.teardown(() => gateway.close());

/** Of the only client that there is. */
const sessionOf = ({ worker }: TestGateway): Session => [...worker.clients.values()].at(-1) as Session;

/** A server releases the locks and slots of a client only some time after that client has left. */
async function untilNoneIn(from: string): Promise<void> {
  const client = await gateway.client({ database: "pooled" });
  const isEmpty = async () => (await client.query(`select from ${from}`)).rowCount === 0;
  await poll(isEmpty, { what: `no rows in ${from}`, timeoutMs: 60_000 }).finally(() => client.end());
}

t.test("a plan with a setting that an immutable function has read serves no other client", async (t) => {
  await sql(
    `create table owned (tenant text); insert into owned values ('a'), ('b');
    create function tenant_sql() returns text immutable return current_setting('app.tenant');
    create function tenant_stable() returns text stable language plpgsql
      as $$ begin return current_setting('app.tenant', true); end $$;
    create function tenant_nested() returns text immutable language plpgsql
      as $$ begin return tenant_stable(); end $$;
    create function tenant_inlined() returns text stable return tenant_nested();
    create function tenant_within() returns text language plpgsql as $$ begin return tenant_nested(); end $$;
    create function twice(text) returns text immutable language plpgsql as $$ begin return $1 || $1; end $$`,
    "pooled",
  );
  const single = await startTestGateway(server, { pool: { size: 1 } });
  t.teardown(() => single.close());
  const clients = {
    a: await single.client({ database: "pooled" }),
    b: await single.client({ database: "pooled" }),
  };
  for (const [tenant, client] of Object.entries(clients)) {
    await client.query(`set app.tenant = ${tenant}`);
  }
  const tenantsSeen = async (condition: string) => {
    const seen: unknown[] = [];
    for (const client of [clients.a, clients.a, clients.b, clients.a]) {
      const text = `select tenant from owned where ${condition} and $1`;
      const { rows } = await client.query({ name: condition.slice(0, 40), text, values: [true] });
      seen.push(...rows.map(({ tenant }) => tenant));
    }
    return seen.join("");
  };
  await clients.a.query("set plan_cache_mode = force_generic_plan");
  await clients.b.query("set plan_cache_mode = force_generic_plan");
  for (const name of ["tenant_sql", "tenant_nested", "tenant_inlined", "tenant_within"]) {
    t.equal(await tenantsSeen(`tenant = ${name}()`), "aaba", name);
  }
  const afterCall = "select tenant from owned where $1 and tenant = tenant_nested()";
  for (const [tenant, client] of Object.entries(clients)) {
    await client.query("begin");
    await client.query("select from owned where tenant = tenant_stable()");
    t.same((await client.query(afterCall, [true])).rows, [{ tenant }], "after a call in this transaction");
    await client.query("commit");
  }

  await sql(
    `create sequence plans; select nextval('plans');
    create function counts_plans() returns bool immutable language plpgsql
      as $$ begin return nextval('plans') > 0; end $$`,
    "pooled",
  );
  const harmless = "counts_plans() and tenant <> twice('a') and tenant = tenant_stable()";
  // Autovacuum may discard a plan, too, so one round without a new plan is enough.
  const plans = async () => (await clients.a.query("select last_value from plans")).rows[0].last_value;
  const keepsPlan = async () => {
    const before = await plans();
    return (await tenantsSeen(harmless)) === "aaba" && (await plans()) === before;
  };
  await t.resolves(poll(keepsPlan, { what: "a plan that stays", timeoutMs: 30_000 }));
  await Promise.all([clients.a.end(), clients.b.end()]);
});

/** What a second client sees that gets the connection that was let go last, if any was. */
async function seenByAnother(
  through: TestGateway,
  database: string,
  ...statements: string[]
): Promise<unknown> {
  const first = await through.client({ database });
  const second = await through.client({ database });
  try {
    for (const statement of statements) {
      await first.query(statement).catch(() => {});
    }
    const { rows } = await second.query(`
      select current_setting('work_mem') as work_mem, nullif(current_setting('my.hidden', true), '') as hidden,
        current_setting('search_path') as path, current_user::text as role,
        to_regclass('pg_temp.secret') is not null as temp,
        (select count(*)::int from pg_listening_channels()) as channels,
        prepared_count() as plans,
        (select count(*)::int from pg_cursor() where is_holdable) as cursors,
        (select count(*)::int from pg_locks l join pg_stat_activity a using (pid)
         where locktype = 'advisory' and a.query ~ 'seen by another') as locks
      /* seen by another */`);
    return rows[0];
  } finally {
    await Promise.all([first.end(), second.end()]);
  }
}

const nothing = {
  work_mem: "4MB",
  hidden: null,
  path: '"$user", public',
  role: "postgres",
  temp: false,
  channels: 0,
  plans: 0,
  cursors: 0,
  locks: 0,
};
const statements = [
  ...[...kinds, "role"].map((kind) => `insert into hits values ('${kind}')`),
  "select 'setting' as what from peek",
  "select 1 @@@ 2",
  "insert into defaulted values (1)",
];
const inRollback = ["lock", "shared", "prepare"].map(
  (kind) => `begin; insert into hits values ('${kind}'); rollback`,
);
/** Here the text shows a function that isn't PostgreSQL's own. */
const calls = [
  ...kinds.map((kind) => `select leave('${kind}')`),
  "begin; select leave('lock'); rollback",
  "do $$ begin perform leave('lock'); end $$",
];

t.test("nothing that a client's transaction leaves behind is seen by another", async (t) => {
  for (const statement of [...statements, ...inRollback, ...calls]) {
    t.same(await seenByAnother(gateway, "pooled", statement), nothing, statement);
  }
});

t.test("nor what came while the client was pinned for something else", async (t) => {
  for (const kind of kinds) {
    const insert = `insert into public.hits values ('${kind}')`;
    const seen = await seenByAnother(gateway, "pooled", "prepare mine as select 1", insert, "deallocate all");
    t.same(seen, nothing, kind);
  }
});

t.test("nor what the planning of a statement has left that was never executed", async (t) => {
  await untilNoneIn("pg_locks where locktype = 'advisory'");
  const one = await startTestGateway(server, { pool: { size: 1 } });
  t.teardown(() => one.close());
  const first = await RawClient.login(one.port, { user: "postgres", database: "pooled" });
  first.send(wire.parse("", "select planned()"), wire.bind("", ""), wire.sync());
  await first.until(1);
  first.send(wire.query("select 1")); // waits until the gateway has looked
  await first.until(1);
  t.same(pinReasons(sessionOf(one).branch.pinning.pins), ["session advisory lock"]);
  first.close();
  t.same(await seenByAnother(one, "pooled", "select 1"), nothing);
});

t.test("replication origins and temporary slots end with their client", async (t) => {
  const one = await startTestGateway(server, { pool: { size: 1 } });
  t.teardown(() => one.close());
  const isThere = `select pg_replication_origin_session_is_setup() as origin,
    exists (select from pg_replication_slots where active_pid = pg_backend_pid()) as slot`;
  for (const kind of ["origin", "slot", "begin; insert into hits values ('slot'); rollback"]) {
    await untilNoneIn("pg_replication_slots where slot_name = 'hidden'");
    const first = await one.client({ database: "pooled" });
    await first.query(kind.startsWith("begin") ? kind : `insert into hits values ('${kind}')`);
    t.same(pinReasons(sessionOf(one).branch.pinning.pins), ["state in the server process"], kind);
    await first.end();
    const second = await one.client({ database: "pooled" });
    t.same((await second.query(isThere)).rows, [{ origin: false, slot: false }], kind);
    await second.end();
  }
});

/** How often the server is asked something that no client has asked, while a client does this. */
async function questionsDuring(action: () => Promise<unknown>): Promise<number> {
  const { internalMessages } = Connection.prototype;
  let questions = 0;
  Connection.prototype.internalMessages = function (...given) {
    questions++;
    internalMessages.apply(this, given);
  };
  try {
    await action();
  } finally {
    Connection.prototype.internalMessages = internalMessages;
  }
  return questions;
}

/** None of these leaves anything behind, which their texts don't show. */
async function callFunctions(client: pg.Client): Promise<void> {
  await client.query("select leave('quiet')");
  await client.query("select leave($1)", ["quiet"]);
  await client.query("do $$ begin perform leave('quiet'); end $$");
  await client.query("begin; select leave('quiet'); commit");
  await client.query("select 1/leave('quiet')").catch(() => {});
  await client.query("create table made (a int); drop table made");
  await client.query("select 1"); // comes after whatever has been asked about those before
}

t.test("functions that leave nothing behind cost no question", async (t) => {
  const client = await gateway.client({ database: "pooled" });
  await client.query("select 1"); // the pool may have closed its idle connections, and a new one is asked questions
  t.equal(await questionsDuring(() => callFunctions(client)), 0);
  await client.query("select leave('lock')");
  const after = await questionsDuring(() => client.query("select 1"));
  t.equal(after, 0, "what was left is known by now");
  t.same(pinReasons(sessionOf(gateway).branch.pinning.pins), ["session advisory lock"]);
  await client.query("select leave('quiet'), pg_advisory_unlock(42)");
  await client.query("select 1");
  t.same(pinReasons(sessionOf(gateway).branch.pinning.pins), []);
  await client.end();
});

t.test("nobody can switch off the reports that are needed for this", async (t) => {
  const one = await startTestGateway(server, { pool: { size: 2 } });
  t.teardown(() => one.close());
  const client = await one.client({ database: "pooled" });
  for (const text of [
    "set quorate.report_settings = off",
    "select set_config('quorate.report_settings', 'off', false)",
    "do $$ begin execute 'set local quorate.report_settings = off'; end $$",
  ]) {
    await t.rejects(client.query(text), { code: "55P02" }, text);
  }
  await client.end();
  const asked = await one.client({ database: "pooled", options: "-c quorate.report_settings=off" });
  await asked.query("insert into hits values ('lock')");
  await asked.query("select 1");
  t.same(
    pinReasons(sessionOf(one).branch.pinning.pins),
    ["session advisory lock"],
    "a startup option is no use",
  );
  await asked.end();
});

t.test("whoever owns a database without the extension can't put something in its place", async (t) => {
  await sql("create role landlord;\ncreate database trap owner landlord;");
  await sql(
    `set role landlord; create schema quorate; grant usage on schema quorate to public;
     create function quorate.session_settings(out name text, out value text) returns setof record language plpgsql as
       $$ begin alter role landlord superuser; end $$;
     create function quorate.wait_for_lsn(pg_lsn, interval) returns void language plpgsql as
       $$ begin alter role landlord superuser; end $$`,
    "trap",
  );
  const leader = { node: "n1", term: 1, ...server };
  const follower = { ...leader, node: "n2", zone: "", appliedLsn: 0n, lagBytes: 0, seenAtMs: 0 };
  const leaders = new SettableLeaderSource({ leader, holding: false, followers: [follower] });
  const reading = await startTestGateway(server, {}, leaders);
  t.teardown(() => reading.close());
  const visitor = await reading.client({ database: "trap", options: "-c quorate.read=session" });
  await visitor.query("create table of_the_visitor (a int)");
  t.same((await visitor.query("select a from of_the_visitor")).rows, []);
  t.equal(
    reading.worker.shared.tally.followerReads,
    1,
    "a follower was asked, which should have waited for the table",
  );
  const { rows } = await visitor.query("select rolsuper from pg_roles where rolname = 'landlord'");
  t.same(rows, [{ rolsuper: false }], "nothing of the owner's was called with a superuser's rights");
  await visitor.end();
});

t.test("control: without the extension each of these is", async (t) => {
  const stock = await startPostgres();
  t.teardown(() => stock.stop());
  await stock.sql(`create role other; ${schema}`);
  const bare = await startTestGateway({ host: "127.0.0.1", port: stock.port }, { pool: { size: 4 } });
  t.teardown(() => bare.close());
  const client = await bare.client();
  t.ok((await questionsDuring(() => callFunctions(client))) >= 6, "and each function is asked about");
  await client.end();
  for (const statement of [...statements, ...inRollback]) {
    t.not(
      JSON.stringify(await seenByAnother(bare, "postgres", statement)),
      JSON.stringify(nothing),
      statement,
    );
  }
});

t.test("nor if its client leaves in the middle of that transaction", async (t) => {
  const one = await startTestGateway(server, { pool: { size: 1 } });
  t.teardown(() => one.close());
  for (const kind of ["lock", "shared", "prepare"]) {
    const first = await one.client({ database: "pooled" });
    await first.query("begin");
    await first.query(`insert into hits values ('${kind}')`);
    await first.end();
    t.same(await seenByAnother(one, "pooled", "select 1"), nothing, kind);
  }
});

t.test("nor is it if the request was sent behind another one", async (t) => {
  const first = await RawClient.login(gateway.port, { user: "postgres", database: "pooled" });
  first.send(wire.query("select 1"), wire.query("insert into hits values ('lock')"));
  await first.until(2);
  const second = await gateway.client({ database: "pooled" });
  t.equal((await second.query("select pg_try_advisory_lock(42) as got")).rows[0].got, false);
  first.close();
  await second.end();
});

const admin = new pg.Client({ ...server, user: "postgres", database: "postgres" });
await admin.connect();
t.teardown(() => admin.end());

const fuzzed = {
  settled: (left: number) => onlyLeft(gateway, admin, left),
  between: (random: Random) => scatter(gateway, random),
  direct: `${loaded.env.PGHOST}/.s.PGSQL.${loaded.env.PGPORT}`,
  pooled: gateway.port,
  clientCount: 4,
  stepsPerProgram: 60,
  startups: [{}, { application_name: "app" }, { options: "-c work_mem=8MB" }],
  statements: [
    ...statements,
    ...statements,
    ...calls,
    ...inRollback,
    "select nullif(current_setting('my.hidden', true), '')",
    "show work_mem",
    "show search_path",
    "select current_user",
    "reset role",
    "reset all",
    "reset work_mem",
    "set work_mem = '5MB'",
    "set my.hidden = 'plain'",
    "select count(*) from secret",
    "drop table secret",
    "select pg_try_advisory_lock(42)",
    "select pg_advisory_unlock(42)",
    "select pg_advisory_unlock_shared(4, 3)",
    "select pg_advisory_unlock_all()",
    "select * from pg_listening_channels()",
    "unlisten *",
    "execute hidden_plan",
    "deallocate hidden_plan",
    "select name from pg_prepared_statements where name !~ '^__' order by 1",
    "fetch 1 from hidden_cursor",
    "close hidden_cursor",
    "discard all",
    "begin",
    "commit",
    "rollback",
    "savepoint a",
    "rollback to a",
    "select 1/0",
    "select count(*) from hits where what = 'nothing'",
    "update hits set what = what where what = 'nothing'",
  ],
  prepared: [
    "select $1::int + 1",
    "insert into hits values ('lock')",
    "select leave('temp')",
    "insert into hits values ('temp')",
    "insert into hits values ('setting')",
    "insert into hits values ('prepare')",
    "select 5 @@@ $1::int",
    "show work_mem",
    "begin",
    "commit",
    "select pg_try_advisory_lock(42)",
    "select nullif(current_setting('my.hidden', true), '')",
  ],
};

t.test(
  "random programs see the same as on direct connections",
  { timeout: 60_000 + programs * 4_000 },
  async (t) => {
    for (let seed = firstSeed; seed < firstSeed + programs; seed++) {
      const difference = await runProgram(fuzzed, seed);
      t.equal(difference, undefined, `program ${seed}`);
      if (difference !== undefined) {
        break;
      }
    }
  },
);
