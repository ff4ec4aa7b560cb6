// needs: postgres
/** Change feeds through a gateway, on raw shards, also across moves. Each case has a slot of its own, and can run alone. */
import path from "node:path";
import { codeOf, messageOf, poll, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { FeedConsumer, forReplication } from "@quorate/lab/load/feed-consumer.ts";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import tap, { type Test, test } from "tap";
import { workflowByHand } from "./lib/by-hand.ts";
import { firstValue, startLogicalShards } from "./lib/shards.ts";

const shards = await startLogicalShards(tap, 2);
const [app, home, other] = [await shards.client(), await shards.direct("s1"), await shards.direct("s2")];
const config = { host: "127.0.0.1", port: shards.port, user: "app", database: "app" };
const conninfo = `host=127.0.0.1 port=${shards.port} user=app dbname=app`;
const patience = { timeoutMs: 120_000 };

await Promise.all(
  shards.servers.map((each) => each.sql("alter role app replication; create role plain login")),
);
await app.query(`
  create table accounts (id int primary key, n int not null default 0);
  create table countries (id int primary key, name text); create table notes (id int primary key, n int not null default 0);
  select quorate.shard_table('accounts', 'id'), quorate.reference_table('countries')`);
await shards.onEach("select quorate.unguarded('create publication everything for all tables')");
const keys = { accounts: ["id"], countries: ["id"], notes: ["id"] };

const partsSql = "select count(*)::int from pg_replication_slots where slot_type = 'logical'";
const replicate = (command: string, as = config) =>
  withClient(forReplication(as), (client) => client.query(command));
const outcome = (work: Promise<unknown>): Promise<string> =>
  work.then(
    () => "done",
    (error) => `${codeOf(error)} ${messageOf(error)}`,
  );
const startOf = (slot: string, more = "") =>
  `START_REPLICATION SLOT ${slot} LOGICAL 0/0 (proto_version '3', publication_names 'everything'${more})`;
const bump = () => app.query("update accounts set n = n + 1; update notes set n = n + 1");

async function fill(): Promise<void> {
  await app.query("truncate accounts, countries, notes");
  await app.query("insert into accounts (id) values (1), (2), (3), (4), (5), (6), (7), (8)");
  await app.query("insert into countries values (1, 'de'); insert into notes (id) values (1), (2), (3), (4)");
}

/** Each update counts up, so a row that goes back or leaps was changed out of order, or has missed a change. */
function consumerOf(t: Test, slot: string): FeedConsumer {
  const last = new Map<string, number>();
  const check = (consumer: FeedConsumer): string[] => {
    void (consumer.transactions.at(-1)?.includes("truncate accounts") === true && last.clear());
    return ["accounts", "notes"].flatMap((table) =>
      consumer.rows(table).flatMap(({ id, n }) => {
        const before = last.get(`${table} ${id}`) ?? Number(n);
        last.set(`${table} ${id}`, Number(n));
        return Number(n) < before || Number(n) > before + 1
          ? [`${table} ${id} went from ${before} to ${n}`]
          : [];
      }),
    );
  };
  const consumer = new FeedConsumer({ config, slot, publication: "everything", keys, check });
  t.teardown(async () => {
    await consumer.stop();
    await outcome(replicate(`DROP_REPLICATION_SLOT ${slot} WAIT`));
  });
  return consumer;
}

async function whileWriting<T>(work: () => Promise<T>): Promise<T> {
  let isOver = false;
  const writing = withClient(config, async (client) => {
    while (!isOver) {
      await client.query("update accounts set n = n + 1");
    }
  });
  return work().finally(() => {
    isOver = true;
    return writing;
  });
}

test("a first copy, and then each change once", async (t) => {
  await fill();
  const consumer = consumerOf(t, "first");
  await whileWriting(() => consumer.create(() => app.query("insert into countries values (2, 'jp')")));
  t.equal(new Set(consumer.rows("accounts").map(({ n }) => n)).size, 1, "the copy has whole transactions");
  t.equal(consumer.rows("countries").length, 1, "and none that came after the slot");
  consumer.start();
  await consumer.untilEqual();

  const since = async (sql: string): Promise<string[][]> => {
    const before = consumer.transactions.length;
    await app.query(sql);
    await consumer.untilEqual();
    return consumer.transactions.slice(before);
  };
  t.same(
    await since("update countries set name = 'fr' where id = 1"),
    [["update countries"]],
    "one copy of a reference table",
  );
  t.equal((await since("update accounts set n = n + 1")).length, 2, "a transaction for each shard");
  const [joint, ...more] = await since(`begin; update accounts set n = n + 1; truncate accounts;
    insert into accounts (id) values (1), (2), (3), (4); commit`);
  t.same(more, [], "but only one with TRUNCATE");
  t.same([...new Set(joint)], ["update accounts", "truncate accounts", "insert accounts"]);
  t.equal(joint?.length, 8 + 1 + 4);
  const forged = `select pg_logical_emit_message(true, 'quorate 1', '{"number": 99999}'); delete from notes where id = 1`;
  t.same(
    (await since(forged)).flat().sort(),
    ["delete notes", "message quorate 1"],
    "a user's message is no mark",
  );

  await other.query("select pg_terminate_backend(active_pid) from pg_replication_slots where active");
  await since("update accounts set n = n + 1");
  t.match(await outcome(replicate(startOf("first"))), /^55006/, "one consumer at a time");

  const savedSql = `select confirmed >= '${consumer.position}' from quorate.feeds where name = 'first'`;
  await poll(async () => (await firstValue(home, savedSql)) === true, {
    what: "the confirmation",
    ...patience,
  });
  await consumer.stop();
  await bump();
  consumer.start({ remembers: false });
  await consumer.untilEqual();
  t.same(
    [consumer.mistakes, consumer.errors],
    [[], []],
    "a lost shard costs no error, and nothing confirmed comes again",
  );
});

test("rows move while the consumer is away", async (t) => {
  await fill();
  const consumer = consumerOf(t, "quorate_moves"); // only Quorate's own slots get no barriers
  await consumer.create();
  for (const [kind, wish] of [
    ["reshard", { change: { action: "merge", shards: ["s1", "s2"], into: "s1" } }],
    ["reshard", { change: { action: "balance", into: ["s1", "s2"] } }],
    ["move", { tables: { notes: { reference: true } } }],
    ["move", { tables: { notes: { to: "s2" } } }],
    ["move", { tables: { notes: { to: "s1" } } }],
  ] as const) {
    await bump();
    const move = workflowByHand(shards, kind, { database: "app", ...wish });
    await move.start();
    const shadow = await firstValue(home, "select max(shadow::text) from quorate.held");
    await (typeof shadow === "string" && home.query(`delete from ${shadow} where false`)); // it needs a replica identity
    await move.switch();
    await move.end();
  }
  await bump();
  consumer.start();
  await consumer.untilEqual();
  t.same([consumer.mistakes, consumer.errors], [[], []]);
  t.equal(consumer.transactions.flat().length, 6 * (8 + 4), "only the application's changes");
});

test("a transaction moves the rows of a table between its own changes", async (t) => {
  await app.query(`create table lists (id int primary key, n int not null default 0);
    create table owners (id int primary key, org int not null); select quorate.shard_table('owners', 'org');
    insert into owners select n, n + 1 from generate_series(5, 8) n`);
  const consumer = new FeedConsumer({
    config,
    slot: "lists",
    publication: "everything",
    keys: { ...keys, lists: ["id"] },
  });
  t.teardown(async () => {
    await consumer.stop();
    await outcome(replicate("DROP_REPLICATION_SLOT lists WAIT"));
    await app.query("drop table lists");
  });
  await consumer.create();
  const update = "update lists set n = n + 1";
  await app.query(
    `insert into lists select generate_series(1, 8); select quorate.reference_table('lists'); ${update}`,
  );
  await app.query(`select quorate.shard_table('lists', 'id'); delete from lists where id < 5; ${update}`);
  t.match(await outcome(app.query(`${update}; select quorate.reference_table('lists')`)), /^0A000/);
  await app.query(`alter table lists add constraint owned foreign key (id) references owners; ${update}`);
  t.match(await outcome(app.query(`alter table lists drop constraint owned; ${update}`)), /^0A000/);
  await app.query("alter table lists drop constraint owned");
  await app.query(`alter table lists add foreign key (id) references owners; ${update}`);
  await app.query(`drop table owners cascade; ${update}`);
  consumer.start();
  await consumer.untilEqual();
  t.same([consumer.mistakes, consumer.errors], [[], []]);
  t.equal(consumer.transactions.flat().length, 8 + 8 + 4 + 4 + 3 * 4, "only the application's changes");
});

test("PostgreSQL's subscriber, with changes of definitions", async (t) => {
  await fill();
  const subscriber = await startPostgres({ wal_retrieve_retry_interval: "200ms" });
  t.teardown(() => subscriber.stop());
  await subscriber.sql(`create table accounts (id int primary key, n int, more text);
    create table countries (id int primary key, name text); create table notes (id int primary key, n int)`);
  const contentsSql = `select concat_ws(' ', (select string_agg(a::text, '' order by id) from accounts a),
    (select string_agg(c::text, '' order by id) from countries c), (select string_agg(x::text, '' order by id) from notes x))`;
  let seen = "";
  const until = (sql: string, wanted: unknown) =>
    poll(
      async () => {
        seen = await subscriber.sql(sql);
        return seen === wanted;
      },
      { what: `${wanted} from ${sql}`, ...patience, seen: () => seen },
    );
  await whileWriting(async () => {
    await subscriber.sql(`create subscription copied connection '${conninfo}' publication everything`);
    await until("select count(*) from pg_subscription_rel where srsubstate = 'r'", "3");
  });
  await app.query("alter table accounts add more text");
  await app.query("update accounts set more = 'x'; insert into countries values (2, 'jp')");
  await until(contentsSql, await firstValue(app, contentsSql));
  t.equal(
    await subscriber.sql("select apply_error_count + sync_error_count from pg_stat_subscription_stats"),
    "0",
  );
  await subscriber.sql("drop subscription copied");
  await app.query("alter table accounts drop more");
  t.same(await shards.onEach(partsSql), [0, 0], "no slot is left");
});

test("unique values that go from shard to shard", async (t) => {
  const three = await startLogicalShards(t, 3);
  const subscriber = await startPostgres({ wal_retrieve_retry_interval: "200ms" });
  t.teardown(() => subscriber.stop());
  await Promise.all(
    three.servers.map((each) => each.sql("alter role app replication; create role plain login")),
  );
  const owner = await three.client();
  const table = "create table tickets (id int primary key, account int not null, email text unique)";
  await subscriber.sql(table);
  await owner.query(`${table}; select quorate.shard_table('tickets', 'account')`);
  await owner.query("grant all on tickets to plain; create publication tickets for table tickets");
  await owner.query("insert into tickets select i, i from generate_series(1, 30) i");
  const [a = 0, b = 0, c = 0] = (await three.onEach("select min(account) from tickets")).map(Number);
  await owner.query("delete from tickets");
  await owner.query(
    `begin; insert into tickets values (1, ${c}); delete from tickets; insert into tickets values (1, ${b}); commit`,
  );
  await owner.query("delete from tickets");
  t.same(await three.onEach("select count(*)::int from quorate.marks"), [0, 0, 0], "no feed, no marks");
  await subscriber.sql(`create subscription moved connection 'host=127.0.0.1 port=${three.port} user=app dbname=app'
    publication tickets with (enabled = false, copy_data = false, disable_on_error)`);

  const add = (id: number, account: unknown) => `insert into tickets values (${id}, ${account})`;
  const drop = (id: number) => `delete from tickets where id = ${id}`;
  const mail = (id: number, email: string) => `update tickets set email = ${email} where id = ${id}`;
  const write = (n: number) =>
    withClient({ ...config, port: three.port, user: "plain" }, async (client) => {
      const [x, y] = [n + 1, n + 2];
      await client.query(add(x, c));
      for (const account of [b, a, c]) {
        await client.query(drop(x));
        await three.onEach("vacuum tickets"); // no dead row tells of the value
        await client.query(add(x, account));
      }
      for (const sql of [
        ...[b, a, c].map((account) => `${drop(x)}; ${add(x, account)}`),
        `with gone as (${drop(x)} returning id) insert into tickets select id, ${b} from gone`,
        add(y, c),
        `begin isolation level repeatable read; ${drop(x)}; ${drop(y)}; ${add(x, c)}; ${add(y, b)}; commit`,
        `delete from tickets where id in (${x}, ${y}); insert into tickets values (${x}, ${b}), (${y}, ${c})`,
        ...[mail(y, `'${n}'`), mail(y, "null"), mail(x, `'${n}'`), mail(y, `'${n} too'`)],
        `${mail(x, "null")}; ${mail(y, `'${n}'`)}; ${mail(x, `'${n} too'`)}`,
        ...[
          "begin",
          `delete from tickets where account = ${c} and id = ${y}`,
          "savepoint s",
          add(y, a),
          "rollback to s",
          add(y, b),
          "commit",
        ],
        ...["begin", `delete from tickets where account = ${b} and id = ${y}`, add(y, c), "commit"],
        ...["begin", `delete from tickets where account = ${c} and id = ${y}`, add(y, b), "commit"],
        `${drop(y)}; ${add(y, c)}`,
        ...[a, c, b].map((account) => `update tickets set account = ${account} where id = ${x}`),
        [c, a, b].map((account) => `update tickets set account = ${account} where id = ${x}`).join("; "),
        ...[1, 2].map(() => `update tickets set account = ${b + c} - account where id in (${x}, ${y})`),
      ]) {
        await client.query(sql);
      }
      t.match(
        await outcome(client.query(`update tickets set id = ${x + y} - id where id in (${x}, ${y})`)),
        /^(0A000 .*change feed|23505)/,
        "no order can give a swap",
      );
    });
  const contentsSql = "select string_agg(t::text, '' order by id) from tickets t";
  const errorsSql = "select apply_error_count from pg_stat_subscription_stats";
  const compare = async (what: string) => {
    const wanted = await firstValue(owner, contentsSql);
    const hasEnded = async () =>
      (await subscriber.sql(contentsSql)) === wanted || (await subscriber.sql(errorsSql)) !== "0";
    await poll(hasEnded, { what, ...patience, intervalMs: 200 });
    t.same([await subscriber.sql(contentsSql), await subscriber.sql(errorsSql)], [wanted, "0"], what);
  };
  await write(0);
  await subscriber.sql("alter subscription moved enable");
  await compare("a subscriber that was away");
  await Promise.all([write(10), write(20)]);
  await owner.query(`${drop(1)}; ${add(1, a)}; truncate tickets; ${add(1, c)}; ${drop(1)}; ${add(1, b)}`);
  await compare("and one that reads meanwhile");
  await subscriber.sql("drop subscription moved");
});

test("pg_recvlogical, and slots that SQL makes", async (t) => {
  await fill();
  const receive = async (...words: string[]) =>
    run(
      path.join(await binDirectory(), "pg_recvlogical"),
      ["-d", conninfo, "--slot=tool", ...words],
      patience,
    );
  await app.query("select pg_create_logical_replication_slot($1, 'pgoutput')", ["tool"]);
  t.same(await shards.onEach(`${partsSql} and failover`), [1, 1]);
  await app.query("select pg_drop_replication_slot('tool')");
  t.same(await shards.onEach(partsSql), [0, 0]);

  await receive("--create-slot", "--plugin=pgoutput");
  await app.query("update accounts set n = 888888");
  await app.query("comment on table notes is 'a barrier, behind which all positions are later'");
  const later = await replicate(
    "CREATE_REPLICATION_SLOT last TEMPORARY LOGICAL pgoutput (SNAPSHOT 'nothing')",
  );
  const options = [
    "-oproto_version=1",
    "-opublication_names=everything",
    `--endpos=${later.rows[0].consistent_point}`,
  ];
  const { stdout } = await receive("--start", "--no-loop", "-f-", ...options);
  t.equal(stdout.match(/888888/g)?.length, 8);
  await receive("--drop-slot");
  await poll(async () => String(await shards.onEach(partsSql)) === "0,0", {
    what: "no slot to be left",
    ...patience,
  });
});

test("what a feed can't do is an error", async (t) => {
  await fill();
  await consumerOf(t, "refused").create();
  t.match(await outcome(replicate(startOf("refused", ", two_phase 'on'"))), /^0A000 decoding prepared/);
  t.match(await outcome(replicate(startOf("refused", ", nonsense 'on'"))), /unrecognized pgoutput option/);
  t.match(await outcome(replicate(startOf("refused"), { ...config, user: "plain" })), /^42501/);
  t.match(await outcome(replicate("CREATE_REPLICATION_SLOT refused LOGICAL pgoutput")), /^42710/);
  t.match(await outcome(replicate("select pg_replication_slot_advance('refused', 'F/0')")), /^0A000/);
  const asPlain = withClient({ ...config, user: "plain" }, (client) =>
    client.query("select quorate.mark(9999, false)"),
  );
  t.match(await outcome(asPlain), /^42501/);

  await bump();
  await home.query("select pg_replication_slot_advance('refused', pg_current_wal_flush_lsn())");
  t.match(await outcome(replicate(startOf("refused"))), /^55000 .* would miss changes/);
  await consumerOf(t, "lost").create();
  await other.query(
    "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name ~ '_lost_'",
  );
  t.match(await outcome(replicate(startOf("lost"))), /^55000 .* has no slot on shard s2/);

  await home.query("select pg_create_logical_replication_slot('alone', 'pgoutput')");
  t.teardown(async () => void (await home.query("select pg_drop_replication_slot('alone')")));
  t.match(
    await outcome(replicate("CREATE_REPLICATION_SLOT pg_1_sync_2_3 LOGICAL pgoutput")),
    /^0A000 .*"alone"/,
  );
  const move = workflowByHand(shards, "move", { database: "app", tables: { notes: { to: "s2" } } });
  t.match(await outcome(move.start()), /^move_refused .*the slot "alone" of one shard/);
});
