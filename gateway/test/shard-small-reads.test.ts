// needs: postgres
/**
 * Sorted rows and totals that the gateway merges, also on its fast path, and the plans and reads that shards keep, give the
 * answers of one server.
 */
import { poll } from "@quorate/common";
import { cancelRequest, message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import { type Test, test } from "tap";
import type { SettableLeaderSource } from "../src/route/leader-source.ts";
import { failure } from "../src/shards/connections/messages.ts";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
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

/** Often enough for a shard to keep the plan, also a generic one, and then the whole read. */
const often = (step: Step): Step[] => Array.from({ length: 10 }, () => step);

/** Runs the step often, and returns how the fast path and the general path have asked for pieces the last time. */
async function pathsOf(t: Test, { answersTo }: Twins, step: Step, last = step): Promise<string> {
  for (const each of often(step)) {
    await answersTo(each);
  }
  const passes = t.capture(ShardSession.prototype, "pass", ShardSession.prototype.pass);
  const requests = t.capture(ShardSession.prototype, "request", ShardSession.prototype.request);
  const [found, wanted] = (await answersTo(last)).map(essence);
  passes.restore();
  requests.restore();
  t.same(found, wanted);
  const asks = ({ args }: { args: readonly [Buffer, ...unknown[]] }) => args[0].includes("quorate.pieces()");
  return [passes().some(asks) && "fast", requests().some(asks) && "general"].filter(Boolean).join(", then ");
}

/** A shard may fail before the gateway has passed on what precedes the rows, and names the place of an error differently. */
const essence = (lines: readonly string[]): readonly string[] =>
  lines.some((line) => line.startsWith("E "))
    ? lines.filter((line) => /^[1EZ] /.test(line)).map((line) => line.replace(/\|W.*/s, ""))
    : lines;

/** Runs the steps on both, and returns whether the gateway has sent a rest for any of them. */
async function needsRest(t: Test, twins: Twins, steps: readonly Step[], fails = 0): Promise<boolean> {
  const requests = t.capture(ShardSession.prototype, "request", ShardSession.prototype.request);
  await twins.same(t, steps, fails);
  requests.restore();
  return requests().some(({ args }) => args[0].includes("quorate: the rest"));
}

test("small reads of all shards", { timeout: 300_000 }, async (t) => {
  const twins = await startTwins(t, { asSuperuser: true });
  const { same, answersTo, errorsOf } = twins;
  await same(t, [schema]);
  t.equal(await errorsOf("create role clerk"), "");
  t.equal(await errorsOf(placing), "");
  await same(t, ["grant select on t to clerk", filling]);
  const merged = async (t: Test, steps: readonly Step[], fails = 0) =>
    // The third time is on the fast path.
    t.notOk(await needsRest(t, twins, [...steps, ...steps, ...steps], fails), "no rest has run");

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
    const growing = "select g, id, repeat('x', 900) from t, generate_series(1, $1::int) g order by g, id";
    t.equal(await pathsOf(t, twins, bound(growing, "0"), bound(growing, "80")), "fast");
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

  await t.test("the fast path", async (t) => {
    const paths = (step: Step, last = step) => pathsOf(t, twins, step, last);
    const top = "select id, word from t where small < $1 order by at, id limit $2";
    const withConstants = (value: string) =>
      `select id from t where word > '${value}' order by id desc limit 4`;
    const named = [wire.bind("", "top", ["5", "3"]), wire.execute(""), wire.sync()];
    await same(t, [[wire.parse("top", top), wire.sync()]]);
    for (const [step, last] of [
      [bound(top, "5", "3"), bound(top, null, "7")],
      [named, named],
      [withConstants("a"), withConstants("é''")],
      [bound(withConstants("a")), bound(withConstants("B"))],
      [inBinary("select count(*), max(at) from t", 1), inBinary("select count(*), max(at) from t", 0, 1)],
      ["select flag from t where small = 0 and flag", "select flag from t where small = 255 and flag"],
    ] as const) {
      t.equal(await paths(step, last), "fast");
    }
    await same(t, [[wire.bind("", ""), wire.execute(""), wire.sync()]], 1);
    await paths(bound(withConstants("a")));
    await same(t, [[wire.bind("", ""), wire.describe("P", ""), wire.execute(""), wire.sync()]]);

    const divided = (by: string) => `select id from t where 5 / (small + ${by}) > 9 order by id`;
    const dated = (day: string) => `select id from t where day = '${day}' order by id`;
    for (const [step, last] of [
      [divided("0.5"), divided("1.0")],
      [bound(divided("0.5")), bound(divided("1.0"))],
      [bound(dated("2000-01-02")), bound(dated("no day"))],
      [bound(top, "5", "3"), bound(top, "x", "3")],
    ] as const) {
      t.equal(await paths(step, last), "fast", "an error isn't met twice");
    }
    const skipping = "select id from t order by id offset $1";
    t.equal(
      await paths(bound(skipping, "58"), bound(skipping, "-1")),
      "fast, then general",
      "it needs a rest now",
    );
    const inParts = [wire.bind("", "top", ["5", "3"]), wire.execute("", 2), wire.sync()];
    t.equal(await paths(named, inParts), "general");
    await paths(withConstants("a"));
    t.match(
      await errorsOf([message(fe.query, Buffer.from(`${withConstants("\xff")}\0`, "latin1"))]),
      /C22021/,
    );

    await same(t, ["set default_transaction_isolation = serializable"]);
    t.equal(await paths(withConstants("a")), "general");
    await same(t, ["reset default_transaction_isolation"]);
    t.equal(await paths(withConstants("a")), "fast");
  });

  await t.test("operators see a read of the fast path once, and can ban it", async (t) => {
    const operator = await twins.gateway.client({ database: "quorate" });
    t.teardown(() => operator.end());
    const sql = "select true as counted from t where small = 0";
    t.equal(await pathsOf(t, twins, sql), "fast");
    const count = (await answersTo(sql))[1]?.filter((line) => line.startsWith("D ")).length ?? 0;
    const { rows } = await operator.query("show queries");
    const found = rows.find(({ query }) => /counted/i.test(query));
    t.same([found?.calls, found?.rows].map(Number), [12, 12 * count]);
    t.notOk(rows.some(({ query }) => /pieces/i.test(query)));
    await operator.query(`ban query ${found?.fingerprint}`);
    t.match(await errorsOf(sql), /banned/);
  });

  /** The second shard gets a new term. */
  const changeLeader = (): void => {
    const leaders = twins.gateway.worker.options.shards[0]?.leaders as SettableLeaderSource;
    const { leader } = leaders.view;
    leaders.set({ ...leaders.view, leader: leader && { ...leader, term: leader.term + 1 } });
  };

  await t.test("a loss that the pool can't hide is repeated once on both paths together", async (t) => {
    const { request, pass } = ShardSession.prototype;
    const error = failure({ code: "08006", message: "the connection was lost" });
    const step = bound("select id from t where small = $1 order by id", "0");
    for (const losses of [1, 2]) {
      t.equal(await pathsOf(t, twins, step), "fast");
      let attempts = 0;
      const isLost = ({ shard }: ShardSession, bytes: Buffer): boolean =>
        shard === "s2" && bytes.includes("quorate.pieces()") && ++attempts <= losses;
      const patches = [
        t.capture(
          ShardSession.prototype,
          "pass",
          function (this: ShardSession, ...args: Parameters<typeof pass>) {
            if (isLost(this, args[0])) {
              setImmediate(() => {
                changeLeader();
                args[3].done(error);
              });
            } else {
              pass.apply(this, args);
            }
          },
        ),
        t.capture(
          ShardSession.prototype,
          "request",
          async function (this: ShardSession, ...args: Parameters<typeof request>) {
            if (!isLost(this, args[0])) {
              return request.apply(this, args);
            }
            changeLeader();
            return { end: undefined, error };
          },
        ),
      ];
      t.match(await errorsOf(step), losses === 1 ? /^$/ : /C08006/);
      t.equal(attempts, 2);
      patches.forEach((each) => void each.restore());
    }
  });

  await t.test("a read that waits", async (t) => {
    const [reader, other] = [await twins.raw(), await twins.client()];
    const locker = await (twins.servers[1] as Twins["servers"][number]).connect("", "app");
    t.teardown(() => Promise.all([reader.close(), other.end(), locker.end()]));
    const sql = "select * from other.t order by id limit 1";
    const waiter = async () => (await twins.onEach("select max(pid) from pg_locks where not granted"))[1];
    const until = (holds: () => Promise<boolean>) =>
      poll(holds, { what: "the read to wait", timeoutMs: 20_000 });
    const waitFor = async (block: () => Promise<unknown>): Promise<void> => {
      for (const _ of often(sql)) {
        await reader.query(sql);
      }
      await block();
      reader.send(wire.query(sql));
      await until(async () => (await waiter()) !== null);
    };
    const lock = () => locker.query("begin; lock other.t");
    const answer = async (): Promise<string> => readable(await reader.until(1)).join();

    await waitFor(lock);
    const canceller = await RawClient.open(twins.gateway.port);
    canceller.send(cancelRequest(reader.cancelKey as Buffer));
    t.match(await answer(), /^E .*C57014.*,Z I$/, "it can be cancelled");
    canceller.close();
    await locker.query("rollback");

    for (const [losses, hasNewLeader, wanted] of [
      [1, false, /^E .*C57P01/],
      [1, true, /^T .*,D .*,C SELECT 1/s],
      [2, true, /^E .*C57P02/],
    ] as const) {
      await waitFor(lock);
      for (let count = 0; count < losses; count++) {
        const pid = await waiter();
        void (hasNewLeader && changeLeader());
        await twins.servers[1]?.sql(`select pg_terminate_backend(${pid}, 20000)`);
        await (hasNewLeader && count === 0 && until(async () => (await waiter()) !== null));
      }
      await locker.query("rollback");
      t.match(await answer(), wanted, "it is repeated once, and only under a new leader");
    }

    await waitFor(() => other.query("begin; alter table other.t add added text default 'new'"));
    await other.query("commit");
    t.match(await answer(), /^T .*added.*,D .*new,C /s, "it sees the change that it has waited for");
    await other.query("alter table other.t drop added");
  });

  await t.test("a kept read means what a new statement means", async (t) => {
    const isKept = async (step: Step): Promise<boolean> => {
      for (const again of often(step)) {
        await answersTo(again);
      }
      return /was kept/.test((await answersTo(step))[0]?.join() ?? "");
    };
    await same(t, [
      `create schema early; create view seen as select id, small from t;
       create table early.spare (id int primary key, small int2); insert into early.spare values (7, 7)`,
      "set search_path = early, public",
    ]);
    t.equal(await errorsOf("select quorate.shard_table('early.spare', 'id')"), "");
    const seconds = "select extract(epoch from interval '-1 2:00:00') from t order by id limit 1";
    const cases: readonly (readonly [read: Step, change: string])[] = [
      [
        "select * from seen order by id limit 2",
        "create or replace view public.seen as select -id as id, small from t",
      ],
      [seconds, "set intervalstyle = sql_standard"],
      ["select count(*) from t where m = 'sad'", "alter type mood rename value 'sad' to 'blue'"],
      ["select count(*) from parted", "truncate parted"],
      [
        bound("select length(short) + $1 from t order by id limit 2", "1"),
        "create function early.length(varchar) returns int immutable language sql return 77",
      ],
      ["select id, small from t order by id limit 3", "alter table early.spare rename to t"],
    ];
    for (const [read, change] of cases) {
      await answersTo("set client_min_messages = debug2");
      t.ok(await isKept(read), "control: it is kept");
      await answersTo("reset client_min_messages");
      await isKept(read);
      const [before] = await answersTo(read);
      await same(t, [change]);
      const [found, wanted] = (await answersTo(read)).map(essence);
      t.same(found, wanted, change);
      t.notSame(found, before);
    }
    await same(t, ["reset all"]);
    await answersTo("drop view seen; drop schema early cascade; insert into parted values (1, 1)");

    const reload = async (change: string, wanted: string): Promise<void> => {
      for (const server of twins.servers) {
        await server.sql(`alter system ${change}`);
        await server.sql("select pg_reload_conf()");
      }
      const shows = async () => (await twins.onEach("show intervalstyle")).every((each) => each === wanted);
      await poll(shows, { what: "the reload", timeoutMs: 20_000 });
    };
    await isKept(seconds);
    await reload("set intervalstyle = sql_standard", "sql_standard");
    const [found, wanted] = (await answersTo(seconds)).map((lines) =>
      lines.find((line) => line.startsWith("D ")),
    );
    t.equal(found, wanted, "after a reload");
    t.match(found, /-93600/);
    await reload("reset intervalstyle", "postgres");
    await answersTo(seconds);
    await same(t, often(`select id as ${"wide".repeat(20)} from t order by 1 limit 1`));
    await answersTo("set client_min_messages = debug2");
    for (const constant of ["'today'::date", "'{today}'::date[]", "'[today,)'::daterange"]) {
      t.notOk(await isKept(`select ${constant} from t order by id limit 1`), constant);
    }
    await answersTo("reset client_min_messages");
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
    t.equal(moments.size, 10, "'now' is read each time");
  });
});
