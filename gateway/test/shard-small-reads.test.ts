/** Sorted rows and totals that the gateway merges, and plans of pieces that shards keep, give the answers of one server. */
import { int32Bytes, message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import { type Test, test } from "tap";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { readable, wire } from "./lib/raw-client.ts";
import { bound, type Step, startTwins, type Twins } from "./lib/twins.ts";

const schema = `
  create domain rank as int; create type mood as enum ('sad', 'glad');
  create table t (id int primary key, small int2, big int8, day date, at timestamptz, stamp timestamp, hour time, u uuid,
    flag bool, word text collate "C", short varchar(9) collate "C", human text collate "und-x-icu", pad char(3), r rank,
    n numeric, m mood);
  create table parted (id int, n int) partition by range (n);
  create table low partition of parted for values from (0) to (10);
  create schema other; create table other.t (id int primary key, small int2)`;

const placing =
  "select quorate.shard_table('t', 'id'), quorate.shard_table('other.t', 'id'), quorate.shard_table('parted', 'id')";

/** Each column has ties, nulls and the extremes of its type, on several shards. */
const pick = (...values: string[]): string =>
  `(array[${values.map((each) => `'${each}'`)}, null])[1 + (i * 7 + i / 5) % ${values.length + 1}]`;
const words = pick("", "a", "a ", "ab", "B", "é", "€", "\u0001", "a\u0001");
const filling = `
  insert into t select i, ${pick("-32768", "-1", "0", "255", "256", "32767")}::int2,
    ${pick("-9223372036854775808", "-1", "4294967296", "9223372036854775807")}::int8,
    ${pick("-infinity", "0044-03-15 BC", "1999-12-31", "2000-01-02", "infinity")}::date,
    ${pick("-infinity", "1999-12-31 23:00-02", "2000-01-01 00:30+00", "1970-01-01", "infinity")}::timestamptz,
    ${pick("-infinity", "1999-12-31 23:59:59.999999", "2000-01-01")}::timestamp, ${pick("00:00", "12:00", "24:00")}::time,
    ${pick("0".repeat(32), `7f${"f".repeat(30)}`, `80${"0".repeat(30)}`, `${"0".repeat(31)}1`)}::uuid,
    ${pick("t", "f")}::bool, ${words}, ${words}, ${words}, ${pick("a", "a\u0001", "b")}, ${pick("-2147483648", "5", "2147483647")}::int,
    i % 7 - 2.5, ${pick("sad", "glad")}::mood from generate_series(1, 60) i;
  insert into other.t select i, -i from generate_series(101, 109) i;
  insert into parted select i, i from generate_series(1, 9) i`;

const withKeys = ["small", "big", "day", "at", "stamp", "hour", "u", "flag", "word", "short", "r"];
const directions = ["", "desc", "nulls first", "desc nulls last"];

const inBinary = (sql: string, ...formats: number[]): Step => [
  wire.parse("", sql),
  message(fe.bind, Buffer.alloc(6), Buffer.from([formats.length, ...formats].flatMap((each) => [0, each]))),
  wire.describe("P", ""),
  wire.execute(""),
  wire.sync(),
];

/** Often enough for a shard to keep the plan, also a generic one. */
const often = (step: Step): Step[] => Array.from({ length: 9 }, () => step);

/** Runs the steps on both, and returns whether the gateway has sent a rest for any of them. */
async function needsRest(t: Test, twins: Twins, steps: readonly Step[], fails = 0): Promise<boolean> {
  const requests = t.capture(ShardSession.prototype, "request", ShardSession.prototype.request);
  await twins.same(t, steps, fails);
  requests.restore();
  return requests().some(({ args }) => args[0].includes("quorate: the rest"));
}

/** A request for pieces as a gateway of release 0.3 sends it. A shard answers it as one of that release answers both. */
function withoutMerging(request: Buffer): Buffer {
  const parts: Buffer[] = [];
  for (let at = 0; at < request.length; at += parts.at(-1)?.length ?? 0) {
    parts.push(request.subarray(at, at + 1 + request.readInt32BE(at + 1)));
  }
  const hasNoRound = (part: Buffer) =>
    part[0] === fe.bind && part.length > 20 && part.readInt32BE(part.length - 10) === -1;
  return Buffer.concat(
    parts.map((part) =>
      hasNoRound(part)
        ? message(fe.bind, part.subarray(5, -10), int32Bytes(1), "0", part.subarray(-6))
        : part,
    ),
  );
}

test("small reads of all shards", { timeout: 300_000 }, async (t) => {
  const twins = await startTwins(t, { asSuperuser: true });
  const { same, answersTo, errorsOf } = twins;
  await same(t, [schema]);
  t.equal(await errorsOf("create role clerk"), "");
  t.equal(await errorsOf(placing), "");
  await same(t, ["grant select on t to clerk", filling]);
  const merged = async (t: Test, steps: readonly Step[], fails = 0) =>
    t.notOk(await needsRest(t, twins, steps, fails), "no rest has run");

  await t.test("each order that has a key", async (t) => {
    const orders = withKeys.flatMap((column) => directions.map((way) => `${column} ${way}`));
    await merged(
      t,
      orders.map((order) => `select id from t order by ${order}, id desc`),
    );
    await merged(t, [
      "select word, small, * from t order by word desc, small, flag desc, id limit 25 offset 9",
      "select small from t order by small limit 30",
      'select human from t order by human collate "C" desc',
      "select id, id from t order by id using > limit 3",
      "select from t order by id limit 4; select 1 from t limit 7 offset 55",
      "select id, sum(small) from t group by id order by 2, 1 limit 5",
      "select id from t union all select id from other.t order by 1 desc limit 12",
      "select id from t where id < 0 order by id",
      inBinary("select * from (select id, at, word from t) s order by at, id limit 9", 1),
      inBinary("select id, word from t order by day, id limit 9", 0, 1),
      ...["begin", "insert into t (id) values (-1)", "select id from t order by id limit 2", "rollback"],
      `select id as ${"long".repeat(20)} from t order by 1 limit 1`,
    ]);
  });

  await t.test("the gateway counts one round trip to each shard", async (t) => {
    const operator = await twins.raw({ user: "postgres", database: "quorate" });
    t.teardown(() => operator.close());
    const trips = async (): Promise<number> =>
      Number(/server_round_trips\D+(\d+)/.exec(readable(await operator.query("show stats")).join())?.[1]);
    const counts: number[] = [];
    for (const step of often("select id from t order by at, id limit 3")) {
      const before = await trips();
      await answersTo(step);
      counts.push((await trips()) - before);
    }
    t.equal(Math.min(...counts), 3);
  });

  await t.test("other orders are left to the gatherer", async (t) => {
    await same(t, [
      `create function backwards(varchar, varchar) returns int immutable language sql as 'select bttextcmp($2, $1)';
       create function follows(varchar, varchar) returns bool immutable language sql as 'select backwards($1, $2) < 0';
       create function alike(varchar, varchar) returns bool immutable language sql as 'select backwards($1, $2) = 0';
       create operator <<< (function = follows, leftarg = varchar, rightarg = varchar);
       create operator === (function = alike, leftarg = varchar, rightarg = varchar);
       create operator class backwards for type varchar using btree as operator 1 <<<, operator 3 ===,
         function 1 backwards(varchar, varchar)`,
    ]);
    for (const sql of [
      ...["human", "pad", "n", "m", "short using <<<"].map(
        (order) => `select id from t order by ${order}, id limit 40`,
      ),
      "select distinct small from t order by 1 limit 3",
      "select small from t order by 1 fetch first 1 row with ties",
      "select id from t order by id limit length(current_user)",
      ...["sum(big)", "avg(small)", "min(human)", "count(*) + 1", "count(distinct small)"].map(
        (each) => `select ${each} from t`,
      ),
      "select count(*) from t having count(*) > 30",
      "select count(*) from t limit 0",
    ]) {
      t.ok(await needsRest(t, twins, [sql]), "a rest has run");
    }
  });

  await t.test("LIMIT and OFFSET", async (t) => {
    const sql = "select id from t order by id limit $1 offset $2";
    const most = "9223372036854775807";
    const counts = [
      ["3", "11"],
      ["0", "0"],
      [null, "57"],
      ["2", null],
      [most, "58"],
      [most, most],
      ["5", "60"],
    ];
    await merged(
      t,
      [...counts, ...counts].map((each) => bound(sql, ...each)),
    );
    await merged(t, [bound("select id from t order by id limit $1::int + 1", "2")]);
    t.match(await errorsOf(bound(sql, "-1", "5")), /C2201W/);
    t.match(await errorsOf(bound(sql, "1", "-5")), /C2201X/);
  });

  await t.test("more rows than the gateway holds", async (t) => {
    const wide = "select g, id, repeat('x', 900) from t, generate_series(1, 100) g";
    for (const sql of [
      `${wide} order by g, id`,
      `${wide} order by id, g`,
      `${wide} order by id, g limit 3000`,
    ]) {
      const [found, wanted] = await answersTo(sql);
      t.ok(found?.join() === wanted?.join() && (found?.length ?? 0) > 3000, sql);
    }
    t.match(await errorsOf("select 1 / (id - 55) from t order by id limit 60"), /C22012/);
  });

  await t.test("totals", async (t) => {
    const extremes = withKeys
      .filter((each) => !/^(u|flag)$/.test(each))
      .map((each) => `min(${each}), max(${each})`);
    const all = `count(*), count(day), sum(small), sum(r), count(*) filter (where flag), bool_and(flag), bool_or(flag), ${extremes}`;
    const totals = ["true", "id < 0", "id + 0 = 4", "small < 0"].map(
      (filter) => `select ${all} from t where ${filter}`,
    );
    await merged(t, [...totals, ...totals.map((sql) => inBinary(sql, 1))]);
    await merged(t, [
      inBinary("select count(*), count(*), sum(small) from t", 0, 1, 0),
      "select count(distinct id), coalesce(sum(id) filter (where id < 0), '0') from t",
    ]);
  });

  await t.test("beside a shard of release 0.3", async (t) => {
    const { request } = ShardSession.prototype;
    const reads = ["select id from t order by at, id limit 9", "select count(*) from t"];
    for (const old of [["s1"], ["s3"], ["s1", "s2", "s3"]]) {
      await merged(t, reads);
      const patch = t.capture(
        ShardSession.prototype,
        "request",
        function (this: ShardSession, bytes, options) {
          const isOld = old.includes(this.shard) && bytes.includes("quorate.pieces()");
          return request.call(this, isOld ? withoutMerging(bytes) : bytes, options);
        },
      );
      await same(t, [...reads, ...reads, "begin", ...reads, "commit"]);
      t.equal(
        patch().filter(({ args }) => args[0].includes("quorate: the rest")).length,
        6,
        `rests beside ${old}`,
      );
      patch.restore();
    }
  });

  await t.test("a plan is kept", async (t) => {
    const plans = async (step: Step): Promise<number> =>
      (await answersTo(step))[0]?.filter((line) => /^N .*SEQSCAN/s.test(line)).length ?? 0;
    await answersTo("begin; set local debug_print_plan = on; set local client_min_messages = log");
    for (const step of [
      "select id from t where small = 0",
      bound("select id from t where small = $1", "0"),
    ]) {
      t.equal(await plans(step), 1, "control: it is planned at first");
      for (const again of often(step)) {
        await plans(again);
      }
      t.equal(await plans(step), 0);
    }
    await answersTo("rollback");
  });

  await t.test("a kept plan never outlives what its text means", async (t) => {
    const top = "select * from t order by id desc limit 2";
    const reads = [
      top,
      bound("select id from t where small < $1 order by id", "0"),
      "select count(*) from parted",
    ];
    for (const [change, isRefused = false] of [
      ["set search_path = other, public"],
      ["reset search_path"],
      ["alter table t add extra int default 7"],
      ["create index small on t (small); set enable_seqscan = off"],
      ["drop index small"],
      ["alter table t alter small type int using small / 2 - 1"],
      [
        "create table high partition of parted for values from (10) to (99); insert into parted values (1, 50)",
      ],
      [
        "alter table t enable row level security; create policy p on t using (id < 30); grant select on parted to clerk",
      ],
      ["set role clerk"],
      [
        "reset role; alter policy p on t using (id % 2 = current_setting('app.rest')::int); set app.rest = 0; set role clerk",
      ],
      ["set app.rest = 1"],
      ["reset role; revoke select on t from clerk; set role clerk", true],
    ] as const) {
      for (const step of reads.flatMap(often)) {
        await answersTo(step);
      }
      await same(t, [change]);
      for (const step of reads) {
        const [found, wanted] = await answersTo(step);
        t.same(
          found?.filter((line) => /^[DCE] /.test(line)),
          wanted?.filter((line) => /^[DCE] /.test(line)),
          change,
        );
      }
      t.equal(/C42501/.test(await errorsOf(top)), isRefused);
    }
    await same(t, ["reset role"]);
    const moments = new Set<string | undefined>();
    for (const step of often("select 'now'::timestamptz from t order by id limit 1")) {
      moments.add((await answersTo(step))[0]?.join());
    }
    t.equal(moments.size, 9, "'now' is read each time");
  });
});
