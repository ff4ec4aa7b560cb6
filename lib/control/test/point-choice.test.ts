/** Postgres calls a segment archived that was damaged or dropped, so a listed point may lack its WAL. */
import { defaultSegmentBytes, segmentName } from "@quorate/backup/wal-archive.ts";
import { type Point, pointSchema } from "@quorate/config/restore-points.ts";
import { testBackup } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { linesTo, reportByDefault } from "../src/report.ts";
import { choosePoint } from "../src/shards/point-choice.ts";
import { archiveReaches, type ShardBackups } from "../src/shards/point-list.ts";

const backup = testBackup();
const segment = (number: number): string => segmentName(2, BigInt(number), defaultSegmentBytes);

const points = [6, 8, 9].map(
  (number): Point =>
    pointSchema.parse({
      name: `in-${number}`,
      at: `2026-11-15T02:0${number}:00Z`,
      backups: { s1: backup.label, s2: backup.label },
      segments: { s1: segment(number), s2: segment(number) },
      decided: [],
    }),
);

/** The backups begin in segment 5. */
function shards(lackedByS2: number): ShardBackups {
  const repositoryOf = (shard: string) => ({
    info: async () => ({ kind: "ok", archiveId: "18-1", backups: [backup] }),
    listArchive: async () => ({
      histories: [],
      segments: [5, 6, 7, 8, 9]
        .filter((number) => shard === "s1" || number !== lackedByS2)
        .map((number) => ({ name: segment(number), archivedAtMs: 0 })),
    }),
  });
  return {
    points: async () => points,
    requested: async () => [],
    backupsOf: async () => [backup],
    hasWal: (shard, point) => archiveReaches(repositoryOf(shard) as never, shard, point),
  };
}

test("a restore of all shards takes the newest point that every archive reaches", async (t) => {
  const said: string[] = [];
  reportByDefault(linesTo({ log: () => undefined, error: (line) => said.push(line) }));
  const chosen = async (lacked: number) => (await choosePoint(shards(lacked), { kind: "latest" })).name;
  t.equal(await chosen(0), "in-9");
  t.notMatch(said.join(), /lacks/);
  t.equal(await chosen(9), "in-8");
  t.equal(await chosen(7), "in-6");
  t.match(said.join(), /archive of s2 lacks WAL before in-8/);
  await t.rejects(chosen(6), { code: "archive_gap", message: /s2 .* in-6.*--to-time/ });
  await t.rejects(chosen(5), { code: "archive_gap" });
});

test("the latest state of shards that an upgrade has replaced is refused", async (t) => {
  const replaced = { ...shards(0), refuseSuperseded: () => Promise.reject(new Error("superseded")) };
  await t.rejects(choosePoint(replaced, { kind: "latest" }), /superseded/);
  t.equal((await choosePoint(replaced, { kind: "name", name: "in-9" })).name, "in-9");
});

test("an LSN needs a shard, and a moment in the future is called so", async (t) => {
  await t.rejects(choosePoint(shards(0), { kind: "lsn", lsn: "0/D0C0E50" }), {
    code: "wrong_shard",
    message: /^--to-lsn needs --shard/,
  });
  const at = (time: string) => choosePoint(shards(0), { kind: "time", time });
  await t.rejects(at("2200-01-01T00:00:00Z"), /2200-01-01 .* is in the future.*--to-name in-9/);
  await t.rejects(at("2026-11-15T02:10:00Z"), /no later restore point.*--to-name in-9/);
});
