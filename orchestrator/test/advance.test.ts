/** What keeps a command waiting for the cluster, and what doesn't. */
import { lsn, nodeId } from "@quorate/consensus";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { Advance } from "../src/advance.ts";

const end = 2 ** 30;

/** What the last of these looks at n2 finds. */
function after(...looks: Partial<NodeStatus>[]): string | undefined {
  const advance = new Advance();
  const leader = leaderStatus("n1", { commitLsn: lsn(end) });
  return looks.map((look) => advance.look([leader, { ...followerStatus("n2", "n1"), ...look }])).at(-1);
}

const at = (bytes: number) => ({ appliedLsn: lsn(bytes) });

t.equal(after(at(1), at(2)), "n2 has 1024 MB of WAL to replay");
t.equal(after(at(2), at(2)), undefined, "it stands still");
t.equal(after(at(2), at(1), at(2)), undefined, "it crashes and replays the same");
t.equal(after(at(end - 2), at(end - 1)), undefined, "it keeps up with the leader");
const copying = {
  postgres: "cloning",
  clone: { from: nodeId("n1"), doneBytes: 2 ** 20, totalBytes: end },
} as const;
t.equal(after(copying, copying), "n2 is being copied: 1 MB of 1024 MB");
const again = [{ postgres: "absent" }, copying] as const;
t.equal(after(...again, ...again, ...again, ...again), undefined, "a copy that keeps failing");
