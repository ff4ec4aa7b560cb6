import { validGeneration } from "@quorate/common";
import { type ClusterRecord, emptyRecord, type RecordedNode } from "@quorate/config/cluster-record.ts";
import t from "tap";
import { withGivenUp, withRevocationsOf } from "../../src/recovery/given-up.ts";

const recordOf = (ids: string[], more: Partial<ClusterRecord> = {}): ClusterRecord => ({
  ...emptyRecord,
  nodes: ids.map((id) => ({ id }) as RecordedNode),
  ...more,
});
const revokedIn = (record: ClusterRecord) => record.revokedCertificates?.map(({ name }) => name);

t.test("a recovery also shuts out what the survivor's file doesn't know", async (t) => {
  const left = withGivenUp(recordOf(["n1", "n2", "n3"]), ["n1", "n2"]);
  t.ok(
    validGeneration("n1", left.revokedCertificates) > 50,
    "n1 may have been replaced many times meanwhile",
  );

  const [alice, n3] = [
    { name: "alice", generation: 2 },
    { name: "n3", generation: 1 },
  ];
  const row = recordOf(["n1", "n3", "n4"], { revokedCertificates: [alice, n3], revokedLogins: [alice] });
  const merged = withRevocationsOf(left, row);
  t.same(revokedIn(merged), ["alice", "n1", "n2", "n4"], "never the survivor itself");
  t.same([merged.nodes, merged.formerIds, merged.revokedLogins], [left.nodes, ["n1", "n2", "n4"], [alice]]);
  t.same(withRevocationsOf(merged, row), merged, "it can be repeated");
});
