// needs: postgres
/** Row versions, transaction ids, snapshots and ordered ids on three shards, beside one plain server. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

const schema = `
  create table users (id int primary key, logins int not null default 0);
  create table members (org int not null, user_id int not null references users);
  create table events (id bigserial primary key, org int not null, what text, tx xid8 default pg_current_xact_id());
  create table tickets (id int generated always as identity, org int not null);
  create function own_id() returns bigint language sql stable as 'select txid_current()'`;

const orgs = [1, 2, 3, 4, 5, 6];

const first = async (client: pg.Client, text: string, ...values: unknown[]): Promise<unknown> =>
  (await client.query({ text, values, rowMode: "array" })).rows[0]?.[0];

const outcome = (work: Promise<unknown>): Promise<unknown> => work.then(() => "done", codeOf);

test("numbers that each shard counts for itself", async (t) => {
  // An automatic ANALYZE has a transaction id, which would hold back the xmin of snapshots.
  const { same, errorsOf, client, servers, onEach } = await startTwins(t, { settings: ["autovacuum = off"] });
  await same(t, [schema]);
  const placing = ["members", "events", "tickets"].map((table) => `quorate.shard_table('${table}', 'org')`);
  t.equal(await errorsOf(`select quorate.reference_table('users'), ${placing}`), "");
  t.equal(
    await errorsOf(
      "select quorate.order_sequence('events_id_seq'), quorate.order_sequence('tickets_id_seq')",
    ),
    "",
  );
  // Ids must not be equal by chance.
  for (const [at, server] of servers.entries()) {
    await server.sql(
      `do $$ begin for i in 1..${[300, 0, 600][at]} loop perform txid_current(); commit; end loop; end $$`,
    );
  }
  await same(t, [
    "insert into users (id) select generate_series(1, 6)",
    "insert into members select n, n from generate_series(1, 6) n",
  ]);
  const [app, other] = [await client(), await client()];
  t.teardown(() => Promise.all([app.end(), other.end()]));
  const places = await Promise.all(
    orgs.map((org) => first(other, `explain (shards) select from events where org = ${org}`)),
  );
  const away = orgs.find((_, at) => !/s1/.test(String(places[at]))) as number;
  t.equal(new Set(places).size, 3, "the keys are on all shards");

  await t.test("an ordered sequence gives the ids of one server", async (t) => {
    await same(t, [
      ...orgs.flatMap((org) => [
        `insert into events (org, what, tx) values (${org}, 'a', null) returning id`,
        bound("insert into tickets (org) values ($1) returning id", String(org)),
      ]),
      "begin isolation level serializable",
      `insert into events (org, what) values (${away}, 'b') returning id`,
      "commit",
      "select nextval('events_id_seq')",
      "select array_agg(org order by id) from events",
      `insert into tickets (org) select org from members, generate_series(1, 500) where org = ${away}`,
      "insert into tickets (org) values (0)",
      "select org, (select count(distinct id) from tickets) from tickets order by id desc limit 1",
      "begin",
      "truncate tickets restart identity",
      `insert into tickets (org) values (${away}) returning id`,
      "commit",
    ]);
    t.match(await errorsOf("begin; select setval('events_id_seq', 1)"), /0A000/, "a rollback would undo it");
    await errorsOf("rollback");
    t.match(await errorsOf("select quorate.order_sequence('events')"), /42809/);
    t.match(
      await errorsOf("create sequence cached cache 5; select quorate.order_sequence('cached')"),
      /CACHE 1|caches/,
    );
    t.equal(await errorsOf("select quorate.order_sequence('tickets_id_seq', false)"), "");
    t.same(
      await onEach(
        "select array[quorate.is_ordered('events_id_seq'), quorate.is_ordered('tickets_id_seq')]::text",
      ),
      Array(3).fill("{t,f}"),
    );
  });

  await t.test("optimistic locking by xmin", async (t) => {
    const update = async (table: string, set: string, where: string, version: unknown) =>
      first(app, `update ${table} set ${set} where ${where} and xmin = $1 returning xmin`, version);
    const check = async (how: string, id: number, version: unknown): Promise<void> => {
      const next = await update("users", "logins = logins + 1", `id = ${id}`, version);
      t.ok(next, `${how}: the version matches`);
      t.notOk(await update("users", "logins = 0", `id = ${id}`, version), "an old one doesn't");
      t.ok(await update("users", "logins = logins + 1", `id = ${id}`, next), "that of RETURNING does");
    };
    const joined = "select u.xmin from users u join members m on m.user_id = u.id";
    for (const org of orgs) {
      await check(`joined with key ${org}`, org, await first(app, `${joined} where m.org = ${org}`));
      await app.query(`begin; select from members where org = ${org}`);
      await check("in a transaction", org, await first(app, `select xmin from users where id = ${org}`));
      await app.query("commit");
      await check("over all shards", org, await first(app, `${joined} order by m.org offset ${org - 1}`));
      const {
        rows: [event],
      } = await app.query(`select xmin, id from events where org = ${org} limit 1`);
      t.ok(await update("events", "what = 'c'", `id = ${event.id}`, event.xmin), "a sharded row, by its id");
      t.notOk(await update("events", "what = 'c'", `id = ${event.id}`, event.xmin));
    }
    await check("of an INSERT", 7, await first(app, "insert into users (id) values (7) returning xmin"));
    await app.query("delete from users where id = 7 and xmin = $1", [
      await first(app, "select xmin from users where id = 7"),
    ]);
    t.same(await onEach("select count(*) || ' ' || sum(logins) from users"), Array(3).fill("6 36"));
  });

  await t.test("a transaction that keeps to one key, and a function, get home's versions too", async (t) => {
    const joined = "select u.xmin from users u join members m on m.user_id = u.id where m.org =";
    await app.query(
      `create function version_for(tenant int) returns xid language sql stable as '${joined} tenant'`,
    );
    await app.query("select quorate.shard_function('version_for(int)', 'tenant')");
    for (const org of orgs) {
      const own = `select xmin from users where id = ${org}`;
      const wanted = await first(other, own);
      t.equal(await first(app, `select version_for(${org})`), wanted, "in a function");
      for (const level of ["repeatable read", "serializable"]) {
        for (const reads of [
          [`${joined} ${org}`, own],
          [own, `${joined} ${org}`],
        ]) {
          await app.query(`begin isolation level ${level}`);
          for (const sql of reads) {
            t.equal(await first(app, sql), wanted, `${level}: ${sql}`);
          }
          await app.query("commit");
        }
      }
    }
    await app.query(`begin isolation level repeatable read; select from members where org = ${away}`);
    await other.query("update users set logins = logins where id = 1");
    const outdated = await first(app, "select xmin from users where id = 1");
    await app.query("commit");
    const { rowCount } = await app.query("update users set logins = 0 where id = 1 and xmin = $1", [
      outdated,
    ]);
    t.equal(rowCount, 0, "the version of an older snapshot is a conflict");
    await app.query("begin");
    const written = await first(app, `update users set logins = logins where id = ${away} returning xmin`);
    t.equal(await first(app, `select version_for(${away})`), written, "a row of the transaction itself");
    await app.query("commit");
  });

  await t.test("a transaction has an id as soon as any shard has written", async (t) => {
    await same(
      t,
      orgs.flatMap((org) => [
        "begin",
        "select count(*), pg_current_xact_id_if_assigned() is null from members",
        `insert into members values (${org}, 1)`,
        ...orgs.map(
          (each) => `select distinct txid_current_if_assigned() is null from members where org = ${each}`,
        ),
        "select txid_current_if_assigned() = txid_current()",
        "rollback",
      ]),
    );
  });

  await t.test("ids in constraints, in new columns, and in WHEN under COPY and partitions", async (t) => {
    await same(t, [
      `create table logs (org int not null, day int not null, tx bigint default txid_current() check (tx = txid_current()), own bool)
        partition by list (day);
      create table logs_1 partition of logs for values in (1);
      create function mark() returns trigger language plpgsql as $$ begin new.own := true; return new; end $$;
      create trigger mark before insert on logs for each row when (new.tx = txid_current()) execute function mark()`,
    ]);
    t.equal(await errorsOf("select quorate.shard_table('logs', 'org')"), "");
    await same(t, [
      ...orgs.map((org) => `insert into logs (org, day) values (${org}, 1) returning own`),
      "create table logs_2 partition of logs for values in (2)",
      [
        wire.query("copy logs (org, day) from stdin"),
        wire.copyData(orgs.map((org) => `${org}\t2\n`).join("")),
        wire.copyDone(),
      ],
      "alter table logs add column added xid8 default pg_current_xact_id()",
      "select count(*), count(own), count(distinct tx), count(distinct added), min(pg_xact_status(added)) from logs",
      "alter table logs add check (added is null or pg_current_xact_id() is not null)",
    ]);
    t.match(await errorsOf(`insert into logs (org, day, tx) values (${away}, 1, 5)`), /23514/);
    t.same(
      await onEach("select count(*)::int from pg_constraint where pg_get_constraintdef(oid) ~ 'shared_'"),
      [0, 0, 0],
    );
  });

  await t.test("a transaction has one id, and finds its rows by it", async (t) => {
    const mine = "select count(*) from events where tx = pg_current_xact_id()";
    const byVersion = "select count(*) from events where xmin = pg_current_xact_id()::xid";
    await same(t, [
      "truncate events",
      ...orgs.flatMap((org) => [
        "begin",
        `insert into events (org, what) values (${org}, 'first of ${org}')`,
        `select count(*) from events where org = ${org} and tx::text::bigint = own_id()`,
        `${byVersion} and org = ${org}`,
        mine,
        "insert into events (org, what) values (1, 'all'), (2, 'all'), (3, 'all'), (4, 'all'), (5, 'all'), (6, 'all')",
        mine,
        byVersion,
        "select count(*) from events where xmin::text = txid_current()::text",
        "select pg_xact_status(pg_current_xact_id())",
        "commit",
        bound("insert into events (org, what) values ($1, 'alone')", String(org)),
        "begin isolation level repeatable read",
        `insert into events (org, what) values (${org}, 'one key')`,
        "select count(*) from users",
        `${mine} and org = ${org}`,
        "commit",
      ]),
      [wire.query("copy events (org) from stdin"), wire.copyData("2\n3\n4\n5\n6\n"), wire.copyDone()],
      "select count(*), count(distinct tx), min(pg_xact_status(tx)), max(pg_xact_status(tx)) from events",
      "begin",
      "update users set logins = 99 where id = 1",
      "select count(*) from users where xmin = pg_current_xact_id()::xid",
      "rollback",
    ]);
    await app.query("begin");
    const began = await first(app, `insert into events (org) values (${away}) returning now()::text`);
    await app.query("select from members where org = $1", [away]);
    t.same(await first(app, "select array_agg(distinct now()::text) from members"), [began], "now() stays");
    await app.query("rollback");
  });

  await t.test("an id that the transaction has fetched matches the xmin of its rows", async (t) => {
    for (const org of orgs) {
      for (const isFirst of [true, false]) {
        await app.query("begin");
        const early = isFirst && (await first(app, "select pg_current_xact_id() from pg_class limit 1"));
        await app.query(`insert into members values (${org}, 6), (${org}, 6)`);
        const id = early || (await first(app, "select txid_current()"));
        const count = "select count(*) from members where user_id = 6 and age(xmin) <= 0 and";
        t.equal(await first(app, `${count} org = ${org} and xmin = $1`, id), "2");
        t.equal(await first(app, `${count} xmin::text::bigint = $1`, id), "2", "over all shards");
        t.equal(await first(app, `${count} org = ${org} and xmin <> $1`, id), "0");
        await app.query("rollback");
      }
    }
  });

  await t.test("also in the WHEN of a trigger, and in an argument of CALL", async (t) => {
    await same(t, [
      `create function again() returns trigger language plpgsql as $$ begin new.what := 'again'; return new; end $$;
      create trigger again before update on events for each row when (old.tx = pg_current_xact_id()) execute function again();
      create procedure note(org int, id xid8) language sql as $$ insert into events (org, what, tx) values (org, 'noted', id) $$`,
    ]);
    await app.query("select quorate.shard_function('note(int, xid8)', 'org')");
    await same(t, [
      "begin",
      `call note(${away}, pg_current_xact_id())`,
      `update events set what = 'once' where org = ${away} and what = 'noted' returning what`,
      "rollback",
    ]);
  });

  await t.test("a procedure that commits gets ids of its own, and a warning", async (t) => {
    await app.query(`create procedure twice(org int) language plpgsql as $$ begin
      insert into events (org, what) values (org, 'twice'); commit; insert into events (org, what) values (org, 'twice'); end $$`);
    await app.query("select quorate.shard_function('twice(int)', 'org')");
    const warnings: unknown[] = [];
    app.on("notice", ({ message }) => warnings.push(message));
    await app.query(`call twice(${away})`);
    t.equal(await first(app, "select count(distinct tx) from events where what = 'twice'"), "2");
    t.match(warnings, [/committed before it has ended/, /committed before it has ended/]);
  });

  await t.test("so does a statement that can't be repeated unseen, and a deferred trigger", async (t) => {
    await app.query(
      `create table stamps (org int not null, tx bigint); select quorate.shard_table('stamps', 'org')`,
    );
    await app.query(`create function stamp() returns trigger language plpgsql as $$ begin
        raise notice 'stamping'; new.tx := txid_current(); return new; end $$;
      create trigger stamp before insert on stamps for each row execute function stamp();
      create constraint trigger later after update on stamps initially deferred for each row execute function stamp()`);
    t.ok(await first(app, "insert into stamps values ($1) returning tx", away));
    t.equal(await outcome(app.query(`update stamps set tx = 0 where org = ${away}`)), "done");
    await app.query("insert into stamps select generate_series(1, 6)");
    t.equal(await outcome(app.query("begin; update stamps set tx = 0; commit")), "done");
  });

  await t.test("an outbox that goes by snapshots waits for open transactions on any shard", async (t) => {
    const settled =
      "select count(*) from events where what = 'outbox' and tx < pg_snapshot_xmin(pg_current_snapshot())";
    await other.query(`begin; insert into events (org, what) values (${away}, 'outbox')`);
    for (const org of orgs) {
      await app.query(`insert into events (org, what) values (${org}, 'outbox')`);
      t.equal(await first(app, `${settled} and org = ${org}`), "0");
    }
    t.equal(await first(app, settled), "0");
    await other.query("commit");
    t.equal(await first(app, settled), "7");
  });

  await t.test("so does one in a function, or in a transaction that keeps to one key", async (t) => {
    const settled = `select count(*) from events where what = 'late' and tx < pg_snapshot_xmin(pg_current_snapshot()) and org =`;
    await app.query(
      `create function settled(tenant int) returns bigint language sql stable as $$${settled} tenant$$`,
    );
    await app.query("select quorate.shard_function('settled(int)', 'tenant')");
    const insert = `insert into events (org, what) values (${away}, 'late') returning tx`;
    for (const [round, level] of ["repeatable read", "serializable"].entries()) {
      await other.query("begin");
      const id = await first(other, insert);
      await app.query(insert);
      t.equal(await first(app, `select settled(${away})`), String(2 * round));
      await app.query(`begin isolation level ${level}; select from members where org = ${away}`);
      t.equal(await first(app, "select pg_xact_status($1)", id), "in progress");
      await other.query("commit");
      t.equal(
        await first(app, `${settled} ${away}`),
        String(2 * round),
        "a row that it can't see isn't passed over",
      );
      t.equal(await first(app, "select pg_visible_in_snapshot($1, pg_current_snapshot())", id), false);
      await app.query("commit");
      t.equal(await first(app, `select settled(${away})`), String(2 * round + 2));
    }
  });

  await t.test("xmin orders no transactions of several shards", async (t) => {
    for (const sql of [
      "select count(*) from events where xmin::text::bigint >= 700",
      "with v as (select xmin::text::bigint as n from events) select from v where n between 1 and 700",
      "select max(xmin::text::bigint) from events",
      "select id from events order by xmin::text::bigint desc limit 1",
      "select pg_xact_status(xmin::text::xid8) from events",
    ]) {
      t.equal(await outcome(app.query(sql)), "0A000", sql);
    }
    await same(t, [
      ...orgs.flatMap((org) => [
        `select count(*) from members where org = ${org} and xmin::text::bigint >= (select max(xmin::text::bigint) from members where org = ${org})`,
        `select count(*) from members where org = ${org} and xmin::text::bigint < txid_snapshot_xmax(txid_current_snapshot())`,
        `select pg_xact_status(xmin::text::xid8), pg_visible_in_snapshot(xmin::text::xid8, pg_current_snapshot()) from members where org = ${org}`,
      ]),
      "select count(*) from users where xmin::text::bigint >= 3",
      "select count(*) from members where age(xmin) >= 0",
      `select max(xmin::text::bigint) is not null from events where org = ${away}`,
    ]);
  });

  await t.test("a snapshot can be exported, and a table copied in ranges of ctid", async (t) => {
    await app.query("insert into members select n % 6, 1 from generate_series(1, 3000) n");
    const pages = Number(await first(app, "select pg_relation_size('members') / 8192"));
    for (const level of ["read committed", "repeatable read"]) {
      const wanted = Number(await first(app, "select count(*) from members"));
      await app.query(`begin isolation level ${level}`);
      const {
        rows: [{ pg_export_snapshot: name }],
      } = await app.query("select pg_export_snapshot();");
      await other.query("insert into members select n, 1 from generate_series(1, 6) n");
      await other.query(`begin isolation level repeatable read; set transaction snapshot '${name}'`);
      let count = 0;
      for (let page = 0; page < pages; page += 4) {
        const range = [`(${page},0)`, `(${page + 3},65535)`];
        count += (await other.query("select * from members where ctid between $1 and $2", range)).rows.length;
      }
      t.equal(count, wanted, level);
      await Promise.all([app.query("commit"), other.query("commit")]);
    }
    t.equal(
      await errorsOf(
        "copy (select org from members where ctid >= '(0,1)'::tid and ctid < '(1,1)'::tid) to stdout",
      ),
      "",
    );
    t.equal(
      await outcome(app.query("select ctid::text from members where ctid > '(0,0)'")),
      "0A000",
      "no place to resume at",
    );
    t.equal(await outcome(app.query("select from members where ctid = '(0,1)'")), "0A000");
  });
});
