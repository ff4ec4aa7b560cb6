// needs: time
/** A year of backups and 500,000 segments: what checks and restores list. pgBackRest's listings are made up. */
import { ListingReader, parseListing } from "@quorate/backup/archive-listing.ts";
import { type CommandOptions, Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import type { RepositoryInfo } from "@quorate/backup/repository-info.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { defaultSegmentBytes, segmentName } from "@quorate/backup/wal-archive.ts";
import type { RunResult } from "@quorate/common";
import { testBackup, testBackupConfig } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { ArchiveSurvey } from "../../src/backup/archive-survey.ts";

const [total, perDay, dayMs] = [500_000, 1_370, 86_400_000];
const nameOf = (number: number): string => segmentName(1, BigInt(number), defaultSegmentBytes);
const history = [{ id: 1, endLsn: null }];
const backups = Array.from({ length: 365 }, (_, day) => {
  const wal = nameOf(day * perDay);
  return testBackup({ label: String(day), startedAtMs: day * dayMs, walStart: wal, walStop: wal });
});

class YearOld extends Pgbackrest {
  end = total;
  readonly lost = new Set<number>();
  listedFiles = 0;
  repository: RepositoryInfo = { kind: "ok", locked: false, archiveId: "18-1", backups };

  constructor() {
    super({
      config: testBackupConfig(),
      stanza: "main",
      paths: { conf: "", root: "" },
      host: "",
      owner: undefined,
    });
  }

  override async info(): Promise<RepositoryInfo> {
    return this.repository;
  }

  override async command(
    _: string,
    args: readonly string[],
    { onStdout }: CommandOptions = {},
  ): Promise<RunResult> {
    const print = (text: string): void => onStdout?.(Buffer.from(text));
    const only = args.at(-1)?.split("/")[3];
    const index = only === undefined ? undefined : Number.parseInt(only.slice(8), 16);
    print('{".":{"type":"path"}');
    for (
      let first = (index ?? 0) * 256;
      first < this.end && (index ?? first / 256) === first / 256;
      first += 256
    ) {
      let text = only === undefined ? `,"${nameOf(first).slice(0, 16)}":{"type":"path"}` : "";
      const end = only !== undefined || args.includes("--recurse") ? Math.min(this.end, first + 256) : first;
      for (let number = first; number < end; number++) {
        const time = Math.ceil((number / perDay) * 86_400);
        text += this.lost.has(number)
          ? ""
          : `,"${nameOf(number)}-${"a".repeat(40)}.zst":{"type":"file","time":${time}}`;
        this.listedFiles++;
      }
      print(text);
    }
    print("}\n");
    return { code: 0, stdout: "", stderr: "" };
  }
}

function leader() {
  const [archive, survey] = [new YearOld(), new ArchiveSurvey()];
  const check = () => {
    archive.listedFiles = 0;
    return survey.check(archive, archive.repository, history, BigInt(archive.end * defaultSegmentBytes));
  };
  return { archive, check };
}

test("a check lists what is new and a few directories in turn", async (t) => {
  const { archive, check } = leader();
  for (const more of [0, 10, 3_000]) {
    archive.end += more;
    t.match(await check(), { seenUntil: BigInt(archive.end), absent: { length: 0 } });
    t.ok(archive.listedFiles <= more + 24 * 256, `${more} new segments: ${archive.listedFiles} listed`);
  }
  archive.lost.add(archive.end - 500);
  let found = await check();
  found = found?.absent.length === 0 ? await check() : found;
  t.match(
    found,
    { seenUntil: BigInt(archive.end - 500), absent: [nameOf(archive.end - 500)] },
    "a recent loss",
  );
});

test("in time every directory is listed", async (t) => {
  const { archive, check } = leader();
  archive.repository = { kind: "ok", locked: false, archiveId: "18-1", backups: backups.slice(-30) };
  archive.lost.add(335 * perDay);
  let checks = 1;
  let found = await check();
  for (; found?.absent.length === 0 && checks < 20; checks++) {
    found = await check();
  }
  t.same(found?.absent, [nameOf(335 * perDay)], `after ${checks} checks`);
  t.equal(found?.oldestWhole?.label, "336", "the oldest backup lacks its own WAL");
});

test("a segment that has failed a verification counts as missing", async (t) => {
  const { archive, check } = leader();
  await check();
  const verified = { atMs: 0, wholeAtMs: 0, segment: "", badSegments: [nameOf(5), nameOf(total - 9)] };
  archive.repository = { kind: "ok", locked: false, archiveId: "18-1", backups, verified };
  t.match(await check(), { seenUntil: BigInt(total - 9), absent: verified.badSegments });
});

test("a restore lists the WAL that it needs", async (t) => {
  const archive = new YearOld();
  const { plan } = await lookForRestore(archive, { kind: "latest" });
  t.match(plan, { backup: { label: "364" }, lastSegment: nameOf(total - 1) });
  const early = await lookForRestore(archive, { kind: "time", time: "1970-01-03 12:00:00+00" });
  t.match(early.plan, { backup: { label: "2" }, missing: { length: 0 } });
  t.ok(archive.listedFiles < 4 * perDay, `${archive.listedFiles} listed`);
});

test("a restore through 200,000 segments", async (t) => {
  const archive = new YearOld();
  archive.end = 200_000;
  archive.repository = { kind: "ok", locked: false, archiveId: "18-1", backups: backups.slice(0, 1) };
  const { plan } = await lookForRestore(archive, { kind: "time", time: "1970-05-01 00:00:00+00" });
  t.equal(plan.segments, 200_000);
});

test("a listing that is cut is an error", async (t) => {
  const text = `{".":{"type":"path"},"a\\"}":{"type":"link","destination":"}"},"00000002.history":{"type":"file"}}\n`;
  t.same(parseListing(text).histories, ["00000002.history"]);
  for (let length = 1; length < text.length - 1; length++) {
    const reader = new ListingReader(() => undefined);
    reader.read(text.slice(0, length));
    try {
      reader.end();
      t.fail(`cut after ${length}`);
    } catch (error) {
      t.match(error, { message: /incomplete/ });
    }
  }
});
