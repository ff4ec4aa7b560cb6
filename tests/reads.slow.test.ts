// needs: postgres
/** The short form of `npx node tests/shards/reads/fuzz.ts`, and controls for the judges of reads over shards. */
import { loadModule } from "libpg-query";
import { test } from "tap";
import { simple } from "./shards/lib/random-requests.ts";
import { describeTally, newTally } from "./shards/lib/tally.ts";
import { withPlainServer, withServers } from "./shards/reads/servers.ts";
import {
  closeSessions,
  compare,
  defineCommon,
  differencesOf,
  openSessions,
} from "./shards/reads/three-ways.ts";
import { partsOf, withVariables } from "./shards/suites/psql-script.ts";
import { recordsOf } from "./shards/suites/sqllogictest.ts";
import { Trio } from "./shards/suites/trio.ts";

test("three ways, one answer", (t) =>
  withServers(2, async (servers) => {
    await defineCommon(servers);
    const [tally, differences] = [newTally(), [] as string[]];
    for (const seed of [1, 2]) {
      const round = { seed, statements: 200, shrinkTries: 100, mostDifferences: 2, tally };
      for await (const difference of differencesOf(servers, round)) {
        differences.push(difference);
      }
    }
    t.comment(describeTally(tally));
    t.same(differences, []);
    t.ok((tally.counts["succeeded with rows"] ?? 0) > 150, "many queries have rows");

    const sessions = await openSessions(servers);
    t.teardown(() => closeSessions(sessions));
    const port = "current_setting('port')";
    for (const [what, sql, way] of [
      ["other rows", `SELECT ${port}`, "pushed"],
      ["another error", `SELECT 1 / (${port} = '5432')::int`, "pushed"],
      ["a refusal", "SELECT quorate.deliver()", "pushed"],
      [
        "a difference of one way",
        "SELECT current_setting('quorate.push_down', true) = 'off' IS TRUE",
        "pulled",
      ],
    ] as const) {
      const difference = await compare(sessions, { what, requests: [simple(sql)], features: [] });
      t.equal(difference?.way, way, `control: ${what} is found`);
    }
  }));

test("the judge of suites tells wrong answers from refusals and ties", (t) =>
  withPlainServer("", (whole) =>
    withServers(2, async ({ sharded, plain }) => {
      await loadModule();
      const trio = new Trio({ sharded, plain, whole }, { isSpread: true, isPulled: false });
      t.teardown(() => trio.close());
      await trio.prepare(
        "CREATE TABLE t (k int, n int); INSERT INTO t SELECT i, 0 FROM generate_series(1, 9) i",
      );
      t.equal(await trio.place([["t", "k"]], true), undefined);
      const sign = "CASE current_setting('port') WHEN '5432' THEN 1 ELSE -1 END";
      for (const [sql, outcome] of [
        ["SELECT k, n FROM t ORDER BY n", "identical"],
        ["SELECT 1 / 0", "identical"],
        ["SELECT string_agg(k::text, '') FROM t", "excused"],
        [`SELECT k * ${sign} FROM t`, "wrong"],
        [`SELECT k * ${sign} FROM t ORDER BY 1 LIMIT 1`, "wrong"],
        [`SELECT 1 / (${sign} - 1)`, "other error"],
        ["CREATE UNIQUE INDEX i ON t ((k + n))", "identical"],
        ["ALTER TABLE t ADD CONSTRAINT x EXCLUDE ((k + n) WITH =)", "refused"],
        ["ALTER TABLE t DROP CONSTRAINT x", "follows from a refusal"],
      ] as const) {
        await trio.judge(1, sql);
        t.equal(trio.judged.at(-1)?.outcome, outcome, sql);
      }
    }),
  ));

test("scripts are cut into statements as their own programs would", async (t) => {
  const script = `select ';' /* ; /* ; */ */, $a$;$a$; -- ;\n\\set x 'y'\ncopy t from stdin;\n1\n\\.\nselect 1 as n \\gset p`;
  t.match(partsOf(script), [
    { sql: "select ';'  , $a$;$a$" },
    { name: "set", words: ["x", "'y'"] },
    { sql: "copy t from stdin", data: "1\n" },
    { sql: "select 1 as n", into: "p", line: 6 },
  ]);
  t.equal(withVariables(":x::x, :'x', ':x', :y", new Map([["x", "1"]])), "1::x, '1', ':x', :y");
  t.same(recordsOf("statement ok\nA\n\nonlyif mysql\nquery I\nB\n----\n1\n\nquery I\nC\nD\n----\n2\n"), [
    { line: 1, isQuery: false, sql: "A" },
    { line: 10, isQuery: true, sql: "C\nD" },
  ]);
});
