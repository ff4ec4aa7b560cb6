/** A short run that the model allows, and each way to tamper with it. tests/long/conformance.slow.test.ts checks real runs. */
import t from "tap";
import { conform, describeConformance } from "../conformance.ts";
import { parseTrace } from "../trace.ts";

/** Node, event, term, LSN, detail. n1 commits with n2 and is lost. n3 fetches from n2 and leads, and n1 comes back. */
const story = `
n1 start 0 0 a
n1 commit 2 100
n1 begin 0 0
n2 receive 2 200
n1 flush 2 200
n2 acknowledge 2 200
n1 commit 2 200
n2 apply 0 200
n1 page 0 200
n1 flush 2 300
n2 promise 3 0 c
n3 promise 3 0 c
n2 report 2 200 3
n3 report 2 100 3
n3 receive 2 200
n3 elect 3 200 2
n2 follow 3 0
n2 receive 3 250
n2 acknowledge 3 250
n3 commit 3 250
n1 start 0 0 a
n1 report 2 300 2
n1 promise 3 0 c
n1 follow 3 0
n1 receive 3 250
n1 page 0 250
`;

type Case = readonly [title: string, changes: Readonly<Record<string, string>>, verdict: RegExp];

const cutAt = (line: string): Case[1] => ({ [story.slice(story.indexOf(line))]: "" });

const allowed = /^the model allows the run's events: .*2 commit.*$/;
const cases: readonly Case[] = [
  ["the story itself", {}, allowed],
  [
    "an acknowledgement between a promise and its fence",
    {
      "n3 promise 3 0 c": "$&\nn2 receive 2 300\nn2 acknowledge 2 200",
      "n2 report 2 200": "n2 report 2 300",
      "n3 receive 2 200": "n3 receive 2 300",
      "elect 3 200": "elect 3 300",
      " 250": " 350",
    },
    allowed,
  ],
  [
    "a part of a record is committed, and dropped",
    {
      "n1 flush 2 300": "n1 flush 2 8192\nn2 receive 2 8192\nn2 acknowledge 2 8192\nn1 commit 2 8192",
      "n1 report 2 300": "n1 report 2 200",
    },
    /^the model allows/,
  ],
  [
    "a replaced disk is named",
    {
      "n3 commit 3 250\nn1 start 0 0 a": "n3 commit 3 250\nn1 start 0 0 b",
      "n1 report 2 300": "n1 report 2 100",
    },
    /^the model allows.*\noutside the model: .* "start" of n1/,
  ],
  [
    "a follower tells the next leader what it has applied, and the last leader has lost that",
    {
      "n2 apply 0 200\n": "",
      "n2 follow 3 0": "$&\nn2 apply 0 200",
      "n3 commit 3 250\nn1 start 0 0 a": "n3 commit 3 250\nn1 start 0 0 b",
      "n1 report 2 300": "n1 report 2 100",
    },
    /^the model allows.*\noutside the model: .* "start" of n1/,
  ],
  [
    "a longer log is reported after the fetch of an attempt that fails",
    {
      "n3 elect 3 200 2": [
        "n1 promise 3 0 c\nn1 report 2 300 3",
        "n2 promise 4 0 c\nn3 promise 4 0 c\nn2 report 2 200 4\nn3 report 2 200 4\nn3 elect 4 200 2",
      ].join("\n"),
      "n1 report 2 300 2\nn1 promise 3": "n1 promise 4",
      "follow 3": "follow 4",
      "3 250": "4 250",
    },
    allowed,
  ],
  [
    "a candidate writes its term's record after it has reported its log to the next coordinator",
    {
      "n3 elect 3 200 2": [
        "n2 promise 4 0 d\nn3 promise 4 0 d\nn2 report 2 200 4\nn3 report 2 200 4",
        "n3 elect 3 200 2\nn3 elect 4 220 3",
      ].join("\n"),
      "n1 promise 3": "n1 promise 4",
      "follow 3": "follow 4",
      "3 250": "4 250",
    },
    allowed,
  ],
  [
    "a candidate commits in its term after it has reported its log to the next coordinator",
    { "n3 elect 3 200 2": "n3 promise 4 0 d\nn3 report 2 200 4\n$&" },
    /^the model refuses "(receive|acknowledge)" .* of n2/,
  ],
  [
    "damaged WAL excuses a log that ends in that segment",
    { "n1 flush 2 300": "$&\nn1 damage 0 8192", "n1 report 2 300": "n1 report 2 100" },
    /^the model allows.*\noutside the model: .* "start" of n1/,
  ],
  [
    "damaged WAL excuses no loss in a later segment",
    {
      "n1 flush 2 300": "$&\nn1 damage 0 8192\nn1 flush 2 9000\nn1 flush 2 9100",
      "n1 report 2 300": "n1 report 2 9000",
    },
    /"report" .* of n1 .* ends elsewhere/,
  ],
  [
    "damaged WAL excuses no lowered promise",
    { "n2 follow 3 0": "$&\nn2 damage 0 8192\nn2 promise 2 0 d" },
    /"promise" in term 2 of n2 .* may not make/,
  ],
  [
    "a disk that was set back excuses a lowered promise and a shorter log",
    {
      "n1 page 0 250": "$&\nn2 spoil 0 0\nn2 promise 2 0 d\nn2 start 0 0 a\nn2 report 2 100 2",
      "n1 begin": "n2 start 0 0 a\n$&",
    },
    /^the model allows.*\noutside the model: .* "start" of n2/,
  ],
  [
    "an acknowledgement beyond the flush",
    { "n2 receive 2 200\n": "" },
    /^the model refuses "acknowledge" 0\/C8 in term 2 of n2 at 1970-01-01T00:00:00.004Z \(line 5 of the trace\): the node has not flushed/,
  ],
  [
    "an acknowledgement after a higher promise",
    { "n2 report 2 200 3": "$&\nn2 acknowledge 2 200" },
    /"acknowledge" .* of n2 .* doesn't obey/,
  ],
  ["a commit without a quorum", { "n2 acknowledge 2 200\n": "" }, /"commit" .* of n1 .* not committed/],
  [
    "a commit that the leader hasn't flushed",
    { "n1 flush 2 200\n": "" },
    /"commit" .* of n1 .* not committed/,
  ],
  [
    "a page beyond the commit LSN",
    { "n1 flush 2 300": "$&\nn1 page 0 300" },
    /"page" .* of n1 .* not committed/,
  ],
  [
    "replay beyond the commit LSN",
    { "n2 receive 2 200": "$&\nn2 apply 0 200" },
    /"apply" .* of n2 .* not committed/,
  ],
  [
    "a lowered promise",
    { "n2 follow 3 0": "$&\nn2 promise 2 0 d" },
    /"promise" in term 2 of n2 .* may not make/,
  ],
  ["a vote without a stored promise", { "n2 promise 3 0 c\n": "" }, /"receive" .* of n3 .* may not fetch/],
  [
    "votes for different coordinators",
    { "n2 promise 3 0 c": "n2 promise 3 0 d" },
    /"receive" .* of n3 .* may not fetch/,
  ],
  [
    "a leader that lacks a commit",
    { "n3 receive 2 200\nn3 elect 3 200": "n3 elect 3 100", "n2 apply 0 200\nn1 page 0 200\n": "" },
    /"elect" .* of n3 .* may not be elected/,
  ],
  [
    "a report that lacks flushed WAL",
    { "n2 report 2 200": "n2 report 2 100" },
    /"report" .* of n2 .* ends elsewhere/,
  ],
  ["a trace without events", cutAt("n2 receive 2 200"), /^the trace is incomplete/],
  ["a trace that ends during the last fault", cutAt("n3 commit"), /incomplete: it has no commit since/],
  [
    "a node that is no longer recorded",
    cutAt("n1 start 0 0 a\nn1 report"),
    /incomplete: it has no event of n1 since/,
  ],
  [
    "a trace without pages",
    { "n1 page 0 200\n": "", "n1 page 0 250\n": "" },
    /incomplete: it has no write of a page$/,
  ],
];

t.test("the model allows a correct run, and names the first event of any other", async (t) => {
  const runs = cases.map(([, changes]) => {
    const text = Object.entries(changes).reduce((all, [from, to]) => all.replaceAll(from, to), story);
    const lines = text.trim().split("\n");
    return parseTrace(lines.map((line, at) => `${at} ${line}\n`).join(""));
  });
  const verdicts = (await conform(runs, ["n1", "n2", "n3"], { lastFaultMs: 10 })).map(describeConformance);
  for (const [at, [title, , expected]] of cases.entries()) {
    t.match(verdicts[at], expected, title);
  }
});

t.test("a trace that shows nothing is an error", async (t) => {
  await t.rejects(conform([[]], ["n1"]), /the nodes were not recorded/);
  t.throws(() => parseTrace("1 n1 flush\n"), /line 1 of the trace is not an event/);
  t.throws(() => parseTrace("1 n1 begin 0 0\n\0\0"), /could not write/);
});
