// needs: postgres
/** Values whose text is longer than a string of JavaScript, and longer than one of PostgreSQL. */
import { poll } from "@quorate/common";
import { test } from "tap";
import { tablesMover } from "./lib/tables-mover.ts";
import { ownServer, startLeader, Workbench } from "./lib/workbench.ts";

const isLong = process.env["QUORATE_LARGE_VALUES"] === "1";

test("large values", { timeout: 300_000 }, async (t) => {
  const leader = await startLeader(t, ["default_toast_compression = lz4"]);
  await leader.sql("create database a");
  await leader.sql("create database b");
  const [old, copy] = [await leader.connect("", "a"), await leader.connect("", "b")];
  for (const side of [old, copy]) {
    await side.query(`create table files (k int primary key, body bytea);
      create table keyless (k int, body text); alter table keyless replica identity full`);
  }
  const mover = tablesMover({
    sides: { old: [ownServer(leader, "a")], new: [ownServer(leader, "b")] },
    tables: ["files", "keyless"],
    hold: async () => undefined,
    open: () => undefined,
  });
  const bench = await Workbench.open(t, leader, { moverOf: () => mover });
  await bench.start("w", "tables", {});
  await bench.untilFollowing("w");
  const arrives = (k: number): Promise<number | undefined> =>
    poll(async () => (await copy.query("select length(body) as n from files where k = $1", [k])).rows[0]?.n, {
      what: `the row ${k}`,
      timeoutMs: 240_000,
    });

  await old.query(`insert into keyless select 1, repeat('ä', 1000000) || n from unnest(array[1, 1, 2, 3]) n;
    delete from keyless where right(body, 1) = '2'; update keyless set k = 2 where right(body, 1) = '3'`);
  const bytes = (millions: number): string => `textsend(repeat(repeat('x', 1000000), ${millions}))`;
  const millions = isLong ? 270 : 5;
  await old.query(`insert into files values (1, ${bytes(millions)})`);
  t.equal(await arrives(1), millions * 1e6, `${2 * millions} MB of text arrive`);
  t.match(await bench.order("w", "compare"), { compared: "equal", problem: null, copied_again: null });
  if (!isLong) {
    return;
  }

  await old.query(`delete from files; insert into files values (2, ${bytes(540)})`);
  const { copied_again: again } = await bench.until(
    "w",
    "to copy again",
    (seen) => seen["copied_again"] !== null,
  );
  t.match(again.why, /the row \(k\)=\(2\) of public\.files on a exceeds PostgreSQL's limit of 1 GB/);
  t.equal(await arrives(2), 540e6, "the copy carries what no change can");
  t.match(await bench.untilFollowing("w"), { compared: "equal" });
});
