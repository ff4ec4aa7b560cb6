/** A common restore point counts only if the faked archive of each shard reaches it. */
import type { ArchiveListing } from "@quorate/backup/archive-listing.ts";
import { backupErrors } from "@quorate/backup/error-codes.ts";
import { defaultSegmentBytes, segmentName } from "@quorate/backup/wal-archive.ts";
import { type Point, pointSchema } from "@quorate/config/restore-points.ts";
import t from "tap";
import { missingBefore } from "../../src/shards/point-reach.ts";
import {
  type Lack,
  nextPoint,
  type PointShards,
  RestorePointScheduler,
} from "../../src/shards/restore-point-scheduler.ts";
import { ShardLeaders } from "../../src/shards/shard-leaders.ts";

/** Timeline 3 begins within segment 256. */
const history = [
  { id: 1, endLsn: 0x1_0000_0100n },
  { id: 3, endLsn: null },
];
const segment = (number: number): string =>
  segmentName(number < 256 ? 1 : 3, BigInt(number), defaultSegmentBytes);
const point: Point = pointSchema.parse({
  name: "shards-20260101-000000-0000",
  at: "2026-01-01T00:00:00.000Z",
  backups: { s1: "F", s2: "F" },
  decided: [],
  lsns: { s1: "1/2000100", s2: "1/2000100" },
  segments: { s1: segment(258), s2: segment(258) },
});

type Archive = {
  readonly without?: number;
  readonly bad?: string[];
  readonly histories?: string[];
  readonly damaged?: boolean;
  readonly newest?: string;
  readonly restorable?: string;
};

let listed: readonly string[] = [];

function missingIn(archive: Archive): Promise<string | undefined> {
  const {
    without,
    bad = [],
    histories = ["00000003.history"],
    damaged = false,
    newest = "F",
    restorable,
  } = archive;
  const names = [254, 255, 256, 257, 258, 259].filter((each) => each !== without).map(segment);
  const backups = [
    { label: "F", walStart: segment(254), walStop: segment(254), lsnStop: "0/FE000100", damaged },
  ];
  const pgbackrest = {
    info: async () => ({ kind: "ok", archiveId: "18-1", backups, verified: { badSegments: bad } }),
    async listArchive(_: string, choose: (all: string[]) => readonly string[]): Promise<ArchiveListing> {
      listed = choose([...new Set(names.map((name) => name.slice(0, 16)))]);
      const chosen = names.filter((name) => listed.includes(name.slice(0, 16)));
      return { histories, segments: chosen.map((name) => ({ name, archivedAtMs: 0 })) };
    },
  };
  const report = {
    repository: { newest: { label: newest } },
    archive: { restorable: restorable && { lsn: restorable } },
  };
  return missingBefore(point, { shard: "s1", pgbackrest, history, report } as never);
}

t.test("what an archive lacks before a point", async (t) => {
  t.equal(await missingIn({}), undefined);
  t.equal(await missingIn({ without: 259 }), undefined, "later WAL doesn't matter");
  for (const without of [254, 255, 256, 258]) {
    t.equal(await missingIn({ without }), segment(without));
  }
  t.equal(await missingIn({ bad: [segment(257)] }), segment(257));
  t.equal(await missingIn({ histories: [] }), "00000003.history");
  t.equal(await missingIn({ damaged: true }), "a sound backup");
});

t.test("what the leader has seen is not listed again", async (t) => {
  t.equal(await missingIn({ restorable: "1/1000000", without: 257 }), segment(257));
  t.same(listed, ["0000000300000001"]);
  t.equal(await missingIn({ restorable: "1/3000000" }), undefined);
  t.equal(
    await missingIn({ restorable: "1/1000000", newest: "G", without: 255 }),
    segment(255),
    "of another backup",
  );
});

/** `s2` and `s1`: what the leaders of those shards answer. */
function schedulerWith(s2: () => object, signal = new AbortController().signal, s1 = {}) {
  const whole = { node: "n1", newest: "F", gap: "", place: "{}", missing: "" };
  const others = { ask: async () => ({ ...whole, ...s2() }) };
  const shards = new ShardLeaders({ cluster: "s1" } as never, others as never, async () => ({
    ...whole,
    ...s1,
  }));
  const points: Point[] = [];
  const lister = { list: async (each: Point) => void points.push(each) } as never;
  const isAlone = () => false;
  return {
    scheduler: new RestorePointScheduler({ home: "s1", shards, lister, isAlone, intervalMs: 0, signal }),
    points,
  };
}

t.test("an only shard makes points if a restore would otherwise go to an old one", async (t) => {
  const aloneWith = (info: () => Promise<object>) => {
    const shards = {
      leaderOf: () => Promise.reject(new Error("a point is being made")),
      placeOf: async () => ({}),
      lackOf: async () => undefined,
      list: async () => undefined,
    };
    const lister = { list: async () => undefined, repository: { pgbackrest: { info } } } as never;
    const { signal } = new AbortController();
    return new RestorePointScheduler({
      home: "s1",
      shards,
      lister,
      isAlone: () => true,
      intervalMs: 0,
      signal,
    });
  };
  const scheduler = aloneWith(async () => ({ kind: "absent" }));
  await scheduler.turn();
  t.notOk(scheduler.isNeeded, "it has never had another shard");
  await scheduler.keep(point);
  await t.rejects(scheduler.turn(), /a point is being made/);
  t.ok(scheduler.isNeeded);
  await t.rejects(
    aloneWith(() => Promise.reject(new Error("no answer"))).turn(),
    /no answer/,
    "it asks again",
  );
});

t.test("a point doesn't wait for the interval if the archives have a later moment", async (t) => {
  const both = (value: string) => ({ s1: value, s2: value });
  const newest = { ...point, backups: both("F"), snapshots: both("5:5:"), lsns: both("0/3000100") };
  const [idle, slow, busy] = [
    { snapshot: "5:5:", lsn: "0/4000060" },
    { snapshot: "6:6:", lsn: "0/4FFFFF0" },
    { snapshot: "9:9:", lsn: "0/5000000" },
  ] as const;
  const answersTo = (...all: { snapshot: string; lsn: string }[]): string => {
    const seen = all.map((each, at) => ({ ...each, shard: `s${at + 1}`, backup: "F" }));
    return [false, true].map((isIntervalOver) => nextPoint(newest, seen, isIntervalOver)).join();
  };
  t.equal(answersTo(busy, busy), "now,now");
  t.equal(answersTo(idle, busy), "now,now");
  t.equal(answersTo(busy, slow), "later,now");
  t.equal(answersTo(idle, idle), "needless,needless");
});

t.test("a point that a shard's archive doesn't reach is neither listed nor shown", async (t) => {
  const { scheduler, points } = schedulerWith(() => ({ missing: segment(257), gap: segment(257) }));
  await t.rejects(scheduler.keep(point), {
    code: "no_restore_point",
    message: /archive of s2 lacks 0000000300/,
  });
  t.same([points, scheduler.state.newest], [[], null]);
});

t.test("nor is one of a shard that doesn't answer", async (t) => {
  const over = new AbortController();
  const { scheduler, points } = schedulerWith(() => {
    over.abort();
    throw new Error("no leader of s2 answers for it", { cause: [new Error("backups: Deadline exceeded")] });
  }, over.signal);
  await t.rejects(scheduler.keep(point));
  t.same(points, []);
});

t.test("a point counts when a segment that was left out has arrived", async (t) => {
  let asked = 0;
  const { scheduler, points } = schedulerWith(() => ({ missing: asked++ === 0 ? segment(255) : "" }));
  await scheduler.keep(point);
  t.same([points.length, scheduler.state.newest?.name], [1, point.name]);
});

t.test("a point that a command has made ends the problem of the last turn", async (t) => {
  const { scheduler } = schedulerWith(() => ({}), undefined, { newest: "" });
  await t.rejects(scheduler.turn());
  t.match(scheduler.state.problem, /s1 has no backup yet/);
  await scheduler.keep(point);
  t.has(scheduler.state, { newest: { name: point.name }, problem: null });
});

t.test(
  "when WAL before the newest point is lost, the shards are no longer called restorable until then",
  async (t) => {
    let lack: Lack | undefined;
    const shards: PointShards = {
      leaderOf: () => Promise.reject(backupErrors.error("archive_gap", "the archive of s2 lacks WAL")),
      placeOf: () => Promise.reject(new Error("it can't tell")),
      lackOf: async () => lack,
      list: async () => undefined,
    };
    const [lister, { signal }] = [{ list: shards.list } as never, new AbortController()];
    const scheduler = new RestorePointScheduler({
      home: "s1",
      shards,
      lister,
      isAlone: () => false,
      intervalMs: 0,
      signal,
    });
    await scheduler.keep(point);
    await t.rejects(scheduler.turn());
    t.equal(scheduler.state.newest?.name, point.name, "control: a gap behind it");
    lack = { problem: "", lasts: true };
    await t.rejects(scheduler.turn());
    t.has(scheduler.state, { newest: null, completeUntil: null });
  },
);
