// needs: postgres
/** Sizes through a gateway cover all shards, and a shard tells which keys keep it busy. */
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

test("sizes and load on two shards", async (t) => {
  const shards = await startShards(t);
  const client = await shards.client();
  t.teardown(() => client.end());
  const value = async (sql: string): Promise<number> =>
    Number((await client.query({ text: sql, rowMode: "array" })).rows[0]?.[0]);
  await client.query(`create table notes (key int, id int, body text, primary key (key, id));
    select quorate.shard_table('notes', 'key')`);
  await client.query("insert into notes select n % 50, n, repeat('x', 200) from generate_series(1, 5000) n");

  await t.test("each function gives the sum", async (t) => {
    const toast = "(select reltoastrelid from pg_class where oid = 'notes'::regclass)";
    for (const call of [
      "pg_relation_size('notes')",
      "pg_relation_size('notes', 'main')",
      "pg_relation_size('notes_pkey')",
      "pg_indexes_size('notes')",
      `pg_total_relation_size(${toast})`,
    ]) {
      const each = (await shards.onEach(`select ${call}`)).map(Number);
      t.ok(
        each.every((size) => size > 0),
        `control: both shards have a part of ${call}`,
      );
      t.equal(await value(`select ${call}`), (each[0] ?? 0) + (each[1] ?? 0), call);
    }
    const heap = await value("select pg_relation_size('notes')");
    t.ok(
      (await value(
        "select pg_catalog.pg_table_size(c.oid) from pg_catalog.pg_class c where relname = 'notes'",
      )) > heap,
    );
    const home = Number((await shards.onEach("select pg_database_size('app')"))[0]);
    t.ok(
      (await value("select pg_database_size(datname) from pg_database where datname = 'app'")) > 1.5 * home,
    );
    t.equal((await client.query("select pg_table_size(0) as size")).rows[0].size, null);
  });

  await t.test("the transaction's own lock is no obstacle, and one shard can be asked alone", async (t) => {
    await client.query("begin; truncate notes");
    t.equal(await value("select pg_relation_size('notes')"), 0);
    await client.query("rollback");
    await client.query("set quorate.shard = 's2'");
    const alone = await value("select pg_relation_size('notes')");
    await client.query("reset quorate.shard");
    t.equal(alone, Number((await shards.onEach("select pg_relation_size('notes')"))[1]));
  });

  await t.test("reads and writes are sampled with their keys", async (t) => {
    const over = new AbortController();
    const working = (async () => {
      while (!over.signal.aborted) {
        await client.query("select count(*) from notes where key = $1", [7]);
        await client.query("insert into notes select 8, coalesce(max(id), 0) + 1 from notes where key = 8");
      }
    })();
    const seen = new Set<unknown>();
    for (let looks = 0; looks < 200 && seen.size < 2; looks++) {
      const keys = await shards.onEach(
        "select array(select key from quorate.sample_keys(100) where key is not null)",
      );
      keys.flat().forEach((key) => void seen.add(key));
    }
    over.abort();
    await working;
    t.same([...seen].sort(), ["7", "8"]);
    await t.rejects(client.query("select quorate.sample_keys(1)"), { code: "42501" });
  });
});
