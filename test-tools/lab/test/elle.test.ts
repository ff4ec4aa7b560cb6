import t from "tap";
import { formatForElle, type HistoryEvent, lastReadOf } from "../src/checkers/elle.ts";

t.test("appends and reads become operations of Elle's list-append", async (t) => {
  const append = { session: 3, accesses: [{ list: 1, appends: 7 }] };
  const read = (first?: number[]) => [
    { list: 1, reads: first },
    { list: 2, reads: first && [] },
  ];
  const events: HistoryEvent[] = [
    { ...append, kind: "begun" },
    { session: 4, kind: "begun", accesses: read() },
    { ...append, kind: "doubtful" },
    { session: 4, kind: "acknowledged", accesses: read([5, 7]) },
    { session: 4, kind: "refused", accesses: read() },
  ];
  t.same(
    events.map((event, index) => formatForElle(event, index, index + 0.5)),
    [
      "{:index 0, :time 500000, :process 3, :type :invoke, :f :txn, :value [[:append 1 7]]}\n",
      "{:index 1, :time 1500000, :process 4, :type :invoke, :f :txn, :value [[:r 1 nil] [:r 2 nil]]}\n",
      "{:index 2, :time 2500000, :process 3, :type :info, :f :txn, :value [[:append 1 7]]}\n",
      "{:index 3, :time 3500000, :process 4, :type :ok, :f :txn, :value [[:r 1 [5 7]] [:r 2 nil]]}\n",
      "{:index 4, :time 4500000, :process 4, :type :fail, :f :txn, :value [[:r 1 nil] [:r 2 nil]]}\n",
    ],
  );
});

t.test("the last read shows a list that has been lost as empty", async (t) => {
  const lines = lastReadOf(9, [1, 2], new Map([[1, [5]]])).map((event) => formatForElle(event, 0, 0));
  t.match(lines, [
    ":invoke, :f :txn, :value [[:r 1 nil] [:r 2 nil]]",
    ":ok, :f :txn, :value [[:r 1 [5]] [:r 2 nil]]",
  ]);
});
