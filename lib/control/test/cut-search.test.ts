/** From a moment to each shard's cut, with faked repositories. lib/backup/test has the WAL of real servers. */
import { hash } from "node:crypto";
import { defaultSegmentBytes, lsnText, segmentName } from "@quorate/backup/wal-archive.ts";
import { momentInName, nameOfMoment, type Point } from "@quorate/config/restore-points.ts";
import { testBackup } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { linesTo, reportByDefault } from "../src/report.ts";
import { searchCuts, type WithRepository } from "../src/shards/cut-search.ts";
import { choosePoint } from "../src/shards/point-choice.ts";
import type { ShardBackups } from "../src/shards/point-list.ts";

const said: string[] = [];
reportByDefault(linesTo({ log: () => undefined, error: (line) => said.push(line) }));

const zeroMs = Date.parse("2026-11-15T02:00:00Z");
const timeAt = (seconds: number): string => new Date(zeroMs + seconds * 1_000).toISOString();
const startLsn = 5n * BigInt(defaultSegmentBytes);
const segment = segmentName(1, 5n, defaultSegmentBytes);
const backup = testBackup();

const words = (...all: number[]): Buffer => Buffer.from(Uint32Array.from(all).buffer);
const long = (value: bigint): Buffer => Buffer.from(BigInt64Array.of(value).buffer);
const stamp = (seconds: number): Buffer =>
  long(BigInt(zeroMs + seconds * 1_000 - Date.UTC(2000, 0)) * 1_000n);
const text = (value: string): Buffer =>
  Buffer.from(`${String.fromCharCode(2 * value.length + 3)}${value}`, "latin1");
const idOf = (number: number): string => String(number).padStart(32, "0");
const nameOf = (number: number): string => `quorate:${idOf(number)}:1:1:2`;

/** The beginning of one segment. Each method returns where its record begins. */
class Wal {
  bytes = Buffer.alloc(0);
  #previous = 0n;

  get lsn(): bigint {
    return startLsn + BigInt(this.bytes.length);
  }

  #beginPage(rest: number): void {
    const flags = (rest > 0 ? 1 : 0) | (this.bytes.length === 0 ? 2 : 0);
    const header = [words(flags << 16, 1), long(this.lsn), words(rest, 0), Buffer.alloc(flags & 2 ? 16 : 0)];
    this.bytes = Buffer.concat([this.bytes, ...header]);
  }

  /** `row`: with the file that gets it. */
  add(manager: number, info: number, xid: number, data: Buffer[], row?: readonly [number, Buffer]): bigint {
    void (this.bytes.length % 8_192 === 0 && this.#beginPage(0));
    const { lsn } = this;
    const block = row ? [words(0x2000 | (row[1].length << 16), 1663, 7, row[0], 0)] : [];
    const own = Buffer.concat(data);
    const body = Buffer.concat([...block, Buffer.of(254), words(own.length), ...(row ? [row[1]] : []), own]);
    let rest = Buffer.concat([
      words(24 + body.length, xid),
      long(this.#previous),
      words(info | (manager << 8), 0),
      body,
    ]);
    while (rest.length > 0) {
      void (this.bytes.length % 8_192 === 0 && this.#beginPage(rest.length));
      const room = 8_192 - (this.bytes.length % 8_192);
      [this.bytes, rest] = [Buffer.concat([this.bytes, rest.subarray(0, room)]), rest.subarray(room)];
    }
    this.bytes = Buffer.concat([this.bytes, Buffer.alloc(-this.bytes.length & 7)]);
    this.#previous = lsn;
    return lsn;
  }

  /** It crosses pages. */
  point(): string {
    this.add(0, 0x70, 0, [Buffer.alloc(20_001)]);
    return lsnText(this.lsn);
  }

  prepare(number: number, seconds: number): bigint {
    const name = Buffer.from(`${nameOf(number)}\0`);
    return this.add(1, 0x10, 0, [
      Buffer.alloc(16),
      stamp(seconds),
      Buffer.alloc(28),
      words(name.length << 16),
      Buffer.alloc(16),
      name,
    ]);
  }

  finish(number: number, seconds: number): bigint {
    return this.add(1, 0xb0, 0, [
      stamp(seconds),
      words(0x91, 7, 1663, 99),
      Buffer.from(`${nameOf(number)}\0`),
    ]);
  }

  /** In a subtransaction. */
  decide(number: number, seconds: number, file = 100): bigint {
    const columns = [text(idOf(number)), Buffer.alloc(7), long(1n), text("committed")];
    this.add(
      10,
      0x80,
      51,
      [Buffer.alloc(3)],
      [file, Buffer.concat([Buffer.of(4, 0, 0, 0, 24, 0), ...columns])],
    );
    return this.add(1, 0x80, 50, [stamp(seconds), words(2, 1, 51)]);
  }

  draw(value: bigint): void {
    this.add(15, 0, 0, [
      words(1663, 7, 200),
      Buffer.alloc(22),
      Buffer.of(24, 0),
      long(value),
      long(0n),
      Buffer.of(1),
    ]);
  }
}

function pointAt(seconds: number, lsns: Record<string, string>, empty: readonly string[] = []): Point {
  const at = timeAt(seconds);
  const each = <Value>(value: (shard: string) => Value) =>
    Object.fromEntries(Object.keys(lsns).map((shard) => [shard, value(shard)]));
  return {
    name: `shards-${at.slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}-0000`,
    at,
    decided: [],
    lsns,
    segments: {},
    snapshots: {},
    places: {},
    backups: each(() => backup.label),
    logs: each((shard) => ({
      identifier: shard.slice(1),
      aheadMs: 0,
      decisions: ["7/100"],
      isEmpty: empty.includes(shard),
    })),
  };
}

const listing = (...points: Point[]): ShardBackups => ({
  points: async () => points,
  requested: async () => [],
  backupsOf: async () => [backup],
});

const goalAt = (from: ShardBackups, seconds: number) =>
  choosePoint(from, { kind: "time", time: timeAt(seconds) });

function repositories(logs: Record<string, Wal>, damaged?: string): WithRepository {
  return (shard, work) => {
    const { bytes } = logs[shard] as Wal;
    const contents = Buffer.concat([bytes, Buffer.alloc(-bytes.length & 8_191)]);
    const name = `${segment}-${hash("sha1", shard === damaged ? "" : contents)}`;
    const pgbackrest = {
      info: async () => ({ kind: "ok", archiveId: "18-1", systemIdentifier: shard.slice(1) }),
      listArchive: async () => ({ histories: [], segments: [{ name: segment }] }),
      listDirectories: async () => [segment.slice(0, 16)],
      listFiles: async (_: string, take: (entry: object) => void) => take({ name }),
      command: async (_: string, __: string[], { onStdout }: { onStdout: (chunk: Buffer) => void }) =>
        onStdout(contents),
    };
    return work({ pgbackrest, stanza: shard } as never);
  };
}

test("a moment between two points", async (t) => {
  const [s1, s2] = [new Wal(), new Wal()];
  const before = pointAt(0, { s1: s1.point(), s2: s2.point() });
  const prepared = s2.prepare(1, 10);
  s1.draw(32n);
  const decided = s1.decide(1, 11);
  const finished = s2.finish(1, 13);
  // The clock of s2 has jumped ahead.
  s2.prepare(2, 30);
  s1.draw(64n);
  s1.decide(2, 21);
  s2.finish(2, 31);
  const forged = s1.decide(3, 32, 101);
  s2.add(0, 0x20, 0, [
    Buffer.from(`quorate needs 9:FFFFFFFF,1:${(s1.decide(4, 45) + 1n).toString(16).toUpperCase()}`),
  ]);
  s2.add(1, 0, 60, [stamp(35)]);
  const from = listing(before, pointAt(60, { s1: s1.point(), s2: s2.point() }));
  const cutsAt = async (seconds: number, damaged?: string) =>
    searchCuts(await goalAt(from, seconds), repositories({ s1, s2 }, damaged));
  const behind = (lsn: bigint) => ({ target: { kind: "lsn", lsn: lsnText(lsn + 1n) } });

  t.match(await cutsAt(5), {
    s1: { target: { lsn: before.lsns?.["s1"] }, sequences: [{ low: "32", high: "64" }] },
  });
  const halfDone = await cutsAt(12);
  t.match(halfDone, { s1: behind(decided), s2: behind(prepared) });
  t.same(halfDone["s2"]?.decided, [nameOf(1)]);
  t.same(halfDone["s1"]?.sequences, [{ file: "7/200", low: "64", high: "64" }]);
  t.equal(halfDone["s1"]?.mark, halfDone["s2"]?.mark);
  t.same(said, []);
  t.match(
    await cutsAt(25),
    { s1: behind(decided), s2: behind(finished) },
    "a decision needs its other branch",
  );
  t.match(said.splice(0), [/^s1 ends a little before/]);
  t.match(await cutsAt(40), { s1: behind(forged) });
  t.match(said.splice(0), [/^s2 ends a little before/], "what follows a probe needs what that has seen");
  await t.rejects(cutsAt(12, "s2"), {
    code: "nothing_to_restore",
    message: /archive of s2 lacks WAL.*--to-name/,
  });

  s2.finish(3, 70);
  const later = listing(before, pointAt(90, { s1: s1.point(), s2: s2.point() }));
  await t.rejects(searchCuts(await goalAt(later, 12), repositories({ s1, s2 })), {
    message: /was committed without a decision/,
  });
});

test("the shards of a moment", async (t) => {
  const [two, three] = [
    { s1: "0/1", s2: "0/1" },
    { s1: "0/1", s2: "0/1", s3: "0/1" },
  ];
  const shardsAt = async (seconds: number, ...points: Point[]) => {
    const { backups, window, at } = await goalAt(listing(...points), seconds);
    return `${Object.keys(backups)} ${window?.kind ?? "point"} ${(Date.parse(at) - zeroMs) / 1_000}`;
  };
  t.equal(
    await shardsAt(30, pointAt(0, two), pointAt(60, three, ["s3"])),
    "s1,s2 between 30",
    "one is added",
  );
  t.equal(
    await shardsAt(30, pointAt(0, three, ["s3"]), pointAt(60, two)),
    "s1,s2 between 30",
    "one is removed",
  );
  t.equal(await shardsAt(-30, pointAt(0, two, ["s2"])), "s1 alone -30", "before the second one had rows");
  t.equal(await shardsAt(30, pointAt(0, { s1: "0/1" })), "s1 alone 30", "when all others have gone");
  t.same(said, []);
  const released = { ...pointAt(0, two), logs: {} };
  for (const points of [
    [pointAt(0, two), pointAt(60, three)],
    [released, pointAt(60, two)],
    [pointAt(0, two)],
  ]) {
    await t.rejects(shardsAt(30, ...points), {
      code: "nothing_to_restore",
      message: `Use --to-name ${points[0]?.name} for ${timeAt(0)}`,
    });
    t.equal(await shardsAt(0, ...points), "s1,s2 point 0", "the moment of the point itself");
  }
  const on = (timeline: number) => ({
    segments: { s1: segment, s2: segmentName(timeline, 5n, defaultSegmentBytes) },
  });
  const across = (timeline: number) =>
    shardsAt(30, { ...pointAt(0, two), ...on(2) }, { ...pointAt(60, two), ...on(timeline) });
  t.equal(await across(3), "s1,s2 between 30", "a failover");
  await t.rejects(
    across(500_001),
    /a recovery or a promotion of s2 lies between.*--to-name .*, or --to-name/,
  );
  await t.rejects(shardsAt(-30, pointAt(0, two)), { code: "wrong_shard", message: /is as old as/ });

  const from = listing(pointAt(0, two), pointAt(30.5, two), pointAt(60, two), pointAt(90, two));
  const goal = await goalAt(from, 30.4);
  t.match(goal.window, { after: { at: timeAt(60) } }, "a point that was being written is not its end");
  t.same(await choosePoint(from, { kind: "name", name: goal.name }), goal, "its name is enough");
  t.equal(momentInName(nameOfMoment(1_794_708_030_123_456n)), 1_794_708_030_123_456n);
});
