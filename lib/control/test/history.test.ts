/** The times of `quorate history`, and how it merges the replies of nodes. */
import type { NodeSummary, Side } from "@quorate/proto/history-operations.ts";
import { test } from "tap";
import { type Answer, mergeHistory } from "../src/insight/history-merge.ts";
import { rangeOf } from "../src/insight/history-period.ts";
import { stepOfChange } from "../src/insight/history-series.ts";
import { withCleanStatements } from "../src/insight/history-texts.ts";
import type { HistoryInput } from "../src/insight/history-types.ts";

const nowMs = Date.parse("2026-11-21T09:00:07Z");

function timesOf(input: HistoryInput, atMs = nowMs): string {
  const range = rangeOf(input, atMs);
  const times = [range.sinceMs, range.atMs, range.sinceMs + range.steps * range.stepMs];
  return times.map((ms) => new Date(ms).toISOString().slice(8, 16)).join(" ");
}

test("times as people write them", async (t) => {
  t.equal(timesOf({ moment: "03:00" }), "21T02:45 21T03:00 21T03:15");
  t.equal(timesOf({ moment: "23:00" }), "20T22:45 20T23:00 20T23:15", "the last time that it was so late");
  t.equal(timesOf({ moment: "3:00 Europe/Berlin" }), "21T01:45 21T02:00 21T02:15");
  t.equal(timesOf({ moment: "03:00 +09" }, Date.parse("2026-11-21T20:00Z")), "21T17:45 21T18:00 21T18:15");
  t.equal(timesOf({ moment: "5m" }), "21T08:40 21T08:55 21T09:00");
  t.equal(timesOf({ since: "23:30", until: "00:30" }), "20T23:30 20T23:30 21T00:30");
  t.equal(timesOf({ since: "08:30", until: "10:00" }), "21T08:30 21T08:30 21T09:00");
  t.equal(timesOf({}), "21T08:00 21T08:00 21T09:00");
  t.has(rangeOf({ since: "1d" }, nowMs), { stepMs: 360_000, steps: 240, marksUntilMs: nowMs });
  t.throws(() => timesOf({ moment: "25:00" }), /--at 25:00: give a time like/);
  t.throws(() => timesOf({ moment: "2026-11-21 10:00" }), /in the future/);
  t.throws(() => timesOf({ since: "1h", until: "2h" }), /out of order/);
  t.throws(() => timesOf({ since: "2020-01-01" }), /longer than 31 days/);
});

const range = { sinceMs: 0, atMs: 60_000, stepMs: 60_000, steps: 3 };
const side = (ms: number, queries: Side["queries"] = [], tenants: Side["tenants"] = []): Side => ({
  samples: 4,
  ms,
  queries,
  tenants,
});
const summary = (node: string, more: Partial<NodeSummary>): NodeSummary => ({
  node,
  sampled: [[0, 180_000]],
  answered: [[0, 180_000]],
  figures: {},
  before: side(0),
  after: side(0),
  blockers: [],
  marks: [],
  omittedMarks: 0,
  ...more,
});
const answer = (node: string, ...nodes: NodeSummary[]): Answer => ({
  shard: "main",
  node,
  reply: { nodes, events: [] },
});
const merged = (answers: Answer[], hideValues = false) =>
  mergeHistory(answers, range, { nowMs, isAtChosen: false, hideValues });

test("a lost leader's part comes from the best copy, and a failover doesn't count double", async (t) => {
  const until = (ms: number, counts: number[]) =>
    summary("n1", {
      sampled: [[0, ms]],
      answered: [[0, ms]],
      figures: { commits: { values: counts.map((count) => (count ? 100 : null)), counts } },
    });
  const next = summary("n2", {
    answered: [[0, 165_000]],
    figures: { commits: { values: [0, 50, 100], counts: [4, 4, 3] } },
  });
  const found = merged([
    { shard: "main", node: "n1", problem: "gone" },
    answer("n2", next, until(30_000, [2, 0, 0])),
    answer("n3", until(90_000, [4, 2, 0]), next, summary("n3", {})),
  ]);
  t.has(found.figures[0], { name: "commits", values: [100, 100, 100], hasChanged: false });
  t.has(found.figures[1], { name: "rollbacks", values: [null, null, null], before: null });
  t.same(found.missing, [{ shard: "main", node: "n1", problem: "gone", hasCopy: true }]);
  t.same(
    found.gaps.map(({ node, from, to, reason }) => [node, Date.parse(from), Date.parse(to), reason]),
    [
      ["n1", 90_000, 180_000, "not_sampled"],
      ["n2", 165_000, 180_000, "no_postgres"],
    ],
  );
});

test("nothing counts as changed while one side of the moment has no sample", async (t) => {
  const costs = [{ database: "app", text: "steady", calls: 600, ms: 990 }];
  const [busy, unknown] = [side(1_000, costs, costs), { ...side(0), samples: 0 }];
  const counts = (before: Side, after: Side): number[] => {
    const { queries, tenants } = merged([answer("n1", summary("n1", { before, after }))]);
    return [queries.length, tenants.length];
  };
  t.same(counts(busy, unknown), [0, 0]);
  t.same(counts(unknown, busy), [0, 0]);
  t.same(counts(busy, side(0)), [1, 1], "control: the work has ended");
});

test("the query and the tenant that have grown come first, and a viewer sees no values", async (t) => {
  const cost = (text: string, calls: number, ms: number) => ({ database: "app", text, calls, ms });
  const costs = {
    before: side(1_000, [cost("steady", 600, 990), cost("slow", 10, 10)], [cost("role app", 600, 990)]),
    after: side(
      3_000,
      [cost("steady", 600, 1_000), cost("slow", 10, 2_000)],
      [cost("role app", 600, 1_000), cost("key 42", 10, 2_000)],
    ),
  };
  const job = (node: string, at: number) => ({
    kind: "mark" as const,
    node,
    at,
    what: "job",
    text: "move",
    fullText: "move 42",
  });
  const [n1, n2] = [
    summary("n1", { ...costs, marks: [job("n1", 5)] }),
    summary("n2", { ...costs, marks: [job("n2", 9)] }),
  ];
  const answers = [answer("n1", n1, n2), answer("n2", n1, n2)];
  const { queries, tenants, marks } = merged(answers);
  t.has(queries[0], {
    text: "slow",
    before: { meanMs: 1, share: 0.01 },
    after: { meanMs: 200, callsPerSecond: 0.3333 },
  });
  t.has(tenants[0], { text: "key 42", before: null });
  t.same(
    marks.map(({ text, nodes }) => [text, nodes]),
    [["move 42", ["n1", "n2"]]],
  );
  const hidden = merged(answers, true);
  t.same(
    [...hidden.tenants, ...hidden.marks].map(({ text }) => text),
    ["tenant 1", "role app", "move"],
  );
});

test("without a moment, the largest change is chosen, but not the start of the load", async (t) => {
  const series = (...values: (number | null)[]) => ({ values, counts: values.map(() => 1) });
  const figures = {
    commits: series(null, 0, 0, 400, 900, 910, 890, 905, 700, 690),
    statements: series(null, 0, 0, 400, 900, 910, 890, 905, 700, 690),
    statementLoad: series(null, 0, 0, 0.2, 0.5, 0.5, 0.5, 0.5, 3, 3),
  };
  t.equal(stepOfChange([figures], 10), 8);
  t.equal(stepOfChange([], 10), 5);
});

test("statements that an earlier release has stored lose their values", async (t) => {
  const stored = (text: string, ddl: string): NodeSummary => {
    const cost = { database: "app", calls: 1, ms: 1 };
    const session = {
      pid: 1,
      user: "u",
      database: "d",
      application: "",
      state: "",
      waiting: 1,
      waitSeconds: 1,
    };
    const mark = { kind: "mark", node: "n1", at: 0 } as const;
    return summary("n1", {
      before: side(1, [{ ...cost, text }], [{ ...cost, text: "42" }]),
      after: side(1, [{ ...cost, text }]),
      blockers: [{ ...session, query: text, waitingQuery: text, fromMs: 0, toMs: 1 }],
      marks: [
        { ...mark, what: "ddl", text: `${ddl} (app2 in shop)` },
        { ...mark, what: "ddl", text: `3 more, ending with: ${ddl} (app2 in shop)` },
        { ...mark, what: "leader", text: "n1 became the leader in term 3" },
      ],
    });
  };
  for (const [before, after = before] of [
    ['alter role app set app.key to "secret"', "alter role app set app.key to ?"],
    ["create table a (b int) with (k = secret)", "create table a (b int) with (k = ?)"],
    ["update t set paid = true where id = ?", "update t set paid = ? where id = ?"],
    ["select pg_sleep(?), ? from t where a is true"],
    ["76077799"],
  ] as [string, string?][]) {
    t.same(withCleanStatements(stored(before, before)), stored(after, after), before);
  }
});
