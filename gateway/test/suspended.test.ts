// needs: postgres
import { followerStatus, leaderStatus, statusOf } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { emptyTable, statusSeen, streamLost, viewOf } from "../src/route/leader-table.ts";

const awake = statusSeen(statusSeen(emptyTable, leaderStatus("n1")), followerStatus("n2", "n1"));
const sleeper = statusOf("n2", { sleep: "suspended", postgres: "stopped", state: null });
const nobody = { leader: undefined, holding: false, followers: [], suspended: true };

t.test("a leader that drains holds clients, but not beyond the death of its sidecar", async (t) => {
  const drains = statusSeen(awake, leaderStatus("n1", { sleep: "draining", quiesced: true }));
  t.match(viewOf(drains), { holding: true, suspended: true });
  t.same(viewOf(streamLost(drains, "n1")), viewOf(awake));
});

t.test("nothing goes to the nodes of a suspended cluster, even while they still run", async (t) => {
  t.same(viewOf(statusSeen(awake, leaderStatus("n1", { sleep: "suspended" }))), nobody);
});

t.test("a gateway that has missed the leader's suspension learns it from a follower", async (t) => {
  t.same(viewOf(statusSeen(streamLost(awake, "n1"), sleeper)), nobody);
  t.equal(viewOf(statusSeen(awake, sleeper)).leader?.node, "n1", "a leader that answers is believed");
});
