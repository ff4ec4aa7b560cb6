/** How `doctor` reports the problems that `status` knows. */
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { nodeId } from "@quorate/consensus/types.ts";
import { followerStatus, leaderStatus, member, statusOf } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { ranked, reportOf } from "../src/insight/doctor.ts";
import { extensionFindings, queryFindings } from "../src/insight/findings.ts";
import type { Finding, Gap } from "../src/insight/live-types.ts";
import type { QueriesResult } from "../src/insight/queries-types.ts";
import { figuresOfFollower } from "../src/insight/relations.ts";
import { gapsToldBy, shardFindings, statusFindings } from "../src/insight/status-findings.ts";
import { pictureOf, withVerdicts } from "../src/status/cluster-status.ts";
import { warningsOf } from "../src/status/versions.ts";

const majority = "2(n1,n2,n3)";
const ruleset = {
  version: 1,
  text: JSON.stringify({ leaders: { n1: majority, n2: majority, n3: majority } }),
};

function findingsOf(...statuses: NodeStatus[]) {
  const picture = pictureOf(
    "main",
    statuses.map((status) => ({ id: status.node, zone: "a", host: "127.0.0.1", port: 5501, status })),
  );
  const seen = { ...withVerdicts(picture), warnings: [] };
  return statusFindings(seen as unknown as Parameters<typeof statusFindings>[0]);
}

t.test("for a node that an operator has stopped, the next step is to start it", async (t) => {
  const about = (operatorStopped: boolean) =>
    findingsOf(leaderStatus("n1"), statusOf("n2", { postgres: "stopped", operatorStopped })).filter(
      ({ check }) => check === "node",
    );
  t.match(about(true), [{ cause: /stopped by an operator/, command: "quorate node start n2" }]);
  t.equal(about(true)[0]?.remedy, "quorate node start n2");
  t.match(about(false), [{ command: "quorate logs n2" }], "control");
});

t.test("a node that is being copied says how far it is", async (t) => {
  const clone = { from: nodeId("n1"), doneBytes: 1, totalBytes: 4 };
  t.match(findingsOf(leaderStatus("n1"), statusOf("n2", { postgres: "cloning", clone })), [
    { check: "node", cause: /copies from n1: .*25 %/ },
  ]);
});

t.test("a missing leader is one finding, which says what to do", async (t) => {
  const stopped = { ruleset, postgres: "stopped", state: null, operatorStopped: true } as const;
  const findings = findingsOf(statusOf("n1", { ruleset }), statusOf("n2", stopped), statusOf("n3", stopped));
  const critical = findings.filter(({ severity }) => severity === "critical");
  t.match(critical, [{ check: "leader", summary: /^NO WRITE IS POSSIBLE/, cause: /quorate node start n2/ }]);
  t.equal(critical.length, 1);
});

t.test("one stuck writer is one critical finding, which names its blocker", async (t) => {
  const finding = (check: string, severity: Finding["severity"]): Finding => ({
    check,
    severity,
    summary: "",
    cause: null,
    command: "",
  });
  const locks = finding("locks", "warning");
  t.same(ranked([finding("writers", "critical"), locks]), [finding("locks", "critical")]);
  t.same(ranked([locks]), [locks], "control");
});

t.test("a problem of several nodes has its heading once, and names them all", async (t) => {
  const delays = { processorMs: 900, diskMs: 0 };
  const busy = findingsOf(leaderStatus("n1", { delays }), followerStatus("n2", "n1", { delays })).filter(
    ({ summary }) => summary.startsWith("HOST TOO BUSY"),
  );
  t.equal(busy.length, 1);
  t.match(busy[0], { summary: /n1 waited/, cause: /^Also, in the last minute, n2 waited/ });
});

t.test("a small cluster isn't told to add a machine while enough are joining", async (t) => {
  const warning = (cohort: string[], ...others: object[]) => {
    const record = { ...emptyRecord, nodes: [...cohort.map((id) => ({ id })), ...others] };
    const given = [{ ruleset: { cohort } }, [{ record, versions: { postgres: null }, warnings: [] }]];
    return warningsOf(...(given as unknown as Parameters<typeof warningsOf>))[0];
  };
  t.match(warning(["n1"], { id: "n2" }, { id: "n3" }), /^ONE COPY.* when n2 and n3 have joined\.$/);
  t.match(warning(["n1", "n2"], { id: "n3" }), /^TWO NODES.* when n3 has joined\.$/);
  t.match(warning(["n1"], { id: "n2" }), /quorate node add/);
  t.match(
    warning(["n1", "n2"], { id: "n3", observer: true }, { id: "n4", leaving: true }),
    /quorate node add/,
  );
});

const down = { ruleset, postgres: "failed", state: null } as const;
const nearlyFull = {
  directory: "/data",
  level: "short",
  lacksInodes: false,
  totalBytes: 9_000,
  freeBytes: 10,
  minFreeBytes: 20,
  totalInodes: 9,
  freeInodes: 9,
  refusedFor: [],
} as const;
const filling = [{ kind: "disk_filling", reason: "the disk is full within an hour", advice: "Enlarge it." }];

/** Returns the text of each finding while n1 leads and n3 follows. */
const textsWith = (n2: NodeStatus, n1: Partial<NodeStatus> = {}): string[] =>
  findingsOf(leaderStatus("n1", { ruleset, ...n1 }), n2, followerStatus("n3", "n1", { ruleset })).map(
    ({ summary, cause }) => `${summary} ${cause}`,
  );

t.test("a disk without room is one finding, which has its effects", async (t) => {
  const follower = (more: Partial<NodeStatus> = {}) => followerStatus("n2", "n1", { ruleset, ...more });
  const cases: [string[], RegExp][] = [
    [textsWith(follower(), { disk: nearlyFull }), /^DISK FULL: n1 .* WRITES ARE REFUSED .* LIMIT 5;$/],
    [
      textsWith(follower({ disk: nearlyFull }), { disk: nearlyFull, warnings: filling }),
      /^DISK FULL: n1 .* Also, n2 has only .* WRITES ARE REFUSED/,
    ],
    [
      textsWith(follower({ disk: nearlyFull }), { disk: { ...nearlyFull, level: "ok", refusedFor: ["n2"] } }),
      /^DISK FULL: n2 .* WRITES ARE REFUSED until there is room on n2/,
    ],
    [
      textsWith(follower({ disk: { ...nearlyFull, level: "low" }, warnings: filling })),
      /^DISK LOW: n2 .* On n2, the disk is full within an hour\.$/,
    ],
    [textsWith(follower({ warnings: filling })), /^On n2, the disk is full within an hour\. Enlarge it\.$/],
  ];
  for (const [texts, expected] of cases) {
    t.equal(texts.length, 1, String(expected));
    t.match(texts[0], expected);
  }
});

t.test("a node that is away has one finding, which gives the cause", async (t) => {
  const lastExit = 'exit code 1: unrecognized configuration parameter "wrok_mem"';
  const cases: [Partial<NodeStatus>, RegExp][] = [
    [{ diskFull: "/data" }, /^DISK FULL: n2/],
    [{ lastExit }, /^WRONG SETTING: n2/],
    [{ disk: nearlyFull, diskFull: "/data", warnings: filling }, /^DISK FULL: n2/],
    [{}, /^n2 doesn't follow the leader/],
  ];
  for (const [more, expected] of cases) {
    const texts = textsWith(statusOf("n2", { ...down, ...more }));
    t.equal(texts.length, 1, String(expected));
    t.match(texts[0], expected);
  }
  t.match(
    textsWith(statusOf("n2", { ...down, operatorStopped: true, diskFull: "/data" })),
    [/^DISK FULL: n2/, /stopped by an operator/],
    "making room doesn't start a stopped node",
  );
});

t.test("a lost quorum is one finding, and only a node that it doesn't name has its own", async (t) => {
  const stopped = (id: string) => statusOf(id, { ...down, postgres: "stopped", operatorStopped: true });
  const findings = findingsOf(leaderStatus("n1", { ruleset }), stopped("n2"), stopped("n3"), stopped("n4"));
  t.equal(findings.length, 2);
  t.match(findings, [
    { summary: /^NO WRITE IS POSSIBLE/, cause: /node start n2.*node start n3/ },
    { check: "node", remedy: "quorate node start n4" },
  ]);
});

t.test("a sidecar that hangs is explained in the finding about its node", async (t) => {
  const place = { zone: "a", host: "127.0.0.1", port: 5501 };
  const picture = pictureOf("main", [
    { ...place, id: "n1", status: leaderStatus("n1", { ruleset }) },
    { ...place, id: "n2", status: undefined, problem: "its sidecar doesn't answer", sidecarHangs: true },
    { ...place, id: "n3", status: followerStatus("n3", "n1", { ruleset }) },
  ]);
  const findings = shardFindings({ ...withVerdicts(picture), warnings: [] }, {});
  t.equal(findings.length, 1);
  t.match(findings, [{ check: "node", severity: "warning", cause: /^SIDECAR HANGS on n2.* Run "ps / }]);
});

t.test("a silent sidecar whose PostgreSQL the quorum needs is one finding", async (t) => {
  const place = { zone: "a", host: "127.0.0.1", port: 5501 };
  const silent = { ...place, status: undefined, problem: "its sidecar doesn't answer" };
  const picture = pictureOf("main", [
    { ...place, id: "n1", status: leaderStatus("n1", { ruleset, followers: [member("n2")] }) },
    { ...silent, id: "n2" },
    { ...silent, id: "n3" },
  ]);
  const findings = shardFindings({ ...withVerdicts(picture), warnings: [] }, {});
  t.equal(findings.length, 2);
  t.match(findings, [{ summary: /^NO ANSWER from n2\./ }, { summary: /^n3 doesn't answer\.$/ }]);
});

/** n1 leads, each node is in its zone of `zones`, and the `silent` ones don't answer. */
function machines(zones: readonly string[], silent: readonly string[] = [], host?: string) {
  const cohort = zones.map((_, at) => `n${at + 1}`);
  const rule = `${Math.floor(cohort.length / 2) + 1}(${cohort})`;
  const leaders = Object.fromEntries(cohort.map((id) => [id, rule]));
  const given = {
    ruleset: { version: 1, text: JSON.stringify({ cohort: cohort.map((id) => ({ id })), leaders }) },
  };
  const sightings = cohort.map((id, at) => ({
    id,
    zone: zones[at] ?? id,
    host: host ?? `10.0.1.${at + 1}`,
    port: 5434,
    ...(silent.includes(id)
      ? { status: undefined, problem: "its sidecar doesn't answer" }
      : { status: at === 0 ? leaderStatus(id, given) : followerStatus(id, "n1", given) }),
  }));
  const seen = { ...withVerdicts(pictureOf("main", sightings, true)), warnings: [] };
  return seen as unknown as Parameters<typeof statusFindings>[0];
}

t.test("a machine that is down is one finding, with its effect and what to do", async (t) => {
  const gaps: Gap[] = [
    { kind: "node", name: "n3", reason: "its sidecar doesn't answer" },
    { kind: "gateway", name: "n3", reason: "it isn't running" },
    { kind: "node", name: "n1", reason: figuresOfFollower },
  ];
  const report = (seen: ReturnType<typeof machines>) =>
    reportOf([
      { findings: statusFindings(seen), told: gapsToldBy(seen) },
      { findings: [], gaps },
    ]);
  const one = report(machines(["a", "b", "c"], ["n3"]));
  t.same(one.gaps, gaps);
  t.equal(one.findings.length, 1);
  t.match(one.findings[0], {
    severity: "warning",
    check: "node",
    summary: "n3 doesn't answer. Writes continue, but they stop if n1 or n2 fails too.",
    cause: /^Check its machine.*"quorate node replace n3"/,
  });
  t.match(report(machines([..."abcde"], ["n3"])).findings, [{ summary: /answer\. Writes continue\.$/ }]);
  t.same(
    report(machines(["a", "b", "c"])).findings.map(({ check }) => check),
    ["incomplete", "incomplete", "incomplete"],
    "control: nothing else explains these gaps",
  );
});

t.test("a zone whose loss stops writes is a notice", async (t) => {
  t.match(statusFindings(machines(["a", "a", "b"])), [
    { severity: "notice", check: "zones", summary: "Writes stop if zone a fails, because it has n1 and n2." },
  ]);
  for (const zones of ["abc", "aaa", "aabbc", "ab", "a"]) {
    t.same(statusFindings(machines([...zones])), [], zones);
  }
  t.same(statusFindings(machines(["a", "a", "b"], [], "127.0.0.1")), [], "on one machine");
});

t.test("an extension's known fault is one notice, however many nodes report it", async (t) => {
  const findings = extensionFindings(["pgvector has a fault.", "pgvector has a fault."]);
  t.equal(findings.length, 1);
  t.match(findings, [{ severity: "notice", check: "extensions", summary: "pgvector has a fault." }]);
});

t.test("a query that is slightly or briefly slower is only a notice", async (t) => {
  const severityOf = (nowMs: number, sinceMs: number) => {
    const slower = [{ fingerprint: "a", query: "select", slowdown: { beforeMs: 4.9, nowMs, sinceMs } }];
    return queryFindings({ slower } as unknown as QueriesResult)[0]?.severity;
  };
  t.same(
    [severityOf(10, 50_000), severityOf(500, 8_000), severityOf(500, 50_000)],
    ["notice", "notice", "warning"],
  );
});
