import { restartPauseMs } from "@quorate/common";
import { term } from "@quorate/consensus";
import { followerStatus, leaderStatus, member, statusOf } from "@quorate/lab/samples/statuses.ts";
import { repairPauseMs } from "@quorate/orchestrator/orchestrator.ts";
import type { NodeStatus } from "@quorate/proto";
import { reopenPauseMs } from "@quorate/proto/coordination/cohort-watcher.ts";
import t from "tap";
import { formatPicture, isWhole, pictureOf, type Sighting } from "../src/status/cluster-status.ts";
import {
  formatStoryLine,
  mergeStories,
  readComponentLine,
  readPostgresLine,
} from "../src/status/log-lines.ts";

const text = JSON.stringify({
  version: 2,
  name: "majority",
  cohort: [{ id: "n1" }, { id: "n2" }],
  leaders: { n1: "2(n1,n2)" },
});

const withTwoLeaders = JSON.stringify({ ...JSON.parse(text), leaders: { n1: "2(n1,n2)", n2: "2(n1,n2)" } });

function sighting(id: string, status: NodeStatus | undefined): Sighting {
  return { id, zone: "a", host: "127.0.0.1", port: 5501, status };
}

t.test("a whole cluster", async (test) => {
  const picture = pictureOf("main", [
    sighting("n1", leaderStatus("n1", { ruleset: { version: 2, text } })),
    sighting("n2", followerStatus("n2", "n1")),
  ]);
  test.match(picture, {
    leader: "n1",
    term: 2,
    commitLsn: "0/4000",
    ruleset: { version: 2, policy: "majority", cohort: ["n1", "n2"] },
  });
  test.same(
    picture.nodes.map(({ role }) => role),
    ["leader", "follower"],
  );
  test.ok(isWhole(picture));
  const lines = formatPicture(picture).split("\n");
  test.match(lines[0], /leader n1, term 2, commit LSN 0\/4000, ruleset 2 \(majority\)/);
  test.match(lines[4], /^n2 +a +follower +2 +running +100 +5501 .* streaming$/);
});

t.test("a frozen Postgres is named", async (test) => {
  const shown = (controlAgeMs: number): string =>
    formatPicture(pictureOf("main", [sighting("n2", statusOf("n2", { controlAgeMs }))]));
  test.match(shown(20_000), /FROZEN: Postgres of n2/);
  test.notMatch(shown(500), /FROZEN/);
});

t.test("no leader, a silent node, an older leader", async (test) => {
  const none = pictureOf("main", [sighting("n1", undefined), sighting("n2", statusOf("n2"))]);
  test.match(none, {
    leader: null,
    nodes: [{ role: "unknown", postgres: "unknown", pid: null }, { role: "fenced" }],
  });
  test.notOk(isWhole(none));
  test.match(formatPicture(none), /NO LEADER/);
  const two = pictureOf("main", [
    sighting("n1", leaderStatus("n1")),
    sighting("n2", leaderStatus("n2", { term: term(7) })),
  ]);
  test.match(two, { leader: "n2", term: 7, nodes: [{ role: "fenced" }, { role: "leader" }] });
});

t.test(
  "a copied disk, one that was set back, and an old machine beside the new one are named",
  async (test) => {
    const note = (ignored: string): string => {
      const followers = [{ ...member("n2"), ignored }, member("n3")];
      const picture = pictureOf("main", [
        sighting("n1", leaderStatus("n1", { ruleset: { version: 2, text }, followers })),
        sighting("n2", followerStatus("n2", "n1")),
      ]);
      return /^n2 .*$/m.exec(formatPicture(picture))?.[0] ?? "";
    };
    test.match(note("two_machines"), /TWO MACHINES stream as this node, neither counts/);
    test.match(note("set_back"), /LACKS what it has acknowledged/);
    test.match(note("other_life"), /another life of this node also streams/);
  },
);

const ofThree = {
  version: 2,
  text: JSON.stringify({
    version: 2,
    name: "majority",
    cohort: [{ id: "n1" }, { id: "n2" }, { id: "n3" }],
    leaders: { n1: "2(n1,n2,n3)" },
  }),
};

t.test("lost WAL is explained while the cluster still commits", async (test) => {
  const shown = (ignored: string): string => {
    const followers = [{ ...member("n2"), ignored }, member("n3")];
    return formatPicture(
      pictureOf("main", [
        sighting("n1", leaderStatus("n1", { ruleset: ofThree, followers })),
        sighting("n2", followerStatus("n2", "n1")),
        sighting("n3", followerStatus("n3", "n1")),
      ]),
    );
  };
  test.match(shown("set_back"), /^LOST WAL: n2 .*\n.*a new term begins by itself/m);
  test.notMatch(shown("set_back"), /NO WRITE/);
  test.notMatch(shown("other_life"), /LOST WAL/);
});

t.test("a leader that stays because it is busy is shown with a way to move it", async (test) => {
  const delays = { processorMs: 0, diskMs: 0, flushMs: 1_340, ioMegabytesPerSecond: 5 };
  const picture = pictureOf("main", [
    sighting("n1", leaderStatus("n1", { ruleset: { version: 2, text: withTwoLeaders }, delays })),
    sighting("n2", followerStatus("n2", "n1")),
  ]);
  test.match(formatPicture(picture), /^BUSY DISK: .*\n.*\n.*may be failing.*switchover --to n2/m);
});

t.test("a node that is missing for the quorum is shown with its cause", async (test) => {
  const picture = pictureOf("main", [
    sighting("n1", leaderStatus("n1", { ruleset: ofThree, followers: [] })),
    sighting("n2", statusOf("n2", { postgres: "failed" })),
    sighting("n3", statusOf("n3", { postgres: "failed" })),
  ]);
  const nodes = picture.nodes.map((node) => (node.id === "n3" ? { ...node, diskFull: "/data" } : node));
  test.match(formatPicture({ ...picture, nodes }), /n2: Postgres has failed\..*\n {2}n3: its disk is full/);
});

t.test("a follower of an older term doesn't stream from the leader", async (test) => {
  const picture = pictureOf("main", [
    sighting("n1", leaderStatus("n1", { term: term(3), ruleset: { version: 2, text } })),
    sighting("n2", followerStatus("n2", "n1")),
  ]);
  test.equal(picture.nodes[1]?.streaming, false);
  test.notOk(isWhole(picture));
});

t.test("logs become one story, in order of time", async (test) => {
  const info = {
    level: "info",
    time: "2026-01-02T03:04:05.678Z",
    component: "x",
    pid: 1,
    msg: "n2 leads",
    term: 5,
  };
  const first = readComponentLine("o1", JSON.stringify(info), 0);
  test.equal(formatStoryLine(first), "2026-01-02 03:04:05.678 o1          INFO  n2 leads term=5");
  const earlier = readPostgresLine("n1/pg", "2026-01-02 03:04:05.100 UTC [12] LOG:  ready", 0);
  test.equal(formatStoryLine(earlier), "2026-01-02 03:04:05.100 n1/pg       [12] LOG:  ready");
  const torn = readPostgresLine("n1/pg", "\tDETAIL continues", earlier.timeMs);
  test.same(mergeStories([[first], [earlier, torn]]), [earlier, torn, first]);
});

t.test("first at once, then with growing, bounded pauses", async (test) => {
  test.equal(reopenPauseMs(0), 0);
  test.ok(reopenPauseMs(3) > reopenPauseMs(1));
  test.equal(reopenPauseMs(100), 500);
  test.equal(restartPauseMs(1), 0);
  test.equal(restartPauseMs(100), 5_000);
  test.ok(repairPauseMs(5) > repairPauseMs(1));
  test.equal(repairPauseMs(100), 5_000);
});

t.test("if no node answers, nothing is claimed", async (test) => {
  const text = formatPicture(
    pictureOf("main", [{ id: "n1", zone: "a", host: "m1", port: 1, status: undefined }]),
  );
  test.match(text, /NOTHING IS KNOWN/);
  test.notMatch(text, /NO LEADER|term 0/);
});
