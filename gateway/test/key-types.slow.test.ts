// needs: postgres
/** Tables whose keys are domains, dates or timestamps answer as in a plain database, whatever the settings are. */
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const schema = `
  create domain positive as int check (value > 0); create domain tenant as positive default 77;
  create domain code as varchar(8); create domain coarse as timestamp(0);
  create table tenants (id tenant primary key, n int); create table orders (tenant bigint references tenants, n int);
  create table codes (code code primary key);
  create table days (at date, n int); create table moments (at timestamp, n int);
  create table events (at timestamptz default now(), n int, seen timestamptz default now());
  create function on_day(day date) returns bigint language sql as 'select count(*) from days where at = day'`;
const placing = `
  select quorate.shard_table('tenants', 'id'), quorate.shard_table('orders', 'tenant'), quorate.shard_table('codes', 'code'),
    quorate.shard_table('days', 'at'), quorate.shard_table('moments', 'at'), quorate.shard_table('events', 'at'),
    quorate.shard_function('on_day(date)', 'day')`;

/** Each has an offset, so a gateway can read it for all three types. */
const plain = [
  ...["2026-12-31 23:59:59.999999+00", "2024-02-29T01:02:03.5Z", "1999-03-01 00:00-0330", "2100-02-28 +14"],
  ...["1880-01-01 12:00:00+00:53:28", "0044-03-15 12:00:00 -02 BC", "12345-06-07 08:09:10.01+05:45"],
  ...["0020-01-02 03:04+00", "infinity", "-infinity"],
];
const others = [
  "01/02/2026",
  "2026-03-08 02:30",
  "2026-01-02",
  "Jan 5 2026 10:00 EST",
  "2026-01-01 24:00+00",
  "epoch",
];

const copy = (table: string, lines: readonly string[]): Step => [
  wire.query(`copy ${table} from stdin`),
  wire.copyData(lines.map((line) => `${line}\n`).join("")),
  wire.copyDone(),
];

test("types of keys", async (t) => {
  const { same, errorsOf, onEach, client } = await startTwins(t);
  await same(t, [schema]);
  t.equal(await errorsOf(placing), "");
  const app = await client();
  const whereIs = async (sql: string, ...values: unknown[]): Promise<string> =>
    (await app.query(`explain (shards) ${sql}`, values)).rows[0]["QUERY PLAN"];

  await t.test("domains", async (t) => {
    await same(t, [
      "insert into tenants values (1, 1), (2, 2), (3::tenant, 3); insert into tenants (n) values (0)",
      bound("insert into tenants values ($1, 4), ($2, 5)", "4", "5"),
      bound("insert into codes values ($1), ($2), ('c'), ('d')", "a", "b"),
      copy("tenants", ["6\t6", "7\t7", "8\t8"]),
      "insert into orders select id, n from tenants; insert into tenants select n + 10, n from orders",
      ...["1", "2", "77"].map((id) =>
        bound("select * from tenants join orders on tenant = id where id = $1", id),
      ),
      "select id, count(tenant) from tenants left join orders on tenant = id group by 1 order by 1",
      "select * from codes where code = 'b'; select * from codes order by 1",
    ]);
    await same(t, ["insert into tenants values (-1, 0)", "insert into orders values (999, 0)"], 2);
    t.match(await whereIs("select from tenants join orders on tenant = id where id = 2"), /^Runs on s\d$/);
    t.notOk((await onEach("select count(*)::int from tenants")).includes(0), "each shard has rows");
  });

  for (const table of ["days", "moments", "events"]) {
    await t.test(table, async (t) => {
      const all = [...plain, ...others];
      const lookups = all.flatMap((at) => [
        `select n from ${table} where at = '${at}' order by 1`,
        bound(`select n from ${table} where at = $1 order by 1`, at),
      ]);
      await same(t, [
        "set timezone = 'America/New_York'; set datestyle = 'ISO, DMY'",
        ...all.map((at, n) => `insert into ${table} values ('${at}', ${n})`),
        ...all.map((at) => bound(`insert into ${table} values ($1, 20), ('${plain[0]}', 21)`, at)),
        copy(
          `${table} (at, n)`,
          plain.map((at) => `${at}\t30`),
        ),
        `insert into ${table} select '2026-01-01'::date + n, n from generate_series(0, 9) n`,
        ...lookups,
        "set timezone = 'Asia/Tokyo'; set datestyle = 'SQL, MDY'",
        ...lookups,
        ...["date", "timestamp", "timestamptz"].map(
          (type) => `select n from ${table} where at in ('2026-01-02', '2026-01-03'::${type}) order by 1`,
        ),
        `select at, count(*) from ${table} group by 1 order by 1`,
      ]);
      await same(t, [`insert into ${table} values ('01/03/2026'::date + 1, 0)`, ...lookups]);
      await same(t, [copy(`${table} (at, n)`, ["01/02/2026\t40"]), ...lookups]);
      t.match(await whereIs(`select from ${table} where at = '${plain[1]}'`), /^Runs on s\d$/);
      t.match(await whereIs(`select from ${table} where at = $1`, new Date()), /^Runs on s\d$/);
      for (const n of [1, 2, 3, 4, 5, 6]) {
        const bytes = Buffer.alloc(table === "days" ? 4 : 8, n);
        bytes[0] = 0;
        await app.query(`insert into ${table} values ($1, -1)`, [bytes]);
        t.equal((await app.query(`delete from ${table} where at = $1`, [bytes])).rowCount, 1, "binary");
      }
    });
  }

  await t.test("across types, and by default", async (t) => {
    await same(t, [
      "set timezone = 'America/New_York'; set datestyle = ISO",
      "select count(*) from days join moments using (at); select count(*) from days d join events e on d.at = e.at",
      "prepare rounded (coarse) as select count(*) from moments where at = $1",
      ...[1, 2, 3, 4].map((n) => `execute rounded('2026-01-0${n} 00:00:00.1')`),
      "select count(*) from moments where at in (select at from events)",
      "select count(*) from days a join days b using (at); select on_day('2026-01-02')",
      "begin; select from days where at = '2026-01-03'; select pg_sleep(0.01)",
      "insert into events (n) values (1), (2) returning at = now(), at = seen; rollback",
      "insert into events (n) values (1) returning at = seen",
    ]);
    for (const type of ["timestamp(3)", "coarse"]) {
      t.match(await errorsOf(`create table x (at ${type}); select quorate.shard_table('x', 'at')`), "42P16");
    }
    const rounds =
      "create function f(coarse) returns int return 1; select quorate.shard_function('f(coarse)', '$1')";
    t.match(await errorsOf(rounds), "22023");
    t.match(await errorsOf("truncate days; alter table days alter at type timestamp"), "42P16");
  });
});
