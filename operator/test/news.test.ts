import { localHint } from "@quorate/control/status/advice.ts";
import t from "tap";
import { Announcer } from "../src/decide/news.ts";
import { type ClusterStatus, forKubectl, statusOf } from "../src/decide/report.ts";
import { World } from "./world.ts";

const quiet = { problems: [], work: [] };

/** Of looks that are 4 s apart. */
function reasons(leaders: string): string[] {
  const announcer = new Announcer();
  const looks = leaders.split(" ").map(
    (leader): ClusterStatus => ({
      ...statusOf(quiet, 1, undefined, ""),
      leader,
      writes: leader === "none" ? "no" : "yes",
    }),
  );
  return looks
    .slice(1)
    .flatMap((status, at) => [...announcer.news(looks[at], status, at * 4_000)])
    .map(([, reason]) => reason);
}

t.test("only a long pause of the writes is a warning, and only once", async (t) => {
  t.same(reasons("n1 none n2 n2 n2 none none n1"), ["NewLeader", "NewLeader"]);
  t.same(reasons(`n1 ${"none ".repeat(9)}n2`), ["NotWritable", "NewLeader", "Writable"]);
  t.same(reasons(`${"none ".repeat(9)}n1`), ["NewLeader", "Writable"], "a new cluster");
});

t.test("advice names commands that work here", async (t) => {
  t.equal(
    forKubectl(`Check n2. ${localHint}   "quorate logs n3" says why.`),
    'Check n2. "kubectl quorate logs n3" says why.',
  );
});

t.test("an autoscaler that stays without metrics is a warning", async (t) => {
  const facts = {
    name: "shop",
    roster: new World().roster,
    nodes: new Map(),
    leaders: new Map(),
    passwords: new Map(),
    hasBackupSecret: true,
  };
  const report = (status: string, afterMs: number, work: string[] = []) => {
    const autoscaler = {
      spec: { maxReplicas: 4, scaleTargetRef: { kind: "Deployment", name: "shop-gateway" } },
      status: {
        desiredReplicas: 2,
        conditions: [{ type: "ScalingActive", status, lastTransitionTime: new Date(0) }],
      },
    };
    const seen = {
      facts,
      autoscaler,
      pictures: [],
      writing: [],
      gateways: undefined,
      gatewayProblem: undefined,
    };
    return statusOf({ ...quiet, seen, work }, 1, undefined, new Date(afterMs).toISOString());
  };
  const warnings = (status: string, afterMs: number) => report(status, afterMs).warnings;
  t.match(report("False", 200_000, ["Waiting for n2: no image"]).message, /metrics-server.*n2: no image/);
  t.match(warnings("False", 200_000), [/metrics-server/]);
  t.same([warnings("False", 60_000), warnings("True", 200_000)], [[], []]);
});
