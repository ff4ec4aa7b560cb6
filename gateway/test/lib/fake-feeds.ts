/** Fake shards with logs and slots: what the gateway's part of a change feed needs, without a server. */
import { formatLsn, type Lsn, parseLsn, pgoutput } from "@quorate/sharding/feed/index.ts";
import { commandComplete, dataRow, message, readyForQuery, rowDescription } from "@quorate/wire/build.ts";
import { be, fe, int32, txIdle, txOpen } from "@quorate/wire/codec.ts";
import { readStatus, xlogDataBytes } from "../../src/feed/protocol.ts";
import type { MemoryLink, Peer } from "./memory-transport.ts";

type Row = readonly (string | null)[];
type Saved = { name: string; part: string; confirmed: string | null; checkpoint: string | null };

const bytesOf = (text: string): Uint8Array => Buffer.from(text, "latin1");
const nothing = Buffer.alloc(0);

class FakeLog {
  readonly slots = new Map<string, Lsn>();
  readonly readers = new Map<MemoryLink, string>();
  readonly #records: { readonly start: Lsn; readonly bytes: Buffer }[] = [];
  readonly tableId: number;
  end = 8_000n;
  #xid = 100;

  constructor(tableId: number) {
    this.tableId = tableId;
  }

  #append(make: (start: Lsn, end: Lsn) => readonly (readonly [Lsn, Uint8Array])[]): void {
    const start = this.end;
    this.end += 80n;
    const bytes = Buffer.concat(
      make(start, this.end).map(([lsn, payload]) => xlogDataBytes(lsn, payload, 0n)),
    );
    this.#records.push({ start, bytes });
    for (const link of this.readers.keys()) {
      link.receive(bytes);
    }
  }

  /** Inserts these texts into the table t. */
  commit(...rows: readonly string[]): void {
    const xid = this.#xid++;
    const first = this.end;
    this.end += 80n * BigInt(rows.length);
    this.#append((commit, end) => [
      [first, pgoutput.beginBytes({ commit, time: 0n, xid })],
      [0n, pgoutput.withTableId(bytesOf("R____public\0t\0d"), this.tableId)],
      ...rows.map(
        (row, at) =>
          [first + 80n * BigInt(at), pgoutput.withTableId(bytesOf(`I____${row}`), this.tableId)] as const,
      ),
      [end, pgoutput.commitBytes({ commit, time: 0n, xid }, end)],
    ]);
  }

  mark(mark: object): string {
    const content = JSON.stringify({ ...mark, xid: this.#xid, isBarrier: false });
    this.#append((_, end) => [
      [end, pgoutput.withPosition(bytesOf(`M\0________secret\0____${content}`), end)],
    ]);
    this.commit();
    return content;
  }

  get snapshot(): string {
    return `1:${this.#xid}:`;
  }

  since(lsn: Lsn): Buffer[] {
    return this.#records.filter(({ start }) => start >= lsn).map(({ bytes }) => bytes);
  }
}

export class FakeFeeds {
  readonly home = new FakeLog(20_001);
  readonly other = new FakeLog(20_002);
  readonly saved: Saved[] = [];
  /** Runs when home's snapshot is about to be read. */
  beforeSnapshot = (): void => {};
  #number = 0;

  /** For `startFakeShards`. */
  readonly intercept = (shard: string, link: () => MemoryLink): Peer => {
    const log = shard === "s1" ? this.home : this.other;
    return (bytes) => {
      if (bytes[0] === fe.copyData) {
        for (let at = 0; at < bytes.length; at += int32(bytes, at + 1) + 1) {
          const flushed = readStatus(bytes.subarray(at))?.flushed ?? 0n;
          void (flushed > 0n && log.slots.set(log.readers.get(link()) as string, flushed));
        }
        return nothing;
      }
      const sql = bytes[0] === fe.query ? bytes.toString("utf8", 5, bytes.length - 1) : "";
      const [, slot, from] = /^START_REPLICATION SLOT "(\w+)" LOGICAL (\S+)/.exec(sql) ?? [];
      if (slot !== undefined && from !== undefined) {
        log.readers.set(link(), slot);
        return Buffer.concat([message(be.copyBoth, Buffer.alloc(3)), ...log.since(parseLsn(from))]);
      }
      const rows = this.#answer(log, sql);
      const status = /pg_current_snapshot/.test(sql) ? txOpen : txIdle;
      return (
        rows &&
        Buffer.concat([
          rowDescription(["n"]),
          ...rows.map(dataRow),
          commandComplete("SELECT"),
          readyForQuery(status),
        ])
      );
    };
  };

  #answer(log: FakeLog, sql: string): Row[] | undefined {
    const [first = "", second = "", , fourth = ""] = [...sql.replace("'5s'", "").matchAll(/'([^']*)'/g)].map(
      ([, text]) => text,
    );
    const slot = /_SLOT "?(\w+)/.exec(sql)?.[1] ?? "";
    const feeds = () => this.saved.filter(({ name }) => this.home.slots.has(name));
    const answers: readonly (readonly [RegExp, () => Row[]])[] = [
      [/^CREATE_REPLICATION_SLOT/, () => [[slot, formatLsn(log.slots.set(slot, log.end).get(slot) as Lsn)]]],
      [/^DROP_REPLICATION_SLOT/, () => [[String(log.slots.delete(slot))]]],
      [/starts_with\(slot_name/, () => [...log.slots.keys()].map((name) => [name])],
      [
        /feed_slots/,
        () => [
          [
            JSON.stringify({
              feeds: feeds().map((each) => ({ ...each, isTemporary: false, isInUse: false })),
              lone: [],
            }),
          ],
        ],
      ],
      [/add_feed/, () => [[this.#add(first)]]],
      [
        /save_feed/,
        () => [
          [
            Object.assign(this.saved.find(({ part }) => part === first) as Saved, {
              confirmed: second,
              checkpoint: fourth,
            }) && "t",
          ],
        ],
      ],
      [
        /mark\(NULL/,
        () => [[log.mark({ number: ++this.#number, layout: { shards: ["s1", "s2"], base: "0" } })]],
      ],
      [/mark\(\d/, () => [[log.mark({ number: Number(/mark\((\d+)/.exec(sql)?.[1]) })]]],
      [
        /mark_prefix/,
        () => [["secret", log.slots.has(first) ? formatLsn(log.slots.get(first) as Lsn) : null]],
      ],
      [/SELECT c\.oid/, () => [[String(this.home.tableId)]]],
      [/pg_current_snapshot/, () => [[this.#snapshotOf(log), "repeatable read", "f", "3-1-1"]]],
    ];
    return answers.find(([pattern]) => pattern.test(sql))?.[1]();
  }

  #add(name: string): string {
    const part = `quorate_feed_${name}_0123456789ab`;
    this.saved.push({ name, part, confirmed: null, checkpoint: null });
    return part;
  }

  #snapshotOf(log: FakeLog): string {
    void (log === this.home && this.beforeSnapshot());
    return log.snapshot;
  }
}
