/** Commands that work on an application's objects don't run its code as the superuser. */
import { chmodSync, mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { localQuery } from "@quorate/common/internal/local-sql.ts";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import t from "tap";
import { askAsSuperuser } from "../src/access/accounts.ts";
import { updateAsOwner } from "../src/extensions/update-as-owner.ts";
import { compareTable } from "../src/shards/compare.ts";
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
});
