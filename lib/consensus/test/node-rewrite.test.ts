/** A promise that couldn't be written is obeyed, told, and written again; a late request hits nothing newer. */
import t from "tap";
import {
  controlProblem,
  coordinatorId,
  initialNode,
  type NodeEffect,
  type NodeEvent,
  type NodeState,
  nodeId,
  type Promised,
  stepNode,
  term,
} from "../src/index.ts";

const promised = (inTerm: number, by = "c1"): Promised => ({
  term: term(inTerm),
  coordinator: coordinatorId(by),
});

class Node {
  state: NodeState = initialNode(nodeId("n1"), { promise: promised(2) }, "running");

  feed(event: NodeEvent): readonly NodeEffect[] {
    const { state, effects } = stepNode(this.state, event);
    this.state = state;
    return effects;
  }

  recruit(inTerm: number): readonly NodeEffect[] {
    const request = { kind: "recruit", ...promised(inTerm), reason: "" } as const;
    return this.feed({ kind: "request", requestId: `r${inTerm}`, request });
  }

  written(requestId: string, ok: boolean, promise?: Promised): readonly NodeEffect[] {
    return this.feed({ kind: "persisted", requestId, ok, ...(promise === undefined ? {} : { promise }) });
  }
}

t.test("it is written again until it is on disk", (t) => {
  const node = new Node();
  t.match(node.recruit(3), [{ kind: "persist", promise: promised(3) }]);
  t.match(node.written("r3", false), [{ kind: "reply", answer: { refusal: { code: "persist_failed" } } }]);
  t.same([node.state.promise, node.state.durable], [promised(3), promised(2)]);
  const again = [{ kind: "persist", requestId: "rewrite", promise: promised(3) }];
  t.same(node.feed({ kind: "rewrite" }), again);
  t.same(node.feed({ kind: "rewrite" }), [], "one write at a time");
  t.same(node.written("rewrite", false), []);
  t.same(node.feed({ kind: "rewrite" }), again);
  t.same(node.written("rewrite", true, promised(3)), []);
  t.same(node.state.durable, promised(3));
  t.same(node.feed({ kind: "rewrite" }), [], "it is there");
  t.end();
});

t.test("a higher promise that comes meanwhile is never lowered", (t) => {
  const node = new Node();
  node.recruit(3);
  node.written("r3", false);
  node.feed({ kind: "rewrite" });
  t.match(node.recruit(5), [{ kind: "persist", promise: promised(5) }]);
  t.same(node.feed({ kind: "rewrite" }), []);
  node.written("rewrite", true, promised(3));
  t.match(node.written("r5", true, promised(5)), [{ kind: "control", command: { cmd: "fence", term: 5 } }]);
  t.same([node.state.promise, node.state.durable], [promised(5), promised(5)]);
  t.end();
});

t.test("stop, restart, discard and remake mean what was seen", (t) => {
  const state = { id: nodeId("n1"), promise: promised(5), incarnation: "first" };
  t.equal(controlProblem(state, {}), null, "an operator means whatever is there");
  t.equal(controlProblem(state, { term: term(5), incarnation: "first" }), null);
  t.match(controlProblem(state, { term: term(4), incarnation: "first" }), { code: "stale_term" });
  t.match(controlProblem(state, { term: term(6), incarnation: "second" }), { code: "other_life" });
  t.end();
});
