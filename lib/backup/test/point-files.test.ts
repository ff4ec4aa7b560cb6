/** The lists of restore points, in a faked archive that holds a year of them. */
import type { Point } from "@quorate/config/restore-points.ts";
import t from "tap";
import {
  findPoints,
  type PointFile,
  type PointRepository,
  pointsFor,
  withKeptBackups,
  withPoint,
} from "../src/point-files.ts";
import { defaultSegmentBytes, segmentName } from "../src/wal-archive.ts";

const beginMs = Date.parse("2026-01-01T00:00:00Z");
const minutes = 365 * 24 * 60;

function pointAt(minute: number): Point {
  const at = new Date(beginMs + minute * 60_000).toISOString();
  const name = `shards-${at.slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}-0000`;
  const segments = { s1: segmentName(1, BigInt(minute), defaultSegmentBytes) };
  const unknown = { lsns: {}, snapshots: {}, logs: {}, places: {} };
  return { name, at, backups: { s1: at.slice(0, 10) }, decided: [], segments, ...unknown };
}

/** By name: the first minute, and how many follow. */
const files = new Map<string, readonly [number, number]>();
for (let minute = 0; minute < minutes; minute += 60) {
  files.set(withPoint(undefined, pointAt(minute), "s1").name, [minute, 60]);
}
const paths = [...files.keys()].map((name) => `${name.slice(0, 16)}/${name}`);

let calls: string[] = [];
function answer(args: readonly string[]): string {
  const last = args.at(-1)?.split("/").at(-1) ?? "";
  calls.push(args.includes("--recurse") ? "walk" : String(args[0]));
  if (args[0] === "repo-get") {
    const [first = 0, length = 0] = files.get(last) ?? [];
    return JSON.stringify({ points: Array.from({ length }, (_, at) => pointAt(first + at)) });
  }
  const directories = [...new Set(paths.map((path) => path.slice(0, 16)))];
  const inside = [...files.keys()].filter((name) => name.startsWith(last));
  return (args.includes("--recurse") ? paths : last === "18-1" ? directories : inside).join("\n");
}
const repository = {
  stanza: "s1",
  pgbackrest: {
    info: async () => ({ kind: "ok", archiveId: "18-1" }),
    command: async (_: string, args: readonly string[]) => ({ stdout: answer(args) }),
  },
} as unknown as PointRepository;

t.beforeEach(() => {
  calls = [];
});

t.test("the newest points cost a few reads", async (t) => {
  const points = await findPoints(repository, { count: 100 });
  t.same([points.length, points.at(-1)], [100, pointAt(minutes - 1)]);
  t.same(calls, ["repo-ls", "repo-ls", "repo-ls", "repo-ls", "repo-get", "repo-get"]);
});

t.test("an old point costs one walk, and one read", async (t) => {
  const old = pointAt(1_234);
  t.same(await findPoints(repository, { untilMs: Date.parse(old.at) + 59_999, count: 1 }), [old]);
  t.same(calls.slice(4), ["walk", "repo-get"]);
  t.same(await findPoints(repository, { name: old.name }), [old]);
  t.same(
    await findPoints(repository, { untilMs: Date.parse(pointAt(58).at), count: 1, later: 2 }),
    [58, 59, 60].map(pointAt),
    "the later ones may be in the next list",
  );
  t.same(await findPoints(repository, { name: old.name.replace(/0000$/, "ffff") }), []);
  t.same(await findPoints(repository, { untilMs: beginMs - 1, count: 1 }), []);
  t.same(await findPoints(repository, { name: "../other" }), []);
});

t.test("a list ends when it is full, with a backup, and with a directory of the archive", async (t) => {
  const begins: number[] = [];
  let file: PointFile | undefined;
  for (let minute = 1_200; minute < 1_450; minute++) {
    file = withPoint(file, pointAt(minute), "s1");
    begins.push(...(file.points.length === 1 ? [minute] : []));
  }
  t.same(begins, [1_200, 1_260, 1_280, 1_340, 1_400, 1_440]);
});

t.test("a point that is dated ahead doesn't stay the newest", async (t) => {
  const [misdated, next] = [{ ...pointAt(5_000), segments: pointAt(10).segments }, pointAt(11)];
  t.same(pointsFor({ count: 1 }, [pointAt(9), misdated, next]), [next]);
  const file = withPoint(undefined, { ...misdated, backups: next.backups }, "s1");
  t.same(withPoint(file, next, "s1").points, [next], "a search by time would skip its list");
});

t.test("a point uses no backup of another history", async (t) => {
  const segmentOf = (timeline: number): string => segmentName(timeline, 0n, defaultSegmentBytes);
  const backups = [
    { label: "common", walStop: segmentOf(1), lsnStop: "0/10", damaged: false },
    { label: "lost", walStop: segmentOf(2), lsnStop: "0/20", damaged: false, abandoned: true },
    { label: "new", walStop: segmentOf(500_001), lsnStop: "0/18", damaged: false },
  ];
  const labelFor = (timeline: number, named: string, kept = backups) => {
    const places = { backups: { s1: named }, lsns: { s1: "0/30" }, segments: { s1: segmentOf(timeline) } };
    return withKeptBackups({ ...pointAt(0), ...places }, () => kept)?.backups["s1"];
  };
  t.equal(labelFor(2, "lost"), "lost");
  t.equal(labelFor(2, "expired"), "lost");
  t.equal(labelFor(500_001, "lost", backups.slice(0, 2)), "common");
});

t.test("a point outlives its backup only if a sound one ends before it", async (t) => {
  const point = { ...pointAt(0), backups: { s1: "diff" }, lsns: { s1: "0/30" } };
  const backup = (label: string, lsnStop: string, damaged = false) => ({ label, lsnStop, damaged });
  const [full, later] = [backup("full", "0/10"), backup("later", "0/40")];
  const labelWith = (...kept: ReturnType<typeof backup>[]) =>
    withKeptBackups(point, () => kept)?.backups["s1"];
  t.equal(labelWith(full, backup("diff", "0/20"), later), "diff");
  t.equal(labelWith(full, backup("diff", "0/20", true), later), "full");
  t.equal(labelWith(later), undefined);
  t.equal(
    withKeptBackups({ ...point, lsns: {} }, () => [full]),
    undefined,
    "of an earlier release",
  );
  t.same(
    withKeptBackups(point, () => undefined),
    point,
    "a shard that can't be asked",
  );
});
