/** A node's count of a paused failover, and its delay, from the record to the wire. */
import { type ClusterRecord, emptyRecord } from "@quorate/config/cluster-record.ts";
import { loadService } from "@quorate/proto/services.ts";
import { statusCodec } from "@quorate/proto/wire.ts";
import t from "tap";
import { LeadershipReport } from "../../src/leadership/leadership-report.ts";
import { emptyMemory, type Memory } from "../../src/node-memory.ts";
import { nodeStatus, type StatusParts } from "../../src/status-view.ts";

const config = {
  node: { id: "n4", zone: "a", region: "r" },
  cluster: "c",
  host: "h",
  ports: { postgres: 1, grpc: 2, http: 3 },
};
const absent = {
  pid: null,
  lastExit: null,
  promise: null,
  incarnation: null,
  control: null,
  controlAgeMs: null,
};
const status = nodeStatus({
  ...absent,
  config,
  sidecarVersion: "1",
  seq: 1,
  phase: "stopped",
  operatorStopped: false,
  ledTerm: 0,
  diskStuckMs: 0,
  delays: { processorMs: 0, diskMs: 0 },
  diskFull: null,
  systemIdentifier: "7",
  clone: null,
  damage: null,
  aside: [],
} as unknown as StatusParts);

const pause = { id: "p", seconds: 60, systemIdentifier: "7" };
const record: ClusterRecord = {
  ...emptyRecord,
  leadership: { version: 3, zone: "a", priorities: { n1: -2 }, pause },
  replayDelays: { n4: 3_600 },
};

t.test("the count goes on after a restart, on another clock, and takes a lower one", async (t) => {
  const memory: { current: Memory; update: (change: Partial<Memory>) => void } = {
    current: emptyMemory,
    update: (change: Partial<Memory>) =>
      void Object.assign(memory, { current: { ...memory.current, ...change } }),
  };
  let nowMs = 5_000;
  const start = () =>
    new LeadershipReport(
      () => record,
      memory,
      () => nowMs,
    );
  const left = (told: LeadershipReport, of = status) => told.addTo(of).leadership?.pause?.leftMs;
  const first = start();
  t.equal(left(first), 60_000);
  nowMs += 10_000;
  first.lower([{ id: "other", leftMs: 0 }]);
  nowMs = 0;
  const second = start();
  t.equal(left(second), 50_000);
  t.equal(left(second, { ...status, systemIdentifier: "8" }), 0, "a restored copy isn't paused");
  second.lower([{ id: "p", leftMs: 1_000 }]);
  nowMs += 2_000;
  t.equal(left(second), 0);
});

t.test("only a node outside the cohort is delayed, and watchers hear all of it", async (t) => {
  const told = new LeadershipReport(
    () => record,
    { current: emptyMemory, update() {} },
    () => 0,
  );
  t.match(told.settingsOf("n4", undefined), {
    recovery_min_apply_delay: "3600s",
    hot_standby_feedback: false,
  });
  t.same(told.settingsOf("n4", JSON.stringify({ cohort: [{ id: "n4", properties: { grpc: "h:2" } }] })), {});
  const method = loadService("Sidecar").service["GetStatus"];
  const heard = (of: typeof status) =>
    statusCodec.decode(method?.responseDeserialize(method.responseSerialize(statusCodec.encode(of))));
  t.same(heard(told.addTo(status)), told.addTo(status));
  t.same(heard(status), status, "also of an older release");
});
