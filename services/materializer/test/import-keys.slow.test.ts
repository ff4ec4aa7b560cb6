// needs: postgres
/** When an import builds the indexes of large tables. */

import tap, { test } from "tap";
import { withSession } from "../src/server.ts";
import { startImports } from "./lib/imports.ts";
import { ownServer } from "./lib/workbench.ts";

const { old, leader, begin } = await startImports(tap);

const rows = "select n, repeat('x', 1000) from generate_series(1, 1200) n";
const schema = `
  create table small (k int primary key);
  create table large (k text primary key, v text); insert into large ${rows}; create index other on large (v);
  create table named (k int not null, v text); insert into named ${rows};
  create unique index identifies on named (k); alter table named replica identity using index identifies;
  create table parts (k int primary key, v text) partition by list (k);
  create table part partition of parts default; insert into parts ${rows};
  create materialized view counted as select count(*) from large; analyze`;

const indexesHere = (database: string): Promise<string> =>
  withSession(ownServer(leader, database), AbortSignal.timeout(120_000), async (here) => {
    const sql =
      "select string_agg(indexname, ' ' order by indexname) from pg_indexes where schemaname = 'public'";
    return (await here.query(sql)).rows[0].string_agg;
  });

test("keys come after the first rows, and all indexes before a second copy", async (t) => {
  const seen: string[] = [];
  const { bench, sessionHere } = await begin(t, "keys", schema, {
    limits: { chunkBytes: 600_000, snapshotMs: 0, sessions: 1 },
    async beforeStep({ kind }) {
      if (kind === "copy" || kind === "index") {
        seen.push(`${kind}: ${await indexesHere("keys")}`);
      }
      if (kind === "index" && seen.length === 2) {
        await old.sql("alter system set max_slot_wal_keep_size = 0");
        await old.sql("select pg_reload_conf()");
        while ((await old.sql("select wal_status from pg_replication_slots")).trim() !== "lost") {
          await old.sql("select pg_logical_emit_message(true, '', ''), pg_switch_wal()");
          await old.sql("checkpoint");
        }
        await old.sql("alter system reset max_slot_wal_keep_size");
        await old.sql("select pg_reload_conf()");
        throw new Error("the slot is lost");
      }
    },
  });
  t.has(await bench.untilFollowing("keys"), { compared: "equal" });
  const here = await sessionHere();
  t.same(seen.slice(0, 2), ["copy: small_pkey", "index: identifies large_pkey part_pkey small_pkey"]);
  t.equal(seen.at(-1), "index: identifies large_pkey other part_pkey parts_pkey small_pkey");
  t.same((await here.query("select count::int from counted")).rows, [{ count: 1200 }]);
});
