/** The corners of change feeds that test-tools/sim/test/shard-feed.test.ts doesn't reach. */
import { test } from "tap";
import {
  type Checkpoint,
  type Mark,
  Merge,
  pgoutput,
  replicationCommand,
  type ShardLog,
  visibilityIn,
} from "../src/feed/index.ts";

test("commands, as the consumers write them", async (t) => {
  const create = {
    kind: "create",
    plugin: "pgoutput",
    isTemporary: false,
    isTwoPhase: false,
    isFailover: false,
  };
  const start = (slot: string, at: bigint, options: object) => ({
    kind: "start",
    slot,
    at,
    options: new Map(Object.entries(options)),
  });
  for (const [text, wanted] of [
    [
      `CREATE_REPLICATION_SLOT "Sub" LOGICAL pgoutput (FAILOVER, SNAPSHOT 'use')`,
      { ...create, slot: "Sub", snapshot: "use", isFailover: true },
    ],
    [`CREATE_REPLICATION_SLOT "d"  LOGICAL pgoutput `, { ...create, slot: "d", snapshot: "export" }],
    [
      `create_replication_slot A temporary logical "pgoutput" NOEXPORT_SNAPSHOT;`,
      { ...create, slot: "a", snapshot: "nothing", isTemporary: true },
    ],
    [
      `START_REPLICATION SLOT "s" LOGICAL 1/0000000A ("proto_version" '1', publication_names '"it''s"', binary)`,
      start("s", 0x1_0000_000an, { proto_version: "1", publication_names: `"it's"`, binary: undefined }),
    ],
    ["START_REPLICATION SLOT abc LOGICAL 0/0", start("abc", 0n, {})],
    ['DROP_REPLICATION_SLOT "s" WAIT', { kind: "drop", slot: "s" }],
    [
      'ALTER_REPLICATION_SLOT "s" ( FAILOVER true );',
      { kind: "alter", slot: "s", options: new Map([["failover", "true"]]) },
    ],
    ["SELECT 'START_REPLICATION'", undefined],
    ["SHOW wal_level", undefined],
  ] as const) {
    t.strictSame(replicationCommand(text), wanted, text);
  }
  t.same(replicationCommand("IDENTIFY_SYSTEM"), { kind: "identify" });
  for (const text of [
    "TIMELINE_HISTORY 2",
    "START_REPLICATION SLOT s PHYSICAL 0/0",
    "START_REPLICATION SLOT s LOGICAL 0/0 (a 'b'",
    "CREATE_REPLICATION_SLOT s PHYSICAL",
    "CREATE_REPLICATION_SLOT s LOGICAL pgoutput (SNAPSHOT 'all')",
    "CREATE_REPLICATION_SLOT s LOGICAL pgoutput constructor",
    "DROP_REPLICATION_SLOT s; DROP_REPLICATION_SLOT t",
  ]) {
    t.same(replicationCommand(text), { kind: "other" }, text);
  }
});

test("a snapshot across the wraparound of ids", async (t) => {
  const shows = visibilityIn("4294967290:4294967300:4294967295,4294967299");
  t.same([4294967294, 4294967295, 3, 4].map(shows), [true, false, false, false]);
});

const bytesOf = (text: string): Uint8Array => Uint8Array.from(text, (each) => each.charCodeAt(0));
const tablesWith = (version: number, copies: number[], hasOwn = false) => ({ version, copies, hasOwn });

/** Words: "R" describes table 1 or 2 with a shape, "I" and "D" change it, "T" truncates it. */
function write(log: ShardLog, at: bigint, words: string, mark?: Partial<Mark>): void {
  const begin = { commit: at, time: 0n, xid: Number(at) };
  if (mark !== undefined) {
    const content = JSON.stringify({ number: 2, xid: begin.xid, isBarrier: true, ...mark });
    log.hear(at - 8n, pgoutput.withPosition(bytesOf(`M\0________secret\0____${content}`), at - 8n));
  }
  log.hear(at, pgoutput.beginBytes(begin));
  for (const [tag, number, ...rest] of words.split(" ").filter(Boolean)) {
    const id = Number(number);
    const body = tag === "R" ? `public\0t${number}\0${rest.join("")}` : "";
    log.hear(
      at - 8n,
      tag === "T"
        ? pgoutput.truncateBytes({ options: 0, ids: [id] })
        : pgoutput.withTableId(bytesOf(`${tag}____${body}`), id),
    );
  }
  log.hear(at + 40n, pgoutput.commitBytes(begin, at + 40n));
}

/** What the consumer gets of a barrier. Before it, table 1 is a reference table if `copies` says so. */
function merged(atHome: string, away: string, after: Partial<Mark>, copies: number[] = []): string {
  const cursors = ["s1", "s2"].map((shard) => ({
    shard,
    at: 800n,
    from: 800n,
    tables: tablesWith(1, shard === "s1" ? [] : copies),
  }));
  const checkpoint: Checkpoint = { mark: 1, base: 0n, cursors, copy: { first: 1, until: 1, snapshots: [] } };
  const sent: string[] = [];
  const send = (_: bigint, bytes: Uint8Array) => void sent.push(pgoutput.textOf(bytes.subarray(0, 1)));
  const merge = new Merge(checkpoint, { start: 1600n, wantsMessages: false, send });
  const [home, other] = merge.logs as [ShardLog, ShardLog];
  home.connects("secret");
  other.connects("secret");
  write(home, 1000n, atHome, {});
  write(other, 2000n, away, after);
  for (let step = merge.step(); step !== "waits"; step = merge.step()) {
    void (typeof step === "object" && merge.learn(step.lacks, undefined));
  }
  return sent.join("");
}

test("tables that change their kind in a barrier", async (t) => {
  const [copied, plain] = [{ tables: tablesWith(2, [1]) }, { tables: tablesWith(2, []) }];
  t.equal(merged("R1 I1 D1", "R1 I1 D1", copied), "BRIDC", "a new reference table");
  t.equal(merged("R1 D1 I1", "R1 D1 I1", copied), "BRDIDC", "a sharded one is emptied, and becomes one");
  t.equal(merged("R1 D1 I1", "R1 D1 I1", { ...plain, placed: [1] }, [1]), "BRDIIC", "and back");
  t.equal(merged("R1 I1", "R1 I1", plain, [1]), "BRIC", "a reference table is dropped");
  t.equal(
    merged("R1 I1", "R1 I1", { tables: tablesWith(0, []) }, [1]),
    "BRIC",
    "an old snapshot tells an old list",
  );
});

test("a description comes again only if it differs", async (t) => {
  t.equal(merged("R1d I1", "R1d I1", {}), "BRIIC");
  t.equal(merged("R1d I1", "R1f I1", {}), "BRIRIC");
});

test("a function truncates a single table beside a TRUNCATE of all shards", async (t) => {
  t.equal(merged("R2 T2 R1 T1 I1", "R1 I1 T1 I1", {}), "BRIRTTIIC");
  t.equal(merged("R1 T1 R2 T2", "R1 T1", {}), "BRTRTC");
  t.throws(() => merged("", "R1 T1", {}), /TRUNCATE on shard s2 can't be matched/);
});
