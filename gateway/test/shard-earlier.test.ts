// needs: postgres
/** Helpers of declared code work where they are right, and what releases 0.1 and 0.2 have stored keeps its meaning. */
import { codeOf } from "@quorate/common";
import { dropMapSql, loadMapSql, mapObstaclesSql, saveMapSql } from "@quorate/sharding/sql/shard-map-copy.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import type pg from "pg";
import { type Test, test } from "tap";
import { startShards, withoutCalls } from "./lib/shards.ts";

/** The first value of the last statement, or the SQLSTATE. */
const outcome = (client: pg.Client, text: string): Promise<string | undefined> =>
  client.query({ text, rowMode: "array" }).then(
    (result) => String([result].flat().at(-1)?.rows[0]?.[0]),
    (error: unknown) => codeOf(error),
  );

/** Tenant n has the project 100 + n, with two tasks. Tenant 1 is on s1, and tenant 2 on s2. */
const shop = `create table projects (tenant int, id int, title text, primary key (tenant, id));
  create table tasks (tenant int, id int, project int, day int, primary key (tenant, id), unique (tenant, day),
    foreign key (tenant, project) references projects);
  select quorate.shard_table('projects', 'tenant'), quorate.shard_table('tasks', 'tenant');
  create function helper(t int) returns text language sql return null;
  create function caller(t int) returns text language plpgsql as 'begin return helper(t); end';
  select quorate.shard_function('caller(int)', 't')`;
const rows = `insert into projects select n, 100 + n, 'p' || n from generate_series(1, 12) n;
  insert into tasks select n, 10 * n + d, 100 + n, d from generate_series(1, 12) n, generate_series(1, 2) d`;

const helper = (body: string): string =>
  `create or replace function helper(t int) returns text language plpgsql as $$ begin return (${body}); end $$`;

test("helpers of declared code", async (t) => {
  const client = await (await startShards(t, withoutCalls)).client();
  await client.query(shop);
  await client.query(rows);
  const join = "from tasks k join projects p on p.id = k.project";
  for (const plans of ["", "enable_hashjoin = off; set enable_mergejoin = off", "enable_nestloop = off"]) {
    await client.query(`reset all; ${plans && `set ${plans}`}`);
    for (const [body, wanted] of [
      ["select title from projects where id = 100 + t", "p1 p2"],
      ["select count(*) from tasks where project = 100 + t", "2 2"],
      ["select title from projects where id = nullif(t, t)", "null null"],
      [`select min(title) ${join} where k.tenant = t`, "p1 p2"],
      [`select count(*) ${join} where p.id = 100 + t`, "2 2"],
      ["select min((select title from projects where id = project)) from tasks where tenant = t", "p1 p2"],
      ["select min(title) from projects where id in (select project from tasks where tenant = t)", "p1 p2"],
      [
        "select min(title) from projects p where exists (select from tasks where project = p.id and tenant = t)",
        "p1 p2",
      ],
      [
        "with k as (select * from tasks where tenant = t) select min(title) from k join projects p on p.id = project",
        "p1 p2",
      ],
      ["select title from projects where id = (select min(project) from tasks where tenant = t)", "p1 p2"],
      ["select title from projects, generate_series(1, 9) n where tenant = n and n = t", "p1 p2"],
      ["select title from projects where tenant = t + 0 or tenant = t and title = ''", "p1 p2"],
      ["select title from projects where id = 103 - t", "QR012 QR012"],
      ["select count(*) from tasks where day = 1", "QR012 QR012"],
      ["select count(*) from projects where title = 'p' || t", "QR012 QR012"],
      [`select count(*) ${join}`, "QR012 QR012"],
      [`select count(*) ${join} and p.tenant = k.tenant`, "QR012 QR012"],
      [
        "select count(*) from projects p left join tasks k on p.id = k.project and k.tenant = t",
        "QR012 QR012",
      ],
      ["select count(*) from tasks k join projects p on p.id = k.id where k.tenant = t", "QR012 QR012"],
    ] as const) {
      await client.query(helper(body));
      const found = [await outcome(client, "select caller(1)"), await outcome(client, "select caller(2)")];
      t.equal(found.join(" "), wanted, `${plans}: ${body}`);
    }
  }

  await t.test("a declaration for an id is refused, or doesn't count", async (t) => {
    const title = (body: string): string =>
      `create or replace function title(p int) returns text stable ${body}`;
    const declare = "select quorate.shard_function('title(int)', 'p')";
    const byId = "language sql as 'select title from projects where id = p'";
    for (const body of [
      byId,
      "language sql as 'select title from projects x where $1 = x.id'",
      "return (select min(id)::text from tasks where project = p)",
    ]) {
      t.equal(await outcome(client, `${title(body)}; ${declare}`), "22023", body);
    }
    for (const body of [
      "return (select title from projects where tenant = p and id = 100 + p)",
      "language sql as 'select title from (select tenant as id, title from projects) x where id = p'",
      "return helper(p)",
      "language sql as 'select title from projects where id = p + 100'",
      "language sql as 'select title from projects where p = id - 100'",
    ]) {
      t.equal(await outcome(client, `${title(body)}; ${declare}`), "", body);
    }
    await client.query(title(byId));
    for (let n = 1; n <= 8; n++) {
      t.equal(await outcome(client, `select title(${100 + n})`), `p${n}`, "its text has changed since");
    }
    await client.query(`create table orgs (org int not null, id int unique); select quorate.shard_table('orgs', 'org');
      create function has_org(o int) returns bool language sql stable as 'select exists (select from orgs where id = o)'`);
    const declareOrg = "select quorate.shard_function('has_org(int)', 'o')";
    t.equal(await outcome(client, declareOrg), "", "an id may always equal the key");
    await client.query("insert into orgs values (1, 1), (2, 2)");
    t.equal(await outcome(client, declareOrg), "", "as it does in all rows");
    await client.query("insert into orgs values (2, 3), (1, 4)");
    for (const id of [1, 2, 3, 4]) {
      t.equal(await outcome(client, `select has_org(${id})`), "true", "no call relies on that");
    }
    t.equal(await outcome(client, declareOrg), "22023");
  });
});

/** `versions`: those that its extension has before a major upgrade. */
async function databaseOfFirstRelease(t: Test, versions: readonly string[]): Promise<void> {
  const shards = await startShards(t, {
    sqlVersion: "1.0",
    asksForOneShard: false,
    settings: ["wal_level = logical"],
  });
  const { servers, onEach, updateEach } = shards;
  const client = await shards.client();
  await client.query(shop);
  await client.query(rows);
  await client.query(`create table counters (k int, v int); create unlogged table cache (k int);
    select quorate.shard_table('counters', 'k'), quorate.shard_table('cache', 'k');
    create function positive() returns trigger language plpgsql as
      $$ begin if (select min(v) from added) < 0 then raise check_violation; end if; return null; end $$;
    create trigger positive after insert on counters referencing new table as added execute function positive();
    create function title(p int) returns text language sql stable as 'select title from projects where id = p';
    select quorate.shard_function('title(int)', 'p'); ${helper("select title from projects where id = -t")}`);
  const s2 = servers[1] as (typeof servers)[0];
  const directly = async (text: string, options = ""): Promise<string | undefined> => {
    const session = await s2.connect(options, "app");
    return outcome(session, text).finally(() => session.end());
  };
  await directly("select pg_create_logical_replication_slot('cdc', 'test_decoding')");

  for (const version of versions) {
    await updateEach(`alter extension quorate_sharding update to '${version}'`);
    t.same(
      [
        await outcome(client, "insert into counters values (1, 1), (2, 2)"),
        await outcome(client, "insert into counters values (1, 1), (2, -2)"),
        await outcome(client, "select caller(2)"),
        await directly("select title from projects where tenant = 2"),
        await directly("select count(*) > 0 from pg_logical_slot_get_changes('cdc', null, null)"),
      ],
      ["undefined", "23514", "null", "p2", "true"],
      `its programs work with version ${version}`,
    );
  }
  for (const options of ["-c quorate_sharding.one_shard=off", "-c application_name=pg_cron"]) {
    t.equal(await directly("select count(*) from projects", options), "QR012", options);
  }
  t.equal(await directly("select count(*) from projects; select lo_unlink(1)"), "QR012", "as vacuumlo would");
  const checkNewRules = async (): Promise<void> => {
    for (let n = 1; n <= 8; n++) {
      t.equal(
        await outcome(client, `select title(${100 + n})`),
        `p${n}`,
        "a false declaration no longer counts",
      );
    }
    await updateEach("select count(quorate.convert_table(t)) from quorate.unconverted_tables() t");
    t.same(await onEach("select relpersistence from pg_class where relname = 'cache'"), ["p", "p"]);
  };
  if (versions.includes("1.2")) {
    await checkNewRules();
  }

  // A major upgrade gives the extension and all functions new ids.
  const [s1Id = "", s2Id = ""] = (await onEach("select quorate.own_identifier()")).map(String);
  for (const server of servers) {
    const session = await server.connect(`${asPlainOption} -c search_path=pg_catalog`, "app");
    t.same((await session.query(mapObstaclesSql(["s1", "s2"]))).rows, []);
    const [{ text }] = (await session.query(saveMapSql)).rows;
    await session.query(dropMapSql);
    await session.query(loadMapSql(text, { s1: s1Id, s2: s2Id })).finally(() => session.end());
  }
  t.same(
    [
      await outcome(client, "insert into counters values (1, 1), (2, 2)"),
      await outcome(client, "select caller(2)"),
      await directly("select title from projects where tenant = 2"),
    ],
    ["undefined", "null", "p2"],
    "its programs work after a major upgrade",
  );
  await checkNewRules();

  await client.query(`drop trigger positive on counters;
    alter table counters add filling text, alter filling set default repeat('x', 4300000);
    create trigger positive after insert on counters referencing new table as added execute function positive()`);
  t.equal(
    await outcome(client, "insert into counters values (1, 1), (2, 2)"),
    "0A000",
    "control: a new trigger, with too many rows to fire once",
  );
}

test("a database of release 0.1", (t) => databaseOfFirstRelease(t, ["1.0", "1.1", "1.2"]));

test("the same, if a major upgrade comes before the last update", (t) => databaseOfFirstRelease(t, ["1.1"]));

async function whileOnlyHomeIsUpdated(t: Test, app: pg.Client): Promise<void> {
  const warnings: string[] = [];
  app.on("notice", ({ message = "" }) => warnings.push(message));
  const counters = "select seq_scan + n_tup_ins >= 0 from pg_stat_user_tables where relname = 'projects'";
  t.equal(await outcome(app, counters), "true", "a monitor gets home's statistics, as before the upgrade");
  t.match(warnings, { length: 1, 0: /not been updated yet, such as "s2"/ });
  await app.query("set client_min_messages = error");
  t.equal(await outcome(app, "select count(*) > 0 from pg_stat_activity"), "true");

  await app.query("begin; insert into projects values (1, 101), (2, 102)");
  t.equal(
    await outcome(app, "declare c cursor for select id from projects order by id desc for update; fetch c"),
    "102",
    "a cursor can lock rows of both shards",
  );
  await app.query("rollback");
}

test("a shard that release 0.2 has added gives no rows to a client that hasn't asked", async (t) => {
  const { servers, client, updateEach } = await startShards(t, { sqlVersion: "1.0", asksForOneShard: false });
  await (await client()).query(shop);
  await updateEach("alter extension quorate_sharding update to '1.1'");
  // An added shard is restored from home's dump. That keeps the ids of tables, and makes the keys in the order of their names.
  const added = await (servers[1] as (typeof servers)[0]).connect(asPlainOption, "app");
  await added
    .query(`set event_triggers = off; do $$
      declare
        definition text := (select pg_get_constraintdef(oid) from pg_constraint where conname = 'decisions_pkey');
      begin
        execute 'alter table quorate.decisions drop constraint decisions_pkey, add ' || definition;
      end $$`)
    .finally(() => added.end());
  for (const version of ["1.1", "1.2"]) {
    await updateEach(`alter extension quorate_sharding update to '${version}'`);
    const found = servers.map(async (server) => {
      const session = await server.connect("", "app");
      return outcome(session, "select count(*) from projects").finally(() => session.end());
    });
    t.same(await Promise.all(found), ["0", "QR012"], version);
    if (version === "1.1") {
      await updateEach("alter extension quorate_sharding update to '1.2'", 1);
      await t.test("while only home is updated", async (t) => whileOnlyHomeIsUpdated(t, await client()));
    }
  }
});

/** The second shard is busier than home, and a transaction of home with the id of its first row has failed. */
async function databaseOfSecondRelease(t: Test, versions: readonly string[]): Promise<void> {
  const settings = ["wal_level = logical", "autovacuum = off"];
  const { servers, client, onEach, updateEach } = await startShards(t, {
    sqlVersion: "1.1",
    role: "replication",
    settings,
  });
  const app = await client();
  const warnings: unknown[] = [];
  app.on("notice", ({ message }) => warnings.push(message));
  await app.query(`create table outbox (org int not null, tx bigint not null default txid_current(), body text);
    create table versions (org int not null, n int); create schema cdc; create unlogged table cdc.cache (org int not null);
    create table parents (org int not null, id int primary key); create table kids (org int not null, parent int references parents);
    select quorate.shard_table(t::regclass, 'org') from unnest('{outbox,versions,cdc.cache,parents,kids}'::text[]) t`);
  await app.query("insert into parents values (1, 1); insert into cdc.cache values (1), (2)");
  await updateEach("create publication cdc for tables in schema cdc");
  await app.query("select pg_create_logical_replication_slot('feed', 'pgoutput')");
  const [home, s2] = servers;
  await s2?.sql("do $$ begin for i in 1..200 loop perform txid_current(); commit; end loop; end $$");
  await home?.sql("do $$ begin for i in 1..400 loop perform txid_current(); rollback; end loop; end $$");
  await app.query("insert into outbox (org, body) values (2, 'first')");
  // That is more than home skips in one transaction.
  await s2?.sql(`create temp table scratch (n int); do $$ begin for i in 1..25000 loop
    begin insert into scratch values (i); exception when division_by_zero then null; end; end loop; end $$`);
  const last = await outcome(app, "insert into outbox (org, body) values (2, 'old') returning tx");
  const bound = await outcome(app, "insert into versions values (2, 0) returning xmin");
  await s2?.sql("do $$ begin for i in 1..9 loop perform txid_current(); commit; end loop; end $$");
  await app.query("update versions set n = 1 where org = 2");
  const statusOfOld = "select txid_status(tx) from outbox where org = 2 and body = 'old'";
  t.equal(await outcome(app, statusOfOld), "committed", "while the update is pending");

  for (const version of versions) {
    await updateEach(`alter extension quorate_sharding update to '${version}'`);
  }
  await updateEach("select count(quorate.convert_table(t)) from quorate.unconverted_tables() t");
  const isStraight = versions.length === 1;
  const bodies = "select string_agg(body, ' ' order by tx) from outbox where org = 2";
  t.equal(
    await outcome(app, `select n from versions where org = 2 and xmin::text::bigint > ${bound}`),
    "1",
    "a stored bound for xmin holds, although its row has changed",
  );
  if (isStraight) {
    await app.query(
      "begin; select txid_current(); insert into outbox (org, body) values (2, 'early'); commit",
    );
    t.equal(await outcome(app, `${bodies} and txid_status(tx) = 'committed'`), "first old early");
    await app.query("delete from outbox where org = 2 and body = 'early'");
  }
  t.equal(await outcome(app, `${bodies} and tx < txid_snapshot_xmin(txid_current_snapshot())`), "first old");
  t.equal(await outcome(app, "select txid_status(tx) from outbox where body = 'old'"), "committed");
  await app.query("insert into outbox (org, body) values (2, 'new')");
  t.equal(await outcome(app, `${bodies} and tx > ${last}`), "new", "new ids are above the stored ones");
  t.equal(
    await outcome(
      app,
      `begin; insert into outbox (org, body) values (2, 'held');
        declare c cursor with hold for select body from outbox where org = 2 order by tx desc; commit; fetch c`,
    ),
    "held",
  );
  t.equal(await outcome(app, "close c; select txid_status(max(tx)) from outbox where org = 2"), "committed");
  t.equal(await outcome(app, "delete from cdc.cache returning true"), "true");
  t.same(await onEach("select count(*)::int from pg_publication_tables"), [0, 0], "it isn't published");
  t.same(warnings, []);

  const isHomes = async (): Promise<string | undefined> =>
    outcome(
      app,
      `select '${await outcome(app, "select pg_current_wal_lsn()")}' <= pg_current_wal_insert_lsn() from pg_replication_slots`,
    );
  t.equal(await isHomes(), String(isStraight), "the position keeps the meaning that it last had");
  t.equal(await outcome(app, "show quorate.auto_far_keys"), isStraight ? "off" : "on");
  const cross = "insert into kids values (2, 1) returning true";
  t.equal(await outcome(app, cross), isStraight ? "23503" : "true", "so does a row of another key's parent");
  await app.query("set quorate.auto_far_keys = on; set quorate_sharding.feed_positions = on");
  t.same([await isHomes(), await outcome(app, cross)], ["false", "true"], "unless the owner says otherwise");
}

test("a database that comes straight from release 0.2", (t) => databaseOfSecondRelease(t, ["1.3"]));

test("one that comes through release 0.3", (t) => databaseOfSecondRelease(t, ["1.2", "1.3"]));
