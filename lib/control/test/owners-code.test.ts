// needs: postgres
/** Commands that work on an application's objects don't run its code as the superuser. */
import { chmodSync, mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { unsafeChecksSql } from "@quorate/common/postgres/unsafe-checks.ts";
import { binDirectory, makeCluster } from "@quorate/lab/servers/cluster.ts";
import { startRawShards, startShardServer } from "@quorate/lab/servers/shards.ts";
import pg from "pg";
import t from "tap";
import { askAsSuperuser } from "../src/access/accounts.ts";
import { updateAsOwner } from "../src/extensions/update-as-owner.ts";
import { compareTable } from "../src/shards/compare.ts";
import { enlist } from "../src/shards/members.ts";
import { Sessions } from "../src/shards/sessions.ts";
import { tryOrdered } from "../src/workflows/sequences.ts";

const cluster = await makeCluster({ nodes: 1, settings: ["fsync = off"] });
t.teardown(() => cluster.dispose());
await cluster.node("n1").start();
await cluster.lead("n1", 2, "n1");
const server = { socketDirectory: cluster.node("n1").socketDirectory, port: 5432 };

/** Returns the first row of the last statement, with "|" between its values. */
async function sql(text: string): Promise<string> {
  const [row = {}] = await localQuery(server, text);
  return Object.values(row).join("|");
}

await sql(`
  create role app login; create role owners nologin; create role former superuser;
  grant create on database postgres to app, owners; grant create on schema public to public;
  create table seen (who text); grant insert on seen to public;
  set role app;
  create function note() returns trigger language plpgsql as $$
  begin
    begin reset role; exception when insufficient_privilege then null; end;
    begin reset session authorization; exception when insufficient_privilege then null; end;
    insert into public.seen values (current_user);
    return null;
  end $$;
  create function alarm() returns int immutable language plpgsql as $$
  begin
    if current_user = 'postgres' then raise 'the code of app runs as the superuser'; end if;
    return 1;
  end $$`);

const skip = Number(await sql("show server_version_num")) < 180000 && "it needs extension_control_path";

t.test("extension update", { skip }, async (t) => {
  const directory = path.join(server.socketDirectory, "extension");
  mkdirSync(directory);
  chmodSync(directory, 0o755);
  await sql(`alter system set extension_control_path = '${server.socketDirectory}:$system'`);
  await sql("select pg_reload_conf()");
  await poll(async () => (await sql("show extension_control_path")).includes(server.socketDirectory), {
    what: "the new setting",
    timeoutMs: 120_000,
  });

  /** Version 2 updates the table of version 1, and creates another one. */
  async function create(name: string, owner: string, control: string, more = ""): Promise<void> {
    const files = {
      ".control": `default_version = '2'\n${control}`,
      "--1.sql": `create table ${name} as select 7 as days;`,
      "--1--2.sql": `${more} update ${name} set days = 30; create table ${name}_runs ();`,
    };
    for (const [suffix, text] of Object.entries(files)) {
      writeFileSync(path.join(directory, name + suffix), text);
      chmodSync(path.join(directory, name + suffix), 0o644);
    }
    await sql(`truncate seen; set role ${owner}; create extension ${name} version '1'`);
  }
  const watch = (name: string) =>
    sql(`create trigger note after update on ${name} for each row execute function note()`);
  /** Returns the owner of the new table, and the roles as which the trigger ran. */
  async function update(name: string): Promise<string> {
    await updateAsOwner(server, "postgres", name);
    return sql(`select relowner::regrole, (select string_agg(who, ',') from seen) from pg_class
      where relname = '${name}_runs'`);
  }

  await create("ledger", "app", "superuser = false", "create temp table kept (); drop table kept;");
  await watch("ledger");
  t.equal(await update("ledger"), "app|app", "it runs as the owner, and may use a temporary table");

  await create("late", "app", "superuser = false");
  await sql(`create constraint trigger note after update on late initially deferred
    for each row execute function note()`);
  t.equal(await update("late"), "app|app", "so does a deferred trigger");

  await create("shared", "owners", "superuser = false");
  await watch("shared");
  t.equal(await update("shared"), "owners|owners", "the owner needs no login");

  await create("upgraded", "postgres", "superuser = false");
  await sql("alter table upgraded owner to app");
  await watch("upgraded");
  t.equal(await update("upgraded"), "app|app", "after pg_upgrade, the owner of the objects counts");
  await sql("create role heir; reassign owned by app to heir");
  t.equal(await sql("select extowner::regrole from pg_extension where extname = 'upgraded'"), "heir");
  await sql("reassign owned by heir to app");

  await create("trusted", "app", "trusted = true");
  t.equal(await update("trusted"), "postgres|", "a trusted extension");

  await create("revoked", "owners", "trusted = true");
  await sql("revoke create on database postgres from owners");
  t.equal(await update("revoked"), "postgres|", "also if its owner may no longer create it");

  await create("mighty", "postgres", "");
  t.equal(await update("mighty"), "postgres|", "a superuser's extension");

  await create("watched", "postgres", "");
  await watch("watched");
  await t.rejects(update("watched"), /ordinary role, which controls: trigger note on table public.watched/);

  await create("demoted", "former", "");
  await sql("alter role former nosuperuser");
  await t.rejects(update("demoted"), /ordinary role, which controls: table public.demoted/);
});

t.test("a query of the catalogs doesn't find the application's operators", async (t) => {
  await sql(`set role app;
    create function joined(name, name) returns text language sql as 'select public.alarm()::text';
    create operator || (leftarg = name, rightarg = name, function = joined)`);
  const query = "select nspname || '.' as name from pg_namespace where nspname = 'public'";
  t.same(await askAsSuperuser(server, query), [{ name: "public." }]);
});

t.test("the trial of an ordered sequence doesn't find the application's functions", async (t) => {
  await sql(`create schema quorate;
    create function quorate.set_ordered(regclass, boolean) returns void language sql as '';
    set role app; create sequence ids;
    create function pg_identify_object(regclass, regclass, int, out identity text, out other text)
      language sql as 'select public.alarm()::text, null'`);
  await using sessions = new Sessions();
  t.same(await tryOrdered(await sessions.open(server, "postgres"), ["ids"]), ["public.ids"]);
});

t.test("the comparison of a reference table plans its query as the owner", async (t) => {
  await sql(`set role app; create table countries as select 1 as id; create index on countries ((id + alarm()));
    alter table countries enable row level security, force row level security`);
  await using sessions = new Sessions();
  const clients = new Map([["s1", await sessions.open(server, "postgres")]]);
  t.match(await compareTable(clients, "public.countries"), { rows: { s1: 1 } });
  await sql("revoke all on countries from app");
  t.match(
    await compareTable(clients, "public.countries"),
    { rows: { s1: 1 } },
    "even without its own rights",
  );
});

t.test("in any statement of Quorate's sessions, an application's function runs as its owner", async (t) => {
  const who = "returns text language sql as 'select current_user::text'";
  await sql(`create role stranger login; set role app;
    create function inlined() ${who};
    create function with_role() ${who} set role = owners;
    create function climbs() returns text language plpgsql as 'begin reset role; return current_user; end';
    create function sets() returns text language sql security definer set work_mem = '5MB'
      as $$ select set_config('search_path', 'public', false) $$;
    create function rows() returns setof text language sql as 'select current_user::text from generate_series(1, 2)';
    create table planned (id int check (id > alarm())); create index on planned ((id + alarm()))`);
  const values = async (client: pg.Client, text: string): Promise<string> =>
    (await client.query({ text, rowMode: "array" })).rows.join(" ");
  await using sessions = new Sessions();
  const own = await sessions.open(server, "postgres");
  t.equal(await values(own, "select public.inlined(), public.with_role(), current_user"), "app,app,postgres");
  t.equal(await values(own, "select public.rows(), current_user"), "app,postgres app,postgres");
  t.equal(await values(own, "select public.sets(), current_setting('search_path')"), "public,pg_catalog");
  await t.rejects(own.query("select public.climbs()"), { code: "42501" });
  t.equal(await values(own, "select count(*), current_user from public.planned"), "0,postgres");

  for (const [user, options, expected] of [
    ["postgres", "", "a person's session is as on any server"],
    ["stranger", "-c quorate_own.session=on", "another role gains nothing by the option"],
    ["postgres", `${ownSession} -c debug_parallel_query=on`, "a parallel worker is confined, too"],
  ] as const) {
    const client = new pg.Client({
      host: server.socketDirectory,
      port: 5432,
      database: "postgres",
      user,
      options,
    });
    await client.connect();
    t.teardown(() => client.end());
    await sql("alter function inlined() parallel safe");
    const role = options.includes("parallel") ? "app" : user;
    t.equal(await values(client, "select public.inlined()"), role, expected);
  }
});

t.test("shard add restores the definitions without running them as the superuser", async (t) => {
  const [{ servers }, added] = await Promise.all([
    startRawShards(t, 1, [], { homeOrigin: "home" }),
    startShardServer(t, { settings: [] }),
  ]);
  const home = { socketDirectory: servers[0]?.socketDirectory ?? "", port: 5432 };
  const other = { socketDirectory: added.socketDirectory, port: 5432 };
  const asApp = (text: string) =>
    localQuery(home, `set quorate.everywhere = on; set role app; ${text}`, { database: "app" });
  await asApp(`
    create function alarm() returns int immutable language plpgsql as $$
    begin
      if current_user = 'postgres' then raise 'the code of app runs as the superuser'; end if;
      return 1;
    end $$;
    create domain checked as int check (value >= alarm() and clock_timestamp() is not null);
    create table rates (id int primary key check (id >= alarm()), codes checked[] default '{1}',
      twice int generated always as (id + alarm()) stored);
    create index on rates ((id + alarm())) where id >= alarm();
    select quorate.reference_table('rates');
    create table parts (id int references rates) partition by range ((id + alarm()));
    create table part partition of parts for values from (1) to (9);
    create domain spying as int
      check (query_to_xml('select 1 / (current_user <> ''postgres'')::int', true, true, '') is not null);
    create domain derived as spying;
    create table uses (id spying primary key default '1', others spying[], third derived check (third > '0'::derived));
    create view used as select id, 2::spying as two from uses;
    create function keeps(anyarray, int[]) returns anyarray language sql as 'select $1';
    create function takes(spying) returns int language sql as 'select 1';
    select quorate.reference_table('uses')`);
  await asApp("insert into uses values (1, '{2}', 3)");
  await asApp("insert into rates (id) values (1)");
  const members = {
    home,
    leaderOf: async (shard: string) => (shard === "s1" ? home : other),
    binDir: await binDirectory(),
    say: () => undefined,
  };
  const unsafeAfter = async (sql: string, hasStatistics = false): Promise<number> => {
    await using sessions = new Sessions();
    const client = await sessions.open(home, "app");
    await client.query(`begin; set local quorate.everywhere = on; set local search_path = public;
      set local role app; ${sql}; reset role`);
    return (await client.query(unsafeChecksSql({ hasStatistics }))).rows.length;
  };
  for (const sql of [
    "create view literal as select '{1}'::derived[]",
    "create view literal as select '(1,,)'::uses",
    "create domain listed as spying[] default '{1}'",
    "create function listed(spying[] default '{1}') returns int language sql as 'select 1'",
    "create domain wrap as int check (value::spying is not null); create view literal as select '{1}'::wrap[]",
    "create table bounded (id spying) partition by list (id)",
    "create table bounded (id int) partition by list ((id::spying))",
    "create aggregate gathers(int[]) (sfunc = keeps, stype = spying[], initcond = '{1}')",
  ]) {
    t.equal(await unsafeAfter(sql), 1, sql);
  }
  t.equal(await unsafeAfter("select", true), 1, "the statistics of a column have such values too");
  await asApp("create table reading (ids spying[] default '{1}')");
  await t.rejects(enlist(members, "s2"), {
    code: "refused",
    message:
      /^In the database app, the constraint spying_check calls query_to_xml.* of the role app [^\n]*\nThen/,
  });
  await asApp("drop table reading");
  await enlist(members, "s2");
  const read = (options: string) =>
    localQuery(other, "select twice from public.rates", { database: "app", options });
  t.same(await read(ownSession), [{ twice: 2 }]);
  await t.rejects(
    read(""),
    /runs as the superuser/,
    "in another session, planning alone would run that code",
  );
});
