/** Settings that change how shards read and answer. It is too slow for `npm test`; `npm run shards` runs it. */
import type pg from "pg";
import { test } from "tap";
import { Pools } from "../src/backend/pools.ts";
import { startShards } from "./lib/shards.ts";

const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];

test("settings in a sharded database", async (t) => {
  const { client } = await startShards(t);
  const a = await client();
  await a.query("create table t (id int primary key, n int); select quorate.shard_table('t', 'id')");
  await a.query("insert into t values (1, 0), (2, 0)"); // key 1 is on s1, and key 2 on s2

  await t.test("a role's client_encoding doesn't garble the map of the others", async (t) => {
    await a.query(`create table "tä" (id int); select quorate.shard_table('"tä"', 'id')`);
    await a.query(`insert into "tä" values (2)`);
    await a.query("create role latin login; alter role latin set client_encoding = 'LATIN1'");
    await a.query("grant create on schema public to latin");
    const latin = await client({ user: "latin" });
    await latin.query("set client_encoding = 'UTF8'");
    await latin.query("create table newer ()"); // its pool then reads the map
    t.equal(await value(a, `select id from "tä" where id = 2`), 2);
    await latin.end();
  });

  await t.test("the read level of a login holds on all shards", async (t) => {
    const levels = {
      session: ["quorate.report_commit_lsn", "on"],
      "bounded(500ms)": ["quorate.max_staleness", "500ms"],
    };
    for (const [level, [name, wanted]] of Object.entries(levels)) {
      const c = await client({ options: `-c quorate.read=${level}` });
      for (const id of [1, 2]) {
        t.equal(await value(c, `select current_setting('${name}') from t where id = ${id}`), wanted, level);
      }
      await c.end();
    }
  });

  await t.test("no shard asks a follower once the session reads from leaders", async (t) => {
    const c = await client();
    const asked = t.capture(Pools.prototype, "reader", Pools.prototype.reader);
    const read = () => c.query("select n from t where id = 2");
    await c.query("set quorate.read = eventual");
    await read();
    await read();
    t.not(asked().length, 0, "control");
    await c.query("set quorate.read = leader");
    asked();
    await read();
    t.equal(asked().length, 0);
    await c.end();
  });
});
