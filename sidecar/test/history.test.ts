/** The parts of the sampler and of the stored history that need no Postgres. */
import {
  appendFileSync,
  mkdirSync,
  readdirSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import type { HistoryRecord, Sample } from "@quorate/proto/history-operations.ts";
import { test } from "tap";
import type { Counters, LockSession } from "../src/history/activity.ts";
import { DiskTrend } from "../src/history/disk-trend.ts";
import { clientFigures } from "../src/history/gateway-costs.ts";
import { HistoryStore, storeLimits } from "../src/history/history-store.ts";
import { growthOf } from "../src/history/interval.ts";
import { DdlNotes, settingMarks } from "../src/history/marks.ts";
import { pileUpsOf } from "../src/history/pile-ups.ts";
import { SummaryBuilder } from "../src/history/summary.ts";
import {
  type BlockedSince,
  blockedSinceAfter,
  connectionWarning,
  lockWarning,
  poolWarning,
  transactionWarning,
} from "../src/history/warnings.ts";
import { changeBetween } from "../src/status-news.ts";

const [hourMs, startMs] = [3_600_000, Date.UTC(2026, 10, 21)];
const cost = (text: string) => ({ database: "app", text, calls: 2, ms: 3 });
const sample = (at: number, more: Partial<Sample> = {}): Sample => ({
  kind: "sample",
  node: "n1",
  at: startMs + at,
  figures: { connections: 5 },
  queries: [cost("select ?")],
  tenants: [],
  blockers: [],
  ...more,
});
async function all(store: HistoryStore): Promise<HistoryRecord[]> {
  const found: HistoryRecord[] = [];
  for await (const records of store.read(0, 8e15)) {
    found.push(...records);
  }
  return found;
}
const timesIn = async (store: HistoryStore): Promise<number[]> =>
  (await all(store)).map(({ at }) => at - startMs);
const never = (error: unknown): never => {
  throw error;
};

test("a torn record, zeros and a newer format spoil no other record", async (t) => {
  const directory = t.testdir();
  await new HistoryStore(directory, never).add([sample(0)]);
  const damage = `\n${JSON.stringify({ ...sample(1), format: 2 })}\nnull\n\0\0\0\n{"kind":"sample","at":`;
  appendFileSync(join(directory, "2026-11-21T00.jsonl"), damage);
  const restarted = new HistoryStore(directory, never);
  await restarted.add([sample(15_000)]);
  t.has(await all(restarted), [sample(0), sample(15_000)]);
  t.same(await timesIn(restarted), [0, 15_000]);
});

test("on a full disk, records wait in memory", async (t) => {
  const directory = t.testdir();
  const file = join(directory, "2026-11-21T00.jsonl");
  const failures: unknown[] = [];
  const store = new HistoryStore(directory, (error) => failures.push(error), {
    ...storeLimits,
    waitingRecords: 3,
  });
  symlinkSync("/dev/full", file);
  for (const at of [1, 2, 3]) {
    await store.add([sample(at)]);
  }
  rmSync(file);
  t.match(failures, [{ code: "ENOSPC" }]);
  t.equal(failures.length, 1);
  t.same(await timesIn(store), [1, 2, 3]);
  await store.add([sample(4)]);
  t.has(await all(new HistoryStore(directory, never)), [sample(2), sample(3), sample(4)]);
});

test("old files go, and so do those of a clock that was ahead", async (t) => {
  const directory = t.testdir();
  const store = new HistoryStore(directory, never);
  for (const hour of [900_000, ...Array.from({ length: 60 }, (_, index) => index)]) {
    await store.add([sample(hour * hourMs)]);
  }
  t.same(
    await timesIn(store),
    Array.from({ length: 49 }, (_, index) => (11 + index) * hourMs),
  );
});

test("a record from a clock that is behind doesn't cost the newest hour", async (t) => {
  const store = new HistoryStore(t.testdir(), never, { ...storeLimits, files: 3 });
  for (const hour of [0, 1, 2, -100]) {
    await store.add([sample(hour * hourMs)]);
  }
  t.same(await timesIn(store), [-100 * hourMs, hourMs, 2 * hourMs]);
});

test("with ever new statements from three nodes, a file stays bounded and has all figures", async (t) => {
  const directory = t.testdir();
  const store = new HistoryStore(directory, never);
  const costs = (count: number, key: string) =>
    Array.from({ length: count }, (_, index) => cost(`${key} ${index}`.padEnd(500)));
  const records = Array.from({ length: 720 }, (_, index) =>
    sample(index * 5_000, { queries: costs(20, `q${index}`), tenants: costs(10, `t${index}`) }),
  );
  await store.add(records);
  t.equal((await all(store)).length, 720);
  t.ok(statSync(join(directory, readdirSync(directory)[0] ?? "")).size <= storeLimits.fileBytes);
});

test("a summary counts a record once, and shows what is missing", async (t) => {
  const builder = new SummaryBuilder("n1", {
    sinceMs: startMs,
    atMs: startMs + 30_000,
    stepMs: 30_000,
    steps: 3,
  });
  const first = sample(0, { figures: { connections: 2, lockWaits: 7, statementLoad: 1 } });
  const second = sample(15_000, { figures: { connections: 4, lockWaits: 1 } });
  for (const record of [first, first, second, sample(60_000, { figures: {} })]) {
    builder.add(record);
  }
  const { figures, sampled, answered, before } = builder.summary;
  t.same(
    [figures["connections"]?.values, figures["lockWaits"]?.values],
    [
      [3, null, null],
      [7, null, null],
    ],
  );
  t.same(
    [sampled, answered].map((periods) => periods.flat().map((ms) => ms - startMs)),
    [
      [0, 30_000, 60_000, 75_000],
      [0, 30_000],
    ],
  );
  t.same(before, { samples: 1, ms: 15_000, queries: [cost("select ?")], tenants: [] });
});

test("a reset or a dropped database makes no counter fall or jump", async (t) => {
  const at = (commits: number) => ({ commits }) as Counters;
  const before = { 1: at(100), 2: at(5_000), 3: at(900), 4: at(50) };
  t.equal(growthOf(before, { 1: at(110), 2: at(7), 4: at(3), 5: at(1) }).commits, 21);
  const [old, reset] = [
    { ...at(100), deadlocks: 1 },
    { ...at(3), deadlocks: 2 },
  ];
  t.equal(growthOf({ 1: old }, { 1: reset }).deadlocks, 2, "all counters of a database are reset together");
});

const session = (
  pid: number,
  blockedBy: number[] = [],
  wait: Partial<LockSession["wait"]> = {},
): LockSession => ({
  pid,
  user: "app",
  database: "app",
  application: "a\u001b[2Jb",
  state: "active",
  beganMs: pid,
  query: "",
  isClient: true,
  wait: blockedBy.length === 0 ? null : { type: "relation", mode: "RowExclusiveLock", seconds: 20, ...wait },
  blockedBy,
});

/** The warning after readings that are five seconds apart. */
function warningAfter(readings: readonly LockSession[][], leads = true) {
  let blockedSince: BlockedSince = new Map();
  const warnings = readings.map((sessions, index) => {
    const [nowMs, pileUps] = [startMs + 5_000 * index, pileUpsOf(sessions)];
    blockedSince = blockedSinceAfter(blockedSince, pileUps, nowMs);
    return lockWarning({ sessions, pileUps, blockedSince, leads, nowMs });
  });
  return warnings.at(-1)?.[0];
}

test("which waits for locks are a warning", async (t) => {
  const migration = [session(1), session(2, [1], { mode: "AccessExclusiveLock" })];
  const pileUp = [...migration, session(3, [2]), session(4, [2])];
  t.match(warningAfter([pileUp]), {
    kind: "writers_stuck",
    reason: /^3 sessions wait .* process 1 \(.*"a\?\[2Jb"/,
  });
  t.same(warningAfter([pileUp, pileUp]), warningAfter([pileUp]), "its text doesn't age");
  t.equal(warningAfter([pileUp], false)?.kind, "lock_waits", "a follower has no writers");
  t.equal(warningAfter([migration])?.kind, "lock_waits");
  t.match(warningAfter([[session(2, [0], { type: "transactionid" })]])?.reason, "by a prepared transaction");
  t.equal(warningAfter([[session(1), session(2, [1], { type: "advisory" })]]), undefined);
  t.equal(warningAfter([[session(1, [2]), session(2, [1])]]), undefined, "PostgreSQL ends a deadlock");
  const brief = (head: number, waiter: number) => [session(head), session(waiter, [head], { seconds: 2 })];
  t.equal(warningAfter([brief(1, 2), brief(3, 4), brief(5, 6)]), undefined, "a busy row");
  t.equal(
    warningAfter([brief(1, 2), brief(1, 4), brief(1, 6)])?.kind,
    "writers_stuck",
    "clients that time out",
  );
});

test("a full pool is an alarm if its holders are idle", async (t) => {
  const pool = { shard: null, database: "app", user: "a\u001b", waiting: 2, kept: 10, unused: 1 };
  t.same(poolWarning([]), []);
  t.match(poolWarning([pool, pool]), [
    { kind: "clients_wait", reason: /^4 clients wait .*"a\?".* keep 20 / },
  ]);
  t.match(poolWarning([pool, { ...pool, shard: "s2", waiting: 1, unused: 9 }]), [
    { kind: "clients_stuck", reason: /^1 client waits .*shard s2.* keep 9 / },
  ]);
});

test("long transactions and many connections", async (t) => {
  const open = (seconds: number) => ({ ...session(1), seconds });
  t.same(transactionWarning({ oldest: open(3_000), idlest: open(200) }), []);
  t.equal(transactionWarning({ oldest: open(400), idlest: open(400) }).length, 1);
  t.equal(transactionWarning({ oldest: open(4_000), idlest: null }).length, 1);
  const warns = (connections: number, pooled: number): boolean =>
    connectionWarning({ connections, maxConnections: 497 }, { pooled, reserved: 10 }).length > 0;
  t.same([warns(490, 487), warns(400, 20), warns(300, 0)], [false, true, false]);
});

test("the age of a follower's data is no news for watchers", async (t) => {
  t.equal(changeBetween({ stalenessMs: 3 }, { stalenessMs: 90 }).kind, "none");
});

test("the time until a disk is full needs a steady trend", async (t) => {
  const secondsAfter = (minutes: number, usedAt: (seconds: number) => number): number => {
    const trend = new DiskTrend();
    const disk = { directory: "/d", totalBytes: 1e6, minFreeBytes: 1_000 };
    const seconds = Array.from({ length: 4 * minutes + 1 }, (_, index) => 15 * index);
    return (
      seconds.map((at) => trend.note({ ...disk, freeBytes: 101_000 - usedAt(at) }, 1_000 * at)).at(-1) ?? 0
    );
  };
  t.equal(Math.round(secondsAfter(10, (at) => 10 * at)), 9_400);
  t.equal(
    secondsAfter(2, (at) => 10 * at),
    Infinity,
    "too early to tell",
  );
  t.equal(
    secondsAfter(60, (at) => (at > 3_500 ? 90_000 : 0)),
    Infinity,
    "one large file",
  );
  t.equal(
    secondsAfter(60, (at) => 100 * (at % 300)),
    Infinity,
    "WAL that comes and goes",
  );
});

test("marks of settings and of DDL", async (t) => {
  const secret = (value: string) => ({ name: "app.key", value, isText: true });
  t.same(
    settingMarks([secret("a"), { name: "jit", value: "off", isText: false }], [secret("b")]).map(
      ({ text }) => text,
    ),
    ["app.key was changed", "jit was changed from off to its default"],
  );
  const directory = join(t.testdir(), "own");
  mkdirSync(directory);
  const note = (text: string): string => `\n${JSON.stringify({ at: 1, database: "d", user: "u", text })}\n`;
  const notes = new DdlNotes(directory);
  const collected = async (): Promise<string[]> => (await notes.collect()).map(({ text }) => text);
  writeFileSync(join(directory, "ddl.jsonl"), `{"at":${note("drop table a").repeat(25)}`);
  t.same((await collected()).slice(19), [
    "drop table a (u in d)",
    "5 more, ending with: drop table a (u in d)",
  ]);
  appendFileSync(join(directory, "ddl.taken.jsonl"), note("late"));
  t.same([await collected(), await collected(), readdirSync(directory)], [["late (u in d)"], [], []]);
  writeFileSync(join(directory, "ddl.jsonl"), note("create table a (b char(?)) with (k = secret)"));
  t.same(await collected(), ["create table a (b char(?)) with (k = ?) (u in d)"]);
  const clean = [
    "create index i on a (b) where b <> ? ?",
    "create role r password ?",
    "alter role r set a.b to ?",
  ];
  writeFileSync(join(directory, "ddl.jsonl"), clean.map(note).join(""));
  t.same(
    await collected(),
    clean.map((text) => `${text} (u in d)`),
  );
});

test("the clients of all workers are added", async (t) => {
  const lines = [
    'clients{worker="0"} 3',
    'clients{worker="1"} 4',
    'pool_clients{user="a"} 9',
    'pool_waiting{user="}"} 2',
  ];
  t.same(clientFigures(lines.map((line) => `quorate_gateway_${line}`).join("\n")), {
    clients: 7,
    waitingClients: 2,
  });
  t.same(clientFigures(""), {});
});
