/** What a leader does about segments that are missing before the newest backup. */
import { readdirSync } from "node:fs";
import path from "node:path";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { defaultSegmentBytes, segmentName } from "@quorate/backup/wal-archive.ts";
import { createLogger } from "@quorate/common";
import { lsn } from "@quorate/consensus";
import { testBackup, testBackupConfig } from "@quorate/lab/samples/backups.ts";
import { leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { type Test, test } from "tap";
import { Alarms } from "../../src/backup/alarms.ts";
import { ArchiveManager } from "../../src/backup/archive-manager.ts";

const status = { ...leaderStatus("n1"), commitLsn: lsn(0xa000100n) };
const segment = (number: number): string => segmentName(status.term, BigInt(number), defaultSegmentBytes);
const backups = [5, 8].map((at) =>
  testBackup({ label: `${at}`, walStart: segment(at), walStop: segment(at) }),
);
const info = { kind: "ok", backups, locked: false, archiveId: "18-1" } as const;

function leader(t: Test, archived: number[], onDisk: number[]) {
  const files = Object.fromEntries(onDisk.map((each) => [segment(each), ""]));
  const root = t.testdir({ backup: {}, pg_wal: { ...files, archive_status: {} } });
  const config = testBackupConfig();
  const alarms = new Alarms(() => undefined);
  let listings = 0;
  const pgbackrest: Pick<Pgbackrest, "info" | "listArchive"> = {
    info: async () => info,
    listArchive: async () => {
      listings++;
      return { segments: archived.map((each) => ({ name: segment(each), archivedAtMs: 0 })), histories: [] };
    },
  };
  const manager = new ArchiveManager({
    config,
    stanza: "main",
    paths: backupPaths(root, config, "127.0.0.1"),
    postgres: { dataDirectory: root, socketDirectory: "/nowhere", port: 1 },
    owner: undefined,
    pgbackrest: pgbackrest as Pgbackrest,
    holdsRepository: true,
    walSources: async () => [],
    alarms,
    logger: createLogger({ name: "test", level: "silent" }),
    signal: new AbortController().signal,
  });
  const marked = () => readdirSync(path.join(root, "pg_wal/archive_status"));
  return { manager, alarms, marked, listings: () => listings };
}

test("what is still on disk is archived", async (t) => {
  const { manager, marked } = leader(t, [5, 8, 9], [4, 7]);
  await t.rejects(manager.tend(status, info, 20_000), /connect ENOENT/, "it tries to wake the archiver");
  t.same(marked(), [`${segment(7)}.ready`]);
});

test("what is lost asks for no backup and no further check", async (t) => {
  const { manager, alarms, listings } = leader(t, [5, 8, 9], []);
  await manager.tend(status, info, 20_000);
  await manager.tend(status, info, 60_000);
  t.same([manager.gap, alarms.list(), listings()], [null, [], 1]);
  const control = leader(t, [5, 8], []).manager;
  await control.tend(status, info, 20_000);
  t.equal(control.gap?.segment, segment(9), "control: a loss after the newest backup does");
});
