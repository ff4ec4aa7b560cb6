/** Leader changes and repairs take replay and failed checks into account, and no deadline ends work that advances. */

import t from "tap";
import type { Check } from "../src/checks.ts";
import {
  type CoordinatorEffect,
  type CoordinatorEvent,
  coordinatorId,
  defaultPlannedChangeOptions,
  detect,
  initialCoordinator,
  initialDetector,
  lsn,
  type NodeView,
  nodeId,
  type Report,
  stepCoordinator,
  stepPlannedChange,
  successors,
  term,
  whyNoLeader,
} from "../src/index.ts";
import { brief, type Case, ids, leads, majority, now, observation, options } from "./observations.ts";

const megabyte = 2n ** 20n;
const end = 10_000n * megabyte;
const lags = (megabytes: number) => ({ appliedLsn: lsn(end - BigInt(megabytes) * megabyte) });
const lacks = (bytes: bigint) => ({ position: { term: term(5), lsn: lsn(end - bytes) } });
const check: Check = { name: "locales", state: "failed", stops: ["lead"], reason: "no de_DE", mend: "" };
const unable = { checks: [check] };

type Nodes = Readonly<Record<string, Partial<Report>>>;

class Coordinator {
  state = initialCoordinator(coordinatorId("c"));
  effects: readonly CoordinatorEffect[] = [];

  feed(event: CoordinatorEvent): string {
    ({ state: this.state, effects: this.effects } = stepCoordinator(this.state, event));
    const last = this.effects.findLast(({ kind }) => kind !== "note");
    return last?.kind === "call" ? `${last.call.method} ${last.call.node}` : (last?.kind ?? "nothing");
  }

  /** The first call after the recruitment. Nodes that aren't given don't answer. */
  recruit(nodes: Nodes, ledTerm = 5): string {
    this.feed({
      kind: "begin",
      request: { reason: "", rulesets: [majority()], highestTerm: term(5), jitter: 0 },
    });
    const ruleset = { ...majority(), recordedAt: { term: term(ledTerm), lsn: lsn(1) } };
    const calls = ids.map((node) => {
      const report = {
        node,
        ...lacks(0n),
        ...lags(1),
        commitLsn: lsn(0),
        ruleset,
        tailRulesets: [],
        ...nodes[node],
      };
      return this.feed({
        kind: "reply",
        callId: `${this.state.highestTerm}/recruit/${node}`,
        result: node in nodes ? { kind: "recruited", report } : { kind: "unreachable", message: "" },
      });
    });
    return calls.at(-1) ?? "";
  }
}

const next = (nodes: Nodes): string => new Coordinator().recruit(nodes);

t.test("a failover and a planned change make the same choice", async (t) => {
  const cases: readonly (readonly [
    string,
    Partial<Report & NodeView>,
    Partial<Report & NodeView>,
    string,
  ])[] = [
    ["the control", {}, {}, "n2"],
    ["far behind", lags(249), lags(9), "n3"],
    ["a little behind", lags(3), {}, "n2"],
    ["a failed check", unable, {}, "n3"],
    ["a check comes before replay", unable, lags(500), "n3"],
    ["and before slots", { slots: [] }, { slots: ["cdc"], ...unable }, "n2"],
    ["slots don't outweigh much replay", { slots: ["cdc"], ...lags(249) }, { slots: [] }, "n3"],
    ["all fail a check", { ...unable, ...lags(249) }, unable, "n3"],
    ["a check that wasn't made", { checks: [{ ...check, state: "pending" }] }, {}, "n2"],
    ["a check about something else", { checks: [{ ...check, stops: ["login"] }] }, {}, "n2"],
    ["a node that doesn't tell", lags(249), { appliedLsn: null }, "n2"],
  ];
  for (const [what, n2, n3, chosen] of cases) {
    t.equal(next({ n2, n3 }), `elect ${chosen}`, what);
    const seen = observation({
      n1: { view: leads },
      n2: { view: { ...lags(1), ...n2 } },
      n3: { view: { ...lags(1), ...n3 } },
    });
    t.equal(successors(seen, nodeId("n1"), new Map(ids.map((id) => [id, end])))[0], chosen, what);
  }
});

t.test("a source that serves no fetch is left out, if the others suffice", async (t) => {
  const source = ({ effects }: Coordinator): string => {
    const last = effects.findLast(({ kind }) => kind === "call");
    return last?.kind === "call" && last.call.method === "fetch"
      ? `${last.call.from} within ${last.call.timeoutMs} ms`
      : "none";
  };
  const attempts = (nodes: Nodes, count: number): string[] => {
    const coordinator = new Coordinator();
    return Array.from({ length: count }, () => {
      const [, candidate] = coordinator.recruit(nodes).split(" ");
      const from = source(coordinator);
      const callId = `${coordinator.state.highestTerm}/fetch/${candidate}`;
      coordinator.feed({ kind: "reply", callId, result: { kind: "unreachable", message: "" } });
      return `${candidate} from ${from}`;
    });
  };
  const nodes = { n1: { inRecovery: false, ...unable }, n2: { ...lacks(50n), ...unable }, n3: lacks(100n) };
  t.same(attempts(nodes, 2), ["n3 from n2 within 5000 ms", "n3 from n1 within 30000 ms"]);
  const broken = { checks: [{ ...check, stops: ["lead", "serve"] }] } as const;
  t.same(
    attempts({ ...nodes, n2: { ...lacks(50n), ...broken } }, 1),
    ["n3 from n1 within 5000 ms"],
    "its check says so before",
  );
  t.same(attempts({ n1: broken, n3: lacks(100n) }, 1), ["n3 from n1 within 30000 ms"], "its WAL is needed");
});

t.test("the newest log is fetched from a node that is behind, and no ex-leader gains by that", async (t) => {
  t.equal(next({ n2: lags(249), n3: lacks(100n) }), "fetch n3");
  t.equal(
    next({ n2: { ...lags(249), upMs: 0 }, n3: lacks(100n) }),
    "elect n2",
    "it couldn't serve its log yet",
  );
  t.equal(next({ n2: { ...lags(249), upMs: 0 }, n3: { upMs: 0 } }), "elect n3", "unless no node could");
  const exLeader = { inRecovery: false, ...lags(0) };
  t.equal(next({ n1: exLeader, n2: lags(249), n3: lags(249) }), "elect n2");
  const sick = { ...unable, ...lacks(100n) };
  t.equal(next({ n1: exLeader, n2: sick, n3: sick }), "elect n1", "unless only it is well");
});

t.test("a candidate that keeps failing gives way", async (t) => {
  const coordinator = new Coordinator();
  const attempt = (ledTerm?: number): string => {
    const call = coordinator.recruit({ n2: unable, n3: lacks(100n) }, ledTerm);
    const callId = `${coordinator.state.highestTerm}/${call.replace(" ", "/")}`;
    coordinator.feed({ kind: "reply", callId, result: { kind: "unreachable", message: "" } });
    return call;
  };
  t.same([attempt(), attempt(), attempt()], ["fetch n3", "fetch n3", "elect n2"]);
  t.equal(attempt(9), "fetch n3", "that is forgotten when a node has led");
});

t.test("a coordinator waits while the candidate or a follower catches up", async (t) => {
  const timerAfter = (node: string, ...progress: bigint[]): string[] => {
    const coordinator = new Coordinator();
    coordinator.recruit({ n2: lags(1_000), n3: lags(1_000) });
    const elect = coordinator.effects.find((effect) => effect.kind === "call");
    t.ok((elect?.call.timeoutMs ?? 0) > 60_000, "it has time to read its tail");
    coordinator.feed({ kind: "reply", callId: "6/elect/n2", result: { kind: "elected", ...lacks(0n) } });
    for (const each of progress) {
      const status = {
        state: "elected",
        term: term(6),
        promisedTerm: term(6),
        running: true,
        progress: each,
      };
      coordinator.feed({ kind: "status", node: nodeId(node), ...status });
    }
    return [1, 2].map(() => coordinator.feed({ kind: "timer", timerId: "6/establish" }));
  };
  t.same(timerAfter("n2", 1n, 2n), ["timer", "finished"]);
  t.same(timerAfter("n3", 1n, 2n), ["timer", "finished"]);
  t.same(timerAfter("n2", 2n, 1n, 2n), ["finished", "nothing"], "the control: it only repeats itself");
});

/** Every decision during a minute, in which the nodes are as `at` says for each second. */
function decidedOver(at: (second: number) => Readonly<Record<string, Case>>): string {
  let state = initialDetector;
  const all = new Set<string>();
  for (let second = 0; second < 60; second++) {
    const nowMs = now + second * 1_000;
    const cases = Object.entries(at(second)).map(([id, each]) => [id, { ...each, viewAtMs: nowMs }]);
    const step = detect(state, observation(Object.fromEntries(cases), { nowMs }));
    state = step.state;
    for (const line of brief(step.decisions)) {
      all.add(line.replace(/ wait \d+/, " wait"));
    }
  }
  return [...all].join(", ");
}

t.test("an orchestrator waits, too", async (t) => {
  const decided = (megabytes: (second: number) => number): string =>
    decidedOver((second) => ({
      n1: { view: { ...leads, state: "elected", flushedLsn: lsn(end), ...lags(megabytes(second)) } },
      n2: {},
      n3: {},
    }));
  t.notMatch(
    decided((second) => 1_000 - second),
    "changeLeader",
  );
  t.match(
    decided(() => 1_000),
    "leader_establishing changeLeader",
  );
  t.match(
    decided((second) => 1_000 - (second % 3)),
    "changeLeader",
    "a crash loop is no progress",
  );
});

t.test("no repair touches a node that catches up", async (t) => {
  const decided = (n3: (second: number) => Partial<NodeView>): string =>
    decidedOver((second) => ({
      n1: { view: { ...leads, flushedLsn: lsn(end), ruleset: { ...majority(), version: 2 } } },
      n2: {},
      n3: { view: { flushedLsn: lsn(end), ruleset: majority(), ...n3(second) } },
    }));
  t.match(
    decided(() => lags(0)),
    "node_wrong_ruleset restart n3",
    "the control",
  );
  t.notMatch(
    decided(() => lags(1)),
    "restart",
    "delayed, paused, or held up by a reader",
  );
  t.match(
    decided(() => lags(options.lagBytes / 2 ** 20 + 1)),
    "node_lagging nothing",
  );
  const receives = (second: number) => ({ flushedLsn: lsn(second + 1), appliedLsn: lsn(second + 1) });
  t.notMatch(decided(receives), "restart", "it still receives");
  t.notMatch(
    decided((second) => ({ ...receives(second), flushedLsn: lsn(100) })),
    "restart",
    "it replays",
  );
  t.match(
    decided(() => receives(0)),
    "node_stuck restart n3",
  );
  const recovers = { receiver: null, flushedLsn: null };
  t.notMatch(
    decided((second) => ({ ...recovers, ...lags(900 - second) })),
    "follow n3",
  );
  t.match(
    decided(() => ({ ...recovers, ...lags(900) })),
    "node_not_streaming follow n3",
  );
});

t.test("a planned change fences the leader only when the next one has replayed", async (t) => {
  const [leader, to] = [nodeId("n1"), nodeId("n2")];
  const after = (megabytes: number, more = {}): string => {
    const request = {
      leader,
      term: term(5),
      to,
      reason: "",
      options: { ...defaultPlannedChangeOptions, ...more },
    };
    const progress = { node: to, leader, term: term(5), flushedLsn: lsn(end), ...lags(megabytes) };
    return stepPlannedChange(
      { kind: "catchingUp", request, target: lsn(end) },
      { kind: "progress", ...progress },
    ).state.kind;
  };
  t.same(
    [after(1), after(520), after(520, { mostUnreplayedBytes: undefined })],
    ["changing", "catchingUp", "changing"],
  );
});

t.test("why no node leads", async (t) => {
  const node = (id: string, state: string, more = {}) => ({
    id,
    state,
    flushedLsn: end,
    ...lags(0),
    ...more,
  });
  t.same(
    whyNoLeader([node("n1", "fenced"), node("n2", "elected", lags(300)), node("n3", "fenced", unable)]),
    ["n2 is elected, and leads when it has replayed 300 MB of WAL", "n3 fails a check (locales: no de_DE)"],
  );
});
