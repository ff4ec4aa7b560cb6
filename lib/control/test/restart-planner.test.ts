import t from "tap";
import { nextRestartStep, type RestartView } from "../src/nodes/restart-planner.ts";

const all: RestartView<string> = {
  due: ["n1", "n2", "n3"],
  broken: [],
  leader: "n1",
  isWhole: true,
  hasSuccessor: true,
};

t.test("followers go first, and only from a whole shard; the leader hands over", async (t) => {
  for (const [change, step] of [
    [{}, { kind: "restart", node: "n2" }],
    [{ isWhole: false }, { kind: "wait" }],
    [{ due: ["n1"] }, { kind: "handOver", node: "n1" }],
    [
      { due: ["n1"], hasSuccessor: false },
      { kind: "restart", node: "n1" },
    ],
    [
      { broken: ["n3"], isWhole: false, leader: undefined },
      { kind: "restart", node: "n3" },
    ],
    [{ due: ["n1"], broken: ["n3"], isWhole: false }, { kind: "wait" }],
    [{ due: [], isWhole: false }, { kind: "wait" }],
    [{ due: [] }, { kind: "done" }],
  ] as const) {
    t.same(nextRestartStep({ ...all, ...change }), step, JSON.stringify(change));
  }
});
