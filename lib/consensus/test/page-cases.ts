/** What is done about bad pages, and what must be known first, for detector.test.ts. */
import type { Test } from "tap";
import {
  compilePolicy,
  detect,
  findPolicy,
  hasReplacedOldData,
  initialDetector,
  lsn,
  type NodeId,
  type NodeView,
  nodeId,
  type Observed,
  type Pages,
  type Policy,
  type Ruleset,
  term,
} from "../src/index.ts";
import { majority, seenRows } from "./observations.ts";

type Views = Readonly<Record<string, Partial<NodeView> & { readonly link?: Observed["link"] }>>;

const unchecked: Pages = { bad: [], foundAt: null, soundFor: null, checking: false, hindrance: null };
const page = { file: "base/5/7", block: 1, database: "app", table: "public.t" };
const bad = (more: Partial<Pages> = {}) => ({
  pages: { ...unchecked, bad: [page], foundAt: "noon", ...more },
});
const soundFor = (id: string, at = "noon") => ({ pages: { ...unchecked, soundFor: `${id} ${at}` } });

function rulesetOf(names: readonly string[]): Ruleset {
  const nodes = names.map((name) => ({ id: nodeId(name), zone: name, region: "", incarnation: name }));
  const compiled = compilePolicy({ policy: findPolicy("majority") as Policy, nodes, version: 2 });
  if (!compiled.ok) {
    throw new Error("no majority");
  }
  return compiled.ruleset;
}

/** n1 leads. All that is done within a minute in which nothing changes, and the reasons at its end. */
function look(views: Views): { readonly done: string[]; readonly reasons: string } {
  const ruleset = rulesetOf(Object.keys(views));
  const streaming = Object.entries(views).filter(
    ([id, { link, receiver }]) => id !== "n1" && !link && receiver !== null,
  );
  const followers = streaming.map(([id]) => ({
    node: nodeId(id),
    member: true,
    timeline: term(5),
    replyAgeMs: 5,
  }));
  const follows: NodeView = {
    ...{ postgres: "running", state: "follower", term: term(5), promisedTerm: term(5), inRecovery: true },
    ...{ leader: nodeId("n1"), followers: [], ruleset, wasLeader: false, operatorStopped: false },
    ...{ flushedLsn: lsn(2 ** 30), appliedLsn: lsn(2 ** 30), pages: unchecked },
    receiver: { state: "streaming", timeline: term(5), lastMessageAgeMs: 10 },
  };
  const leads = { state: "leader", inRecovery: false, receiver: null, followers } as const;
  const done = new Set<string>();
  let [state, reasons] = [initialDetector, ""];
  for (let nowMs = 0; nowMs <= 60_000; nowMs += 1_000) {
    const nodes = Object.entries(views).map(([name, { link = "connected", ...own }]): [NodeId, Observed] => {
      const view = { ...follows, incarnation: name, ...(name === "n1" && leads), ...own };
      return [
        nodeId(name),
        { id: nodeId(name), link, linkSinceMs: 0, view, viewAtMs: nowMs, promiseRoseAtMs: -Infinity },
      ];
    });
    const step = detect(state, {
      nowMs,
      nodes: new Map(nodes),
      rulesets: [ruleset],
      rank: 0,
      busy: new Set(),
    });
    state = step.state;
    reasons = step.decisions.map(({ reason }) => reason).join("\n");
    for (const each of step.decisions) {
      seenRows.add(each.row);
      if (each.kind === "repair") {
        done.add([each.action, each.node, ...(each.finding ? ["for", each.finding] : [])].join(" "));
      } else if (each.kind === "changeLeader") {
        done.add(each.candidate === undefined ? "failover" : `hand over to ${each.candidate}`);
      }
    }
  }
  return { done: [...done], reasons };
}

const done = (views: Views): string[] => look(views).done;

export async function pageCases(t: Test): Promise<void> {
  t.test("a leader hands over only to a node that was checked for this damage", async (t) => {
    t.same(done({ n1: {}, n2: {}, n3: {} }), [], "control");
    const checks = ["check n2 for n1 noon", "check n3 for n1 noon"];
    t.same(done({ n1: bad(), n2: {}, n3: {} }), checks);
    t.same(done({ n1: bad(), n2: soundFor("n1", "dawn"), n3: soundFor("n2") }), checks);
    const checking = { pages: { ...unchecked, checking: true } };
    t.same(done({ n1: bad(), n2: checking, n3: soundFor("n1") }), ["hand over to n3"]);
    t.same(done({ n1: bad(), n2: bad(), n3: soundFor("n1") }), ["hand over to n3"]);
    for (const unfit of [
      { diskFull: true },
      { appliedLsn: lsn(1) },
      { link: "silent" as const },
      { pages: undefined },
    ]) {
      t.same(
        done({ n1: bad(), n2: checking, n3: { ...soundFor("n1"), ...unfit } }),
        [],
        Object.keys(unfit).join(),
      );
    }
  });

  t.test("if all nodes have damage, nothing is done, and a failover still happens", async (t) => {
    const { done: acts, reasons } = look({ n1: bad(), n2: bad(), n3: bad() });
    t.same(acts, []);
    t.match(
      reasons,
      "n1 has a bad page in table public.t in database app (base/5/7, block 1); no node with sound",
    );
    const dead = { ...bad(), postgres: "crashed", state: "", wasLeader: true } as const;
    t.same(done({ n1: dead, n2: bad(), n3: bad() }), ["failover"]);
  });

  t.test("a follower is rebuilt only where that is safe", async (t) => {
    t.same(done({ n1: {}, n2: {}, n3: bad() }), ["check n1 for n3 noon"]);
    const n1 = soundFor("n3");
    t.same(done({ n1, n2: {}, n3: bad() }), ["rebuild n3"]);
    const stays = (views: Views, why: RegExp): void => {
      const { done: acts, reasons } = look(views);
      t.notMatch(acts.join(), /rebuild/, why.source);
      t.match(reasons, why);
    };
    stays({ n1: soundFor("n3", "dawn"), n2: {}, n3: bad() }, /n1 must check its own pages first/);
    stays({ n1, n2: { link: "reset" }, n3: bad() }, /without n3 only these stream and count: none/);
    stays({ n1, n2: {}, n3: bad({ hindrance: "no room" }) }, /not rebuilt now: no room/);
    stays({ n1: bad({ soundFor: "n3 noon" }), n2: {}, n3: bad() }, /n1 has bad pages, too/);
    stays({ n1: { pages: undefined }, n2: {}, n3: bad() }, /a release that can't check its pages/);
    stays({ n1: { ...n1, pending: majority() }, n2: {}, n3: bad() }, /the cohort is being changed/);
  });

  t.test("one at a time, also where the rule could spare two", async (t) => {
    const five = { n1: soundFor("n2"), n2: bad(), n3: bad(), n4: {}, n5: {} };
    t.same(done(five), ["rebuild n2"]);
    const n1 = soundFor("n3");
    t.same(
      done({ ...five, n1, n2: bad({ hindrance: "no room" }) }),
      ["rebuild n3"],
      "a hindered one isn't waited for",
    );
    const copies = { postgres: "cloning", state: "", receiver: null, incarnation: null } as const;
    for (const n2 of [copies, { ...copies, link: "silent" as const }, { incarnation: "new" }]) {
      t.match(look({ ...five, n1, n2 }).reasons, "n2 must be back first");
      t.notMatch(done({ ...five, n1, n2 }).join(), /rebuild/);
    }
  });

  t.test("old data goes when the new copy streams and counts", async (t) => {
    const receiver = { state: "streaming", timeline: term(5), lastMessageAgeMs: 0 } as const;
    const view = {
      state: "follower",
      receiver,
      ruleset: rulesetOf(["n1", "n2", "n3"]),
      incarnation: "n2",
    } as const;
    const n2 = nodeId("n2");
    t.ok(hasReplacedOldData(n2, view));
    t.notOk(hasReplacedOldData(n2, { ...view, incarnation: "new" }));
    t.notOk(hasReplacedOldData(n2, { ...view, receiver: null }));
    t.notOk(hasReplacedOldData(n2, { ...view, ruleset: null }));
  });
}
