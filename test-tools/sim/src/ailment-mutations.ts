/** Seeded bugs in the cures for ailments (ailments.ts). Only the worlds with an ailment show them. */
import { type Mutation, one } from "./mutation.ts";

const useless = "lib/consensus/src/useless-rows.ts";
const setBack = "lib/consensus/src/set-back-row.ts";
const leaderRows = "lib/consensus/src/leader-rows.ts";

export const ailmentMutations: readonly Mutation[] = [
  one(
    "useless-leader-stays",
    "a leader that accepts no session is not replaced",
    leaderRows,
    "  leaderTakesNoSessions,\n  leaderHandsOver,",
    "  leaderHandsOver,",
  ),
  one(
    "successor-no-better",
    "the leadership goes to a node that accepts no session either",
    useless,
    "readySuccessors(facts, leader).find((id) => isBetter(observation.nodes.get(id)?.view))",
    "[...observation.nodes.keys()].find((id) => id !== leader.id)",
  ),
  one(
    "useless-follower-stays",
    "a follower that accepts no session is not restarted",
    useless,
    'if (check?.cure !== "restart") {',
    "if (check !== null) {",
  ),
  one(
    "same-source-again",
    "an election keeps fetching from a node that serves no fetch",
    "lib/consensus/src/fetch-source.ts",
    "(failed.get(report.node) ?? 0) +",
    "0 +",
  ),
  one(
    "slow-leader-stays",
    "a leader with a slow disk is not replaced",
    leaderRows,
    "  leaderStays,\n  leaderDiskSlow,",
    "  leaderStays,",
  ),
  one(
    "slow-disk-not-compared",
    "a leader with a slow disk is replaced although all disks are slow",
    "lib/consensus/src/disk-speed.ts",
    "((other.delays?.flushMs ?? 0) + flushStepMs)",
    "flushStepMs",
  ),
  one(
    "busy-leader-replaced",
    "a leader whose disk is busy with a large sort is replaced",
    "lib/consensus/src/disk-speed.ts",
    "moreMegabytes >= busyMegabytesPerSecond",
    "false",
  ),
  one(
    "leadership-flaps",
    "a trouble that moves with the leadership changes the leader again and again",
    useless,
    "const maxRecurrences = 3;",
    "const maxRecurrences = 0;",
  ),
  one(
    "set-back-for-ever",
    "a follower that has lost WAL never counts again",
    leaderRows,
    "  leaderIgnoresMember,\n",
    "",
  ),
  one(
    "older-disk-trusted",
    "a new term relies on a disk that may have forgotten promises",
    setBack,
    "ignored.every((id) => trusted.includes(id))",
    "true",
  ),
  one(
    "inconsistent-node-ignored",
    "a node whose own WAL ends before it is consistent is not pointed at the leader",
    "lib/consensus/src/node-rows.ts",
    'if (view.state !== "starting") {',
    "if (view.state !== undefined) {",
  ),
  one(
    "lost-wal-ignored",
    "a leader is elected without WAL that a recruited node knows to be committed",
    "lib/consensus/src/recruitment.ts",
    "comparePositions(lostUpTo, newest.position) > 0",
    "lostUpTo.lsn < 0n",
  ),
  one(
    "heard-leader-replaced",
    "an orchestrator that doesn't hear the leader replaces it, although a quorum hears it",
    "lib/consensus/src/detector.ts",
    "const first = heard ?? decided;",
    "const first = decided;",
  ),
  one(
    "unheard-leader-stays",
    "a leader whose sidecar is dead stays the leader when its Postgres has died too",
    "lib/consensus/src/heard-row.ts",
    "return witnesses.length === 0 ? null :",
    "return witnesses.length < 0 ? null :",
  ),
].map((mutation) => ({ ...mutation, fromSeed: 1_750_000_000 }));
