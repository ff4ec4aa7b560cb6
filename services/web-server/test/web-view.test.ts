import { rulesetFor } from "@quorate/config/policy-text.ts";
import { marginOf } from "@quorate/consensus";
import { nodeId } from "@quorate/consensus/types.ts";
import { pictureOf } from "@quorate/control/status/cluster-status.ts";
import { parseCohort } from "@quorate/control/status/explain.ts";
import { followerStatus, leaderStatus, member, statusOf } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import type { AuditEvent } from "@quorate/proto/coordination/events.ts";
import t from "tap";
import { outageOf } from "../src/actions.ts";
import { holdOf, writesOf } from "../src/shard-view.ts";
import { storiesOf } from "../src/stories.ts";

const three = "n1=a,n2=b,n3=c";
const five = `${three},n4=a,n5=b`;

t.test("how much may still fail", async (t) => {
  const margin = (policy: string, nodes: string, lost = "") => {
    const cohort = parseCohort(nodes);
    return marginOf(
      rulesetFor(policy, cohort, 1),
      nodeId("n1"),
      new Set(cohort.map(({ id }) => id).filter((id) => id !== lost)),
    );
  };
  t.same(margin("majority", three), { nodes: 1, vitalNodes: [], vitalZones: [] });
  t.same(margin("majority", three, "n3"), { nodes: 0, vitalNodes: ["n1", "n2"], vitalZones: ["a", "b"] });
  t.same(margin("majority", five), { nodes: 2, vitalNodes: [], vitalZones: [] });
  t.same(margin("majority", five, "n5"), { nodes: 1, vitalNodes: [], vitalZones: ["a"] });
  t.equal(margin("majority", "n1=a").nodes, 0);
  t.equal(margin("any-n:n=1", five).nodes, 1, "the leader could lose three, but a failover only one");
});

t.test("whether it takes writes", async (t) => {
  const cohort = parseCohort(three);
  const text = JSON.stringify({
    cohort,
    leaders: Object.fromEntries(cohort.map(({ id }) => [id, "2(n1,n2,n3)"])),
  });
  const writes = (statuses: NodeStatus[], stoppedForMs = 60_000, stalledMs = 0) => {
    const sightings = cohort.map(({ id, zone }) => {
      const status = statuses.find(({ node }) => node === id);
      return { id, zone, host: "", port: 0, status: status && { ...status, ruleset: { version: 1, text } } };
    });
    return writesOf(
      {
        picture: pictureOf("main", sightings),
        ruleset: rulesetFor("majority", cohort, 1),
        followers: statuses[0]?.followers ?? [],
        hold: holdOf(statuses[0], stalledMs),
      },
      stoppedForMs,
    );
  };
  const sleeper = (id: string) => statusOf(id, { sleep: "suspended", postgres: "stopped", state: null });
  t.equal(writes(["n1", "n2"].map(sleeper)), "suspended");
  t.equal(writes([sleeper("n1")]), "unknown", "too few to wake");
  const leader = leaderStatus("n1", { followers: [member("n2")] });
  const cutOff = leaderStatus("n1", { followers: [{ ...member("n2"), replyAgeMs: 9_000 }] });
  const followers = [followerStatus("n2", "n1"), followerStatus("n3", "n1")];
  t.equal(writes([leader]), "yes", "Postgres acknowledges without its sidecar");
  t.equal(writes([cutOff]), "unknown", "the others may have a new leader");
  t.equal(writes([cutOff, ...followers]), "no", "followers only believe that they stream");
  t.equal(writes(followers), "unknown", "they hear a leader that we don't");
  t.equal(writes([{ ...leader, diskFull: "/" }, ...followers]), "no");
  t.equal(writes([{ ...leader, controlAgeMs: 9_000 }, ...followers]), "no");
  t.equal(writes([statusOf("n2"), statusOf("n3")], 100), "waiting");
  t.equal(writes([statusOf("n2"), statusOf("n3")]), "no", "not for ever");
  t.equal(writes([{ ...leader, quiesced: true }, ...followers], 100), "waiting");
  t.equal(writes([{ ...leader, quiesced: true }, ...followers]), "no");
  t.equal(writes([{ ...leader, diskStuckMs: 9_000 }, ...followers]), "no");
  t.equal(writes([leader, ...followers], 60_000, 9_000), "no", "followers answer, but commits wait");
  t.equal(writes([leader, ...followers], 60_000, 500), "yes", "control");
  t.equal(writes([]), "unknown");
});

t.test("a preview says when the cluster can't spare the node", async (t) => {
  const outage = (verb: "restart" | "remove", node: string, followers: string[]) => {
    const ruleset = {
      version: 1,
      text: JSON.stringify({ leaders: { n1: "2(n1,n2,n3)", n3: "2(n1,n2,n3)" } }),
    };
    const sightings = [
      leaderStatus("n1", { ruleset }),
      ...followers.map((id) => followerStatus(id, "n1")),
    ].map((status) => ({ id: status.node, zone: "", host: "", port: 0, status }));
    return outageOf({ shard: "main", verb, node }, pictureOf("main", sightings)).join();
  };
  t.match(outage("restart", "n3", ["n3"]), "Writes stop while n3 restarts");
  t.match(outage("restart", "n1", ["n3"]), "Writes stop while n1 restarts");
  t.match(outage("remove", "n3", ["n3"]), "Writes need n3");
  t.equal(outage("remove", "n2", ["n3"]), "");
  t.equal(outage("restart", "n1", ["n2", "n3"]), "");
  t.equal(outage("restart", "n3", ["n2", "n3"]), "");
});

t.test("a failover is one story with its attempts and repairs", async (t) => {
  const event = (second: number, kind: AuditEvent["kind"], ok = true): AuditEvent => ({
    id: String(second),
    at: new Date(second * 1_000).toISOString(),
    by: "o1",
    kind,
    row: "",
    reason: "",
    outcome: "",
    ok,
    durationMs: 100,
  });
  const stories = storiesOf("main", [
    event(1, "leader_change", false),
    event(2, "leader_change"),
    event(3, "repair"),
    event(9, "leader_change", false),
    event(99, "repair"),
  ]);
  t.same(
    stories.map(({ kind, ok, steps }) => [kind, ok, steps.map(({ afterMs }) => afterMs)]),
    [
      ["failover", true, [0, 1_000, 2_000]],
      ["failover", false, [0]],
      ["other", true, []],
    ],
  );
  const kindAfter = (first: Partial<AuditEvent>) =>
    storiesOf("main", [{ ...event(1, "leader_change", false), ...first }, event(2, "leader_change")])[0]
      ?.kind;
  t.equal(kindAfter({ row: "leader_postgres_down" }), "failover");
  t.equal(kindAfter({ row: "leader_postgres_down", occasion: "wake" }), "wake");
  t.equal(kindAfter({ row: "no_leader", occasion: "start" }), "election");
  t.equal(kindAfter({ row: "dead_promise" }), "election");
  t.equal(kindAfter({ row: "leader_ignores_member" }), "election");
  const alarm = { row: "backup_alarm", reason: "the repository is full", outcome: "free some space" };
  t.match(storiesOf("main", [{ ...event(1, "backup", false), ...alarm }]), [
    { title: "the repository is full", reason: "What to do: free some space" },
  ]);
});
