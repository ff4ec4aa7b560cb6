// needs: postgres
/** What lies behind the end of the log is never taken for a part of it, however valid it looks. */
import { open, readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { parseLsn } from "@quorate/consensus";
import { expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import {
  fenceFrozen,
  freezeReceiver,
  majority,
  threeNodes,
  untilWaiting,
} from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

const lsnOf = (text: string | null | undefined): bigint => parseLsn(text ?? "") ?? 0n;

const pageBytes = 8192n;
const segmentBytes = 16n * 1024n * 1024n;

function segmentFile(server: Server, timeline: number, lsn: bigint): string {
  const hex = (value: bigint | number) => value.toString(16).toUpperCase().padStart(8, "0");
  const segment = lsn / segmentBytes;
  const perId = 0x1_0000_0000n / segmentBytes;
  const name = `${hex(timeline)}${hex(segment / perId)}${hex(segment % perId)}`;
  return path.join(server.data, "pg_wal", name);
}

test("an old record with a valid checksum behind the log's end is not taken for its last one", async (t) => {
  const cluster = await threeNodes(t);
  const [n1, n2] = ["n1", "n2"].map((id) => cluster.node(id)) as [Server, Server];
  // Otherwise the checkpoint that follows a promotion could write the last record.
  await n1.sql("checkpoint");

  // one record from start to end, with room for a second one on its page, and nothing behind it
  let start = 0n;
  let end = 0n;
  do {
    const rows = await n1.sql(
      `select pg_current_wal_insert_lsn(), pg_logical_emit_message(false, 'quorate', 'the last record', true)`,
    );
    start = lsnOf(rows[0]?.[0]);
    end = lsnOf(rows[0]?.[1]);
    await n2.untilStatus("has everything", ({ appliedLsn }) => lsnOf(appliedLsn) >= end);
  } while (start / pageBytes !== (end + (end - start)) / pageBytes || start % pageBytes < 64n);
  await n1.kill9();
  const before = await n2.status();
  t.equal(lsnOf(before.appliedLsn), end, "replay stands at the end of the log");

  const file = await open(segmentFile(n2, 2, start), "r+");
  const record = Buffer.alloc(Number(end - start));
  await file.read(record, 0, record.length, Number(start % segmentBytes));
  t.not(record.readUInt32LE(0), 0, "there is a record to copy");
  await file.write(record, 0, record.length, Number(end % segmentBytes));
  await file.close();

  const { position } = expectOk(await n2.ask({ cmd: "fence", term: 5 }));
  t.same(position, { term: 2, lsn: before.appliedLsn }, "the log ends where it ended");
});

test("a node that knows of a term but has nothing of it doesn't take its own dead tail for a part of it", async (t) => {
  const cluster = await threeNodes(t);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  const thaw = [n2, n3].map(freezeReceiver);
  const tail = (await n1.connect()).query("insert into t select generate_series(1, 1000)");
  tail.catch(() => undefined);
  await untilWaiting(n1, 1);
  const { flushedLsn } = await n1.status();
  await n1.kill9();
  await fenceFrozen([n2, n3], thaw, 5);
  await cluster.lead("n2", 5, majority, ["n3"]);

  // a walreceiver fetches the history first; here the server stops before there is a segment
  const history = "pg_wal/00000005.history";
  await writeFile(path.join(n1.data, history), await readFile(path.join(n2.data, history)));
  await n1.start();
  const { position } = expectOk(await n1.ask({ cmd: "fence", term: 5 }));
  t.equal(position?.term, 2, "its log ends in the term that it led");
  t.ok(lsnOf(position?.lsn) >= lsnOf(flushedLsn), "with the tail");

  await cluster.follow("n1", "n2", 5);
  await n1.untilValue("select pg_last_wal_replay_lsn() is not null and count(*) = 0 from t", "t");
  await n1.untilStatus("streams term 5", ({ receiver }) => receiver?.state === "streaming");
  await n1.untilStatus("has records of term 5", ({ ruleset }) => ruleset?.version === 5);
  t.match(
    expectOk(await n1.ask({ cmd: "fence", term: 6 })).position,
    { term: 5 },
    "with its segment it counts",
  );
});
