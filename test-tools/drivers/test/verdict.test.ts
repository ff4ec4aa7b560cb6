import t from "tap";
import { isIn, readPart } from "../suites/parts.ts";
import { differenceOf, type Request } from "../suites/shards/requests.ts";
import {
  afterRepetition,
  changedLines,
  compare,
  goResults,
  passed,
  pgRegressResults,
  resultLines,
  surefireResults,
  unexplained,
  withRefusals,
} from "../suites/verdict.ts";

const output = `# parallel group (3 tests):  a b c
ok 1         + alpha                                   12 ms
not ok 2     + beta                                    12 ms
not ok 3     - gamma                                    3 ms
`;
const diffs = `diff -U3 /srv/expected/beta.out /srv/results/beta.out
--- /srv/expected/beta.out	2026
+++ /srv/results/beta.out	2026
@@ -1,3 +1,3 @@
 same
-old
+new
diff -U3 /srv/expected/gamma.out /srv/results/gamma.out
--- /srv/expected/gamma.out	2026
+++ /srv/results/gamma.out	2026
@@ -1,1 +1,0 @@
-WARNING:  gone
`;

t.test("pg_regress's output and its diffs, test by test", async (t) => {
  const results = pgRegressResults(output, diffs);
  t.same(
    [...results].map(([name, { outcome, detail }]) => [name, outcome, changedLines(detail ?? "")]),
    [
      ["alpha", "ok", []],
      ["beta", "failed", ["-old", "+new"]],
      ["gamma", "failed", ["-WARNING:  gone"]],
    ],
  );
});

t.test("what differs is explained by its test and its lines, or not at all", async (t) => {
  const direct = pgRegressResults(output.replaceAll("not ok", "ok"), "");
  const through = pgRegressResults(output, diffs);
  const known = (lines: RegExp) => [{ test: "beta", lines, reason: "because" }];
  t.same(
    compare("x", direct, through, known(/^(old|new)$/)).differences.map(({ test, reason }) => [test, reason]),
    [
      ["beta", "because"],
      ["gamma", undefined],
    ],
  );
  t.same(
    unexplained(compare("x", direct, through, known(/^old$/))).map(({ test }) => test),
    ["beta", "gamma"],
    "a known test that differs in another line is not explained",
  );
  t.notOk(passed(compare("x", direct, through, known(/./))));
  t.ok(passed(compare("x", direct, direct, [])));
  t.same(compare("x", through, through, []).differences, [], "what fails both ways is no difference");
});

t.test("a suite that ran nothing, or not all, has not passed", async (t) => {
  const direct = pgRegressResults(output, diffs);
  t.notOk(passed(compare("x", new Map(), new Map(), [])));
  t.same(
    unexplained(compare("x", direct, new Map([["alpha", { outcome: "ok" as const }]]), [])).map(
      ({ test, through }) => [test, through],
    ),
    [
      ["beta", "missing"],
      ["gamma", "missing"],
    ],
  );
});

t.test("what fails without the gateway only is no difference that wants a reason", async (t) => {
  const [good, bad] = [
    pgRegressResults(output.replaceAll("not ok", "ok"), ""),
    pgRegressResults(output, diffs),
  ];
  t.same(unexplained(compare("x", bad, good, [])), []);
  t.equal(unexplained(compare("x", good, bad, [])).length, 2);
});

t.test("a difference that goes away when the test is repeated is chance", async (t) => {
  const [good, bad] = [
    pgRegressResults(output.replaceAll("not ok", "ok"), ""),
    pgRegressResults(output, diffs),
  ];
  const verdict = compare("x", good, bad, []);
  const left = (again: typeof good) =>
    unexplained(afterRepetition(verdict, again, 1)).map(({ test }) => test);
  t.same(left(new Map([["beta", { outcome: "ok" as const }]])), ["gamma"]);
  t.same(left(bad), ["beta", "gamma"]);
  t.same(left(new Map()), ["beta", "gamma"], "it couldn't be run alone");
});

t.test("a runner's lines: of what a test said the end is kept", async (t) => {
  const said = Array.from({ length: 20 }, (_, line) => `line ${line}`).join("\n");
  const results = resultLines([JSON.stringify(["one", "ok", ""]), JSON.stringify(["two", "failed", said])]);
  t.same(results.get("one"), { outcome: "ok", detail: "" });
  t.match(results.get("two")?.detail, /^line 12\n(?:.*\n)*line 19$/);
});

t.test("a runner's lines: of a call stack in JavaScript nothing is kept", async (t) => {
  const said = ["Error: no", ...Array.from({ length: 20 }, () => "    at somewhere (file.js:1:1)")].join(
    "\n",
  );
  t.equal(resultLines([JSON.stringify(["one", "failed", said])]).get("one")?.detail, "Error: no");
});

t.test("what go test says: each test, and a package that failed without one", async (t) => {
  const events = [
    { Action: "run", Package: "p", Test: "TestA" },
    { Action: "output", Package: "p", Test: "TestA", Output: "wrong\n" },
    { Action: "fail", Package: "p", Test: "TestA" },
    { Action: "pass", Package: "p", Test: "TestB/part" },
    { Action: "skip", Package: "p", Test: "TestC" },
    { Action: "pass", Package: "q" },
    { Action: "fail", Package: "r" },
    { Action: "pass", Package: "p", Test: "TestD/file=/tmp/x1813087381/a" },
    { Action: "fail", Package: "p" },
  ];
  const results = goResults(["# not an event", ...events.map((each) => JSON.stringify(each))].join("\n"));
  t.same(
    [...results].map(([name, { outcome }]) => [name, outcome]),
    [
      ["p TestA", "failed"],
      ["p TestB/part", "ok"],
      ["p TestC", "skipped"],
      ["r (all)", "failed"],
      ["p TestD/file=/tmp/xN/a", "ok"],
    ],
  );
  t.equal(results.get("p TestA")?.detail, "wrong\n");
});

t.test("surefire's reports: tests with parameters may have the same name", async (t) => {
  const report = `<testsuite name="org.x.CopyTest" tests="5">
  <properties><property name="a" value="b"/></properties>
  <testcase name="one" classname="org.x.CopyTest" time="0.1"/>
  <testcase name="two[&quot;a&quot;]" classname="org.x.CopyTest" time="0.1">
    <failure message="no" type="E">a &lt; b</failure>
  </testcase>
  <testcase name="three" classname="org.x.CopyTest" time="0"><skipped message="not here"/></testcase>
  <testcase name="three" classname="org.x.CopyTest" time="0"><error type="E">late</error></testcase>
  <testcase name="four" classname="org.x.CopyTest" time="0"><system-out>words</system-out></testcase>
</testsuite>`;
  t.same(
    [...surefireResults([report])],
    [
      ["CopyTest.one", { outcome: "ok", detail: "" }],
      ['CopyTest.two["a"]', { outcome: "failed", detail: "a < b" }],
      ["CopyTest.three", { outcome: "skipped", detail: "" }],
      ["CopyTest.three (2)", { outcome: "failed", detail: "late" }],
      ["CopyTest.four", { outcome: "ok", detail: "" }],
    ],
  );
});

t.test("on shards only their own refusals explain a failure", async (test) => {
  const details = {
    refused: "E  failed\nSQLSTATE 0A000: this statement needs rows of t from several shards",
    wrong: "E  AssertionError: 1 != 2",
    other: "SQLSTATE 0A000: cached plan must not change result type",
  };
  const direct = resultLines(Object.keys(details).map((name) => JSON.stringify([name, "ok", ""])));
  const through = resultLines(
    Object.entries(details).map(([name, said]) => JSON.stringify([name, "failed", said])),
  );
  const left = unexplained(withRefusals(compare("suite", direct, through, [])));
  test.same(
    left.map((each) => each.test),
    ["wrong", "other"],
  );
});

t.test("a known difference explains only the failure that it names", async (test) => {
  const known = [{ test: "a", reason: "a table was left", said: /SQLSTATE 42703/ }];
  const reasonFor = (detail: string) => {
    const through = new Map([["a", { outcome: "failed", detail } as const]]);
    return compare("suite", new Map([["a", { outcome: "ok" }]]), through, known).differences[0]?.reason;
  };
  test.equal(reasonFor("SQLSTATE 42703: no such column"), "a table was left");
  test.equal(reasonFor("AssertionError: 1 != 2"), undefined);
});

t.test("the parts of one seed are the whole suite, and another seed divides it in another way", async (t) => {
  const names = Array.from({ length: 100 }, (_, at) => `test ${at}`);
  const partOf = (text: string, seed: string) => names.filter((name) => isIn(readPart(text, seed), name));
  t.same(["1/3", "2/3", "3/3"].flatMap((text) => partOf(text, "a")).sort(), names.toSorted());
  t.notSame(partOf("1/3", "a"), partOf("1/3", "b"));
  for (const text of ["0/3", "4/3", "3", "a/b"]) {
    t.throws(() => readPart(text), /is no part/);
  }
});

t.test("a wrong answer of shards is told from an order that SQL leaves open", async (t) => {
  const request = (sql: string, ...rows: string[]): Request => ({
    sql,
    rows,
    tags: [`SELECT ${rows.length}`],
  });
  const kindOf = (sql: string, ...rows: string[]) =>
    differenceOf([request(sql, "[1, 2]", "3")], [request(sql, ...rows)]).split(" ")[0];
  t.equal(kindOf("select a from t", "[1, 2]", "3"), "SAME");
  t.equal(kindOf("select a from t", "3", "[1, 2]"), "UNSORTED");
  t.equal(kindOf("select (select a from u order by a) from t", "3", "[1, 2]"), "UNSORTED");
  t.equal(kindOf("select a from t order by a", "3", "[1, 2]"), "SORTED");
  t.equal(kindOf("insert into t values (1), (2) returning a", "3", "[1, 2]"), "SORTED");
  t.equal(kindOf("select json_agg(a) from t", "[2, 1]", "3"), "NESTED");
  t.equal(kindOf("select json_agg(a order by a) from t", "[2, 1]", "3"), "ANSWER");
  t.equal(kindOf("select a from t limit 2", "4", "3"), "LIMITED");
  t.equal(kindOf("select a from t limit 2", "3"), "ANSWER");
  t.equal(kindOf("select a from t", "4", "3"), "ANSWER");
  const failed = { ...request("table u"), error: "0A000: no" };
  const found = differenceOf([request("table t", "1", "2")], [request("table t", "2", "1"), failed]);
  t.match(found, /^ERROR 0A000: no/, "a harmless difference doesn't hide a later one");
});

t.test("recorded requests belong to the test whose line follows them", async (t) => {
  const lines = (row: string, outcome: string) =>
    resultLines(
      [["one", "ok", ""], { sql: "table t", rows: [row], tags: [] }, ["two", outcome, "said"]].map((each) =>
        JSON.stringify(each),
      ),
    );
  const { differences } = compare("suite", lines("1", "ok"), lines("2", "failed"), []);
  t.match(differences, [{ test: "two", detail: /^ANSWER table t\n.*1\n.*2\nsaid$/, reason: undefined }]);
});
