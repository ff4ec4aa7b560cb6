import type { Check } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { Drain } from "../src/drain.ts";

const other: Check = { name: "settings", state: "ok", stops: [], reason: "", mend: "" };

t.test("a draining follower is unfit to lead, and a leader stays until it has drained", async (t) => {
  for (const inRecovery of [true, false]) {
    const drain = new Drain();
    t.same(drain.withCheck([other]), [other]);
    const status = { inRecovery, postgres: "stopped", followers: [] } as unknown as NodeStatus;
    const pausesLong = await drain.run(() => status, { socketDirectory: "/nowhere", port: 1 });
    t.equal(pausesLong, false, "no transaction can finish without a quorum");
    t.equal(drain.withCheck([other])[1]?.stops.includes("lead"), inRecovery);
  }
});
