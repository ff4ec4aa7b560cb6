/** What keeps a command waiting for the cluster, and what doesn't. */
import { lsn, nodeId } from "@quorate/consensus";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { Advance } from "../src/coordination/advance.ts";
import type { NodeStatus } from "../src/index.ts";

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
const beginning = { ...copying, clone: { ...copying.clone, doneBytes: 0, totalBytes: 0 } };
t.equal(after(beginning), "n2 is being copied", "the size isn't known yet");
const again = [{ postgres: "absent" }, copying] as const;
t.equal(after(...again, ...again, ...again, ...again), undefined, "a copy that keeps failing");

/** n2 replays 50 MB between two looks, while its leader writes so many. Whether the last look finds an advance. */
function advancesBeside(writtenMb: number, looks: number): boolean {
  const advance = new Advance();
  const found = Array.from({ length: looks }, (_, look) =>
    advance.look([
      leaderStatus("n1", { commitLsn: lsn((1_000 + look * writtenMb) * 2 ** 20) }),
      followerStatus("n2", "n1", at((1 + look * 50) * 2 ** 20)),
    ]),
  );
  return found.at(-1) !== undefined;
}

t.ok(advancesBeside(49, 900), "it catches up slowly");
t.ok(advancesBeside(60, 50), "it falls behind for a while");
t.notOk(advancesBeside(50, 200), "it stays as far behind");
t.notOk(advancesBeside(60, 200), "it falls behind for good");
