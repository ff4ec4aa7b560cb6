/**
 * What a person reads who finds the cluster in a dead end: it must lead out of it, and never to the last copy's removal.
 */
import { lsn, nodeId, term } from "@quorate/consensus";
import {
  absentStatus,
  followerStatus,
  leaderStatus,
  member,
  statusOf,
} from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import type { Shard } from "../src/deployment/deployment.ts";
import { whyNoneAnswers } from "../src/deployment/observe.ts";
import { adviceOn, alarmsOn, lacksBytes, whyKeepAside, whyNotPutBack } from "../src/status/advice.ts";
import { formatPicture, pictureOf, type Sighting } from "../src/status/cluster-status.ts";

const ids = ["n1", "n2", "n3"].map(nodeId);
const text = JSON.stringify({
  version: 2,
  name: "majority",
  cohort: ids.map((id) => ({ id, incarnation: `${id}-life` })),
  leaders: Object.fromEntries(ids.map((id) => [id, "2(n1,n2,n3)"])),
});
const ruleset = { version: 2, text };
const aside = [{ directory: "data.lost", incarnation: "n3-life", bytes: 1 }];

function picture(...statuses: NodeStatus[]) {
  const sightings = statuses.map((status): Sighting => {
    return { id: status.node, zone: "a", host: "127.0.0.1", port: 5501, status };
  });
  const made = pictureOf("main", sightings);
  const n3 = made.nodes.find(({ id }) => id === "n3");
  if (n3 === undefined) {
    throw new Error("n3 is there");
  }
  return { made, n3, advice: [...alarmsOn(made), ...adviceOn(made)].join("\n") };
}

const n1 = leaderStatus("n1", { ruleset, incarnation: "n1-life" });
const n2 = followerStatus("n2", "n1", { ruleset, incarnation: "n2-life" });
const n3 = followerStatus("n3", "n1", { ruleset, incarnation: "n3-life" });

t.test("a whole cluster needs no advice", async (test) => {
  test.equal(picture(n1, n2, n3).advice, "");
});

t.test("data that counts is not given up for what was put aside before it", async (test) => {
  const old = [{ directory: "data.lost", incarnation: "older", bytes: 1 }];
  const seen = picture(n1, n2, { ...n3, aside: old });
  test.match(whyNotPutBack(seen.made, seen.n3), /has the data that counts/);
  test.equal(whyKeepAside(seen.made), null);
  test.match(seen.advice, /put aside: "quorate node clear n3"$/);
  const unnamed = { version: 2, text: text.replaceAll(/,"incarnation":"[^"]+"/g, "") };
  const plain = picture({ ...n1, ruleset: unnamed }, { ...n3, ruleset: unnamed, aside: old });
  test.match(whyNotPutBack(plain.made, plain.n3), /has the data that counts/, "where no life is named, too");
});

t.test("nothing is cleared away that the cluster may need", async (test) => {
  const empty = { ...absentStatus("n3"), aside };
  const copying = picture(n1, n2, empty);
  test.equal(whyKeepAside(copying.made), null, "the others have everything, and the copy needs room");
  const alone = picture(n1, absentStatus("n2"), empty);
  test.match(whyKeepAside(alone.made), /n1 can't continue alone/);
  test.match(alone.advice, /put aside: "quorate node put-back n3"$/);
  const none = picture(statusOf("n1", { ruleset, incarnation: "n1-life" }), absentStatus("n2"), empty);
  test.match(whyKeepAside(none.made), /no node leads/);
  test.notMatch(none.advice, /clear/);
});

t.test("a leader that is left alone by disks that are gone is no well one", async (test) => {
  const { advice } = picture(n1, absentStatus("n2"), absentStatus("n3"));
  test.match(
    advice,
    /NO WRITE IS POSSIBLE: n2, n3 have no data, and n1 can't continue without them\..*\n.*recover\.md/,
  );
});

t.test("a node that lacked something isn't removed where the leader needs it", async (test) => {
  const followers = [{ ...member("n3"), ignored: "set_back" }];
  const leader = { ...n1, followers };
  const behind = picture(leader, absentStatus("n2"), { ...n3, flushedLsn: lsn(0x1000) });
  test.equal(lacksBytes(behind.made, behind.n3), 0x3000);
  test.match(behind.advice, /without n3, which doesn't count in this term.*\n.*Remove nothing/);
  test.match(picture(leader, absentStatus("n2"), n3).advice, /Run "quorate failover": it begins a new term/);
});

t.test("a leader without room: a node that has some is named", async (test) => {
  const full = { diskFull: "/d/data" };
  const { advice } = picture({ ...n1, ...full }, { ...n2, ...full }, n3);
  test.match(
    advice,
    /^DISK FULL: n1 .*\n {2}n1 leads, so WRITES FAIL.* "quorate switchover --to n3"\nDISK FULL: n2/,
  );
  test.notMatch(picture(n1, { ...n2, ...full }, n3).advice, /switchover/, "a follower stops nobody");
  test.notMatch(picture({ ...n1, ...full }, { ...n2, ...full }, { ...n3, ...full }).advice, /switchover/);
});

t.test("a wrong setting is named, with the command that removes it", async (test) => {
  const lastExit =
    'exit code 1: unrecognized configuration parameter "wrok_mem" in file "quorate.conf" line 5';
  const failed = { ...n3, postgres: "failed", state: null, receiver: null, lastExit } as const;
  test.match(
    picture(n1, n2, failed).advice,
    /^WRONG SETTING: n3 .* "quorate cluster set --unset wrok_mem"\.$/,
  );
  test.equal(picture(n1, n2, { ...n3, lastExit }).advice, "", "it runs again");
  const edited = { ...failed, lastExit: lastExit.replace("quorate.conf", "/d/postgresql.auto.conf") };
  test.match(
    picture(n1, n2, edited).advice,
    /wrok_mem\. Remove it from \/d\/postgresql\.auto\.conf there\.$/,
  );
});

t.test("nodes that try again after a failed start don't silence the alarm", async (test) => {
  const starting = (lastExit: string | null) =>
    picture(
      ...[n1, n2, n3].map(
        (node) => ({ ...node, postgres: "starting", state: null, receiver: null, lastExit }) as const,
      ),
    ).advice;
  test.equal(starting(null), "", "a first start");
  test.equal(starting("stopped: exit code 0"), "", "a restart");
  test.match(starting("exit code 1: could not bind IPv4 address"), /^NO WRITE IS POSSIBLE: no node leads/);
});

t.test("nodes that are missing are named, with the way back", async (test) => {
  const stopped = { ...n2, postgres: "stopped", state: null, receiver: null, operatorStopped: true } as const;
  const lines = picture(n1, stopped, { ...n3, controlAgeMs: 60_000 }).advice.split("\n");
  test.equal(lines[0], "NO WRITE IS POSSIBLE: n1 needs 2 of n1, n2, n3. Missing: n2, n3.");
  test.match(lines[1], /n2 was stopped by an operator: "quorate node start n2"/);
  test.match(lines[2], /n3 runs, but doesn't stream/);
  test.equal(picture(n1, stopped, n3).advice, "", "one of them suffices");
  const fenced = statusOf("n1", { ruleset, incarnation: "n1-life" });
  const down = { ...n3, postgres: "crashed", state: null, receiver: null } as const;
  test.match(picture(fenced, stopped, down).advice, /: no node leads, and the next leader needs 2 of/);
  const made = picture(n1, stopped, down).made;
  test.match(formatPicture(made), /^NO WRITE IS POSSIBLE: .*\n.*\n.*\n\ncluster main: leader n1/);
});

t.test("a cluster that was left says so, and advises no repair", async (test) => {
  const left = (node: NodeStatus) =>
    ({ ...node, postgres: "stopped", state: null, receiver: null, leftFor: "m4:/stock" }) as const;
  const all = picture(left(n1), left(n2), left(n3));
  test.match(formatPicture(all.made), /^THE CLUSTER HAS BEEN LEFT: .* stopped n1, n2, n3 .* in m4:\/stock\./);
  test.notMatch(all.advice, /NO WRITE IS POSSIBLE|cluster recover/);
  const one = picture(n1, n2, left(n3));
  test.equal(one.advice, "", "the operator has gone back to the cluster on a quorum of the nodes");
  test.match(formatPicture(one.made), /\nn3 .* stopped by "quorate leave"/);
  const later = picture(
    n1,
    { ...n2, postgres: "stopped", state: null, receiver: null, operatorStopped: true },
    left(n3),
  );
  test.match(later.advice, /^NO WRITE IS POSSIBLE/, "a later outage isn't blamed on the node that had left");
});

t.test("machines that don't answer may be gone for good", async (test) => {
  const problem = "its sidecar doesn't answer: no answer within 3 s";
  const place = { zone: "a", host: "127.0.0.1", port: 5501 };
  const silent = ["n2", "n3"].map((id): Sighting => ({ id, ...place, status: undefined, problem }));
  const shown = formatPicture(pictureOf("main", [{ id: "n1", ...place, status: n1 }, ...silent]));
  test.match(shown, /"Too many machines are gone" in docs\/recover\.md/);
  test.match(shown, /no answer within 3 s$/m);
});

/** Of n1, n2 and n3, those that aren't given don't answer. */
function withSilent(...statuses: NodeStatus[]): string {
  const place = { zone: "a", host: "127.0.0.1", port: 5501 };
  const sightings = ids.map((id) => ({ id, ...place, status: statuses.find(({ node }) => node === id) }));
  return formatPicture(pictureOf("main", sightings));
}

t.test("the leader says whether it can write, if its followers' sidecars are silent", async (test) => {
  const heard = { ...n1, followers: [member("n2")] };
  test.match(withSilent(heard), /^NO ANSWER from n2\. Writes continue/);
  test.notMatch(withSilent(heard), /NO WRITE|cluster recover/);
  test.match(
    withSilent(heard),
    /^n2 .* 0 B, 0 s +\S+ +its sidecar doesn't answer, but its Postgres streams$/m,
  );
  for (const change of [{ replyAgeMs: 9_000 }, { member: false }, { ignored: "two_machines" }]) {
    test.match(withSilent({ ...n1, followers: [{ ...member("n2"), ...change }] }), /^NO WRITE IS POSSIBLE/);
  }
  test.match(
    withSilent({ ...heard, controlAgeMs: 9_000 }),
    /^NO WRITE IS POSSIBLE/,
    "a frozen leader's word is old",
  );
});

t.test("a leader that doesn't answer isn't taken for none", async (test) => {
  test.match(withSilent(n3), /^UNKNOWN WHETHER WRITES WORK: .* n3 still gets heartbeats from n1\./);
  test.notMatch(withSilent(n3), /NO WRITE|cluster recover/);
  const alone = withSilent({ ...n3, receiver: null });
  test.match(
    alone,
    /^UNKNOWN WHETHER WRITES WORK: .*\nIf they are down, NO WRITE IS POSSIBLE.*cluster recover/s,
  );
});

t.test("the table shows how far replay is behind", async (test) => {
  const shown = withSilent(n1, n2, { ...n3, appliedLsn: lsn(0x3800) });
  test.match(
    shown,
    /LAG +FLUSHED +NOTE\nn1 .* - +\S+\nn2 .* 0 B, 0 s +\S+ +streaming\nn3 .* 2\.0 kB +\S+ +streaming/,
  );
});

t.test("a history that was given up is put back only if no other is left", async (test) => {
  const former = [{ directory: "data.before-100000", incarnation: "older", bytes: 1 }];
  const empty = { ...absentStatus("n3"), aside: former };
  const seen = picture(n1, n2, empty);
  test.match(whyNotPutBack(seen.made, seen.n3), /has given up/);
  test.match(seen.advice, /only copy of lost commits: "quorate node clear n3"$/);
  const last = picture(absentStatus("n1"), absentStatus("n2"), empty);
  test.equal(whyNotPutBack(last.made, last.n3), null);
});

t.test("nodes that are only late aren't said to be stopped", async (test) => {
  const cluster = { dir: "/d", file: {} } as Shard;
  const refused = "unreachable";
  test.match(whyNoneAnswers(cluster, [refused, refused]), { code: "not_running", message: /quorate up/ });
  test.match(whyNoneAnswers(cluster, [refused, "timed_out"]), {
    code: "node_unreachable",
  });
});

t.test("an invalid value may be in a file that cluster set doesn't change", async (test) => {
  const lastExit = 'exit code 1: invalid value for parameter "work_mem": "much"';
  test.match(
    picture(n1, n2, { ...n3, postgres: "failed", lastExit }).advice,
    /--unset work_mem.*postgresql\.auto\.conf/,
  );
});

t.test("PostgreSQL's error is quoted in each phase of a crash loop", async (test) => {
  const lastExit = 'exit code 1: could not create file "pg_wal/xlogtemp.7": Permission denied';
  const led = { ...ruleset, recordedAt: { term: term(4), lsn: lsn(100) } };
  const node = (id: string, more: Partial<NodeStatus>) =>
    statusOf(id, {
      ruleset: led,
      incarnation: `${id}-life`,
      state: "fenced",
      promisedTerm: term(5),
      ...more,
    });
  const adviceWith = (more: Partial<NodeStatus>) =>
    picture(node("n1", {}), node("n2", more), node("n3", more)).advice;
  const quote = /PostgreSQL on n3 last exited with: could not create file .*: Permission denied\.$/m;
  test.match(adviceWith({ postgres: "crashed", state: null, lastExit }), quote);
  test.match(adviceWith({ state: "starting", lastExit }), quote);
  const failing = adviceWith({ state: "starting", lastExit, promisedTerm: term(9) });
  test.match(failing, /^NO WRITE IS POSSIBLE: the last 4 elections have failed/);
  test.match(failing, quote);
  test.match(
    adviceWith({ state: "starting", promisedTerm: term(9) }),
    /"quorate explain" says why the last 4/,
  );
  test.notMatch(adviceWith({ state: "starting", promisedTerm: term(9) }), /NO WRITE/, "a replay needs time");
});
