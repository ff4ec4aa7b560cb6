// needs: postgres
/** What the programs that read a change feed send besides START_REPLICATION, on two raw shards. */
import path from "node:path";
import { codeOf, poll, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { forReplication } from "@quorate/lab/load/feed-consumer.ts";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import { parseLsn } from "@quorate/sharding/feed/index.ts";
import { test } from "tap";
import { readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

test("consumers", async (t) => {
  const shards = await startShards(t, { settings: ["wal_level = logical", "wal_sender_timeout = 5s"] });
  await Promise.all(
    shards.servers.map((each) => each.sql("alter role app replication; create role watcher login")),
  );
  const [app, watcher] = [await shards.client(), await shards.client({ user: "watcher" })];
  t.teardown(() => Promise.all([app.end(), watcher.end()]));
  const first = async (text: string, client = app): Promise<string> =>
    (await client.query({ text, rowMode: "array" })).rows[0]?.[0];
  const config = { host: "127.0.0.1", port: shards.gateway.port, user: "app", database: "app" };
  const replicate = (command: string, to: object = config) =>
    withClient(forReplication(to), async (client) => (await client.query(command)).rows[0]);
  const slotsSql = "select count(*)::int from pg_replication_slots where slot_type = 'logical'";
  const homesEnd = async (): Promise<bigint> =>
    parseLsn(String((await shards.onEach("select pg_current_wal_insert_lsn()"))[0]));

  /** As pg_recvlogical prints them, up to that position. */
  async function readUpTo(slot: string, end: string): Promise<string> {
    const options = ["proto_version=1", "publication_names=pub", "messages=true"].flatMap((each) => [
      "-o",
      each,
    ]);
    const url = `host=127.0.0.1 port=${config.port} user=app dbname=app`;
    const args = ["-d", url, "-S", slot, "--start", "--no-loop", "-f", "-", "--endpos", end, ...options];
    return (await run(path.join(await binDirectory(), "pg_recvlogical"), args, { timeoutMs: 120_000 }))
      .stdout;
  }
  const countIn = (text: string, word: string): number => text.split(word).length - 1;

  await app.query("create table pots (k int primary key, v text); select quorate.shard_table('pots', 'k')");
  await app.query("insert into pots select generate_series(1, 100)");
  await app.query("create publication pub for table pots");

  await t.test("without a feed, positions are home's on whichever shard a transaction is", async (t) => {
    for (const key of [1, 2, 3, 4]) {
      const before = parseLsn(String((await shards.onEach("select pg_current_wal_lsn()"))[0]));
      await app.query(`begin isolation level repeatable read; select from pots where k = ${key}`);
      const position = parseLsn(await first("select pg_current_wal_lsn()"));
      await app.query("commit");
      t.ok(position >= before && position <= (await homesEnd()));
    }
  });

  await t.test("any SQL that makes a slot makes a feed", async (t) => {
    await app.query("do $$ begin perform pg_create_logical_replication_slot('in_block', 'pgoutput'); end $$");
    const start = await first(
      "select lsn from pg_create_logical_replication_slot('rea' || 'der', plugin => 'pgoutput')",
    );
    t.same(await shards.onEach(slotsSql), [2, 2]);
    t.ok(parseLsn(start) > (await homesEnd()), "it begins at a position of the feed");
    await app.query("do $$ begin perform pg_drop_replication_slot('in_block'); end $$");
    t.same(await shards.onEach(slotsSql), [1, 1]);
  });

  await t.test(
    "reading up to the current position gives all earlier changes, and no later ones",
    async (t) => {
      await app.query("update pots set v = 'earlier'");
      const end = await first("select * from pg_current_wal_lsn()", watcher);
      await app.query("update pots set v = 'later'");
      const text = await readUpTo("reader", end);
      t.same([countIn(text, "earlier"), countIn(text, "later")], [100, 0]);
      const { xlogpos } = await replicate("IDENTIFY_SYSTEM");
      t.equal(countIn(await readUpTo("reader", xlogpos), "later"), 100, "it also ends if nobody writes");
      const lagSql = "select pg_current_wal_lsn() - restart_lsn + restart_lsn from pg_replication_slots";
      t.ok(
        parseLsn(await first(lagSql, watcher)) <= (await homesEnd()),
        "monitoring compares home's positions",
      );
      await app.query("set quorate_sharding.feed_positions = off");
      for (const key of [1, 2]) {
        await app.query(`begin isolation level repeatable read; select from pots where k = ${key}`);
        t.ok(
          parseLsn(await first("select pg_current_wal_lsn()")) <= (await homesEnd()),
          "so can any program",
        );
        await app.query("commit");
      }
      await app.query("reset quorate_sharding.feed_positions");
    },
  );

  await t.test("a message of an event trigger comes once", async (t) => {
    await shards.onEach(`select quorate.unguarded($q$
      create function public.tell() returns event_trigger language plpgsql as $$ begin
        perform pg_logical_emit_message(true, 'ddl', 'in the transaction ' || 'pots'::regclass::oid);
        perform pg_logical_emit_message(false, 'ddl', 'at once'::bytea);
      end $$$q$), quorate.unguarded($q$
      create event trigger tell on ddl_command_end when tag in ('ALTER TABLE') execute function public.tell()$q$)`);
    await app.query("alter table pots add column w int");
    const text = await readUpTo("reader", await first("select pg_current_wal_lsn()"));
    const own = `in the transaction ${await first("select 'pots'::regclass::oid")}`;
    t.same(
      ["in the transaction", own, "at once", "quorate"].map((word) => countIn(text, word)),
      [1, 1, 1, 0],
    );
  });

  await t.test(
    "a consumer that would compare the feed's transactions with a snapshot gets an error",
    async (t) => {
      const sql = "select pg_current_snapshot(), pg_current_wal_lsn()";
      t.equal(await first(sql).catch(codeOf), "0A000");
      t.match(await first(sql, watcher), /^\d+:\d+:/, "other roles get home's snapshot");
      t.match(
        await first("select pg_current_snapshot()"),
        /^\d+:\d+:/,
        "so does a program that reads no feed",
      );
      await app.query("select pg_create_logical_replication_slot('electric_slot_default', 'pgoutput')");
      t.equal(await first("select pg_current_snapshot()").catch(codeOf), "0A000");
      await app.query("select pg_drop_replication_slot('electric_slot_default')");
    },
  );

  await t.test("a slot's transaction can export its snapshot again", async (t) => {
    await withClient(forReplication(config), async (copier) => {
      await copier.query("begin read only isolation level repeatable read");
      await copier.query("CREATE_REPLICATION_SLOT copier LOGICAL pgoutput USE_SNAPSHOT");
      await app.query("update pots set v = 'after the slot'");
      const name = await first("select pg_export_snapshot();", copier);
      await app.query(`begin isolation level repeatable read; set transaction snapshot '${name}'`);
      t.equal(await first("select count(*) from pots where ctid >= '(0,1)'::tid and v = 'later'"), "100");
      await app.query("commit");
    });
  });

  await t.test("a silent consumer loses its slot after wal_sender_timeout", async (t) => {
    const silent = await shards.raw({ replication: "database", options: "-c wal_sender_timeout=2s" });
    t.teardown(() => silent.close());
    silent.send(
      wire.query("START_REPLICATION SLOT reader LOGICAL 0/0 (proto_version '1', publication_names 'pub')"),
    );
    t.match(JSON.stringify(readable(await silent.until(1))), /replication timeout/);
    const isFree = async () => String(await shards.onEach(`${slotsSql} and active`)) === "0,0";
    await poll(isFree, { what: "the slots to be released", timeoutMs: 60_000 });
    const direct = { ...config, host: shards.addresses.server.host, port: 5432 };
    t.same(
      await replicate("show wal_sender_timeout", direct),
      { wal_sender_timeout: "1min" },
      "an ordinary slot",
    );
    const own = { ...direct, options: "-c wal_sender_timeout=5s" };
    t.same(await replicate("show wal_sender_timeout", own), { wal_sender_timeout: "5s" });
  });

  await t.test("what the gateway asks for a feed doesn't count as the application's queries", async (t) => {
    const { statements } = shards.gateway.worker.pools.queries.report();
    const texts = statements.map(({ text }) => text);
    t.ok(texts.includes("commit"), "control");
    t.same(
      texts.filter((text) => /pg_catalog\.(pg_settings|pg_current_snapshot)/.test(text)),
      [],
    );
  });
});
