// needs: postgres, stock
/** docs/adopt.md: a cluster takes over from a running primary, and a node adopts a stopped server's directory. */

import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf, run, runAsPostgres } from "@quorate/common";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { NewMachines, OldServer, valuesOf } from "@quorate/lab/machines/adoption.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import { since18 } from "@quorate/lab/version.ts";
import t, { type Test } from "tap";

const bin = await stockBin();
const oddName = `Läden "alt"; x`;
const refusal = (url: string, sql = "select 1"): Promise<string> =>
  valuesOf(url, sql).then(() => "", messageOf);

/** Returns the files of an adoption, outside its copy of the data, that have the old superuser's password. */
async function filesWithPassword(on: NewMachines, machine: number): Promise<string> {
  const args = ["-rlE", "--exclude-dir=copy", '[:"]secret("}|$)|: "secret"', on.file(machine, "adoption")];
  return (await run("grep", args, { okCodes: [0, 1] })).stdout;
}

/** What logical replication couldn't bring along, on timeline 2, with settings that no node could start with. */
async function fill(old: OldServer): Promise<void> {
  await runAsPostgres("mkdir", [path.join(old.root, "space")]);
  for (const statement of [
    `create tablespace space location '${old.root}/space'`,
    "create role app login password 'their own'",
    "create role shop login password 'shop'",
    "create role outsider login password 'outsider'",
    "create database shop owner shop",
    `create database "${oddName.replaceAll('"', '""')}" template template0 encoding 'LATIN1'`,
    "alter system set archive_command = 'false'",
    "alter system set primary_conninfo = 'host=/nonexistent'",
    "alter system set work_mem = '7MB'",
  ]) {
    await old.sql(statement);
  }
  await old.sql("create table notes as select 'Größe' as note", oddName);
  await old.sql(
    `create extension pg_trgm; create table spaced tablespace space as select 7 as n; set role shop;
     create table append_log (id int); create table pending (n int); select lo_from_bytea(4242, 'large')`,
    "shop",
  );
  await old.sql("begin; insert into pending values (1); prepare transaction 'pending'", "shop");
  await old.stop();
  await runAsPostgres("touch", [path.join(old.data, "standby.signal")]);
  await old.boot();
  await old.sql("select pg_promote()");
}

const usualSettings = [
  "max_connections = 150",
  "max_prepared_transactions = 3",
  "wal_level = logical",
  "archive_mode = on",
  "shared_preload_libraries = 'pg_stat_statements'",
  "timezone = 'Asia/Tokyo'",
  "track_commit_timestamp = on",
  "shop.colour = 'it''s red'",
];
const hba = ["host all outsider 127.0.0.0/8 reject"];

async function checkContents(t: Test, on: NewMachines, machine: number): Promise<void> {
  const shop = on.url(machine, "shop:shop", "shop");
  await on.until("the gateway", () => valuesOf(shop, "select 1"));
  const shown = ["timezone", "work_mem", "shop.colour", "max_connections"].map(
    (name) => `current_setting('${name}')`,
  );
  t.same(
    await valuesOf(shop, `select ${shown.join()}`),
    ["Asia/Tokyo", "7MB", "it's red", "150"],
    "settings",
  );
  t.same(await valuesOf(shop, "select encode(lo_get(4242), 'escape'), similarity('a', 'a')"), ["large", 1]);
  t.same(
    await valuesOf(on.url(machine, "admin:secret", "shop"), "table spaced"),
    [7],
    "tablespace and superuser",
  );
  t.same(await on.sql(machine, "table notes", oddName), ["Größe"]);
  t.equal(
    await refusal(on.url(machine, "app:their%20own", "shop")),
    "",
    "the application's role app is as it was",
  );
  t.match(await refusal(on.url(machine, "outsider:outsider", "shop")), /access rules reject/);
  await on.sql(machine, "commit prepared 'pending'", "shop");
  t.same(await valuesOf(shop, "select n, pg_xact_commit_timestamp(xmin) is not null from pending"), [
    1,
    true,
  ]);
}

await t.test("a running primary", async (t) => {
  const old = await OldServer.start(t, bin, {
    initdb: since18("--no-data-checksums"),
    settings: usualSettings,
    hba,
  });
  const on = await NewMachines.make(t);
  await old.sql("select pg_create_logical_replication_slot('reader', 'pgoutput')");
  await fill(old);
  const init = ["node", "init", "--adopt", old.url(), ...on.place(1)];
  const shopThere = old.url("shop:shop", "shop");

  await t.test("the check names every obstacle, and changes nothing", async (t) => {
    await old.sql(
      "set password_encryption = md5; create role legacy login password 'x'; create role quorate_x",
    );
    await old.sql(
      `create unlogged table cache as select 1; create collation german (locale = 'de_DE', provider = icu, version = '1.0');
       create table sorted (word text collate german); update pg_extension set extversion = '9.9' where extname = 'pg_trgm'`,
      "shop",
    );
    const { code, output } = await on.run(1, init);
    t.comment(output);
    t.equal(code, 1);
    for (const obstacle of [
      /MD5.*legacy/,
      /role quorate_x/,
      /cache in shop/,
      /german has version 1\.0/,
      /pg_trgm 9\.9/,
      /slot.*reader/,
    ]) {
      t.match(output, new RegExp(`^blocks .*${obstacle.source}`, "m"));
    }
    t.match(output, /^warns .*checksums are off/m);
    t.notOk(existsSync(on.file(1, "adoption")));
    await old.sql("drop role legacy, quorate_x; select pg_drop_replication_slot('reader')");
    await old.sql(
      "drop table cache, sorted; update pg_extension set extversion = '1.6' where extname = 'pg_trgm'",
      "shop",
    );
  });

  await t.test("a takeover that is killed leaves the primary closed, until the next command", async (t) => {
    await old.sql(
      `create subscription feed connection 'host=${old.root} port=${old.port} user=admin dbname=shop' publication none with (connect = false);
       alter subscription feed enable`,
    );
    const killed = await on.run(1, [...init, "--single"], { QUORATE_TEST_END_AT_STEP: "1" });
    t.equal(killed.code, null, killed.output);
    t.match(await refusal(shopThere), /not currently accepting connections/);
    t.same(await old.sql("select subenabled from pg_subscription"), [false]);
    const other = await on.run(2, ["node", "follow", old.url()]);
    t.match(other.output, /Another machine has closed this server/);
    t.match(
      await refusal(shopThere),
      /not currently accepting connections/,
      "only its own machine reopens it",
    );
    const again = await on.done(1, ["node", "follow", old.url()]);
    t.match(again, /It is open again/);
    t.notMatch(again, /copying/, "the copy is kept");
    t.match(await filesWithPassword(on, 1), /pgpass/, "the standby needs the password");
    t.equal(await refusal(shopThere), "");
    t.same(await old.sql("select count(*)::int from pg_db_role_setting"), [0]);
    t.match((await on.run(1, ["node", "init", ...on.place(1)])).output, /unfinished adoption/);
    t.same(await old.sql("select subenabled from pg_subscription"), [true]);
    await old.sql("alter subscription feed disable; alter subscription feed set (slot_name = none)");
    await old.sql("drop subscription feed");
  });

  await t.test("no code of an ordinary role runs as the superuser", async (t) => {
    const [name] = await old.sql(
      "select application_name from pg_stat_replication where application_name ^@ 'quorate'",
    );
    await old.sql(
      `create schema quorate_adoption authorization shop; set role shop;
       comment on schema quorate_adoption is '${name}';
       create procedure quorate_adoption.reopen() language sql as 'alter role shop superuser';
       create domain quorate_adoption.bool as boolean check (false);
       reset role; alter database postgres set search_path = quorate_adoption, pg_catalog`,
    );
    const { output } = await on.run(1, ["node", "follow", old.url()]);
    t.match(output, /^blocks .*the schema quorate_adoption/m);
    t.same(await old.sql("select rolsuper from pg_roles where rolname = 'shop'"), [false]);
    await old.sql("alter database postgres reset search_path; drop schema quorate_adoption cascade");
  });

  await t.test("a role postgres that is created after the check doesn't become the superuser", async (t) => {
    const late = on.start(1, [...init, "--single", "--no-start"], {
      QUORATE_TEST_END_AT_STEP: "1",
      QUORATE_TEST_FREEZE: "1",
    });
    await late.says(/the pause begins/);
    await on.until("the command to stop", async () =>
      /^State:\sT/m.test(readFileSync(`/proc/${late.child.pid}/status`, "utf8")),
    );
    await old.sql("begin read write; create role postgres; commit");
    const [lsn] = await old.sql("select pg_current_wal_flush_lsn()::text");
    const replayed = `select 1 from pg_stat_replication where replay_lsn >= '${lsn}'`;
    await on.until("the standby", async () => (await old.sql(replayed)).length > 0);
    late.child.kill("SIGCONT");
    t.equal(await late.ended, 1);
    t.match(late.output, /created the role postgres since the check. The old primary is open/);
    await old.sql("drop role postgres");
  });

  await t.test("a takeover that fails after the promotion reopens the primary", async (t) => {
    await old.sql("alter database template0 rename to hidden");
    const failed = await on.run(1, [...init, "--single"]);
    t.match(failed.output, /the takeover has failed: .*template0.* The old primary is open/);
    t.equal(await refusal(shopThere), "");
    t.notOk(existsSync(on.file(1, "sidecar.json")));
    t.equal(await filesWithPassword(on, 1), "");
    await old.sql("alter database hidden rename to template0");
  });

  const sideOfLibpq = async (): Promise<string> => {
    const both = `postgresql://shop:shop@127.0.0.1:${on.port(2)},127.0.0.1:${old.port}/shop`;
    const side =
      "select case when current_setting('quorate.sql_version', true) is null then 'old' else 'new' end";
    return (await run(path.join(bin, "psql"), ["-XAtc", side, both])).stdout.trim();
  };
  let urls = [shopThere];
  const load = new AppendClient(() => urls, { pauseMs: 20 });
  t.teardown(() => load.stop());
  load.start();

  await t.test("the databases stay closed until a second node counts", async (t) => {
    t.comment(
      (await Promise.all([2, 3].map((machine) => on.done(machine, ["node", "follow", old.url()]))))[0],
    );
    await load.ackAfter();
    t.equal(await sideOfLibpq(), "old", "a connection string that lists a gateway first");
    const first = on.start(1, [...init, "--backup", path.join(on.root, "backups")]);
    const joins = await on.join(first, "--no-start");
    t.same(
      await Promise.all(joins.map(({ ended }) => ended)),
      [0, 0],
      joins.map(({ output }) => output).join(),
    );
    t.match(first.output, /^copying /m, "the promoted copy is not used again");
    t.match(await on.sql(1, "select 1", "shop").catch(messageOf), /not currently accepting connections/);
    for (const [user, password] of Object.entries({ shop: "shop", admin: "secret" })) {
      // The gateway keeps its client waiting, so the server's refusal shows only in the log.
      const refused = new RegExp(`"user":"${user}","database":"postgres".*not currently accepting`);
      await on.until(`the refusal of ${user} in the database postgres`, async () => {
        void refusal(on.url(1, `${user}:${password}`, "postgres"));
        return refused.test(first.output);
      });
    }
    const closed = await on.run(1, ["status", "--check"]);
    t.comment(closed.output);
    t.equal(closed.code, 1);
    t.match(closed.output, /^DATABASES CLOSED on n1/m);
    urls = [2, 3].map((machine) => on.url(machine, "shop:shop", "shop"));
    await load.stop();
    const second = on.start(2, ["node", "run"]);
    await first.says(/"members":2.*the pause is over/);
    load.start();
    await load.ackAfter();
    const nodes = [second, on.start(3, ["node", "run"])];
    await on.untilWhole();
    t.notMatch(nodes.map(({ output }) => output).join(), /copying the data directory/);
    t.notOk([1, 2, 3].some((machine) => existsSync(on.file(machine, "adoption"))));
    t.equal(await sideOfLibpq(), "new");
    t.equal(await refusal(on.url(1, "admin:secret", "postgres"), "create table opened ()"), "");
    await checkContents(t, on, 1);
  });

  await t.test("the old primary takes no writes, not even after a restart", async (t) => {
    await old.stop("immediate");
    await old.boot();
    t.match(await refusal(old.url("admin:secret", "shop")), /not currently accepting connections/);
    t.match(await refusal(old.url("shop:shop")), /too many connections for database/);
    t.match(await refusal(old.url(), "create table late ()"), /read-only transaction/);
    t.equal(await refusal(old.url(), "BEGIN READ WRITE; CALL quorate_adoption.reopen(); COMMIT"), "");
    t.equal(await refusal(shopThere), "", "only an operator reopens it");
    await old.stop();
  });

  await t.test("every acknowledged row survives the loss of the leader, and is in the backups", async (t) => {
    await on.until("a backup", async () => /^backup: full/m.test((await on.run(1, ["status"])).output));
    const status = await on.run(1, ["status"]);
    t.equal(status.code, 0, status.output);
    t.notMatch(status.output, /CLOSED/);
    writeFileSync(path.join(on.root, "backup.json"), await on.done(1, ["secret", "backup"]));
    await on.powerOff(1);
    await load.ackAfter();
    await load.stop();
    const lost = `select count(*)::int from unnest('{${load.acks.map(({ id }) => id)}}'::int[]) id where id not in (table append_log)`;
    t.same(await valuesOf(on.url(2, "shop:shop", "shop"), lost), [0], `${load.acks.length} rows`);
    t.comment(await on.done(2, ["backup", "verify"]));
    const restore = [
      "node",
      "init",
      "--single",
      "--from-backup",
      path.join(on.root, "backup.json"),
      ...on.place(4),
    ];
    await Promise.all([2, 3].map((machine) => on.powerOff(machine)));
    on.start(4, restore);
    await on.until("the restored node", () => on.sql(4, "select 1"));
    t.same(await on.sql(4, "table spaced", "shop").catch(messageOf), [7]);
  });
});

await t.test("a data directory", async (t) => {
  const old = await OldServer.start(t, bin, { settings: usualSettings, hba });
  const on = await NewMachines.make(t);
  await old.sql("select pg_create_logical_replication_slot('reader', 'test_decoding')");
  await old.sql("select pg_create_physical_replication_slot('standby', true)");
  await fill(old);
  await old.sql("create unlogged table cache (n int); create table events as select 1 as n");
  const init = ["node", "init", "--adopt", old.data, "--single", ...on.place(1)];

  t.match((await on.run(1, init)).output, /PostgreSQL still runs on/);
  await old.sql("insert into cache values (1)");
  await old.stop();
  const blocked = await on.run(1, init);
  t.match(blocked.output, /^blocks .*cache in postgres/m);
  await old.boot();
  t.same(await old.sql("table cache"), [1], "after a failed check, the server starts with all that it had");
  await old.sql("insert into events values (2)");
  await old.crash();
  t.match((await on.run(1, init)).output, /has crashed, or runs in a container/);
  rmSync(path.join(old.data, "postmaster.pid"));

  const killed = await on.run(1, init, { QUORATE_TEST_END_AT_STEP: "2" });
  t.equal(killed.code, null, killed.output);
  t.comment(killed.output);
  t.notOk(existsSync(old.data), "the old service can't start any more");
  const node = on.start(1, init);
  await node.says(/the cluster is up/);
  await checkContents(t, on, 1);
  t.same(await on.sql(1, "select n, pg_xact_commit_timestamp(xmin) is not null from events"), [
    1,
    true,
    2,
    true,
  ]);
  t.same(await on.sql(1, "select count(*)::int from pg_replication_slots where slot_name = 'standby'"), [0]);
  t.match(
    String(await on.sql(1, "select data from pg_logical_slot_get_changes('reader', null, null)")),
    /events: INSERT: n\[integer\]:2/,
    "a logical slot continues",
  );
  t.match(readFileSync(on.file(1, "data/postgresql.auto.conf.before-adoption"), "utf8"), /primary_conninfo/);
  const observer = on.sql(1, "set application_name = 'quorate web'; select pg_sleep(600)").catch(messageOf);
  const observersSql = "select 1 from pg_stat_activity where application_name = 'quorate web'";
  await on.until("the observer", async () => (await on.sql(1, observersSql)).length > 0);
  await on.sql(1, "create database copy template postgres").catch(messageOf); // The gateway may be connected.
  t.match(
    await observer,
    /terminating connection/,
    "the cluster knows its sessions, though postgres isn't the first superuser",
  );
  const status = await on.run(1, ["status"]);
  t.equal(status.code, 0, status.output);
  t.comment(status.output);
});
