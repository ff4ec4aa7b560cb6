// needs: postgres
/** What a table that doesn't fit into a session's memory costs its servers. */
import { poll } from "@quorate/common";
import { test } from "tap";
import { tablesMover } from "./lib/tables-mover.ts";
import { ownServer, startLeader, Workbench } from "./lib/workbench.ts";

test("a large table", async (t) => {
  const leader = await startLeader(t, ["autovacuum = off"]);
  await leader.sql("create database a");
  await leader.sql("create database b");
  const [old, copy] = [await leader.connect("", "a"), await leader.connect("", "b")];
  const table = "create table wide (k int primary key, n int, note text)";
  await copy.query(table);
  await old.query(
    `${table}; insert into wide select k, 0, repeat('x', 200) from generate_series(1, 100000) k; analyze`,
  );
  const mover = tablesMover({
    sides: { old: [ownServer(leader, "a")], new: [ownServer(leader, "b")] },
    tables: ["wide"],
    hold: async () => undefined,
    open: () => undefined,
  });
  const bench = await Workbench.open(t, leader, { moverOf: () => mover });
  /** A session reports its counts when it ends. */
  const afterDeath = async (sql: string): Promise<number> => {
    bench.kill();
    const others =
      "select from pg_stat_activity where datname in ('a', 'b') and application_name ^@ 'quorate'";
    await poll(async () => (await copy.query(others)).rowCount === 0, {
      what: "the sessions to end",
      timeoutMs: 60_000,
    });
    return Number((await copy.query(sql)).rows[0].n);
  };

  await bench.start("w", "tables", {});
  t.match(await bench.untilFollowing("w"), { compared: "equal" });
  const spilled = "select sum(temp_bytes) as n from pg_stat_database where datname in ('a', 'b')";
  t.equal(await afterDeath(spilled), 0, "the comparison writes no files");

  await copy.query("analyze wide");
  const scans = "select seq_scan as n from pg_stat_user_tables where relname = 'wide'";
  const before = await afterDeath(scans);
  await old.query("update wide set n = 1 where k <= 10000; delete from wide where k > 90000");
  bench.restart();
  await poll(async () => (await copy.query("select from wide where k = 100000")).rowCount === 0, {
    what: "the changes",
    timeoutMs: 60_000,
  });
  t.equal(await afterDeath(scans), before, "many changes find their rows by the key");
});
