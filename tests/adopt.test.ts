/** What an adoption finds on a real server, and what it does there. long/adopt.slow.test.ts has whole clusters. */

import { lstatSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { freePort, messageOf, poll, runAsPostgres } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { reopenSql } from "@quorate/config/cluster-record.ts";
import { closePrimary } from "@quorate/control/adopt/closing.ts";
import { replaceConfiguration } from "@quorate/control/adopt/conversion.ts";
import type { Primary } from "@quorate/control/adopt/primary.ts";
import { SlotCopies } from "@quorate/control/adopt/slots.ts";
import { Sql } from "@quorate/control/adopt/sql.ts";
import { StockDirectory } from "@quorate/control/leave/stock-directory.ts";
import { checkSource } from "@quorate/control/providers/machines/adopt/first-node.ts";
import { NewMachines, OldServer, patience, valuesOf } from "@quorate/lab/machines/adoption.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import { StockServer } from "@quorate/lab/servers/stock-server.ts";
import pg from "pg";
import t from "tap";

const bin = await stockBin("patched");

/** Makes a program that only says its version. Returns its directory. */
function programsOf(version: string, root: string): string {
  const binDir = path.join(root, version);
  mkdirSync(binDir);
  writeFileSync(path.join(binDir, "postgres"), `#!/bin/sh\necho 'postgres (PostgreSQL) ${version}'\n`, {
    mode: 0o755,
  });
  return binDir;
}

await t.test("files with versions of columns are not given to an older minor", async (t) => {
  const old = await OldServer.start(t, bin);
  const on = await NewMachines.make(t);
  const major = readFileSync(path.join(old.data, "PG_VERSION"), "utf8").trim();
  const older = new StockDirectory({ data: old.data, binDir: programsOf(`${major}.1`, on.root) });
  const newer = new StockDirectory({ data: old.data, binDir: programsOf(`${major}.20`, on.root) });
  const [hasVersions] = await old.sql("select current_setting('composite_type_mismatch', true) is not null");
  if (!hasVersions) {
    await t.resolves(older.checkVersion(), "no newer minor has written here yet");
  }
  await old.sql("create database shop");
  await old.sql("create table orders (id int)", "shop");
  await old.sql("vacuum full pg_attribute", "shop");
  await old.sql(
    "update pg_attribute set attoptions = '{pg_attver=1}' where attrelid = 'orders'::regclass and attnum = 1",
    "shop",
  );
  await old.stop();
  await t.rejects(older.checkVersion(), /composite types/);
  await t.resolves(newer.checkVersion());
  if (!hasVersions) {
    const { code, output } = await on.run(1, ["node", "init", "--adopt", old.data, "--dry-run"]);
    t.equal(code, 1);
    t.match(output, /composite types.*quorate import/);
  }
});

await t.test("a standby gets a logical slot only if its consumer misses nothing", async (t) => {
  const old = await OldServer.start(t, bin, { settings: ["wal_level = logical", "fsync = off"] });
  const standby = await StockServer.prepare(t, bin);
  await old.sql("create role postgres superuser login; create table events (n int)");
  await old.sql("select pg_create_logical_replication_slot('reader', 'test_decoding')");
  await standby.run("pg_basebackup", "-d", old.url(), "-D", standby.data, "-R", "-c", "fast", "--no-sync");
  await standby.run("/usr/bin/touch", path.join(standby.data, "postgresql.conf"));
  await standby.start("wal_level=logical", "hot_standby_feedback=on", `hba_file=${old.root}/access.conf`);
  await old.sql("insert into events values (1)");
  using from = new Sql(() => ({ host: old.root, port: old.port, user: "admin", database: "postgres" }));
  using to = new Sql(() => standby.superuser("postgres"));
  const slots = new SlotCopies(from, to, false);
  const read = "select data from pg_logical_slot_get_changes('reader', null, null) where data ~ 'INSERT'";

  await t.rejects(
    slots.make([], 2_000),
    { code: "loss_not_accepted", message: /slot reader/ },
    "nobody reads",
  );
  t.same(await to.list("select slot_name from pg_replication_slots"), [], "nothing stays behind");

  // This consumer is connected, but confirms nothing.
  const stuck = from.with({ replication: "database" });
  const streaming = stuck.query("START_REPLICATION SLOT reader LOGICAL 0/0").catch(messageOf);
  const senders = "from pg_replication_slots where slot_name = 'reader' and active";
  await poll(async () => (await old.sql(`select 1 ${senders}`)).length > 0, { what: "it", ...patience });
  await t.rejects(
    new SlotCopies(from, to, true).make([], 2_000),
    { code: "loss_not_accepted", message: /slot reader.*stop that consumer/ },
    "a slot that is being read is never given up",
  );
  await old.sql(`select pg_terminate_backend(active_pid, ${patience.timeoutMs}) ${senders}`);
  await streaming;
  stuck.end();
  await t.rejects(async () => slots.rehearse(500), { message: /slot reader/ }, "a dry run refuses, too");

  await old.sql("select pg_create_logical_replication_slot('gone', 'test_decoding')");
  const consumer = new Ticker(200, async () => {
    await old.sql(read);
    await old.sql("select pg_replication_slot_advance('gone', pg_current_wal_flush_lsn())");
  });
  consumer.start();
  await t.resolves(async () => slots.rehearse(), "a dry run with consumers that read");
  await slots.make().finally(() => consumer.stop());
  await old.sql("select pg_drop_replication_slot('gone')");
  await old.sql("insert into events values (2)");
  await old.sql(read);
  await old.sql("insert into events values (3)");
  await slots.look();
  from.end();
  await old.stop();
  await poll(async () => (await to.list("table events")).length === 3, { what: "the replay", ...patience });
  await slots.settle();
  await to.query("select pg_promote(true, 180)", [], patience.timeoutMs);
  t.same(await to.list(read), ["table public.events: INSERT: n[integer]:3"], "exactly what was unread");
  t.same(
    await to.list("select slot_name from pg_replication_slots"),
    ["reader"],
    "no copy lacks its original",
  );
});

await t.test("a closed primary refuses the consumers of its slots", async (t) => {
  const old = await OldServer.start(t, bin, { settings: ["wal_level = logical", "fsync = off"] });
  await old.sql("create role feed login replication password 'feed'");
  using sql = new Sql(() => ({ host: old.root, port: old.port, user: "admin", database: "postgres" }));
  const logIn = (login: string, replication: string) =>
    valuesOf(`${old.url(login)}?replication=${replication}`, "IDENTIFY_SYSTEM").then(() => "in", messageOf);
  await closePrimary({ address: "old", sql } as Primary, "test");
  t.match(await logIn("feed:feed", "database"), /not currently accepting/);
  t.match(await logIn("admin:secret", "database"), /not currently accepting/, "also a superuser");
  t.equal(await logIn("feed:feed", "true"), "in", "a standby");
  await old.sql(`begin read write; ${reopenSql}; commit`);
  t.same(await sql.list("select datname from pg_database where dathasloginevt"), [], "no trace remains");
  t.equal(await logIn("feed:feed", "database"), "in", "after the reopening");
});

await t.test("a takeover ends the sessions of the old standbys", async (t) => {
  const old = await OldServer.start(t, bin);
  const on = await NewMachines.make(t);
  await old.sql("create role shop login password 'shop'");
  await old.sql("create database shop owner shop");
  const [data, port] = [path.join(old.root, "standby"), await freePort()];
  await old.program("pg_basebackup", "-d", old.url(), "-D", data, "-R", "-c", "fast", "--no-sync");
  await runAsPostgres("tee", [path.join(data, "postgresql.conf")], {
    input: `port = ${port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nhba_file = '${old.root}/access.conf'\ncluster_name = 'second'\n`,
  });
  await old.program("pg_ctl", "start", "-D", data, "-l", path.join(old.root, "standby.log"));
  const pooled = new pg.Client(`postgresql://shop:shop@127.0.0.1:${port}/shop`).on("error", () => undefined);
  try {
    await pooled.connect();
    await on.until(
      "the standby",
      async () =>
        (await old.sql("select 1 from pg_stat_replication where replay_lsn is not null")).length > 0,
    );
    t.match(
      await on.done(1, ["node", "init", "--adopt", old.url(), "--dry-run"]),
      /^warns .*standbys.*second/m,
    );
    const both = `postgresql://admin:secret@127.0.0.1:${port},127.0.0.1:${old.port}/postgres`;
    const output = await on.done(1, [
      "node",
      "init",
      "--adopt",
      both,
      "--single",
      "--no-start",
      ...on.place(1),
    ]);
    t.notMatch(output, /standbys/);
    t.match(await pooled.query("select 1").then(() => "it still answers", messageOf), /connection/i);
  } finally {
    await pooled.end();
    await old.program("pg_ctl", "stop", "-D", data, "-m", "immediate");
  }
});

await t.test("the settings of a running server's command line come along", async (t) => {
  const old = await OldServer.start(t, bin, { settings: ["lock_timeout = '1s'"] });
  await old.stop();
  const given = {
    default_transaction_isolation: "repeatable read",
    search_path: "shop,public",
    lock_timeout: "7s",
    "custom.api_key": "sesame",
  };
  const options = Object.entries({ config_file: old.config, ...given }).map(
    ([name, value]) => `-c '${name}=${value}'`,
  );
  await old.program(
    "pg_ctl",
    "start",
    "-D",
    old.data,
    "-l",
    path.join(old.root, "log"),
    "-o",
    options.join(" "),
  );
  t.has((await checkSource(old.url(), old.root, {})).settings, given);
});

await t.test("the check finds what would fail or admit more after the takeover", async (t) => {
  const old = await OldServer.start(t, bin, {
    hba: [
      'host replication "replication" 127.0.0.2/32 md5 # "all"',
      'host all \\\n  shop,"all" 127.0.0.2/32 md5',
    ],
  });
  const on = await NewMachines.make(t);
  const [preloaded, ofExtension] = ["preloaded.so", "member.so"].map((name) => path.join(on.root, name)) as [
    string,
    string,
  ];
  for (const file of [preloaded, ofExtension]) {
    writeFileSync(file, "no library");
  }
  await old.sql(`create extension cube; create extension earthdistance; create extension pg_stat_statements;
    update pg_proc set probin = '${ofExtension}' where proname = 'cube_dim'`);
  await old.sql(`alter system set shared_preload_libraries = pg_stat_statements, '${preloaded}'`);
  const { code, output } = await on.run(1, ["node", "init", "--adopt", old.url(), "--dry-run"]);
  t.equal(code, 1);
  const blocking = output.match(/^blocks .*/gm) ?? [];
  t.match(blocking, [
    /can't load .*preloaded\.so/,
    /can't load .*member\.so/,
    /quotes.*: [^,]*access\.conf:2 \(host all shop,all 127\.0\.0\.2\/32 md5\)\.$/,
  ]);
  t.equal(blocking.length, 3, output);
});

await t.test("a directory whose configuration is a link leaves no link for the backups", async (t) => {
  const dir = t.testdir({
    "site.conf": "work_mem = 7MB",
    "postgresql.conf": t.fixture("symlink", "site.conf"),
  });
  await replaceConfiguration(dir);
  const kept = path.join(dir, "postgresql.conf.before-adoption");
  t.ok(lstatSync(kept).isFile());
  t.match(readFileSync(kept, "utf8"), /link to site\.conf/);
  t.equal(readFileSync(path.join(dir, "site.conf"), "utf8"), "work_mem = 7MB");
});
