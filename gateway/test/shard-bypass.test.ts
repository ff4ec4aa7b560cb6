// needs: postgres
/** Who bypasses the gateway never takes one shard for the whole: sessions, tools, logical decoding and subscriptions. */
import path from "node:path";
import { poll, run } from "@quorate/common";
import { binDirectory, type Server } from "@quorate/lab/servers/cluster.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import pg from "pg";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

const settings = [
  "quorate_sharding.one_shard = off",
  "wal_level = logical",
  "wal_retrieve_retry_interval = 200ms",
  "autovacuum = off",
];
const patiently = { timeoutMs: 120_000 };

/** The first value of the last statement, or the SQLSTATE. */
const outcome = (client: pg.Client, text: string): Promise<string> =>
  client.query({ text, rowMode: "array" }).then(
    (result) => String([result].flat().at(-1)?.rows[0]?.[0]),
    // A server sends its error before it lets go of a slot.
    (error: pg.DatabaseError) => client.query("select").then(() => error.code ?? error.message),
  );

test("past the gateway", async (t) => {
  const shards = await startShards(t, { settings });
  const [home, other] = shards.servers as [Server, Server];
  await Promise.all(shards.servers.map((each) => each.sql("alter role app superuser")));
  const app = await shards.client();
  await app.query(`create table halves (id int primary key, file oid); create view seen as table halves;
    create table parts (id int) partition by range (id); create table part partition of parts default;
    create table copied (id int primary key); create table single (id int primary key); create table later (id int);
    create schema far; select quorate.place_schema('far', 's2'); create table far.placed (id int primary key);
    create function counted() returns bigint language plpgsql parallel safe as 'begin return (select count(*) from halves); end';
    select quorate.shard_table('halves', 'id'), quorate.shard_table('parts', 'id'), quorate.reference_table('copied')`);
  const files = (await app.query("select lo_create(0) as file from generate_series(1, 2)")).rows;
  await app.query("insert into halves values (1, $1), (2, $2)", [files[0].file, files[1].file]);
  const [direct, asking] = [await home.connect("", "app"), await home.connect(oneShard, "app")];
  const atHome = `host=${home.socketDirectory} port=5432 user=postgres dbname=app`;
  const atGateway = `host=127.0.0.1 port=${shards.gateway.port} user=app dbname=app`;
  const bin = await binDirectory();
  const tool = (name: string, ...args: string[]) =>
    run(path.join(bin, name), args, { okCodes: [0, 1], ...patiently });

  await t.test("a session must ask for one shard's rows", async (t) => {
    for (const text of [
      "select count(*) from halves",
      "select count(*) from seen",
      "table parts",
      "table part",
      "select counted()",
      "set local debug_parallel_query = on; select counted()",
      "do 'begin perform counted(); exception when others then null; end'",
      "copy halves to '/dev/null'",
      "copy (table halves) to '/dev/null'",
      "copy halves from '/dev/null'",
      "insert into parts values (1)",
      "update halves set file = file",
    ]) {
      t.equal(await outcome(direct, text), "QR012", text);
      t.match(await outcome(asking, text), /^(1|undefined)$/, "control");
    }
    t.equal(await outcome(direct, "vacuum analyze"), "undefined");
    t.equal(await outcome(direct, "select count(*) from single, copied"), "0", "other tables are whole");
    const named = "set local application_name = 'quorate materializer'; select count(*) from halves";
    t.equal(await outcome(direct, named), "1", "Quorate's own sessions");
    const user = new pg.Client({ host: home.socketDirectory, port: 5432, user: "app", database: "app" });
    await user.connect();
    t.equal(await outcome(user, named).finally(() => user.end()), "QR012", "but not a user's workflow");
  });

  await t.test("pg_dump and vacuumlo", async (t) => {
    const refused = { code: 1, stderr: /only one shard's rows of "halves"/ };
    t.match(await tool("pg_dump", "-t", "halves", atHome), refused);
    t.match(await tool("pg_dump", "-t", "halves", `${atHome} options='${oneShard}'`), { code: 0 });
    const advised = await tool("vacuumlo", atHome);
    t.match(advised, refused);
    for (const at of [`${atHome} options='${oneShard}'`, `${atGateway} options='-c quorate.shard=s1'`]) {
      t.match(await tool("vacuumlo", at), { code: 1, stderr: /cannot remove a large object/ });
    }
    await app.query("select lo_create(0)");
    const advice = /SELECT lo_unlink.*/.exec(advised.stderr)?.[0] ?? "no advice";
    const removed = await app.query(advice.replace("the_table", "halves").replace("the_column", "file"));
    t.equal(removed.rowCount, 1, "the hint's statement removes the orphan");
    t.same((await app.query("select oid as file from pg_largeobject_metadata order by 1")).rows, files);
    t.equal(await outcome(app, `select lo_unlink(${files[0].file})`), "1", "control");
  });

  await t.test("logical decoding", async (t) => {
    await app.query(`create publication whole for table single, copied; create publication halved for table parts;
      create publication placed for tables in schema far; create publication everything for all tables`);
    const create = (plugin: string) =>
      `select 1 from pg_create_logical_replication_slot('${plugin}', '${plugin}')`;
    t.equal(await outcome(direct, create("test_decoding")), "QR012");
    t.equal(await outcome(asking, create("test_decoding")), "1");
    t.equal(await outcome(direct, create("pgoutput")), "1");
    await app.query("insert into single values (1); insert into parts values (2)");
    const all = "select count(*) > 0 from pg_logical_slot_peek_changes('test_decoding', null, null)";
    t.same(
      [await outcome(direct, all), await outcome(app, all), await outcome(asking, all)],
      ["QR012", "QR012", "true"],
    );
    t.equal(await outcome(app, `set local quorate.shard = s1; ${all}`), "true");
    for (const [names, wanted] of Object.entries({
      whole: "true",
      "whole, halved": "QR012",
      placed: "QR012",
      everything: "QR012",
    })) {
      const peek = `select count(*) > 0 from pg_logical_slot_peek_binary_changes('pgoutput', null, null,
        'proto_version', '1', 'publication_names', '${names}')`;
      t.equal(await outcome(direct, peek), wanted, names);
    }
    const end = `--endpos=${await outcome(direct, "select pg_current_wal_flush_lsn()")}`;
    const isIdle = async () =>
      (await outcome(direct, "select count(*) from pg_replication_slots where active")) === "0";
    const receive = async (at: string, ...more: string[]) => {
      await poll(isIdle, { what: "the last reader to end", ...patiently });
      return tool("pg_recvlogical", "-d", at, "--start", "--no-loop", "-f-", ...more);
    };
    const refused = { code: 1, stderr: /only one shard's changes of/ };
    t.match(await receive(atHome, "--slot=test_decoding", end), refused);
    t.match(await receive(atGateway, "--slot=test_decoding", end), refused);
    t.match(await receive(`${atHome} options='${oneShard}'`, "--slot=test_decoding", end), {
      code: 0,
      stdout: /single: INSERT/,
    });

    const running = receive(atHome, "--slot=pgoutput", "-oproto_version=1", "-opublication_names=whole");
    const streams = `select count(*) from pg_stat_replication join pg_replication_slots on active_pid = pid
      where state = 'streaming' and slot_name = 'pgoutput'`;
    await poll(async () => (await outcome(direct, streams)) === "1", { what: "the stream", ...patiently });
    await app.query("alter publication whole add table halves");
    await app.query("insert into single values (2)");
    t.match(await running, refused, "a stream ends when its publication gets a sharded table");
    await app.query("drop publication whole, halved, placed, everything; truncate single");
  });

  await t.test("a subscription writes only the single tables of its shard", async (t) => {
    await other.sql("create database source");
    const source = await other.connect("", "source");
    const tables = {
      halves: "halves",
      copied: "copied",
      placed: "far.placed",
      single: "single",
      later: "later",
    };
    await source.query("create schema far");
    for (const [name, table] of Object.entries(tables)) {
      await source.query(
        `create table ${table} (id int primary key); create publication ${name} for table ${table}`,
      );
    }
    await source.query("insert into single values (7)");
    const subscribe = (names: string) =>
      outcome(
        direct,
        `create subscription feed connection 'host=${other.socketDirectory} port=5432 user=postgres dbname=source' publication ${names}`,
      );
    for (const name of ["halves", "copied", "placed"]) {
      t.equal(await subscribe(`single, ${name}`), "0A000", name);
    }
    t.equal(await outcome(source, "select count(*) from pg_replication_slots"), "0", "no slot is left");
    t.equal(await subscribe("single, later"), "undefined");
    t.equal(await outcome(direct, "alter subscription feed add publication copied"), "0A000");
    const until = (text: string, wanted: string) =>
      poll(async () => (await outcome(direct, text)) === wanted, { what: text, ...patiently });
    await until("select count(*) from pg_subscription_rel where srsubstate = 'r'", "2");
    await source.query("insert into single values (8)");
    await until("select sum(id) from single", "15");

    await app.query("select quorate.reference_table('later')");
    await source.query("insert into later values (1)");
    await until("select apply_error_count > 0 from pg_stat_subscription_stats", "true");
    t.equal(await outcome(direct, "select count(*) from later"), "0", "its worker obeys, too");
    await direct.query("drop subscription feed");
  });
});
