/** Readers and writers of several shards don't stand still, and what ends a wait hits nothing else. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { Clients } from "../src/session/clients.ts";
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

  await t.test(
    "the cancel request for a deadlock that has ended doesn't hit the next statement",
    async (t) => {
      const { sendCancel } = Clients.prototype;
      t.teardown(() => Object.assign(Clients.prototype, { sendCancel }));
      // The second one takes the express, because it is known by then.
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
});
