/** How `doctor` reports the problems that `status` knows. */
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { nodeId } from "@quorate/consensus/types.ts";
import { followerStatus, leaderStatus, statusOf } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { ranked } from "../src/insight/doctor.ts";
import type { Finding } from "../src/insight/live-types.ts";
import { statusFindings } from "../src/insight/status-findings.ts";
import { pictureOf, withVerdicts } from "../src/status/cluster-status.ts";
import { warningsOf } from "../src/status/versions.ts";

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
  const rule = "2(n1,n2,n3)";
  const ruleset = { version: 1, text: JSON.stringify({ leaders: { n1: rule, n2: rule, n3: rule } }) };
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
