/**
 * The records of a shard's WAL that a restore of all shards to one moment must know: `LogRecord` of
 * lib/sharding/src/cut.ts. Pure.
 *
 * The layouts are those of PostgreSQL's xact.h, heapam_xlog.h and sequence.h. With `wal_level = logical`, COMMIT
 * PREPARED has its name, and an insert has its row even beside an image of the page.
 */
import { contentsOf, fileAt, type WalRecord } from "./wal-records.ts";
import { aligned, microsUntil2000 } from "./wal-times.ts";

export type WalEvent = { readonly lsn: bigint } & (
  | { readonly kind: "prepare" | "commit prepared"; readonly micros: bigint; readonly name: string }
  | { readonly kind: "decide"; readonly micros: bigint; readonly id: string }
  | { readonly kind: "end"; readonly micros: bigint }
  | { readonly kind: "need"; readonly identifier: string; readonly until: bigint }
  | { readonly kind: "sequence"; readonly file: string; readonly value: bigint }
);

const managers = { log: 0, transaction: 1, heap: 10, sequence: 15 };
const operations = { commit: 0x00, prepare: 0x10, abort: 0x20, commitPrepared: 0x30, abortPrepared: 0x40 };
const operationMask = 0x70;
const heapInsert = 0x00;
const noOperation = 0x20;
const hasFlags = 0x80;
const has = {
  database: 1,
  children: 2,
  files: 4,
  invalidations: 8,
  twoPhase: 16,
  origin: 32,
  statistics: 256,
};
const prepareHeaderBytes = 72;
const rowHeaderBytes = 23;
/** As extension/src/sharding/unique/probe.c writes it: "quorate needs IDENTIFIER:LSN,…", with positions in hex. */
const needsPrefix = "quorate needs ";

const timeAt = (data: Buffer, at: number): bigint => data.readBigInt64LE(at) + microsUntil2000;

/** `children`: its subtransactions. `name`: if it was prepared. */
function readCommit(data: Buffer, info: number, major: number): { children: number[]; name: string } {
  const flags = info & hasFlags ? data.readUInt32LE(8) : 0;
  let at = (info & hasFlags ? 12 : 8) + (flags & has.database ? 8 : 0);
  const list = (flag: number, itemBytes: number): Buffer => {
    const start = at + 4;
    at = flags & flag ? start + data.readUInt32LE(at) * itemBytes : at;
    return data.subarray(start, at);
  };
  const children = list(has.children, 4);
  list(has.files, 12);
  list(has.statistics, major < 18 ? 12 : 16);
  list(has.invalidations, 16);
  const end = data.length - (flags & has.origin ? 16 : 0);
  const isWhole = flags & has.twoPhase ? data.indexOf(0, at + 4) === end - 1 : at === end;
  if (!isWhole) {
    throw new RangeError(`a commit record is not as PostgreSQL ${major} writes it with wal_level = logical`);
  }
  return {
    children: Array.from({ length: children.length / 4 }, (_, each) => children.readUInt32LE(each * 4)),
    name: flags & has.twoPhase ? data.toString("latin1", at + 4, end - 1) : "",
  };
}

/** Of a row of quorate.decisions: (id text, begun_ms bigint, outcome text, …). Undefined: it says "aborted". */
function committedIn(block: Buffer): string | undefined {
  const row = block.subarray(5 + block.readUInt8(4) - rowHeaderBytes);
  const textAt = (at: number): string => row.toString("latin1", at + 1, at + (row.readUInt8(at) >> 1));
  const id = textAt(0);
  return textAt(aligned(1 + id.length) + 8) === "committed" ? id : undefined;
}

/** Undefined: no value has been drawn since its start was set. */
function lastValueIn(row: Buffer): bigint | undefined {
  const columns = row.readUInt8(rowHeaderBytes - 1);
  return row.readUInt8(columns + 16) === 0 ? undefined : row.readBigInt64LE(columns);
}

export type EventOptions = {
  /** Of PostgreSQL. */
  readonly major: number;
  /** The files of quorate.decisions, as in `Block`. No user can write into them. */
  readonly decisions: ReadonlySet<string>;
};

/** It gets the records in their order. Throws RangeError at one that it can't read. */
export class EventReader {
  readonly #options: EventOptions;
  readonly #take: (event: WalEvent) => void;
  /** By the transaction that has written the decision, and is still open. */
  readonly #deciding = new Map<number, string>();

  constructor(options: EventOptions, take: (event: WalEvent) => void) {
    this.#options = options;
    this.#take = take;
  }

  read(record: WalRecord): void {
    const { lsn, bytes } = record;
    const [xid, info, manager] = [bytes.readUInt32LE(4), bytes.readUInt8(16), bytes.readUInt8(17)];
    if (manager === managers.transaction) {
      this.#readTransaction(record, xid, info);
    } else if (manager === managers.heap && (info & operationMask) === heapInsert) {
      const { block } = contentsOf(record);
      const id = block && this.#options.decisions.has(block.file) ? committedIn(block.data) : undefined;
      void (id !== undefined && this.#deciding.set(xid, id));
    } else if (manager === managers.sequence) {
      const { data } = contentsOf(record);
      const value = lastValueIn(data.subarray(12));
      void (value !== undefined && this.#take({ lsn, kind: "sequence", file: fileAt(data, 0), value }));
    } else if (manager === managers.log && (info & 0xf0) === noOperation) {
      this.#readNeeds(lsn, contentsOf(record).data.toString("latin1"));
    }
  }

  #readNeeds(lsn: bigint, text: string): void {
    for (const [, identifier = "", hex] of text.startsWith(needsPrefix)
      ? text.matchAll(/\b(\d+):([\dA-F]+)/g)
      : []) {
      this.#take({ lsn, kind: "need", identifier, until: BigInt(`0x${hex}`) });
    }
  }

  #readTransaction(record: WalRecord, xid: number, info: number): void {
    const { lsn } = record;
    const { data } = contentsOf(record);
    const operation = info & operationMask;
    if (operation === operations.prepare) {
      const name = data.toString(
        "latin1",
        prepareHeaderBytes,
        prepareHeaderBytes + data.readUInt16LE(54) - 1,
      );
      this.#take({ lsn, kind: "prepare", micros: timeAt(data, 16), name });
    } else if (operation === operations.commitPrepared) {
      const { name } = readCommit(data, info, this.#options.major);
      this.#take({ lsn, kind: "commit prepared", micros: timeAt(data, 0), name });
    } else if (operation === operations.commit && this.#deciding.size > 0) {
      // A client's savepoint may still be open when its gateway decides.
      const own = [xid, ...readCommit(data, info, this.#options.major).children];
      const ids = own.flatMap((each) => this.#deciding.get(each) ?? []);
      const micros = timeAt(data, 0);
      for (const each of own) {
        this.#deciding.delete(each);
      }
      for (const id of ids) {
        this.#take({ lsn, kind: "decide", micros, id });
      }
      void (ids.length === 0 && this.#take({ lsn, kind: "end", micros }));
    } else if ([operations.commit, operations.abort, operations.abortPrepared].includes(operation)) {
      this.#deciding.delete(xid);
      this.#take({ lsn, kind: "end", micros: timeAt(data, 0) });
    }
  }
}
