import { nodeId } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { type Holder, judgeAges, type Oldest } from "../../src/checks/wraparound-probe.ts";
import { allowanceOf } from "../../src/disk/followers-room.ts";
import {
  defaultMinFreeBytes,
  extraWal,
  lessWal,
  levelOf,
  reserveBytesOf,
  reserveStep,
  walForMembers,
} from "../../src/disk/limits.ts";
import { lastComplaint } from "../../src/postgres-process.ts";

const [mb, gb] = [2 ** 20, 2 ** 30];
const space = (totalBytes: number, freeBytes: number, freeInodes = 900_000) => ({
  totalBytes,
  freeBytes,
  totalInodes: 1_000_000,
  freeInodes,
});
const level = (...sizes: Parameters<typeof space>) => levelOf(space(...sizes), defaultMinFreeBytes(sizes[0]));

t.test("the marks suit small and large disks", async (t) => {
  t.same([256 * mb, 900 * mb, 10 * gb, 2_048 * gb].map(defaultMinFreeBytes), [
    32 * mb,
    64 * mb,
    640 * mb,
    gb,
  ]);
  t.same(
    [200, 60, 5, 1.5, 0.9].map((free) => level(2_048 * gb, free * gb)),
    ["ok", "low", "low", "scarce", "short"],
  );
  t.same(
    [90_000, 1_500, 999].map((inodes) => level(100 * gb, 50 * gb, inodes)),
    ["low", "scarce", "short"],
  );
  t.equal(levelOf({ ...space(gb, gb, 0), totalInodes: 0 }, 64 * mb), "ok", "btrfs counts no inodes");
  t.equal(levelOf(space(0, 0), 64 * mb), "ok", "a file system without a size");
  t.equal(levelOf(space(gb, 0, 0), 0), "low", "with a minimum of 0 nothing is refused");
});

t.test("WAL settings are only ever lowered", async (t) => {
  t.same(lessWal({ wal_keep_size: "8GB", max_wal_size: 16_384, min_wal_size: "1GB" }, 2_048 * gb), {
    wal_keep_size: "256MB",
    max_wal_size: "512MB",
    min_wal_size: "32MB",
  });
  t.same(lessWal({ wal_keep_size: 0, max_wal_size: "256MB", min_wal_size: "32MB" }, 2_048 * gb), {});
});

t.test("the WAL that a member lacks is kept, if it would be on a disk with room", async (t) => {
  const kept = (...lagsMB: (number | null)[]) => {
    const needed = walForMembers(
      lagsMB.map((lag) => (lag === null ? null : lag * mb)),
      gb,
    );
    return lessWal({ wal_keep_size: "1GB" }, gb, needed)["wal_keep_size"] ?? "usual";
  };
  t.equal(kept(), "16MB");
  t.equal(kept(0, -3), "16MB");
  t.equal(kept(0, 100), "128MB");
  t.equal(kept(0, 1_000), "usual");
  t.equal(kept(0, null), "usual", "it has been away since before the disk filled");
  t.equal(kept(40, 5_000), "64MB", "one of them needs a new copy anyway");
});

t.test("a lag within the WAL that is kept anyway causes no reload and no checkpoint", async (t) => {
  const extraMB = (lagMB: number): number => extraWal(walForMembers([lagMB * mb], gb), 100 * gb) / mb;
  t.same([0, 5, 0, 40, 200, 300].map(extraMB), [0, 0, 0, 0, 0, 512]);
});

t.test("the reserve is small, and taking it never causes a refusal", async (t) => {
  t.same(
    [1, 3, 30].map((nodes) => reserveBytesOf(2_048 * gb, nodes, false) / mb),
    [256, 85, 32],
  );
  t.equal(reserveBytesOf(10 * gb, 1, true), 0);
  t.same(
    [10, 100, 250, 260].map((free) => reserveStep(space(900 * mb, free * mb), 64 * mb)),
    ["release", "leave", "leave", "take"],
  );
  t.equal(reserveStep(space(100 * gb, 50 * gb, 3), 64 * mb), "release");
});

t.test("followers limit the leader's writes, unless it can go on for long without them", async (t) => {
  /** `spare`: megabytes above the minimum of 100. */
  const allowed = (spare: Record<string, number>, streaming = ["n2", "n3", "n4"], lagMB = 0): string => {
    const followers = streaming.map((node) => ({ node, replyAgeMs: 0 }));
    const end = BigInt(gb);
    const status = { node: "n1", state: "leader", rule: "2(n1,n2,n3)", followers, flushedLsn: end };
    const { n1 = 5_000, ...others } = spare;
    const rooms = Object.entries(others).map(([node, megabytes]) => ({
      node: nodeId(node),
      freeBytes: (100 + megabytes) * mb,
      minFreeBytes: 100 * mb,
      flushedLsn: end,
      appliedLsn: end - BigInt(lagMB * mb),
    }));
    const allowance = allowanceOf(status as unknown as NodeStatus, rooms, n1 * mb);
    return allowance === null ? "all" : `${allowance.bytes / mb} for ${allowance.nodes}`;
  };
  t.equal(allowed({ n3: -10 }), "all");
  t.equal(allowed({ n3: -10, n2: -20 }), "0 for n2,n3");
  t.equal(allowed({ n3: 30 }, ["n3"]), "30 for n3", "the other one is down");
  t.equal(allowed({ n3: 5 }, ["n3"]), "0 for n3", "too little to be of use");
  t.equal(allowed({ n3: 30 }, ["n3"], 40), "0 for n3", "it has yet to replay");
  t.equal(allowed({ n3: 20, n2: 400 }), "400 for n2");
  t.equal(allowed({ n3: 20, n2: 150 }), "20 for n3", "losing n3 would gain little");
  t.equal(allowed({ n3: 20, n1: 150 }), "20 for n3", "the leader is nearly full, too");
  t.equal(allowed({ n3: 200, n2: 200, n1: 50 }), "all", "the leader stops first");
  t.equal(allowed({ n4: -10, n1: 50 }), "all", "a standby region or an observer");
});

t.test("wraparound", async (t) => {
  const old: Oldest = { kind: "xid", database: "app", age: 6e8, freezeAge: 2e8, isOpen: true };
  const prepared: Holder = { kind: "prepared", name: "it's", database: "shop", who: "app", age: 6e8 };
  const [leader, follower] = [false, true].map((inRecovery) => ({ node: nodeId("n1"), inRecovery }));
  const judge = (oldest: Oldest, holder?: Holder, on = leader, members = 0) =>
    on && judgeAges([oldest], members, holder, on);
  t.equal(judge({ ...old, age: 4e8 }, prepared), null);
  t.equal(judge({ ...old, freezeAge: 1e9 }, prepared), null, "autovacuum isn't due yet");
  t.match(judge(old, prepared), { mend: `End it in database "shop": COMMIT PREPARED 'it''s';` });
  t.match(
    judge(old, { ...prepared, age: 50 }),
    { reason: /Nothing holds vacuum back/ },
    "a young one isn't blamed",
  );
  t.equal(judge(old, undefined, follower), null, "the leader reports it");
  t.match(judge(old, { ...prepared, kind: "session", name: "77" }, follower), {
    mend: /--node n1".*backend\(77\)/,
  });
  t.match(judge({ ...old, kind: "multixact", age: 2e8 }, undefined, leader, 0.8), {
    reason: /80 % of the room/,
  });
});

t.test("a process that was killed explains the end of Postgres, not an earlier complaint", async (t) => {
  const log =
    'FATAL:  role "x" does not exist\nLOG:  client backend (PID 7) was terminated by signal 9: Killed\n';
  t.match(lastComplaint(log), /^client backend \(PID 7\) was terminated by signal 9, .* OOM killer/);
});
