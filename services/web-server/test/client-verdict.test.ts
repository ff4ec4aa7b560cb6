/** What status, doctor and the page say first when clients fail, when a follower refuses them, and without an answer. */

import { rulesetFor } from "@quorate/config/policy-text.ts";
import { type Check, formatRuleset } from "@quorate/consensus";
import type { Finding } from "@quorate/control/insight/live-types.ts";
import { formatPicture, pictureOf } from "@quorate/control/status/cluster-status.ts";
import { parseCohort } from "@quorate/control/status/explain.ts";
import { testReport } from "@quorate/lab/samples/backups.ts";
import { followerStatus, leaderStatus, member } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import { entriesOf } from "@quorate/web/findings.ts";
import { verdictOf } from "@quorate/web/verdict.ts";
import t from "tap";
import { shardView, writesOf } from "../src/shard-view.ts";

type Change = Partial<NodeStatus> | "silent";
const failed = (name: string): Check => ({
  name,
  state: "failed",
  stops: ["read"],
  reason: "no",
  mend: "Fix it.",
});
const warned = (kind: string) => ({ warnings: [{ kind, reason: "why", advice: "Do this." }] });

function shown(changes: Record<string, Change>, policy = "majority", cohort = "n1=a,n2=b,n3=c") {
  const ruleset = rulesetFor(policy, parseCohort(cohort), 1);
  const ids = ruleset.cohort.map(({ id }) => id);
  const followers = ids.slice(1).map((id) => member(id));
  const sightings = ids.map((id) => {
    const usual = id === "n1" ? leaderStatus(id, { followers }) : followerStatus(id, "n1");
    const change = changes[id];
    const status =
      change === "silent"
        ? undefined
        : { ...usual, ruleset: { version: 1, text: formatRuleset(ruleset) }, ...change };
    return { id, zone: "", host: "", port: 0, status };
  });
  const picture = pictureOf("main", sightings);
  const seen = { picture, ruleset, followers: picture.leader === null ? [] : followers, hold: null };
  const view = shardView(seen, writesOf(seen, 0), null, 0);
  return { text: formatPicture(picture), view, verdict: verdictOf([view]) };
}

t.test("the failures of clients come before what the nodes say about themselves", async (t) => {
  const { text, view, verdict } = shown({ n2: { checks: [failed("replay")] }, n3: warned("writes_fail") });
  t.match(text, /^WRITES FAIL: why\.\n {2}Do this\.\nCHECK FAILED on n2/);
  t.equal(text.match(/WRITES FAIL/g)?.length, 1);
  t.match(view.alarms[0], /^WRITES FAIL/);
  t.match(verdict, { tone: "bad", title: "Writes are failing" });
});

t.test("a full lock table on the leader means that there are no writes", async (t) => {
  const n1 = { ...warned("lock_table_full"), checks: [failed("new_sessions")] };
  const { text, view, verdict } = shown({ n1, n2: warned("statements_fail") });
  t.match(text, /^LOCK TABLE FULL on n1: why\.\n {2}Do this\.\nSTATEMENTS FAIL: why\.\n {2}Do this\.\n\n/);
  t.match(text, /^n1 .*ACCEPTS NO SESSION/m);
  t.equal(verdict.title, "No writes");
  t.equal(view.alarms.length, 4, "and nothing else is blamed");
});

t.test(
  "adopted databases that are still closed are an alarm, even before a client has tried them",
  async (t) => {
    const { text, view, verdict } = shown({ n1: warned("databases_closed") });
    t.match(text, /^DATABASES CLOSED on n1: why/);
    t.equal(view.alarms.length, 2);
    t.match(verdict, { tone: "bad", title: "No writes" });
  },
);

t.test("the page lists each finding once, the most urgent first, and without capitals", async (t) => {
  const delays = { processorMs: 900, diskMs: 0 };
  const { view } = shown({
    n1: { ...warned("writers_stuck"), delays },
    n2: { checks: [failed("replay")], delays },
  });
  const titles = (doctor: readonly Finding[]) => entriesOf([view], [], doctor).map(({ title }) => title);
  t.same(titles([]), ["Writers stuck on n1", "Check failed on n2", "Host too busy"]);
  const locks: Finding = {
    severity: "critical",
    check: "locks",
    summary: "ETL waits for locks.",
    cause: null,
    command: "quorate locks",
  };
  t.same(titles([...(view.findings ?? []), locks]), [
    "ETL waits for locks.",
    "Check failed on n2",
    "Host too busy",
  ]);
  t.match(entriesOf([view], [], [])[1], { lines: ["Replay (gets no reads): no.", "Fix it."] });
  t.same(
    entriesOf([shown({}).view], [], view.findings ?? []),
    [],
    "what the nodes no longer say is gone at once",
  );
});

t.test("the page sets a finding's SQL and a program's message apart from its own words", async (t) => {
  const disk = {
    directory: "/data",
    level: "short",
    lacksInodes: false,
    totalBytes: 9_000,
    freeBytes: 10,
    minFreeBytes: 20,
    totalInodes: 9,
    freeInodes: 9,
    refusedFor: [],
  } as const;
  const [refused, ...others] = entriesOf([shown({ n1: { disk }, n2: { disk }, n3: { disk } }).view], [], []);
  t.same(others, []);
  t.match(refused, { title: "Disk full", statement: /^SELECT .* LIMIT 5;$/ });
  t.notMatch(refused?.lines.join(), "SELECT");
  const alarm = {
    code: "backup_failed",
    message: "pgBackRest failed: HTTP 403: no",
    todo: "read it",
    since: "",
  };
  const { view } = shown({ n1: { backup: JSON.stringify(testReport({ alarms: [alarm] })) } });
  const [failure] = entriesOf([view], [], []);
  t.same([failure?.title, failure?.lines], ["Backups on n1: pgBackRest failed", ["HTTP 403: no", "Read it"]]);
});

t.test("a node whose disk is full isn't shown as healthy", async (t) => {
  const { nodes } = shown({ n2: { diskFull: "/data" } }).view;
  t.same(
    nodes.map(({ lacksRoom }) => lacksRoom),
    [undefined, true, undefined],
  );
});

t.test("a follower that refuses sessions isn't shown as healthy", async (t) => {
  for (const n2 of [{ checks: [failed("new_sessions")] }, { consistent: false }]) {
    const { text, view, verdict } = shown({ n2 });
    t.match(text, /^n2 .*ACCEPTS NO SESSION, but streams/m);
    t.notMatch(text, /^n2 .*streaming/m);
    t.match([view.nodes[1], verdict], [{ works: false }, { tone: "warn" }]);
  }
});

t.test("followers aren't said not to stream because their leader hasn't answered", async (t) => {
  const { text, view } = shown({ n1: "silent" });
  t.notMatch(text, "not streaming");
  t.same(
    view.nodes.slice(1).map(({ note }) => note),
    ["streaming", "streaming"],
  );
  t.match(shown({ n1: "silent", n2: { receiver: null } }).text, /^n2 .*not streaming/m, "unless they say so");
  const regions = (changes: Record<string, Change>): string =>
    shown(changes, "standby-region:primary=eu", "n1=eu/a,n2=eu/b,n3=eu/c,u1=us/a,u2=us/b").text;
  t.match(regions({ n1: "silent" }), "its lag is unknown, 2 of 2 nodes stream");
  t.match(
    regions({ n1: "silent", u1: "silent" }),
    "at least 1 of 2 nodes stream from region eu, no answer from u1",
  );
});
