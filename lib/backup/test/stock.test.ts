import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import t from "tap";
import { crc32c } from "../src/control-file.ts";
import { readLogEnd } from "../src/log-end.ts";
import { plainConf } from "../src/plain-conf.ts";
import { numbersBelow } from "../src/skipped-timelines.ts";
import { historyFileName, parseHistory, segmentName } from "../src/wal-archive.ts";

const secrets = {
  cipherKey: "cipher\n",
  s3Key: "id\n",
  s3KeySecret: "hush\n",
  s3Authority: "-----BEGIN\r\nabc\r\n",
  storageKey: '{\n  "type": "service_account"\n}\n',
  secondKey: "c2Vjb25k\n",
};
const linesOf = (repository: object, more: object = {}, choice: "first" | "second" = "first") =>
  plainConf(
    { cluster: "main", secrets, backup: { repository, cipherKeyFile: "secrets/repository.key", ...more } },
    choice,
    {},
  )?.text.split("\n");

t.test("the plain configuration names each kind of repository, with its keys", async (t) => {
  const has = (lines: string[] | undefined, ...wanted: string[]) =>
    t.same(
      wanted.filter((line) => !lines?.includes(line)),
      [],
    );
  const posix = { type: "posix", path: "/mnt/my backups" };
  has(
    linesOf(posix),
    "repo1-path=/mnt/my backups/repository",
    "repo1-cipher-pass=cipher",
    "archive-mode=off",
  );
  has(linesOf({ ...posix, host: "db1", port: 1 }), "# The repository is a directory on db1.");
  t.notMatch(String(linesOf(posix, { cipherKeyFile: null })), /cipher/);
  has(linesOf(posix, { stanza: "other" }), "#   pgbackrest --stanza=other info");

  const s3 = { type: "s3", bucket: "pail", endpoint: "s3.example.com" };
  has(linesOf(s3), "repo1-s3-key-type=auto", "repo1-path=/quorate");
  has(
    linesOf({ ...s3, keyFile: "secrets/s3.key", keySecretFile: "secrets/s3.secret", caFile: "s3-ca.pem" }),
    "repo1-s3-key=id",
    "repo1-s3-key-secret=hush",
    "repo1-storage-ca-file=/etc/pgbackrest/main-storage-ca.pem",
    "#main-storage-ca.pem abc",
  );
  has(
    linesOf({ type: "gcs", bucket: "pail", keyFile: "secrets/storage.key" }),
    "repo1-gcs-key=/etc/pgbackrest/main-gcs-key.json",
    '#main-gcs-key.json   "type": "service_account"',
  );
  const azure = { type: "azure", account: "a", container: "c", keyFile: "secrets/second.key" };
  has(
    linesOf(posix, { second: { repository: azure } }, "second"),
    "repo1-type=azure",
    "repo1-azure-key=c2Vjb25k",
  );
  t.equal(linesOf(posix, {}, "second"), undefined);
  t.throws(
    () => linesOf({ ...azure, keyFile: "secrets/second.secret" }),
    /secondKeySecret, which is missing/,
  );
});

t.test("the numbers below a timeline end at the gap before an era", async (t) => {
  const numbers = (...ids: number[]) =>
    numbersBelow(ids.map((id) => ({ id, endLsn: null }))).map(({ id, isSkipped }) => (isSkipped ? -id : id));
  t.same(numbers(1), []);
  t.same(numbers(1, 2), []);
  t.same(numbers(1, 3, 6), [-5, -4, 3, -2]);
  t.same(numbers(1, 3, 700_001), []);
  t.same(numbers(1, 3, 700_001, 700_003), [-700_002]);
  t.same(numbersBelow(parseHistory(5, "")), [], "a history whose file is missing");
});

const segmentBytes = 8_192;
const recordBytes = 32;
const endAfter = (records: number): bigint => BigInt(segmentBytes + 40 + records * recordBytes);

/** The second segment of a log, which has only one page. */
function segmentWith(records: number, endsWithSwitch = false): Buffer {
  const segment = Buffer.alloc(segmentBytes);
  segment.writeUInt16LE(2, 2);
  segment.writeBigUInt64LE(BigInt(segmentBytes), 8);
  for (let count = 0; count < records; count++) {
    const record = segment.subarray(40 + count * recordBytes).subarray(0, recordBytes);
    record.writeUInt32LE(recordBytes, 0);
    record.writeBigUInt64LE(endAfter(count - 1), 8);
    record.writeUInt8(endsWithSwitch && count === records - 1 ? 0x40 : 0, 16);
    record.writeUInt32LE(crc32c(Buffer.concat([record.subarray(24), record.subarray(0, 20)])), 20);
  }
  return segment;
}

t.test("a stopped node's log ends on the newest timeline that has a record", async (t) => {
  const data = t.testdir();
  mkdirSync(path.join(data, "pg_wal"));
  const put = (name: string, contents: string | Buffer) =>
    writeFileSync(path.join(data, "pg_wal", name), contents);
  const putSegment = (timeline: number, contents: Buffer) =>
    put(segmentName(timeline, 1n, segmentBytes), contents);
  const control = `Latest checkpoint location: 0/2028
Latest checkpoint's REDO location: 0/2028
Latest checkpoint's TimeLineID: 2
Bytes per WAL segment: ${segmentBytes}`;
  const endsAt = async (timeline: number, records: number, title: string) =>
    t.same(
      await readLogEnd(data, control),
      { timeline, lsn: endAfter(records), newTablespaces: [], newRelations: [] },
      title,
    );

  t.equal(await readLogEnd(data, control), undefined, "no WAL");
  putSegment(2, segmentWith(9));
  await endsAt(2, 9, "one timeline");
  putSegment(2, segmentWith(9).fill(1, 40 + 9 * recordBytes - 1, 40 + 9 * recordBytes));
  await endsAt(2, 8, "a torn record doesn't count");
  put(historyFileName(3), "");
  put(historyFileName(4), "1\t0/10\tx\n2\t0/2088\tbegin of a term\n");
  await endsAt(2, 8, "a skipped term, and one of which only the history is here");
  putSegment(4, segmentWith(3));
  await endsAt(2, 8, "its first segment has no record of its own");
  putSegment(4, segmentWith(4));
  await endsAt(4, 4, "the longer tail of the older timeline is lost");

  const replayedUpTo = (lsn: bigint, timeline: number) =>
    readLogEnd(
      data,
      `${control}\nMinimum recovery ending location: 0/${lsn.toString(16)}\nMin recovery ending loc's timeline: ${timeline}`,
    );
  t.ok(await replayedUpTo(endAfter(4), 4), "the data files need all of the log");
  t.equal(await replayedUpTo(endAfter(5), 4), undefined, "they need a record that is lost");
  t.has(await replayedUpTo(endAfter(6), 2), { timeline: 2 }, "the newer timeline is a failed election's");
  putSegment(4, segmentWith(4, true));
  t.ok(await replayedUpTo(BigInt(2 * segmentBytes), 4), "a switch reaches to the end of its segment");
  putSegment(4, segmentWith(3));
  t.equal(
    await replayedUpTo(endAfter(4), 4),
    undefined,
    "the older timeline's tail doesn't replace a lost record",
  );
});
