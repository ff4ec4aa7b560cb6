/** How a recorded workload is read, and which differences between its answers count. */
import { hash } from "node:crypto";
import { commandComplete, dataRow, rowDescription } from "@quorate/wire/build.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import t from "tap";
import {
  type Answer,
  AnswerWriter,
  type Cells,
  DrawnIds,
  type Entry,
  formatOf,
  judgeAnswers,
  type Leeway,
  LogReader,
  newAnswer,
  ScriptReader,
  type Step,
  Tally,
  type Verdict,
  type WorkloadReader,
  wayAfter,
  whyLeftOut,
} from "../src/replay/index.ts";

const read = (reader: WorkloadReader, text: string): Entry[] => [
  ...text.split("\n").flatMap((line, at) => reader.read(line, at + 1)),
  ...reader.finish(),
];

const stepOf = (sql: string): Step => ({ kind: "statement", line: 1, session: "1", sql });

const log = `\tthe rest of an entry in the file before
2027-01-04 13:17:09.1 UTC [11] app@shop LOG:  statement: BEGIN
2027-01-04 13:17:09.2 UTC [12] web@shop LOG:  execute __quorate_8: select $1,
\t $2, $3, 'LOG:  statement: no'
2027-01-04 13:17:09.2 UTC [12] web@shop DETAIL:  Parameters: $1 = 'it''s, $2 = ''x''
\ttwo\r', $2 = NULL, $3 = ''
2027-01-04 13:17:09.3 UTC [12] web@shop LOG:  execute fetch from S_1/C_2: select $1
2027-01-04 13:17:09.3 UTC [12] web@shop DETAIL:  Parameters: $1 = '9'
2027-01-04 13:17:09.4 UTC [11] app@shop LOG:  statement: execute p(1)
2027-01-04 13:17:09.4 UTC [11] app@shop DETAIL:  prepare: prepare p(int) as select $1
2027-01-04 13:17:09.4 UTC [11] app@shop ERROR:  division by zero
2027-01-04 13:17:09.4 UTC [11] app@shop STATEMENT:  execute p(1)
2027-01-04 13:17:09.5 UTC [11] app@shop LOG:  disconnection: session time: 0:00:00.1
2027-01-04 13:17:09.6 UTC [12] web@shop LOG:  execute <unnamed>: select 2`;

t.test("a log gives each session's statements with their parameters", async (t) => {
  const [app, web] = [
    { kind: "statement", session: "11", role: "app", database: "shop" },
    { kind: "statement", session: "12", role: "web", database: "shop" },
  ];
  const at = (tenths: number): string => `2027-01-04 13:17:09.${tenths} UTC`;
  const entries = [
    { ...app, line: 2, time: at(1), sql: "BEGIN" },
    {
      ...web,
      line: 3,
      time: at(2),
      sql: "select $1,\n $2, $3, 'LOG:  statement: no'",
      parameters: ["it's, $2 = 'x'\ntwo\r", null, ""],
    },
    { ...app, line: 9, time: at(4), sql: "execute p(1)" },
    { kind: "end", session: "11" },
    { ...web, line: 14, time: at(6), sql: "select 2", parameters: [] },
  ];
  t.strictSame(read(new LogReader(), log), entries);
  t.strictSame(read(new LogReader(), log.replaceAll("\n", "\r\n")), entries, "also with CRLF");
});

t.test("the prefixes and settings of other servers", async (t) => {
  for (const [line, role, database] of [
    ["2027-01-04 13:17:09.123 CET [7] LOG:  statement: select 1", undefined, undefined],
    ["2027-01-04 13:17:09 UTC:10.0.0.7(5123):ann@shop:[7]:LOG:  statement: select 1", "ann", "shop"],
    ["2027-01-04 13:17:09 UTC [7]: [3-1] user=ann,db=shop,app=x LOG:  statement: select 1", "ann", "shop"],
    ["2027-01-04 13:17:09 UTC [7-3] ann@shop LOG:  00000: statement: select 1", "ann", "shop"],
    ["[7] LOG:  duration: 0.052 ms  statement: select 1", undefined, undefined],
  ] as const) {
    t.equal(formatOf([line]), "log");
    t.strictSame(
      read(new LogReader(), line),
      [{ ...stepOf("select 1"), session: "7", role, database }],
      line,
    );
  }
  const timed = ["parse", "bind", "execute"].map(
    (verb) =>
      `[7] LOG:  duration: 0.1 ms  ${verb} <unnamed>: select $1\n[7] DETAIL:  parameters: $1 = '${verb}'`,
  );
  t.match(read(new LogReader(), timed.join("\n")), { length: 1, 0: { parameters: ["execute"] } });
  t.equal(formatOf(["2027-01-04 13:17:09 UTC LOG:  statement: select 1"]), "log without process ids");
  t.equal(formatOf(['2027-01-04 13:17:09.123 UTC,"ann","shop",7']), "other log");
  t.equal(formatOf(['{"timestamp":"2027-01-04 13:17:09.123 UTC"}']), "other log");
  t.equal(formatOf(["insert into t values ('[7] LOG:  x');", "-- [7] LOG:  statement: x"]), "sql");
});

t.test("a file of SQL is cut where psql cuts it", async (t) => {
  const statements = [
    "select ';', \"a;\", E'\\';' /* ; /* ; */ */ -- ;\n, 1",
    "do $a$ begin\n perform $$;$$;\n\\ not psql\nend $a$",
    "create rule r as on insert to t do (select 1; select 2)",
    "create or replace function f() returns int begin atomic\n select case when true then 1 end;\n select 2;\nend",
    "begin",
    "end",
  ];
  const sqlOf = (text: string) =>
    (read(new ScriptReader(), text) as Step[]).map(({ line, sql, data }) => [
      line,
      sql,
      ...(data ? [data] : []),
    ]);
  for (const between of [";", ";\n", "; -- it's\r\n\r\n"]) {
    t.same(
      sqlOf(statements.join(between)).map(([, sql]) => sql),
      statements,
    );
  }
  t.same(
    sqlOf("-- a\n\n\\set x 'y\nselect 1 \\gset\ncopy t from stdin;\na;'\r\n\\.\r\n\nselect\n2; select 3\n"),
    [
      [3, "\\set x 'y"],
      [4, "select 1"],
      [4, "\\gset"],
      [5, "copy t from stdin", "a;'\r\n"],
      [9, "select\n2"],
      [10, "select 3"],
    ],
  );
  t.same(sqlOf("select 1;\n'open;\n"), [
    [1, "select 1"],
    [2, "'open;"],
  ]);
});

t.test("what can't be replayed, or would reach beyond the copies, is left out", async (t) => {
  for (const [sql, reason] of [
    ["SELECT 's'::pg_catalog.text, name, value FROM quorate.session_settings() WHERE true", /gateway/],
    ["select 1; COPY (select 1) TO PROGRAM 'mail'", /programs/],
    ["copy t (a) to '/etc/x'", /files/],
    ["create subscription s connection 'x' publication p", /other servers/],
    ['CREATE EXTENSION IF NOT EXISTS "dblink"', /other servers/],
    ["create tablespace t location '/srv/t'", /files/],
    ["copy t from stdin", /aren't logged/],
    ["explain analyze select 1", /EXPLAIN/],
  ] as const) {
    t.match(whyLeftOut(stepOf(sql)), reason, sql);
  }
  for (const sql of [
    `RESET "timezone";SELECT pg_catalog.set_config('app.tenant','7',false)`,
    "copy (select substring(a from 'x') from t) to stdout",
  ]) {
    t.equal(whyLeftOut(stepOf(sql)), undefined, sql);
  }
});

function answerOf(...messages: Buffer[]): Answer {
  const [answer, writer] = [newAnswer(), new AnswerWriter(new Map())];
  for (const bytes of messages) {
    writer.note({ type: bytes.toString("latin1", 0, 1), body: bytes.subarray(5) }, answer, {
      sql: "",
      ordered: true,
    });
  }
  return answer;
}

const rowsOf = (rows: readonly Cells[]): Answer =>
  answerOf(rowDescription(["id", "v"]), ...rows.map(dataRow), commandComplete(`SELECT ${rows.length}`));
const errorOf = (code: string, text = "no"): Answer => answerOf(errorBytes(wireError("ERROR", code, text)));

const ids = new DrawnIds([]);
ids.add({ sequence: "s", first: 100n, last: 110n });
const leeway: Leeway = {
  hash: (text) => hash("sha1", text, "buffer").readUIntBE(0, 6),
  clockSeconds: 2,
  isDrawnId: (name, value) => ids.has(name, value),
};

const judge = (sql: string, plain: Answer, sharded: Answer, control = plain): Verdict =>
  judgeAnswers(stepOf(sql), { plain, control, sharded }, leeway);

/** Each side is written as rows like "1|a". */
function judgeRows(sql: string, plain: string[], sharded: string[], control = plain): Verdict {
  const answer = (rows: string[]): Answer =>
    rowsOf(rows.map((row) => row.split("|").map((cell) => (cell === "null" ? null : cell))));
  return judge(sql, answer(plain), answer(sharded), answer(control));
}

const expected = (reason: RegExp) => ({ kind: "expected", reason });
const different = { kind: "different" };

t.test("rows, and their order", async (t) => {
  t.same(judgeRows("select", ["1|a"], ["1|a"]), { kind: "same" });
  t.same(judgeRows("select", ["1|a", "2|ä", "2|ä"], ["2|ä", "1|a", "3|null", "4|"]), {
    kind: "different",
    reason: "other rows",
    plain: ["3 rows", "(2, ä)"],
    sharded: ["4 rows", "(3, NULL)", "(4, )"],
  });
  t.match(judgeRows("select", ["1|a", "2|b"], ["1|b", "2|a"]), different, "the same values in other rows");
  t.match(judgeRows("select", ["1|null"], ["1|"]), different);
  t.match(judgeRows("select 1 limit 1", ["1|a"], ["2|a"]), { ...different, reason: /LIMIT but no ORDER BY/ });
  const swapped = (sql: string) => judgeRows(sql, ["1|a", "2|a"], ["2|a", "1|a"]);
  t.match(swapped("select (select 1 order by 1), rank() over (order by id)"), expected(/without ORDER BY/));
  t.match(swapped('select order by t."v" desc nulls last limit 2'), expected(/tie/));
  t.match(swapped("select order by 2, id"), { ...different, reason: /^another order of rows$/ });
  t.match(swapped("select order by lower(v)"), { ...different, reason: /unless they tie/ });
  const many = Array.from({ length: 20_000 }, (_, at) => `${at}|a`);
  t.match(judgeRows("select", many, many.with(777, "777|b")), { plain: ["(777, a)"], sharded: ["(777, b)"] });
  t.match(judge("update", answerOf(commandComplete("UPDATE 2")), answerOf(commandComplete("UPDATE 1"))), {
    ...different,
    sharded: ["UPDATE 1"],
  });
});

t.test("only what two unsharded copies differ in is masked", async (t) => {
  const uuid = (digit: number): string => `${digit}c5c4685-6aa4-4c5d-bd89-bda7bbdbadb9`;
  const json = (at: number, total = 30): string[] => [
    `1|{"at": "2027-01-04T13:17:09.${at}", "total": ${total}}`,
  ];
  t.match(
    judgeRows("select", [`1|${uuid(1)}`], [`1|${uuid(2)}`], [`1|${uuid(3)}`]),
    expected(/^random uuids in v$/),
  );
  t.match(judgeRows("select", [`1|${uuid(1)}`], [`1|${uuid(2)}`]), different, "a stored uuid");
  t.match(judgeRows("select", json(1), json(2), json(3)), expected(/^times in v$/));
  t.match(judgeRows("select", json(1), json(2, 1030), json(3)), different, "beside a time");
  t.match(judgeRows("select", ["1|0.1"], ["1|0.2"], ["1|0.3"]), expected(/change with each run in v$/));
  t.match(judgeRows("select", ["1|0.1"], ["2|0.2"], ["1|0.3"]), different, "beside a random column");
  const rounded = (time: string) => judgeRows("select", ["1|2028-03-01 00:00:00"], [`1|${time}`]);
  t.match(rounded("2028-02-29 23:59:59"), expected(/times/));
  t.match(rounded("2028-02-28 23:59:59"), different);
});

t.test("only ids that a statement has drawn together may differ", async (t) => {
  t.match(judgeRows("insert", ["100|a", "101|b"], ["101|a", "108|b"]), expected(/sequence/));
  t.match(judgeRows("select", ['1|{"order_id": 100}'], ['1|{"order_id": 101}']), expected(/sequence/));
  t.match(judgeRows("select", ["99|a"], ["100|a"]), different);
  t.match(judgeRows("select", ["1|100"], ["1|101"]), different, "an amount");
});

t.test("a masked column still shows nulls, shifted times, and the order of its times", async (t) => {
  t.match(
    judgeRows("select", ["1|0.1"], ["1|null"], ["1|0.3"]),
    different,
    "no value instead of a random one",
  );
  const at = (id: number, time: string): string => `${id}|2027-01-04 ${time}`;
  const shifted = (control: string) =>
    judgeRows("select", [at(1, "13:00:00.1")], [at(1, "14:00:00.2")], [at(1, control)]);
  t.match(shifted("13:00:00.3"), different, "another time zone");
  t.match(shifted("13:20:00.3"), expected(/times/), "a random delay");
  const ordered = (plain: string[], sharded: string[]) => {
    const rows = (all: string[], copy: number): string[] =>
      all.map((row) => at(Number(row[0]), `13:00:0${row[2]}.${copy}`));
    return judgeRows("select order by v", rows(plain, 1), rows(sharded, 2), rows(plain, 3));
  };
  t.match(ordered(["1 1", "2 2"], ["2 2", "1 1"]), { ...different, reason: "another order of rows" });
  t.match(ordered(["1 1", "2 1", "3 2"], ["2 1", "1 1", "3 2"]), expected(/tie/));
  t.match(ordered(["1 1", "2 2", "3 2"], ["2 1", "1 1", "3 2"]), expected(/tie/), "rounded times");
});

t.test("the ids of one sequence don't excuse a column of another", async (t) => {
  const drawn = new DrawnIds([
    { column: "org_id", sequence: "orgs" },
    { column: "task_id", sequence: "tasks" },
  ]);
  drawn.add({ sequence: "tasks", first: 1n, last: 20n });
  drawn.add({ sequence: "made later", first: 30n, last: 40n });
  t.same(
    ["org_id", "task_id", "row_id"].map((name) => drawn.has(name, 7n)),
    [false, true, true],
  );
  t.ok(drawn.has("org_id", 35n), "nobody knows which columns a new sequence fills");
});

t.test("errors and notices", async (t) => {
  const fine = rowsOf([]);
  t.match(judge("select", fine, errorOf("QR012")), { kind: "refused", sharded: ["ERROR QR012: no"] });
  t.match(judge("select", fine, errorOf("QR012"), errorOf("23505")), { kind: "refused" }, "beside chance");
  t.match(judge("select", errorOf("0A000"), errorOf("0A000")), { kind: "failed" });
  t.match(judge("select", fine, errorOf("23505")), { ...different, reason: "an error only on shards" });
  t.match(judge("commit", errorOf("23514"), fine), { ...different, reason: "an error only without shards" });
  t.match(judge("select", errorOf("P0001", "30"), errorOf("P0001", "31")), different);
  t.match(
    judge("insert into t values (1), (2)", errorOf("23505"), errorOf("23503")),
    expected(/faulty rows/),
  );
  t.match(judge("insert into t values (1)", errorOf("23505"), errorOf("23503")), different);
  const noticed = (...notices: string[]): Answer => ({ ...fine, notices });
  t.match(judge("select", noticed("a", "b"), noticed("b", "a")), { ...different, reason: "other notices" });
});

t.test("the unsharded copies don't keep what shards have turned down", async (t) => {
  t.equal(wayAfter(stepOf("update t set a = 1"), errorOf("0A000")), "undo");
  t.equal(wayAfter(stepOf("update t set a = 1"), errorOf("23505")), "run");
  t.equal(wayAfter(stepOf("COMMIT"), errorOf("0A000")), "skip");
  t.equal(wayAfter(stepOf("COMMIT"), errorOf("40001")), "run", "one server may fail to serialize too");
});

t.test("statements are counted by their shape, and are slower only if most runs are", async (t) => {
  const tally = new Tally();
  const verdict: Verdict = { kind: "refused", reason: "ERROR 0A000", plain: [], sharded: [] };
  for (let at = 0; at < 3_000; at++) {
    tally.add({ ...stepOf(`select ${at}`), line: at + 1 }, at < 1_500 ? "one" : `${at}`, verdict);
  }
  t.equal(tally.counts.refused, 3_000);
  tally.add(stepOf("select 1"), "one", { ...verdict, kind: "failed", reason: "ERROR 25P02" });
  t.same(
    [tally.counts.failed, tally.cases("failed")],
    [1, []],
    "the rest of a failed transaction isn't listed",
  );
  t.match(tally.cases("refused"), { length: 1_000, 0: { line: 1, count: 1_500, statement: "select 0" } });
  const timesOf = {
    often: [9, 9, 9, 9, 9, 1],
    once: [2_000],
    atFirst: [2_000, 1, 1],
    byChance: [90],
    little: [5, 5, 5, 5, 5],
  };
  for (const [shape, times] of Object.entries(timesOf)) {
    for (const shardedMs of times) {
      tally.time(stepOf(shape), shape, 1, shardedMs);
    }
  }
  t.same(tally.slower(), [
    { line: 1, statement: "once", runs: 1, slowRuns: 1, plainMs: 1, shardedMs: 2_000 },
    { line: 1, statement: "often", runs: 6, slowRuns: 5, plainMs: 1, shardedMs: 9 },
  ]);
});
