// needs: postgres
/** A loader that has switched off the checks of foreign keys may commit rows before their parents. */
import { codeOf } from "@quorate/common";
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { startTwins } from "./lib/twins.ts";

const replica = "set session_replication_role = replica";
const origin = "reset session_replication_role";

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("rows that await their parents", async (t) => {
  const { same, errorsOf, onEach, servers, client } = await startTwins(t);
  await Promise.all(
    servers.map((server) => server.sql("grant set on parameter session_replication_role to app")),
  );
  const tables = {
    parents: "(k int not null, id serial primary key)",
    items: "(k int not null, parent_id bigint references parents on delete cascade)",
    profiles: "(k int not null, id int primary key references parents)",
    photos: "(k int not null, profile_id int references profiles deferrable initially deferred)",
    prices: "(k int not null, region text, amount numeric, primary key (region, amount))",
    offers: `(k int not null, amount int, region varchar, foreign key (amount, region) references prices (amount, region))`,
    days: "(k int not null, day int primary key) partition by range (day)",
    visits: "(k int not null, day int references days)",
  };
  for (const [name, columns] of Object.entries(tables)) {
    await same(t, [`create table ${name} ${columns}`]);
    t.equal(await errorsOf(`select quorate.shard_table('${name}', 'k')`), "");
  }
  await same(t, [
    "create table early partition of days for values from (0) to (10); create table late partition of days default",
    "create index on photos (profile_id)",
  ]);
  const [loader, app] = [await client(), await client()];
  await loader.query(replica);
  const outcome = (by: typeof app, text: string) => by.query(text).then(() => "done", codeOf);
  const records = () => onEach("select count(*)::int from quorate.awaited_parents");
  const [, neighbour] = await onEach("select min(k) from generate_series(3, 99) k where quorate.is_here(k)");
  t.ok(neighbour, "another key on the shard of key 2");

  await t.test("a load in any order gives the result of one server", async (t) => {
    await same(t, [
      replica,
      "insert into items values (2, 1001)",
      "insert into items values (1, 1002), (2, 1001), (4, 1003), (4, null)",
      [wire.query("copy items from stdin"), wire.copyData("2\t1004\n4\t1005\n"), wire.copyDone()],
      "insert into items select n % 7, n from generate_series(2000, 4999) n",
      "insert into offers values (2, 5, 'north'); insert into visits values (2, 5), (4, 50)",
      "select count(*) from items where parent_id = 1001",
      "insert into parents values (2, 1001), (1, 1002)",
      "insert into parents select n % 7, n from generate_series(2000, 4999) n",
      origin,
      "insert into parents values (4, 1003), (2, 1004), (4, 1005) on conflict do nothing",
      "insert into prices values (2, 'north', 5.0); insert into days values (2, 5), (4, 50)",
      "select count(*) from items join parents on id = parent_id",
      "delete from parents where id >= 1000",
      "select * from items",
    ]);
    t.same(await records(), [0, 0, 0], "no record outlasts the load");
  });

  await t.test("the parent and its other rows can't get another key", async (t) => {
    for (const [child, parent] of [
      ["items values (#, 70)", "parents values (#, 70)"],
      ["items values (#, 71)", "parents values (#, 71) on conflict do nothing"],
      ["offers values (#, 7, 'south')", "prices values (#, 'south', 7.00)"],
      ["visits values (#, 77)", "days values (#, 77)"],
      ["photos values (#, 72)", "parents values (#, 72)"],
    ] as const) {
      const insert = (rows: string, k: unknown): string => `insert into ${rows.replace("#", String(k))}`;
      t.equal(await outcome(loader, insert(child, 2)), "done", child);
      for (const k of [1, 4, neighbour]) {
        t.equal(await outcome(loader, insert(child, k)), "23503", insert(child, k));
        t.equal(await outcome(loader, insert(parent, k)), "23503", insert(parent, k));
        t.equal(await outcome(app, insert(parent, k)), "23503", "also in an ordinary session");
      }
      t.equal(await outcome(app, insert(parent, 2)), "done");
      t.equal(await outcome(loader, insert(child, 4)), "23503", "the parent is on another shard");
    }
    await app.query("insert into parents values (4, 73)");
    t.equal(
      await outcome(loader, "insert into photos values (2, 73)"),
      "23503",
      "its profile will have key 4",
    );
    await loader.query("insert into items values (2, 74)");
    t.equal(await outcome(app, "update parents set id = 74 where k = 4 and id = 73"), "23503");
  });

  await t.test("a value that a sequence draws is no exception", async (t) => {
    const draw = "insert into parents (k) values (1) returning id";
    await loader.query("insert into items values (2, 3)");
    t.same(
      [
        await outcome(app, draw),
        await outcome(app, draw),
        await outcome(app, draw),
        await outcome(app, draw),
      ],
      ["done", "done", "23503", "done"],
    );
    await loader.query("insert into items values (2, 5)");
    t.equal(await outcome(app, draw), "23503", "also after the mark is known");
  });

  await t.test("a row that is gone awaits nothing", async (t) => {
    await loader.query("insert into items values (2, 80), (2, 81), (2, 82)");
    await loader.query("begin; insert into items values (2, 83); rollback");
    await app.query("delete from items where parent_id in (80, 81, 82)");
    t.equal(await outcome(app, `insert into parents values (4, 80), (${neighbour}, 81), (4, 83)`), "done");
    t.equal(await outcome(loader, "insert into items values (4, 82)"), "done");
  });

  await t.test("open transactions", async (t) => {
    await app.query("set lock_timeout = '50ms'");
    await loader.query("set lock_timeout = '50ms'; begin; insert into items values (2, 90), (2, 91)");
    for (const k of [4, neighbour]) {
      t.equal(await outcome(app, `insert into parents values (${k}, 90)`), "55P03", "another key waits");
    }
    t.equal(await outcome(app, "insert into parents values (2, 91)"), "done", "the same key doesn't");
    await loader.query("rollback; set lock_timeout = '50ms'");
    await app.query("begin; insert into parents values (2, 92)");
    for (const k of [4, neighbour]) {
      t.equal(await outcome(loader, `insert into items values (${k}, 92)`), "55P03");
    }
    t.equal(await outcome(loader, "insert into items values (2, 92)"), "done");
    await app.query("commit");
  });
});
