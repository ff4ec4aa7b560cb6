/**
 * Guards behind which other guards stand: no world shows that one of them is missing, so each is held here by itself.
 */

import t from "tap";
import {
  atLeast,
  type CoordinatorEffect,
  type CoordinatorEvent,
  coordinatorId,
  initialCoordinator,
  initialNode,
  lsn,
  type NodeEffect,
  type NodeEvent,
  type NodeRequest,
  node,
  nodeId,
  type Outcome,
  type Report,
  type Ruleset,
  stepCoordinator,
  stepNode,
  term,
} from "../src/index.ts";
import type { FenceReport } from "../src/node-types.ts";
import { defaultPlannedChangeOptions, stepPlannedChange } from "../src/planned-change.ts";

const ids = ["n1", "n2"].map(nodeId);
const [n1, n2] = ids as [(typeof ids)[0], (typeof ids)[0]];
const c1 = coordinatorId("c1");

// ---- the node

const held: FenceReport = {
  position: { term: term(2), lsn: lsn(100) },
  commitLsn: lsn(0),
  ruleset: null,
  tailRulesets: [],
};

function nodeAt(atTerm: number) {
  let state = initialNode(n1, { promise: { term: term(atTerm), coordinator: c1 } }, "running");
  return {
    feed: (event: NodeEvent): readonly NodeEffect[] => {
      const step = stepNode(state, event);
      state = step.state;
      return step.effects;
    },
  };
}

function recruit(atTerm: number): NodeRequest {
  return { kind: "recruit", term: term(atTerm), coordinator: c1, reason: "" };
}

/** The code of each refusal, the name of everything else. */
function brief(effects: readonly NodeEffect[]): string {
  return effects
    .map((effect) =>
      effect.kind === "reply" && effect.answer.kind === "refused" ? effect.answer.refusal.code : effect.kind,
    )
    .join(", ");
}

t.test("a promise that a higher one has overtaken on its way to the disk is not acted on", async (t) => {
  const { feed } = nodeAt(2);
  t.equal(brief(feed({ kind: "request", requestId: "a", request: recruit(3) })), "persist");
  t.equal(brief(feed({ kind: "request", requestId: "b", request: recruit(4) })), "persist");
  t.equal(brief(feed({ kind: "persisted", requestId: "a", ok: true })), "superseded");
  t.equal(brief(feed({ kind: "persisted", requestId: "b", ok: true })), "control");
});

t.test("a report ends with the Postgres that made it", async (t) => {
  const elect: NodeRequest = {
    kind: "elect",
    term: term(3),
    coordinator: c1,
    rule: "n1",
    joint: [],
    ruleset: { version: 1, text: "{}" },
  };
  const recruited = () => {
    const { feed } = nodeAt(2);
    feed({ kind: "request", requestId: "a", request: recruit(3) });
    feed({ kind: "persisted", requestId: "a", ok: true });
    const told = feed({ kind: "controlled", requestId: "a", result: { ok: true, report: held } });
    t.equal(brief(told), "reply");
    return feed;
  };
  t.equal(brief(recruited()({ kind: "request", requestId: "b", request: elect })), "control", "the control");
  const feed = recruited();
  feed({ kind: "postgres", state: "crashed" });
  feed({ kind: "postgres", state: "running" });
  t.equal(brief(feed({ kind: "request", requestId: "b", request: elect })), "not_recruited");
});

// ---- the coordinator

function rules(version: number): Ruleset {
  return {
    version,
    name: "all",
    cohort: ids.map((id) => ({ id, zone: "a", region: "" })),
    leaders: new Map(ids.map((id) => [id, atLeast(2, ids.map(node))])),
  };
}

/** Both nodes are recruited for term 6; n1 has the newest log, n2 is to lead. */
function coordinatorWith(newRuleset?: Ruleset, known: Ruleset = rules(3), signed: Partial<Report>[] = []) {
  let state = initialCoordinator(c1);
  const feed = (event: CoordinatorEvent): readonly CoordinatorEffect[] => {
    const step = stepCoordinator(state, event);
    state = step.state;
    return step.effects;
  };
  const request = { reason: "test", rulesets: [known], highestTerm: term(5), jitter: 0.5, candidate: n2 };
  feed({ kind: "begin", request: newRuleset === undefined ? request : { ...request, newRuleset } });
  const position = (id: string) => ({ term: term(5), lsn: lsn(id === "n1" ? 100 : 90) });
  const answers = ids.map((id, at) => {
    const report: Report = {
      node: id,
      position: position(id),
      commitLsn: lsn(0),
      ruleset: known,
      tailRulesets: [],
      ...signed[at],
    };
    return feed({ kind: "reply", callId: `6/recruit/${id}`, result: { kind: "recruited", report } });
  });
  return { feed, last: answers.at(-1) ?? [] };
}

function wanted(effects: readonly CoordinatorEffect[]): string {
  const outcome = (given: Outcome) => (given.kind === "failed" ? `failed: ${given.reason}` : given.kind);
  return effects
    .flatMap((effect) =>
      effect.kind === "call"
        ? [`${effect.call.method} ${effect.call.node}`]
        : effect.kind === "finished"
          ? [outcome(effect.outcome)]
          : [],
    )
    .join(", ");
}

t.test("a candidate leads only with exactly the log that it was to fetch", async (t) => {
  const fetched = (atTerm: number, at: number): string => {
    const { feed, last } = coordinatorWith();
    t.equal(wanted(last), "fetch n2");
    const position = { term: term(atTerm), lsn: lsn(at) };
    return wanted(feed({ kind: "reply", callId: "6/fetch/n2", result: { kind: "fetched", position } }));
  };
  t.equal(fetched(5, 100), "elect n2", "the control");
  t.match(fetched(5, 99), /^failed: n2 fetched up to another position/);
  t.match(fetched(4, 100), /^failed: n2 fetched up to another position/);
  t.match(fetched(5, 101), /^failed: n2 fetched up to another position/);
});

t.test("a switchover tries again when the old leader's log grew after its report", async (t) => {
  const request = {
    leader: nodeId("n1"),
    term: term(5),
    to: nodeId("n2"),
    reason: "",
    options: defaultPlannedChangeOptions,
  };
  const next = (at: number, attempt: number) => {
    const result = { kind: "fetched", position: { term: term(5), lsn: lsn(at) } } as const;
    return coordinatorWith()
      .feed({ kind: "reply", callId: "6/fetch/n2", result })
      .filter((effect) => effect.kind === "finished")
      .flatMap(
        ({ outcome }) =>
          stepPlannedChange({ kind: "changing", request, attempt }, { kind: "changed", outcome }).effects,
      )
      .at(-1)?.kind;
  };
  t.equal(next(101, 1), "changeLeader");
  t.equal(next(101, 3), "finished", "not for ever");
  t.equal(next(99, 1), "finished", "control: another failure");
});

t.test("a leader change brings in a ruleset only if it is newer than all in the log", async (t) => {
  t.equal(wanted(coordinatorWith(rules(4)).last), "fetch n2", "the control");
  const other = { ...rules(3), name: "other" };
  t.match(wanted(coordinatorWith(other).last), /^failed: ruleset 3 is not newer than every ruleset/);
  t.match(wanted(coordinatorWith(rules(2)).last), /^failed: ruleset 2 is not newer than every ruleset/);
});

t.test("a rule names the lives of its nodes", async (t) => {
  const named = rules(3);
  const known = {
    ...named,
    cohort: named.cohort.map((member) => ({ ...member, incarnation: `${member.id}.1` })),
  };
  const ruleWith = (): string => {
    const signed = ids.map((id) => ({ incarnation: `${id}.1` }));
    const position = { term: term(5), lsn: lsn(100) };
    const { feed } = coordinatorWith(undefined, known, signed);
    const effects = feed({ kind: "reply", callId: "6/fetch/n2", result: { kind: "fetched", position } });
    return effects
      .flatMap((effect) =>
        effect.kind === "call" && effect.call.method === "elect" ? [effect.call.rule] : [],
      )
      .join();
  };
  t.match(ruleWith(), "n1@");
});
