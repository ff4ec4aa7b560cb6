/** What `status` says about slots, and which of them a leader change is said to lose. */
import { lostSlots, type SlotReport, slotsInStatus } from "@quorate/consensus";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { alarmsOn, hindrancesOf } from "../src/status/advice.ts";
import { type ClusterPicture, formatPicture, pictureOf } from "../src/status/cluster-status.ts";

const slot = (change: Partial<SlotReport> = {}): SlotReport => ({
  name: "cdc",
  kind: "logical",
  database: "app",
  failover: true,
  copy: false,
  temporary: false,
  active: false,
  invalid: "",
  walBytes: 0,
  xidAge: 0,
  idleSeconds: 5,
  ...change,
});

/** n2 has a copy, n3 has none, and n4 doesn't tell. */
function pictureWith(own: SlotReport): ClusterPicture {
  const statuses = [
    leaderStatus("n1", { allSlots: [own] }),
    followerStatus("n2", "n1", { allSlots: [{ ...own, copy: true }] }),
    followerStatus("n3", "n1", { allSlots: [] }),
    followerStatus("n4", "n1"),
  ];
  return pictureOf(
    "main",
    statuses.map((status) => ({ id: status.node, zone: "a", host: "127.0.0.1", port: 5501, status })),
  );
}

t.test("a slot raises one alarm when it is forgotten, far behind or invalid", async (t) => {
  const alarms = (change: Partial<SlotReport>): string[] => alarmsOn(pictureWith(slot(change)));
  t.same(alarms({}), []);
  t.match(formatPicture(pictureWith(slot())), /^cdc +n1 .* idle for 5 s .* copied to n2; NO COPY on n3$/m);
  t.match(
    formatPicture(pictureWith(slot({ kind: "physical", failover: false }))),
    / {2}a leader change loses it$/m,
  );
  t.match(alarms({ idleSeconds: 7_200 }), { length: 1, 0: /^SLOT UNREAD: cdc on n1 is idle for 120 min/ });
  t.match(alarms({ active: true, walBytes: 2 ** 31 }), { length: 1, 0: /^SLOT UNREAD: cdc on n1 is in use/ });
  t.match(alarms({ invalid: "wal_removed" }), { length: 1, 0: /^SLOT INVALID: .*wal_removed/ });
  t.same(hindrancesOf(pictureWith(slot({ invalid: "wal_removed" }))), [], "it stops no node");
});

t.test("a leader change loses the usable slots that the next leader lacks", async (t) => {
  const archiver = slot({ name: "archiver", kind: "physical", failover: false });
  const allSlots = [
    slot(),
    archiver,
    slot({ name: "plain", failover: false }),
    slot({ name: "brief", temporary: true }),
    slot({ name: "broken", invalid: "wal_removed" }),
  ];
  const ofLeader = slotsInStatus({ slots: ["cdc"], allSlots });
  const plain = { name: "plain", why: "not_copied" };
  const uncopied = { name: "cdc", why: "not_copied" };
  t.same(lostSlots(ofLeader, {}), [uncopied, { name: "archiver", why: "physical" }, plain]);
  t.same(lostSlots(ofLeader, { slots: ["cdc"], allSlots: [archiver] }), [plain]);
  t.same(lostSlots(ofLeader, { slots: ["cdc", "plain"], allSlots: [archiver] }), []);
  t.same(lostSlots(slotsInStatus({ slots: ["cdc"] }), { slots: [] }), [uncopied], "a leader of release 0.1");
});
