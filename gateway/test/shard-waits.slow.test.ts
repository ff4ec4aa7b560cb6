// needs: postgres
/** Readers and writers of several shards don't stand still, and what ends a wait hits nothing else. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { Clients } from "../src/cluster/clients.ts";
import { startShards } from "./lib/shards.ts";

/** Key 1 is on s1, and key 2 on s2. */
const add = (id: number) => `update t set n = n + 1 where id = ${id}`;
const outcome = (pending: Promise<unknown>) => pending.then(() => "ok", codeOf);
const sum = async (reader: pg.Client): Promise<number> =>
  (await reader.query("select sum(n)::int from t")).rows[0].sum;

test("waits over shards", async (t) => {
  const { servers, client } = await startShards(t);
  const [a, b, reader] = [await client(), await client(), await client()];
  await a.query(`create table t (id int primary key, n int); select quorate.shard_table('t', 'id');
    create table u (id int); select quorate.shard_table('u', 'id'); insert into t values (1, 0), (2, 0)`);
  const untilWaiting = (at: number) =>
    servers[at]?.untilValue("select count(*) from pg_locks where not granted", "1");
  t.afterEach(async () => {
    await Promise.all([a, b, reader].map((each) => each.query("rollback; reset all")));
    await a.query("update t set n = 0");
  });

  await t.test("both shards have one time and name, and keep the client's timeout", async (t) => {
    const guardsOn = async (id: number): Promise<string[]> => {
      const text = `select extract(epoch from now())::text, current_setting('quorate.branch'), current_setting('lock_timeout')
        from t where id = ${id}`;
      return (await a.query({ text, rowMode: "array" })).rows[0] ?? [];
    };
    const after = async (...steps: string[]): Promise<string[][]> => {
      for (const step of ["begin", add(1), ...steps]) {
        await a.query(step);
      }
      const both = [await guardsOn(2), await guardsOn(1)];
      await a.query("commit");
      return both;
    };
    for (const round of ["the general path", "", "", "the fast path"]) {
      const [second = [], first] = await after();
      t.same(first, second, round);
      t.match(second, [/^\d+\.\d{6}$/, `${second[0]} on s1: `, /^[34]\ds$/], round);
    }
    const sets = "select set_config('lock_timeout', n + 6 || 's', true) from t where id = 1";
    t.match(await after("update t set n = 1 where id = 1", sets), [{ 2: "7s" }, { 2: "7s" }]);
    const undone = ["savepoint s", "set local lock_timeout = '7s'", "rollback to s"];
    t.match(await after(...undone), [{ 2: /^[34]\ds$/ }, { 2: /^[34]\ds$/ }]);
  });

  await t.test("the second shard keeps the startup timeouts that RESET has brought back", async (t) => {
    const own = await client({ options: "-c lock_timeout=7s -c idle_in_transaction_session_timeout=1h" });
    for (const step of ["begin", add(1), "reset all"]) {
      await own.query(step);
    }
    // The gateway watches the idle time itself, because a shard would end its branch while another one works.
    const text = `select current_setting('lock_timeout'), current_setting('idle_in_transaction_session_timeout')
      from t where id = 2`;
    t.same((await own.query({ text, rowMode: "array" })).rows, [["7s", "0"]]);
    await own.query("rollback");
  });

  await t.test("a deadlock is found through shards that haven't been told the names", async (t) => {
    await a.query("insert into u values (1)");
    await a.query(`begin; ${add(1)}`);
    await b.query(`begin; ${add(2)}`);
    // The youngest stays on one shard, so no gateway would end it.
    await reader.query("begin; delete from u where id = 1");
    const local = outcome(reader.query(add(1)));
    await untilWaiting(0);
    const older = outcome(a.query(add(2)));
    await untilWaiting(1);
    t.equal(await outcome(b.query("delete from u where id = 1")), "40P01");
    t.equal(await older, "ok");
    await a.query("rollback");
    t.equal(await local, "ok");
    await reader.query("commit");
  });

  await t.test(
    "the cancel request for a deadlock that has ended doesn't hit the next statement",
    async (t) => {
      const { sendCancel } = Clients.prototype;
      t.teardown(() => Object.assign(Clients.prototype, { sendCancel }));
      // The second one takes the fast path, because it is known by then.
      for (const text of [`${add(1)}; select`, add(1)]) {
        await b.query(text);
        await b.query(text);
        const asked = Promise.withResolvers<void>();
        Clients.prototype.sendCancel = function (...all) {
          asked.resolve();
          setTimeout(() => sendCancel.apply(this, all), 500);
        };
        await a.query(`begin; ${add(1)}`);
        await b.query(`begin; ${add(2)}; select from t where id = 1`);
        const younger = b.query(text);
        await untilWaiting(0);
        const older = outcome(a.query(add(2)));
        await asked.promise;
        await servers[1]?.sql("select pg_cancel_backend(pid) from pg_locks where not granted");
        await Promise.all([older, younger, a.query("rollback")]);
        t.equal(await outcome(b.query("select pg_sleep(0.8) from t where id = 1")), "ok", text);
        await b.query("rollback");
      }
    },
  );

  await t.test(
    "a SELECT outside of a transaction gives way to a definition, and is made again",
    async (t) => {
      await a.query(`${add(1)}; ${add(2)}`);
      await a.query("begin; set local lock_timeout = '8s'; set local quorate.shard = s2");
      await a.query("lock t; set local quorate.shard = ''");
      const read = sum(reader);
      await untilWaiting(1);
      t.equal(await outcome(a.query("truncate t; insert into t values (1, 3), (2, 4); commit")), "ok");
      t.equal(await read, 7);
    },
  );

  await t.test(
    "deferred triggers run before any shard is prepared, so no reader waits for them",
    async (t) => {
      await a.query(`create table gate (id int primary key); select quorate.shard_table('gate', 'id');
      create function late() returns trigger language plpgsql as $$ begin
        if new.id = 2 then raise check_violation; end if;
        insert into gate values (new.id) on conflict do nothing; raise notice 'late %', new.id;
        return null;
      end $$;
      create constraint trigger late after insert on u initially deferred for each row execute function late()`);
      const notices: unknown[] = [];
      a.on("notice", ({ message }) => notices.push(message));
      await reader.query("set lock_timeout = '2s'");
      for (const savepoints of ["", 'savepoint s; savepoint "S"; savepoint s;']) {
        await b.query("begin; delete from gate where id = 1; insert into gate values (1)");
        const before = await sum(reader);
        await a.query(`begin; ${add(1)}; ${add(2)}; ${savepoints} insert into u values (1)`);
        const commit = a.query("commit");
        await untilWaiting(0);
        t.equal(await sum(reader).catch(codeOf), before, savepoints);
        await b.query("commit");
        await commit;
        t.equal(await sum(reader), before + 2);
      }
      t.same(notices, ["late 1", "late 1"]);
      await a.query("begin; update t set n = -1; savepoint s; insert into u values (1), (2)");
      t.equal(await outcome(a.query("commit")), "23514");
      t.equal(await sum(reader), 4);
    },
  );

  await t.test("what a deferred trigger writes is checked after it", async (t) => {
    await a.query(`create table child (id int); select quorate.shard_table('child', 'id');
      alter table child add foreign key (id) references t initially deferred;
      create function replace() returns trigger language plpgsql as $$ begin
        delete from t where id = new.id; insert into t values (new.id, 5); return null;
      end $$;
      create constraint trigger replace after insert on child initially deferred
        for each row execute function replace();
      select quorate.shard_function('replace()', null)`);
    await a.query("insert into child values (1), (2)");
    t.equal(await sum(reader), 10);
  });
});
