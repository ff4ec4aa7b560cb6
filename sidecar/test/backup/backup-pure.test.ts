/** What a node decides about backups: when, who, and what is missing in the archive. */
import type { Backup } from "@quorate/backup/repository-info.ts";
import { parseHistory, segmentInHistory, segmentName } from "@quorate/backup/wal-archive.ts";
import { testBackup as backup, testBackupConfig as config } from "@quorate/lab/samples/backups.ts";
import * as fc from "fast-check";
import { test } from "tap";
import { type ControlData, parseControlData, planCatchUp } from "../../src/backup/archive-catch-up.ts";
import { missingSegments } from "../../src/backup/archive-watch.ts";
import { dueBackup, isMadeGood, isTaskDue, isTooOld } from "../../src/backup/backup-schedule.ts";
import { backupTurn, type SeenNode, turnOrder } from "../../src/backup/backup-turn.ts";

const mb16 = 16 * 1024 ** 2;
const at = (text: string): number => Date.parse(`${text}Z`);

const { schedule } = config();

test("a backup that is dated in the future stops neither the schedule nor its alarm", async (t) => {
  const misdated = backup({ type: "diff", startedAtMs: at("2027-11-15T12:00:00") });
  const replacement = backup({ type: "diff", startedAtMs: at("2026-11-15T13:00:00") });
  const due = (backups: Backup[], now: string) => dueBackup({ schedule, backups, nowMs: at(now), gap: null });
  t.match(due([backup(), misdated], "2026-11-15T13:00:00"), { reason: /dated in the future/ });
  t.equal(due([backup(), misdated, replacement], "2026-11-15T14:00:00"), null);
  t.match(due([backup(), misdated, replacement], "2026-11-16T01:00:00"), { reason: /scheduled/ });
  t.equal(isTooOld(schedule, [backup(), misdated], at("2026-11-17T02:00:00")), true);
});

test("which backup is due", async (t) => {
  const due = (backups: Backup[], now: string) => dueBackup({ schedule, backups, nowMs: at(now), gap: null });
  t.match(due([], "2026-11-16T00:00:00"), { type: "full", reason: /no backup yet/ });
  t.match(
    due([backup({ damaged: true })], "2026-11-16T00:00:00"),
    { type: "full" },
    "a damaged one doesn't count",
  );
  t.equal(due([backup()], "2026-11-16T00:59:59"), null, "nothing before its time");
  t.match(due([backup()], "2026-11-16T01:00:00"), { type: "diff", sinceMs: at("2026-11-16T01:00:00") });
  t.match(
    due([backup()], "2026-11-19T12:00:00"),
    { type: "diff" },
    "runs that nobody made are made up for once",
  );
  const diff = backup({ type: "diff", startedAtMs: at("2026-11-21T01:00:01") });
  t.equal(due([backup(), diff], "2026-11-21T23:00:00"), null);
  t.match(due([backup(), diff], "2026-11-22T01:00:00"), { type: "full" }, "the most complete one wins");
  t.equal(isTooOld(schedule, [backup()], at("2026-11-16T02:00:00")), false);
  t.equal(isTooOld(schedule, [backup()], at("2026-11-17T02:00:00")), true, "two runs were missed");
  t.equal(isTooOld(schedule, [], at("2026-11-17T02:00:00")), false);
  t.test("a failed attempt is made good by one that began no earlier", async (t) => {
    const run = { at: "2026-11-16T01:05:00.000Z", what: "diff backup", message: "", problem: null };
    const failed = { ...run, ok: false, began: "2026-11-16T01:00:00.700Z" };
    const made = (startedAt: string) => ({ startedAtMs: at(startedAt) });
    t.equal(isMadeGood(failed, made("2026-11-16T01:02:00")), true, "also when it ended before the failure");
    t.equal(isMadeGood(failed, made("2026-11-16T01:00:00")), true, "in the same second");
    t.equal(isMadeGood(failed, made("2026-11-16T00:59:59")), false);
    t.equal(
      isMadeGood({ ...failed, began: undefined }, made("2026-11-16T01:02:00")),
      false,
      "of older versions",
    );
    t.equal(isMadeGood({ ...failed, ok: true }, made("2026-11-16T01:02:00")), false, "nothing failed");
    t.equal(isMadeGood(null, made("2026-11-16T01:02:00")), false);
  });
  t.equal(isTaskDue("0 4 * * *", null, at("2026-11-15T05:00:00"), at("2026-11-16T03:59:00")), false);
  t.equal(isTaskDue("0 4 * * *", null, at("2026-11-15T05:00:00"), at("2026-11-16T04:00:00")), true);
  t.equal(isTaskDue(null, null, 0, at("2026-11-16T04:00:00")), false);
});

const due = { type: "diff" as const, sinceMs: at("2026-11-16T01:00:00"), reason: "scheduled" };

const node = (id: string, role: SeenNode["role"], change: Partial<SeenNode> = {}): SeenNode => ({
  id,
  role,
  healthy: true,
  able: true,
  busy: false,
  failedAtMs: null,
  ...change,
});

test("whose turn it is", async (t) => {
  const cluster = [
    node("n1", "leader"),
    node("n2", "follower"),
    node("n3", "observer"),
    node("n4", "follower"),
  ];
  const order = turnOrder(cluster, due);
  t.equal(order[0], "n3", "an observer first");
  t.equal(order.at(-1), "n1", "the leader last");
  const turn = (self: string, afterMs: number, nodes = cluster) =>
    backupTurn({
      self,
      nodes,
      due,
      dueSeenAtMs: due.sinceMs,
      nowMs: due.sinceMs + afterMs,
      takeoverMs: 300_000,
    });
  t.same(turn("n3", 0), { kind: "run", leader: "n1" });
  for (const other of ["n1", "n2", "n4"]) {
    t.match(turn(other, 0), { kind: "wait", why: /turn of n3/ });
  }
  t.equal(turn(order[1] ?? "", 299_999).kind, "wait");
  t.equal(turn(order[1] ?? "", 300_000).kind, "run", "the next one takes over");
  const busy = cluster.map((each) => (each.id === "n3" ? { ...each, busy: true } : each));
  t.match(turn("n1", 10_000_000, busy), { kind: "wait", why: /n3 makes a backup/ });
  const checking = cluster.map((each) => (each.id === "n2" ? { ...each, checks: "restore test" } : each));
  t.equal(turn("n3", 0, checking).kind, "run", "a check on another node holds up no backup");
  const same = { due: { ...due, reason: "restore test" }, dueSeenAtMs: 0, nowMs: 1e15, takeoverMs: 1 };
  t.match(backupTurn({ self: "n3", nodes: checking, ...same }), { why: "n2 makes a restore test" });
  const down = cluster.map((each) => (each.id === "n3" ? { ...each, healthy: false } : each));
  t.equal(
    turn(turnOrder(down, due)[0] ?? "", 0, down).kind,
    "run",
    "a node that is down is passed over at once",
  );
  t.equal(turn("n3", 10_000_000, down).kind, "wait");
  const only = cluster.map((each) => ({ ...each, able: each.id === "n1" }));
  t.match(turn("n1", 0, only), { kind: "run", leader: "n1" }, "who has the repository, also if it leads");
  t.match(turn("n3", 10_000_000, only), { kind: "wait", why: /repository/ });
  const failed = cluster.map((each) => (each.id === "n3" ? { ...each, failedAtMs: due.sinceMs + 5 } : each));
  t.equal(turnOrder(failed, due).at(-1), "n3", "who has failed goes to the end");
  t.match(turn("n2", 0, cluster.slice(1)), { kind: "wait", why: "no leader" });
  const nodesOnDay = (day: number) =>
    turnOrder(cluster.slice(0, 2).concat(cluster.slice(3)), { ...due, sinceMs: day * 86_400_000 })[0];
  t.not(new Set([0, 1, 2].map(nodesOnDay)).size, 1, "the work goes round");
});

test("never two nodes at once that see the same, and always one in the end", async (t) => {
  const nodes = fc.uniqueArray(fc.integer({ min: 1, max: 9 }), { minLength: 1, maxLength: 7 }).chain((ids) =>
    fc.tuple(
      ...ids.map((id, i) =>
        fc.record({
          id: fc.constant(`n${id}`),
          role:
            i === 0
              ? fc.constant("leader" as const)
              : fc.constantFrom("follower" as const, "observer" as const),
          healthy: i === 0 ? fc.constant(true) : fc.boolean(),
          able: fc.constant(true),
          busy: fc.constant(false),
          failedAtMs: fc.constantFrom(null, due.sinceMs + 1000),
        }),
      ),
    ),
  );
  const takeoverMs = 300_000;
  await fc.assert(
    fc.property(nodes, (all) => {
      // Time passes in steps; who begins is busy for good.
      const began: string[] = [];
      for (let nowMs = due.sinceMs + 2000; nowMs < due.sinceMs + 40 * takeoverMs; nowMs += takeoverMs / 2) {
        const seen = all.map((each) => ({ ...each, busy: began.includes(each.id) }));
        for (const { id } of all) {
          const turn = backupTurn({
            self: id,
            nodes: seen,
            due,
            dueSeenAtMs: due.sinceMs,
            nowMs,
            takeoverMs,
          });
          if (turn.kind === "run") {
            began.push(id);
          }
        }
        if (began.length > 0) {
          break;
        }
      }
      return began.length === 1;
    }),
  );
  t.pass("for all clusters that fast-check made");
});

const controlReport = `pg_control version number:            1800
Database system identifier:           7710869051307690078
Database cluster state:               in archive recovery
Latest checkpoint location:           0/5000080
Latest checkpoint's REDO location:    0/5000028
Latest checkpoint's REDO WAL file:    000000020000000000000005
Minimum recovery ending location:     0/6000100
Min recovery ending loc's timeline:   2
`;

test("what pg_controldata says of outdated data", async (t) => {
  t.same(parseControlData(controlReport), {
    systemIdentifier: "7710869051307690078",
    state: "in archive recovery",
    redoLsn: 0x5000028n,
    minRecovery: { lsn: 0x6000100n, timeline: 2 },
  });
  t.match(parseControlData(controlReport.replace("0/6000100", "0/0")), { minRecovery: null });
  t.equal(parseControlData("pg_controldata: error: could not open file"), undefined);
});

test("whether the archive can bring outdated data up to date", async (t) => {
  const control = parseControlData(controlReport) as ControlData;
  // Timeline 2 ended in segment 8, timeline 4 goes on.
  const history = parseHistory(4, "2\t0/8000500\tbegin of a term\n");
  const segment = (timeline: number, number: number) => segmentName(timeline, BigInt(number), mb16);
  const whole = [segment(2, 5), segment(2, 6), segment(2, 7), segment(4, 8), segment(4, 9)];
  const plan = (
    names: readonly string[],
    { endLsn = 0x6800000n, ...change }: Partial<ControlData> & { endLsn?: bigint } = {},
  ) =>
    planCatchUp({
      control: { ...control, ...change },
      endLsn,
      listing: { segments: names.map((name) => ({ name, archivedAtMs: 0 })), histories: [] },
      history,
      segmentBytes: mb16,
    });
  t.same(plan(whole), {
    kind: "possible",
    timeline: 4,
    firstSegment: segment(2, 5),
    lastSegment: segment(4, 9),
    segments: 5,
  });
  t.match(plan(whole.slice(1)), { kind: "impossible", reason: /lacks 000000020000000000000005/ });
  t.match(plan(whole.filter((name) => name !== segment(4, 8))), { reason: /lacks 000000040000000000000008/ });
  t.match(plan([]), { kind: "impossible" });
  // Its own log, whose end may be nobody's, must lie within what is archived.
  t.match(plan(whole, { endLsn: 0x9000100n }), { reason: /not beyond the node.s own log/ });
  t.match(plan(whole, { endLsn: 0x8fffff8n }), { kind: "possible" });
  // A second attempt after one that reached the archive's end would reach no more.
  t.match(plan(whole, { minRecovery: { lsn: 0x9ffff00n, timeline: 4 } }), { reason: /is not beyond/ });
  // Data of a history that lost.
  t.match(plan(whole, { minRecovery: { lsn: 0x6000100n, timeline: 3 } }), { reason: /another history/ });
  t.match(plan(whole, { minRecovery: { lsn: 0x8000501n, timeline: 2 } }), { reason: /another history/ });
  // A primary's data begins with its own log, dead tail and all.
  t.match(plan(whole, { state: "in production" }), { reason: /in production/ });
  t.match(plan(whole, { minRecovery: null }), { kind: "impossible" });
});

test("which segments are complete and committed, but not archived", async (t) => {
  const history = parseHistory(33, "1\t0/1C51D50\tbegin of a term\n17\t0/78F3A68\tbegin of a term\n");
  const names = [...Array(9).keys()].map((i) => segmentInHistory(history, BigInt(i + 1), mb16));
  const listing = (segments: string[]) => ({
    segments: segments.map((name) => ({ name, archivedAtMs: 0 })),
    histories: [],
  });
  const first = names[0] ?? "";
  t.same(
    missingSegments(listing(names.slice(0, 7)), history, first, 10n * BigInt(mb16) + 5n),
    names.slice(7),
  );
  t.same(missingSegments(listing(names), history, first, 10n * BigInt(mb16) + 5n), []);
});
