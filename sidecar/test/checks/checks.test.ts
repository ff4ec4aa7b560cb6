import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createLogger } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { lsn } from "@quorate/consensus";
import { followerStatus } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t, { type Test } from "tap";
import { Checker } from "../../src/checks/checker.ts";
import { withCause } from "../../src/checks/overflowed-snapshot.ts";
import { type Facts, type Failure, Inconclusive, NotYet } from "../../src/checks/probe.ts";
import { judgeNodes } from "../../src/checks/provisions.ts";
import {
  awaitsRestOfRecord,
  damagedRecordIn,
  limitsBelow,
  whyStalled,
} from "../../src/checks/replay-probes.ts";

const broken: Failure = { reason: "no\n\x1b", mend: "Mend it." };
const at = (applied: number, commit = applied) => ({ appliedLsn: lsn(applied), commitLsn: lsn(commit) });

/** A checker with one probe, and a clock of its own. */
function played(test: Test) {
  const root = mkdtempSync(join(tmpdir(), "quorate-checks-"));
  test.teardown(() => rmSync(root, { recursive: true }));
  const world = {
    file: join(root, "watched"),
    rounds: 0,
    seemsWell: true,
    nowMs: 0,
    status: followerStatus("n2", "n1", at(100)),
    answer: (_facts: Facts): Failure | null => null,
  };
  const look = async (facts: Facts): Promise<Failure | null> => {
    world.rounds += 1;
    facts.watch(world.file);
    return world.answer(facts);
  };
  const checker = new Checker({
    probes: [{ name: "it", stops: ["lead"], look }],
    config: () => ({ ports: { postgres: 1 } }) as SidecarConfig,
    paths: nodePaths(root),
    status: () => world.status,
    followed: () => null,
    seemsWell: async () => world.seemsWell,
    changed: () => undefined,
    logger: createLogger({ name: "test", level: "silent" }),
    nowMs: () => world.nowMs,
  });
  /** Returns the number of rounds. */
  const pass = async (seconds: number, change: () => Partial<NodeStatus> = () => ({})): Promise<number> => {
    const before = world.rounds;
    for (let step = 0; step < seconds * 4; step++) {
      world.nowMs += 250;
      world.status = { ...world.status, ...change() };
      checker.noticed(world.status);
      await checker.idle;
    }
    return world.rounds - before;
  };
  return { world, checker, pass, state: () => checker.list[0]?.state };
}

t.test("rounds are rare, unless something happens", async (t) => {
  const { world, checker, pass, state } = played(t);
  t.equal(await pass(1), 0, "a leader change is not disturbed");
  t.equal(state(), "pending");
  await pass(60);
  t.equal(state(), "ok");
  t.ok((await pass(3_600)) <= 12, "an idle hour");
  await pass(30);
  writeFileSync(world.file, "changed");
  t.equal(await pass(13), 1, "a watched file");
  t.ok((await pass(120, () => at(world.nowMs))) <= 11, "steady writes");
  await pass(60);
  checker.asked();
  t.equal(await pass(1), 1, "an operator looks");
  world.seemsWell = false;
  t.equal(await pass(13), 1, "an idle node whose login fails");
  t.equal(await pass(600, () => ({ sleep: "draining" })), 0, "a suspension");
});

t.test("under steady writes, a round tries everything only as often as on an idle node", async (t) => {
  const { world, checker, pass } = played(t);
  const writes = () => at(world.nowMs);
  await pass(60);
  let full = 0;
  world.answer = ({ isAfterWrites }) => {
    full += isAfterWrites ? 0 : 1;
    return null;
  };
  t.same([await pass(600, writes), full], [50, 2]);
  writeFileSync(world.file, "changed");
  await pass(12, writes);
  t.equal(full, 3, "a watched file");
  await pass(20, writes);
  checker.asked();
  await pass(1, writes);
  t.equal(full, 4, "an operator looks");
  world.answer = ({ isAfterWrites }) => (isAfterWrites ? null : broken);
  await pass(330, writes);
  t.equal(checker.list[0]?.state, "failed", "what only a full round sees is found");
  await pass(30, writes);
  t.equal(checker.list[0]?.state, "failed", "and stays so");
});

t.test("a failure counts when it is seen twice, and within 30 s", async (t) => {
  const { world, checker, pass, state } = played(t);
  const first = [broken];
  world.answer = () => first.pop() ?? null;
  await pass(3);
  t.same([first, state()], [[], "pending"]);
  await pass(60);
  world.answer = () => broken;
  await pass(16, () => at(200));
  t.same(checker.list, [{ name: "it", state: "failed", stops: ["lead"], reason: "no  ", mend: "Mend it." }]);
  world.answer = () => {
    throw new Error("timeout");
  };
  await pass(60);
  t.equal(state(), "failed", "silence mends nothing");
  world.answer = () => null;
  await pass(13);
  t.equal(state(), "ok", "without any event");
});

t.test("a check that can't be made is neither ok nor an alarm", async (t) => {
  const { world, pass, state } = played(t);
  await pass(60);
  world.answer = () => {
    throw new Error("timeout");
  };
  await pass(12, () => at(200));
  t.equal(state(), "ok", "once is nothing");
  await pass(14);
  t.equal(state(), "unknown");
  world.answer = () => {
    throw new NotYet("it is starting");
  };
  await pass(60);
  t.equal(state(), "pending");
});

t.test("when replay stands still", async (t) => {
  const after = async (seconds: number, change: (nowMs: number) => Partial<NodeStatus>) => {
    const { world, pass, state } = played(t);
    world.answer = ({ isStalled }) => (isStalled ? { ...broken, isSure: true } : null);
    await pass(seconds, () => change(world.nowMs));
    return state();
  };
  t.equal(await after(17, () => at(100, 101)), "failed");
  t.equal(await after(14, () => at(100, 101)), "ok");
  t.equal(await after(60, () => at(100)), "ok", "nothing to replay");
  t.equal(await after(60, (nowMs) => at(nowMs, 2 * nowMs)), "ok", "slow is not still");
  t.equal(await after(60, () => ({ ...at(100, 101), receiver: null })), "ok", "no leader");
  t.equal(
    await after(25, () => ({ ...at(100, 101), delays: { processorMs: 2_000, diskMs: 0 } })),
    "ok",
    "busy",
  );
  const { receiver } = followerStatus("n2", "n1");
  const loops = (nowMs: number) => ({ ...at(100, 101), receiver: nowMs % 2_000 === 250 ? receiver : null });
  t.equal(await after(17, loops), "failed", "it connects again and again");
});

t.test("why it does", async (t) => {
  const line =
    "2026-01-01 00:00:00.000 UTC [7] LOG:  incorrect resource manager data checksum in record at 0/30";
  t.equal(damagedRecordIn([line]), undefined);
  const waits = { waitsFor: "Activity/RecoveryWalStream", oldest: null };
  t.match(whyStalled("n2", "0/30", waits, damagedRecordIn([line, "other", line])), {
    reason: /incorrect resource manager data checksum in record at 0\/30/,
    mend: /node replace n2/,
  });
  const control = { max_connections: 200, max_locks_per_transaction: 64 };
  t.same(limitsBelow({ max_connections: 100, max_locks_per_transaction: 64 }, control), [
    "max_connections = 100 is a lower setting than on the primary server, where its value was 200",
  ]);
});

t.test("an import needs its locales and extensions on every node", async (t) => {
  const needs = { locales: ["en_US.UTF-8"], extensions: ["vector"] };
  const whole = { node: "n2", ...needs, preloads: [] };
  t.same(judgeNodes(needs, [whole]), []);
  t.match(judgeNodes(needs, [{ ...whole, locales: [] }, { ...whole, node: "n3", extensions: [] }, "h:1"]), [
    { level: "blocks", topic: "locales", text: /n2.*en_US/ },
    { level: "blocks", topic: "extensions", text: /n3.*vector/ },
    { level: "warns", topic: "node_unchecked" },
  ]);
});

t.test("a follower that streams is checked although it isn't open for sessions", async (t) => {
  const { world, pass, state } = played(t);
  world.answer = () => broken;
  await pass(10, () => ({ consistent: false }));
  t.equal(state(), "failed");
  world.answer = () => {
    throw new Inconclusive("too many clients");
  };
  await pass(13, () => ({ consistent: true }));
  t.equal(state(), "unknown", "a server that answers that it is full isn't broken any more");
});

t.test(
  "a refusal names the leader's transaction, and gives no advice if that couldn't be asked",
  async (t) => {
    const refusal = { reason: "it refuses sessions: no. HINT: Close them.", mend: "" };
    const found = { pid: 7, user: "app", database: "shop", application: "loader", xid: "812", beganMs: 0 };
    t.match(withCause(refusal, "n1", [found]), {
      reason: /HINT: Close them\. The cause is a transaction on n1, .* process 7 .*"loader"/,
      mend: "where backend_xid = '812'",
    });
    t.match(withCause(refusal, "n1", undefined).mend, /^n1 couldn't be asked/);
  },
);

t.test("replay that waits for the rest of a record doesn't stand still", async (t) => {
  const awaits = (commit: number, flushed: number, waitsFor = "Activity/RecoveryWalStream"): boolean =>
    awaitsRestOfRecord({ commitLsn: lsn(commit), flushedLsn: lsn(flushed) }, { waitsFor });
  t.ok(awaits(16_384, 16_384));
  t.notOk(awaits(16_400, 16_400), "the commit LSN is the end of a record");
  t.notOk(awaits(16_384, 8_192), "committed WAL hasn't arrived");
  t.notOk(awaits(16_384, 16_384, "IO/DataFileRead"));
});
