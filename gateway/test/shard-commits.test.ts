// needs: postgres
/** Corners of transactions on several shards. */
import { once } from "node:events";
import { poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];
/** Key 1 is on s1, and key 2 on s2. */
const add = (id: number) => `update t set n = n + 1 where id = ${id}`;

test("transactions on several shards", async (t) => {
  const { servers, client, raw, onEach } = await startShards(t);
  const [a, b] = [await client(), await client()];
  await a.query("create table t (id int primary key, n int); select quorate.shard_table('t', 'id')");
  await a.query("insert into t values (1, 0), (2, 0)");
  const counts = () => onEach("select n from t");
  t.beforeEach(() => a.query("update t set n = 0"));

  await t.test("a deadlock through a deferred foreign key is broken", async (t) => {
    await a.query(`create table child (id int); select quorate.shard_table('child', 'id');
      alter table child add foreign key (id) references t initially deferred`);
    const timeout = "begin; set local lock_timeout = '20s'";
    await b.query(`${timeout}; select from t where id = 1 for update`);
    await a.query(`${timeout}; insert into child values (1); ${add(2)}`);
    const commit = a.query("commit").catch((error: pg.DatabaseError) => error.code);
    const waits = async () => (await onEach("select count(*)::int from pg_locks where not granted"))[0] === 1;
    await poll(waits, { what: "the check to wait", timeoutMs: 20_000 });
    await t.resolves(b.query(`${add(2)}; commit`));
    t.equal(await commit, "40P01", "the younger one gives up");
    await b.query("rollback");
    t.same(await counts(), [0, 1]);
    await t.rejects(a.query(`begin; ${add(2)}; insert into child values (1), (3); commit`), {
      code: "23503",
    });
    await a.query("drop table child");
  });

  await t.test(
    "a COMMIT whose deferred trigger meets newer definitions doesn't report success",
    async (t) => {
      await a.query(`
      create table noted (id int); create table audit (id int);
      select quorate.shard_table('noted', 'id'), quorate.shard_table('audit', 'id');
      create function note() returns trigger language plpgsql as 'begin insert into audit values (new.id); return null; end';
      create constraint trigger note after insert on noted initially deferred for each row execute function note()`);
      for (const text of ["begin", add(1), "insert into noted values (2)"]) {
        await a.query(text);
      }
      await b.query("create function unrelated() returns int return 1");
      await t.rejects(a.query("commit"), { code: "40001" });
      t.same(await counts(), [0, 0]);
    },
  );

  await t.test("the WAL that reserves a key is committed before a row with that key", async (t) => {
    await a.query("create table drawn (id bigserial primary key); select quorate.shard_table('drawn', 'id')");
    await a.query("alter sequence drawn_id_seq restart with 2");
    const walWriter = (await servers[0]?.untilChild(/walwriter/)) as number;
    process.kill(walWriter, "SIGSTOP");
    t.teardown(() => void process.kill(walWriter, "SIGCONT"));
    const [before] = await onEach("select pg_current_wal_insert_lsn()");
    t.equal(await value(a, "begin; set local app.x = 1; insert into drawn default values returning id"), "2");
    t.equal((await onEach(`select pg_current_wal_flush_lsn() > '${before}'`))[0], true);
    await a.query("commit");
  });

  await t.test("a computed setting has one value on all shards", async (t) => {
    for (const call of ["select 1 from set_config", "select set_config"]) {
      await a.query(`begin; ${call}('app.x', gen_random_uuid()::text, true)`);
      const on = (id: number) => value(a, `select current_setting('app.x') from t where id = ${id}`);
      const first = await on(2);
      t.match(first, /-/);
      t.equal(await on(1), first, call);
      await a.query("rollback");
    }
  });

  await t.test("a computed READ ONLY holds on all shards", async (t) => {
    await a.query(
      `begin; select set_config(key, value, true) from json_each_text('{"transaction_read_only":"on"}')`,
    );
    await t.rejects(a.query(add(2)), { code: "25006" });
    await a.query("rollback");
  });

  await t.test("a definition that has waited doesn't get the ids of one that was rolled back", async (t) => {
    await b.query("begin; create table first ()");
    const waiting = a.query("create type late as (p text)");
    await servers[0]?.untilValue("select count(*) from pg_locks where not granted", "1");
    const gone = await value(b, "create type gone as enum ('1'); select 'gone'::regtype::oid");
    await b.query("rollback");
    await waiting;
    t.ok(Number(await value(a, "select 'late'::regtype::oid")) > Number(gone) + 1);
  });

  await t.test("a deadlock is found wherever the younger transaction waits", async (t) => {
    const c = await raw();
    t.teardown(() => c.close());
    const portal = [wire.parse("", add(1)), wire.bind("p", ""), wire.flush(), wire.execute("p"), wire.sync()];
    const waits = {
      "for its turn to define": ["create table older ()", [wire.query("create table younger ()")]],
      "in a portal": [add(1), portal],
    } as const;
    for (const [where, [first, messages]] of Object.entries(waits)) {
      await a.query(`begin; set local lock_timeout = '8s'; ${first}`);
      await c.query(`begin; ${add(2)}`);
      c.send(...messages);
      await t.resolves(a.query(add(2)), where);
      await a.query("rollback");
      t.match(readable(await c.until(1)).at(-2), /C40P01\|Mdeadlock detected/, where);
      await c.query("rollback");
    }
  });

  await t.test("idle_in_transaction_session_timeout counts for the session, not for a shard", async (t) => {
    const c = await client({ options: "-c idle_in_transaction_session_timeout=2s" });
    await c.query(`begin; ${add(1)}; select pg_sleep(2.5) from t where id = 2; commit`);
    t.same(await counts(), [1, 0]);
    const ended = once(c, "error");
    await c.query(`begin; ${add(1)}; ${add(2)}`);
    t.match(await ended, [{ code: "25P03" }]);
    await a.query("update t set n = n + 10");
    t.same(await counts(), [11, 10]);
  });

  await t.test("the client's own lock_timeout gives its own error", async (t) => {
    await b.query(`begin; ${add(2)}`);
    await a.query(`begin; ${add(1)}; select from t where id = 2; set local lock_timeout = '50ms'`);
    await t.rejects(a.query(add(2)), { code: "55P03" });
    await Promise.all([a.query("rollback"), b.query("rollback")]);
    await a.query(`begin; ${add(1)}; ${add(2)}; set local quorate.block_timeout = '9s'; reset all`);
    const read = "select current_setting('lock_timeout') from t where id = 2";
    t.not(await value(a, read), "0", "a setting with a similar name leaves the gateway's own");
    await a.query("rollback");
  });

  await t.test("Describe of EXECUTE finds that its table was renamed", async (t) => {
    const c = await raw();
    t.teardown(() => c.close());
    await c.query("prepare get (int) as select n from t where id = $1");
    await c.query("begin; alter table t rename to u; savepoint a");
    for (const describe of [
      [wire.describe("S", "")],
      [wire.bind("", ""), wire.describe("P", ""), wire.execute("")],
    ]) {
      c.send(wire.parse("", "execute get (true)"), ...describe, wire.sync());
      t.match(readable(await c.until(1)).at(-2), /C42P01/);
      await c.query("rollback to a");
    }
    await c.query("rollback");
  });

  await t.test("the rows that an INSERT returns from several shards are bounded", async (t) => {
    await a.query("create table big (id int); select quorate.shard_table('big', 'id')");
    const insert = (values: string) => `insert into big ${values} returning repeat('x', 17000000)`;
    await t.rejects(a.query(insert("values (1), (2)")), { code: "54000" });
    await t.rejects(a.query(insert("select generate_series(1, 2)")), { code: "54000" });
    t.same(await onEach("select count(*)::int from big"), [0, 0]);
    t.equal((await a.query(insert("values (1 + 1), (2)"))).rowCount, 2, "control: one shard's are passed on");
  });
});
