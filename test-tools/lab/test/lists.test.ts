import t from "tap";
import {
  type Append,
  type Final,
  type History,
  judge,
  judgeAlone,
  type ListRead,
  longestGapMs,
} from "../src/checkers/lists.ts";
import { Workload } from "../src/load/lists.ts";
import { Random } from "../src/random.ts";

const sum = 1_000;
/** At any time, unless said otherwise. */
const read = (
  node: string,
  list: number,
  values: readonly number[],
  more: Partial<ListRead> = {},
): ListRead => ({
  ...{ node, session: 1, list, values, after: 0 },
  ...more,
});
const clean: History = {
  appends: [1, 2, 3, 4].map((value): Append => ({ list: value % 2, value, outcome: "acknowledged" })),
  reads: [read("n2", 1, [1])],
  sums: [{ node: "n2", sum }],
  claims: [
    { node: "n1", term: 1 },
    { node: "n1", term: 1 },
    { node: "n2", term: 2 },
  ],
};

function final(node: string, zero: number[] = [2, 4], one: number[] = [1, 3]): Final {
  return {
    node,
    lists: new Map([
      [0, zero],
      [1, one],
    ]),
  };
}

function complaints(change: Partial<History>, finals = [final("n1"), final("n2")]): string[] {
  const { lost, seenThenLost, other } = judge({ ...clean, ...change }, finals, sum);
  return [...lost.map((each) => `lost: ${each}`), ...seenThenLost.map((each) => `seen: ${each}`), ...other];
}

t.test("a clean history has no complaint", async (t) => {
  t.same(complaints({}), []);
  t.same(complaints({ appends: [...clean.appends, { list: 0, value: 9, outcome: "doubtful" }] }), []);
});

t.test("each kind of damage is found", async (t) => {
  t.match(complaints({}, [final("n1"), final("n2", [2])]).join(), /lost: 4 was acknowledged.*n2/);
  const lost = [final("n1", [2]), final("n2", [2])];
  const doubtful = clean.appends.filter(({ value }) => value !== 4);
  const seen = { appends: doubtful, reads: [read("n3", 0, [2, 4])] };
  t.match(complaints(seen, lost).join(), /seen: 4 of list 0 was read on n3/);
  t.match(complaints({ reads: [read("n3", 0, [4])] }).join(), /no beginning/);
  t.match(complaints({ sums: [{ node: "n3", sum: 999 }] }).join(), /summed up to 999/);
  t.match(
    complaints({ claims: [...clean.claims, { node: "n3", term: 2 }] }).join(),
    /n2 and n3 both led term 2/,
  );
  const refused = { appends: [...doubtful, { list: 0, value: 4, outcome: "refused" } as const] };
  t.match(complaints(refused).join(), /n1 holds 4, which nobody wrote/);
  t.match(complaints({}, [final("n1"), final("n2", [4, 2])]).join(), /list 0 differs between n1 and n2/);
  t.match(complaints({}, [final("n1", [2, 4, 4]), final("n2", [2, 4, 4])]).join(), /a value twice/);
  t.match(complaints({}, []).join(), /no node/);
});

t.test("a read must show what had been acknowledged when it was promised to be right", async (t) => {
  // Of list 0 the second append is value 2, the fourth value 4.
  t.same(complaints({ reads: [read("n2", 0, [2], { after: 3 }), read("n2", 0, [2, 4], { after: 4 })] }), []);
  t.same(complaints({ reads: [read("n2", 0, [])] }), [], "a follower that has promised nothing");
  t.match(complaints({ reads: [read("n1", 0, [2], { after: 4 })] }), [
    /^a read on n1 is out of date: list 0 lacks 4, acknowledged before$/,
  ]);
  t.match(complaints({ reads: [read("n1", 0, [], { after: 2 })] }), [/lacks 2/], "a list that isn't there");
  const doubtful: Append[] = clean.appends.map((each) =>
    each.value === 4 ? { ...each, outcome: "doubtful" } : each,
  );
  t.same(complaints({ appends: doubtful, reads: [read("n1", 0, [2], { after: 4 })] }), [], "nobody was told");
});

t.test("a session doesn't go back, another one may", async (t) => {
  t.match(complaints({ reads: [read("n2", 0, [2, 4]), read("n2", 0, [2])] }), [
    /^a session on n2 saw 2 items of list 0, then 1$/,
  ]);
  t.same(complaints({ reads: [read("n2", 0, [2, 4]), read("n2", 0, [2], { session: 2 })] }), []);
  t.same(complaints({ reads: [read("n2", 0, [2, 4]), read("n3", 0, [2])] }), []);
  t.same(complaints({ reads: [read("n2", 0, [2, 4]), read("n2", 1, [1])] }), []);
});

t.test("without a node to look at, reads are judged by each other", async (t) => {
  const alone = (reads: ListRead[]) => judgeAlone({ ...clean, reads }, sum);
  t.same(alone([read("n1", 0, [2]), read("n2", 0, [2, 4])]), []);
  t.match(alone([read("n1", 0, [4]), read("n2", 0, [2, 4])]), [/one order on n1, in another on n2/]);
  t.match(alone([read("n1", 0, [2], { after: 4 })]), [/out of date/]);
});

t.test("the load notes what a read must show", async (t) => {
  const load = new Workload({ nodes: new Map(), leader: () => null }, new Random(1));
  load.appended({ list: 0, value: 2, outcome: "acknowledged" });
  const betweenMs = performance.now();
  while (performance.now() === betweenMs) {}
  load.appended({ list: 0, value: 4, outcome: "acknowledged" });
  t.equal(load.outcomesUntil(0), 0);
  t.equal(load.outcomesUntil(betweenMs), 1);
  t.equal(load.outcomesUntil(performance.now()), 2);
  const { appends, listReads: reads } = load;
  load.read({ node: "n1", list: 0, values: [2, 4] });
  t.same(judgeAlone({ appends, reads, sums: [], claims: [] }, 0), []);
  load.read({ node: "n1", list: 0, values: [2] });
  t.match(judgeAlone({ appends, reads, sums: [], claims: [] }, 0), [/out of date/, /saw 2 items/]);
});

t.test("closed lists are judged by themselves, and the load forgets them", async (t) => {
  const load = new Workload({ nodes: new Map(), leader: () => null }, new Random(1));
  const open = 1_000;
  load.appended({ list: open, value: 1, outcome: "acknowledged" });
  load.appended({ list: 0, value: 2, outcome: "acknowledged" });
  load.read({ node: "n1", list: 0, values: [2] });
  load.read({ node: "n1", list: open, values: [1] });
  load.appended({ list: 0, value: 3, outcome: "acknowledged" });
  load.appended({ list: open, value: 4, outcome: "acknowledged" });
  load.read({ node: "n2", list: 0, values: [2] });
  load.read({ node: "n2", list: open, values: [1] });
  t.same(load.takeClosed(), { appends: [], reads: [] }, "list 0 is still written");
  while (load.recentLists().includes(0)) {
    load.nextValue();
  }
  const rest = { sums: [], claims: [] };
  t.same(judgeAlone({ ...load.takeClosed(), ...rest }, 0), [
    "a read on n2 is out of date: list 0 lacks 3, acknowledged before",
  ]);
  t.same(judgeAlone({ appends: load.appends, reads: load.listReads, ...rest }, 0), [
    "a read on n2 is out of date: list 1000 lacks 4, acknowledged before",
  ]);
  t.equal(load.appends.length + load.listReads.length, 4);
});

t.test("the longest gap overlaps the time asked for", async (t) => {
  const acks = [0, 10, 20, 500, 510, 2_000];
  t.equal(longestGapMs(acks, 15, 600), 1_490, "it may end after the time asked for");
  t.equal(longestGapMs(acks, 100, 505), 480, "and begin before");
  t.equal(longestGapMs([0, 10], 5, 1_000), 990, "no acknowledgement any more");
});
