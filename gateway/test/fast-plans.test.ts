// needs: postgres
/** Which statements may take the fast path, and which requests do. No server is needed. */

import { mapFromJson } from "@quorate/sharding";
import { test } from "tap";
import { loadParser, statementsOf } from "../src/facts/parser.ts";
import { noData } from "../src/shards/connections/messages.ts";
import { RequestMatcher, rewritten } from "../src/shards/fast-path/request-matcher.ts";
import { isWideRead } from "../src/shards/routing/duties.ts";
import { FastPlanCache } from "../src/shards/routing/plan-cache.ts";
import type { Prepared } from "../src/shards/routing/statements.ts";
import { type Parsed, planned, type Scope, Texts } from "../src/shards/routing/statements.ts";
import { wire } from "./lib/raw-client.ts";

await loadParser();

const columns = [{ name: "id", type: "integer" }, { name: "n" }];
const ranges = [
  { low: 0, shard: "s1" },
  { low: 2 ** 31, shard: "s2" },
];
const map = mapFromJson(
  {
    version: 1,
    schemaVersion: 1,
    home: "s1",
    shards: ["s1", "s2"].map((name) => ({ name, identifier: name })),
    groups: [{ name: "g", type: "integer", ranges }],
    schemas: ["public", "other"],
    relations: [
      ...["t", "listeners"].map((name) => ({
        schema: "public",
        name,
        kind: "sharded",
        group: "g",
        key: "id",
        columns,
      })),
      ...["at_home", "twice"].map((name) => ({
        schema: "public",
        name,
        kind: "single",
        place: "s1",
        columns,
      })),
      { schema: "other", name: "twice", kind: "sharded", group: "g", key: "id", columns },
    ],
  },
  statementsOf,
);
const scope: Scope = { map, searchPath: ["public"], madeOf: "public" };
const texts = new Texts();
const planOf = (text: string) => planned(texts.statementsNow(text)?.[0] as Parsed, scope);

/** Key 1 is on s1, and key 2 on s2. */
test("a statement for one shard that has no duties may take it", async (t) => {
  for (const text of [
    "select 1",
    "select n from t where id = $1",
    "update t set n = 1 where id = 1",
    "insert into t values ($1, 0)",
    "delete from at_home",
    "select 'nextval' from t where id = 1",
  ]) {
    const { duties, fastPath } = planOf(text);
    t.same({ duties, fastPath }, { duties: [], fastPath: true }, text);
  }
});

test("a duty keeps a statement off it", async (t) => {
  for (const [text, duty] of [
    ["select from twice", "confirm names"],
    ["select nextval('s')", "note fetched ids"],
    ["select pg_cancel_backend($1)", "route signal"],
    ["select pg_drop_replication_slot($1)", "keep feeds"],
    ["select * into temp copied from at_home", "note definitions"],
    ["select pg_notify('a', 'b')", "note notifications"],
    ["select from listeners where id = $1", "note notifications"],
  ] as const) {
    const { duties, fastPath } = planOf(text);
    t.same({ duties, fastPath }, { duties: [duty], fastPath: false }, text);
  }
  t.same(
    [1, 2].map((id) => planOf(`select from listeners where id = ${id}`).fastPath),
    [false, true],
    "unless it is a duty at home, and the statement goes elsewhere",
  );
});

test("a plain read of several shards may take it, unless its values choose the shards", async (t) => {
  for (const [text, isWide] of [
    ["select n from t where n = $1 order by id limit 5", true],
    ["select count(*) from t join at_home using (n)", true],
    ["select n from t where id in ($1, $2)", false],
    ["select n from t for update", false],
    ["select n from listeners", false],
    ["with gone as (delete from t returning n) table gone", false],
  ] as const) {
    const { plan, duties } = planOf(text);
    t.equal(isWideRead("SelectStmt", plan, duties), isWide, text);
  }
});

test("all else stays off it", async (t) => {
  for (const text of [
    "select n from t",
    "select n from t where id in (1, 2)",
    "explain select n from t where id = 2",
    "explain (shards) select n from t where id = 2",
    "declare c cursor for select n from t where id = 2",
    "copy (select n from t where id = 2) to stdout",
    "select set_config('timezone', 'UTC', false)",
    "SELECT quorate.pieces()",
    "lock at_home",
    "do 'begin end'",
    "create temp table x ()",
  ]) {
    t.equal(planOf(text).fastPath, false, text);
  }
});

test("a request takes it only if it is complete, well formed, and allowed by its plan", async (t) => {
  const { parse, bind, describe, execute, sync } = wire;
  const types = Buffer.of(0, 1, 0, 0, 0, 23);
  const preparedOf = (text: string): Prepared => {
    planOf(text).descriptions.set(types.toString("latin1"), { types, rows: noData });
    return { text, statement: texts.statementsNow(text)?.[0], types, shape: undefined };
  };
  const text = "delete from t where id = $1";
  const prepared = new Map([
    ["plain", preparedOf(text)],
    ["duty", preparedOf("delete from listeners where id = $1")],
  ]);
  const matcher = new RequestMatcher(new FastPlanCache(texts), prepared);
  const outcomeOf = (...messages: Buffer[]) => {
    const bytes = Buffer.concat(messages);
    const found = matcher.read(bytes, 0, bytes.length, scope);
    return typeof found === "string" || found.kind !== "statements"
      ? found
      : [found.shard, rewritten.latin1Slice(0, found.length)];
  };
  const [bound, rest] = [bind("", "plain", ["2"]), [describe("P", ""), execute(""), sync()]];
  const onShard = Buffer.concat([parse("", text, [23]), bind("", "", ["2"]), ...rest]);
  t.same(outcomeOf(bound, ...rest), ["s2", onShard.latin1Slice()]);
  t.equal(outcomeOf(bind("", "duty", ["2"]), ...rest), "no");
  t.equal(outcomeOf(bind("portal", "plain", ["2"]), execute("portal"), sync()), "no");
  t.equal(outcomeOf(bind("", "plain", ["2", "3"]), ...rest), "no");
  t.equal(outcomeOf(bound, execute(""), bind("", "plain", ["1"]), ...rest), "no", "two shards");
  t.equal(outcomeOf(Buffer.from(bound).fill(1, bound.length - 1), ...rest), "no", "a missing format");

  // Between two messages the client may be waiting for an answer.
  const whole = Buffer.concat([bound, ...rest]);
  const borders = [bound.length, bound.length + 7, whole.length - 5];
  const lengths = Array.from({ length: whole.length - 1 }, (_, at) => at + 1);
  t.same(
    lengths.map((length) => outcomeOf(whole.subarray(0, length))),
    lengths.map((length) => (borders.includes(length) ? "no" : "incomplete")),
  );
});
