import { nodeId } from "@quorate/consensus";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import type { PostgresState } from "@quorate/proto";
import t from "tap";
import { failureOf } from "../src/nodes/rolling.ts";

t.test("a restart isn't blamed for the sidecar's own attempt with the old settings", async (t) => {
  let postgres: PostgresState = "failed";
  const session = { status: () => statusOf("n1", { postgres, lastExit: "wrong setting" }) };
  const failure = failureOf(session, nodeId("n1"), "restart");
  for (postgres of ["starting", "failed", "stopped", "starting"] as const) {
    t.equal(failure(), undefined, postgres);
  }
  postgres = "failed";
  t.equal(failure(), "Postgres of n1 can't start: wrong setting");
});
