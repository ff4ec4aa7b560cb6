import { followerStatus, leaderStatus, statusOf } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { isLeaderKnown } from "../src/sightings.ts";

t.test("a command waits for a silent node only if it may be the leader", async (t) => {
  t.ok(isLeaderKnown([leaderStatus("n1")], 3));
  t.ok(isLeaderKnown([statusOf("n2"), statusOf("n3")], 3), "nobody streams from it");
  t.notOk(isLeaderKnown([statusOf("n2"), followerStatus("n3", "n1")], 3), "one node does");
  t.notOk(isLeaderKnown([statusOf("n2")], 3), "too few have answered");
});
