// needs: postgres
/** A REPEATABLE READ transaction never sees a later commit on a shard that it reaches after its first query. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

/** The keys 1 and 7 are at home, 2 and 3 on the second shard, and 4 on the third. */
const schema = `
  create table items (k int, id int, n int, tag text, twice int generated always as (2 * n) stored, primary key (k, id));
  create index on items (tag);
  create table stamped (k int, id int, n int, seen int, primary key (k, id));
  create table parted (k int, n int) partition by list (n);
  create table low partition of parted for values in (1);
  create table high partition of parted default;
  create table parents (k int not null, id int primary key);
  create table children (k int not null, parent int references parents);
  create table plans (id int primary key);
  select quorate.shard_table('items', 'k'), quorate.shard_table('stamped', 'k'), quorate.shard_table('parted', 'k'),
    quorate.shard_table('parents', 'k'), quorate.shard_table('children', 'k'), quorate.reference_table('plans');
  select quorate.far_foreign_key('children', 'children_parent_fkey');
  create function stamp() returns trigger language plpgsql as 'begin new.seen = new.n; return new; end';
  create trigger stamp before update on stamped for each row execute function stamp();
  insert into plans values (1)`;

const rows = `delete from items; delete from stamped; delete from parted; delete from children; delete from parents;
  insert into items select k, id, 1, 'old' from generate_series(1, 7) k, generate_series(1, 2) id;
  insert into stamped values (2, 1, 1, 1); insert into parted values (2, 1)`;

const repeatable = "begin isolation level repeatable read";
const bump = "update items set n = 2 where k = 2 and id = 1";
const read = "select sum(n) from items where k = 2";
const only = (kind: string): string =>
  ["seqscan", "indexscan", "indexonlyscan", "bitmapscan"]
    .map((each) => `set local enable_${each} = ${kind.includes(each)}`)
    .join(";");

/** The first value of the last statement, "ok" if there is none, or the SQLSTATE. */
async function run(client: pg.Client, text: string): Promise<string | undefined> {
  try {
    const last = [await client.query({ text, rowMode: "array" })].flat().at(-1);
    return String(last?.rows[0]?.[0] ?? "ok");
  } catch (error) {
    return codeOf(error);
  }
}

/** What another session commits, what the transaction then runs on that shard, and one server's answer. */
type Case = readonly [change: string, statement: string, answer: string];

const affected: readonly Case[] = [
  ...["seqscan", "indexscan", "bitmapscan"].map((kind): Case => [bump, `${only(kind)}; ${read}`, "2"]),
  [
    "insert into items values (2, 3)",
    `${only("indexscan indexonlyscan")}; select count(*) from items where k = 2`,
    "2",
  ],
  ["delete from items where k = 2 and id = 1", read, "2"],
  ["delete from items where k = 2 and id = 1", `${only("indexscan")}; ${read} and id = 1`, "1"],
  [
    "delete from items where k = 2 and id = 2",
    `${only("indexscan")}; select sum((select n from items where k = 2 and id = v)) from generate_series(1, 2) v`,
    "2",
  ],
  [bump, `${read} and n = 1`, "2"],
  [bump, `${read} and twice = 2`, "2"],
  ["update items set tag = 'new' where k = 2", "select count(*) from items where tag = 'old'", "14"],
  ["update stamped set n = 2 where k = 2", "select count(*) from stamped where k = 2 and seen = 1", "1"],
  ["update parted set n = 2 where k = 2", "select count(*) from low where k = 2", "1"],
  [bump, "select sum(n) from items", "14"],
  [bump, `set local debug_parallel_query = on; ${read}`, "2"],
  [bump, "update items set n = n + 1 where k = 2", "40001"],
  [bump, "with w as (update items set n = n + 1 where k = 2) select 1", "40001"],
  ["insert into items values (2, 3)", "insert into items values (2, 3) on conflict do nothing", "40001"],
  ["insert into parents values (2, 9)", "insert into children values (1, 9)", "23503"],
];

const unaffected: readonly Case[] = [
  ...["seqscan", "indexscan", "bitmapscan"].map(
    (kind): Case => [bump, `${only(kind)}; select sum(n) from items where k = 3`, "2"],
  ),
  [
    "insert into items values (3, 3)",
    `${only("indexscan indexonlyscan")}; select count(*) from items where k = 2`,
    "2",
  ],
  [bump, "update items set n = 5 where k = 2 and id = 2; select n from items where k = 2 and id = 2", "5"],
  [
    "delete from items where k = 2",
    "insert into items values (3, 3); select n from stamped where k = 2",
    "1",
  ],
  ["begin; delete from items where k = 2; rollback", read, "2"],
  ["delete from items where k = 3", `${only("indexscan")}; ${read} and id = 1`, "1"],
];

test("a shard that REPEATABLE READ reaches late", async (t) => {
  const { client } = await startShards(t, { shards: 3, settings: ["autovacuum = off"] });
  const [app, other] = [await client(), await client()];
  await app.query(schema);
  /** The gateway remembers a failed transaction by its first query, so each case needs one of its own. */
  let name = "first";
  const attempts = (first: string, [change, statement]: Case) => {
    name += "x";
    return async (): Promise<string | undefined> => {
      await app.query(rows);
      await app.query(`${repeatable}; ${first.replace("NAME", name)}`);
      await other.query(change);
      await other.query("vacuum items, stamped, parted");
      const answer = await run(app, statement);
      await app.query("rollback");
      return answer;
    };
  };
  const atHome = "select n as NAME from items where k = 1";

  await t.test(
    "fails where a later commit would show, and the next attempt gets one server's answer",
    async (t) => {
      for (const each of affected) {
        const attempt = attempts(atHome, each);
        t.same([await attempt(), await attempt()], ["40001", each[2]], each.join(": "));
      }
    },
  );

  await t.test("answers at once where it wouldn't", async (t) => {
    for (const each of unaffected) {
      t.equal(await attempts(atHome, each)(), each[2], each.join(": "));
    }
  });

  await t.test("a first query without tables sets the moment, too", async (t) => {
    for (const first of ["select 1 as NAME", "select pg_advisory_xact_lock(1) as NAME"]) {
      const attempt = attempts(first, [bump, read, "2"]);
      t.match([await attempt(), await attempt()].join(), /^(40001|2),2$/, first);
      t.equal(await attempts(first, [bump, "select sum(n) from items where k = 4", "2"])(), "2");
    }
  });

  await t.test("a rollback to a savepoint doesn't end the watch", async (t) => {
    const steps = `savepoint s; select from stamped where k = 2; rollback to s; ${read}`;
    t.equal(await attempts(atHome, [bump, steps, "2"])(), "40001");
  });

  await t.test("COPY", async (t) => {
    t.equal(await attempts(atHome, [bump, "copy items to stdout", ""])(), "40001");
  });

  await t.test("a commit from just before the first query is no later one", async (t) => {
    await app.query(rows);
    for (let n = 2; n < 50; n++) {
      const change = `update items set n = ${n} where k in (2, 4) and id = 1`;
      const steps = `${repeatable}; select from items where k = 1; select n from items where k = 2 and id = 1`;
      await other.query(change);
      t.equal(await run(app, steps), String(n));
      await app.query("rollback");
    }
  });
});
