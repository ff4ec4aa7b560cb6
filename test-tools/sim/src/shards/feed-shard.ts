/** A shard's log, and what its WAL sender makes of it: the messages of pgoutput, with rows as JSON. */
import { type Lsn, type Mark, pgoutput } from "@quorate/sharding/feed/index.ts";

export const feedBugs = [
  "a switch is no barrier",
  "a TRUNCATE is no barrier",
  "marks don't list the copies of reference tables",
  "the stream repeats what the first copy has",
  "the snapshot is taken before its first mark",
  "a table synchronization may stop anywhere",
  "a slot is told a checkpoint that isn't saved",
  "a slot is told the place behind an announcement",
  "a checkpoint is saved before the consumer has confirmed it",
  "a removed shard leaves no base",
  "a shard is removed before the feeds have passed it",
  "a new shard gets no mark",
] as const;

export type FeedBug = (typeof feedBugs)[number];

/** Sharded, on every shard, and our own. */
export const tableNames = ["public\0accounts", "public\0countries", "quorate\0shadow"] as const;
export type TableName = (typeof tableNames)[number];

/** `before`: null for an insert. `after`: null for a delete. Each value is written once. */
export type RowChange = {
  readonly key: number;
  readonly before: number | null;
  readonly after: number | null;
};
/** Without a row: TRUNCATE. */
export type Change = { readonly lsn: Lsn; readonly table: TableName; readonly row: RowChange | undefined };
export type Transaction = { readonly xid: number; readonly changes: Change[]; isMark: boolean };
export type Sent = { readonly lsn: Lsn; readonly bytes: Uint8Array };

type LogRecord = { readonly start: Lsn; readonly end: Lsn } & (
  | { readonly mark: Mark }
  | { readonly commits: Transaction }
);

export const markPrefix = "quorate secret";

const bytesOf = (text: string): Uint8Array => Uint8Array.from(text, (each) => each.charCodeAt(0));

function message(isTransactional: boolean, end: Lsn, content: string): Sent {
  const bytes = bytesOf(`M${isTransactional ? "\x01" : "\0"}________${markPrefix}\0____${content}`);
  return { lsn: end, bytes: pgoutput.withPosition(bytes, end) };
}

export class FeedShard {
  readonly name: string;
  /** Committed. */
  readonly rows = new Map<TableName, Map<number, number>>(tableNames.map((name) => [name, new Map()]));
  readonly running = new Set<Transaction>();
  /** By feed: what it has been told. */
  readonly slots = new Map<string, Lsn>();
  readonly #log: LogRecord[] = [];
  readonly #firstId: number;
  #end: Lsn;
  #nextXid: number;
  newestMark = 0;
  /** It holds the lock of the marks. */
  marking: Transaction | undefined;
  isRemoved = false;

  /** Ids of tables overlap between shards, and those of transactions soon wrap around. */
  constructor(number: number, start: Lsn) {
    this.name = `s${number}`;
    this.#firstId = 20_000 + (number % 3);
    this.#end = start;
    this.#nextXid = 2 ** 32 - 10 * number;
  }

  get end(): Lsn {
    return this.#end;
  }

  idOf(table: TableName): number {
    return this.#firstId + tableNames.indexOf(table);
  }

  #append(length: bigint): { start: Lsn; end: Lsn } {
    this.#end += length;
    return { start: this.#end - length, end: this.#end };
  }

  begin(): Transaction {
    const transaction = { xid: this.#nextXid++, changes: [], isMark: false };
    this.running.add(transaction);
    return transaction;
  }

  write(transaction: Transaction, table: TableName, row: RowChange | undefined): void {
    transaction.changes.push({ lsn: this.#append(64n).start, table, row });
  }

  announce(transaction: Transaction, mark: Omit<Mark, "xid">): void {
    this.marking = transaction;
    transaction.isMark = true;
    this.#log.push({ ...this.#append(96n), mark: { ...mark, xid: transaction.xid % 2 ** 32 } });
    this.#append(48n);
  }

  abort(transaction: Transaction): void {
    this.running.delete(transaction);
    this.marking = this.marking === transaction ? undefined : this.marking;
  }

  commit(transaction: Transaction): void {
    this.#log.push({ ...this.#append(40n), commits: transaction });
    for (const { table, row } of transaction.changes) {
      const rows = this.rows.get(table) as Map<number, number>;
      if (row === undefined) {
        rows.clear();
      } else if (row.after === null) {
        rows.delete(row.key);
      } else {
        rows.set(row.key, row.after);
      }
    }
    this.abort(transaction);
  }

  /** As `pg_current_snapshot()`. */
  get snapshot(): string {
    return `0:${this.#nextXid}:${[...this.running].map(({ xid }) => xid)}`;
  }

  /** Undefined: it has nothing more for now. */
  *send(from: Lsn): Generator<Sent | undefined, never> {
    const described = new Set<TableName>();
    for (let at = 0; ;) {
      const record = this.#log[at];
      at += Number(record !== undefined);
      if (record === undefined) {
        yield undefined;
      } else if (record.start >= from && "mark" in record) {
        yield message(false, record.end, JSON.stringify(record.mark));
      } else if (record.start >= from && "commits" in record) {
        yield* this.#decode(record.commits, record, described);
      }
    }
  }

  *#decode(
    { xid, changes, isMark }: Transaction,
    { start, end }: LogRecord,
    described: Set<TableName>,
  ): Generator<Sent> {
    const begin = { commit: start, time: 0n, xid: xid % 2 ** 32 };
    if (changes.length === 0 && !isMark) {
      return;
    }
    yield { lsn: changes[0]?.lsn ?? start, bytes: pgoutput.beginBytes(begin) };
    for (const { lsn, table, row } of changes) {
      const id = this.idOf(table);
      if (!described.has(table)) {
        described.add(table);
        yield { lsn: 0n, bytes: pgoutput.withTableId(bytesOf(`R____${table}\0d`), id) };
      }
      const tag = row?.before === null ? "I" : row?.after === null ? "D" : "U";
      const bytes =
        row === undefined
          ? pgoutput.truncateBytes({ options: 0, ids: [id] })
          : pgoutput.withTableId(bytesOf(`${tag}____${JSON.stringify(row)}`), id);
      yield { lsn, bytes };
    }
    if (isMark) {
      yield message(true, start, "");
    }
    yield { lsn: end, bytes: pgoutput.commitBytes(begin, end) };
  }
}
