/** Cuts tables into chunks for the sessions of one snapshot. Chunks of one table are copied together, and commit in order. */
import { randomInt } from "node:crypto";
import pg from "pg";
import type { Server } from "../server.ts";
import { chunkColumn, compared } from "./bound.ts";
import type { Copied, CopyEnd } from "./ledger.ts";
import type { Lane } from "./stream.ts";
import { actAs, isRewritten, type Table } from "./tables.ts";
import type { Writer } from "./writer.ts";

export type Job = { readonly lane: Lane; readonly table: Table };

/** The highest value of the column `by` that a chunk has. */
export type Chunk = Job & {
  readonly writer: Writer;
  /** What follows FROM. */
  readonly rows: string;
  /** Undefined: it is the table's last one. */
  readonly end: CopyEnd | undefined;
  /** Waits until the chunk before it has committed. */
  afterPrevious(): Promise<void>;
  committed(): void;
};

/** The chunk that was cut last. Its transaction holds the advisory lock. */
type Previous = CopyEnd & { readonly lock: number; readonly committed: Promise<void> };

const lockSql = "select pg_catalog.pg_advisory_xact_lock($1::pg_catalog.int8)";

/** For a table that has never been analysed. */
export const rowsOf = ({ source }: Table): number => (source.rows > 0 ? source.rows : source.bytes / 100);

export class Chunks {
  readonly #source: Server;
  readonly #waiting: Job[];
  readonly #bytesEach: number;
  /** Of the first job that waits. */
  #previous: Previous | undefined;
  #cutting: Promise<unknown> = Promise.resolve();

  constructor(source: Server, jobs: readonly Job[], bytesEach: number) {
    this.#source = source;
    this.#waiting = [...jobs];
    this.#bytesEach = bytesEach;
  }

  /** The reader has the savepoint "unlocked". It then has the table's lock, and the chunk's writer an open transaction. */
  next(reader: pg.Client, writerOf: (lane: Lane) => Promise<Writer>): Promise<Chunk | undefined> {
    const chunk = this.#cutting.then(() => this.#cut(reader, writerOf));
    this.#cutting = chunk;
    return chunk;
  }

  async #cut(reader: pg.Client, writerOf: (lane: Lane) => Promise<Writer>): Promise<Chunk | undefined> {
    for (let job = this.#waiting[0]; job !== undefined; job = this.#waiting[0]) {
      await reader.query(actAs(this.#source, job.table.source.owner));
      if (!(await isRewritten(reader, job.table.source))) {
        return this.#chunkOf(job, reader, await writerOf(job.lane));
      }
      // It waits for the next snapshot.
      await reader.query("rollback to unlocked");
      this.#endJob();
    }
    return undefined;
  }

  #endJob(): void {
    this.#waiting.shift();
    this.#previous = undefined;
  }

  /** Which rows follow `begun`. */
  async #rangeOf(
    table: Table,
    begun: Copied | CopyEnd | undefined,
    reader: pg.Client,
  ): Promise<{ conditions: string[]; end?: CopyEnd }> {
    const { source } = table;
    const isLarge = source.bytes > this.#bytesEach;
    const column =
      begun?.upTo !== undefined ? chunkColumn(table, begun) : isLarge ? source.ordered[0] : undefined;
    if (column === undefined) {
      return { conditions: [] };
    }
    const name = pg.escapeIdentifier(column.name);
    const key = `${name}::${column.type}`;
    const after = begun?.upTo === undefined ? [] : [compared(column, key, ">", begun.upTo)];
    const rowsEach = Math.ceil((this.#bytesEach / Math.max(1, source.bytes)) * rowsOf(table));
    // A cast to text might be a user's function.
    const boundSql = `select concat(k) as bound from (select ${key} as k from only ${source.name}
      where ${after[0] ?? `${name} is not null`} order by 1 offset ${rowsEach} limit 1) t`;
    const upTo: string | undefined = isLarge ? (await reader.query(boundSql)).rows[0]?.bound : undefined;
    if (upTo === undefined) {
      return { conditions: column.isKey ? after : after.map((each) => `(${each} or ${name} is null)`) };
    }
    return { conditions: [...after, compared(column, key, "<=", upTo)], end: { upTo, by: column.name } };
  }

  async #chunkOf({ lane, table }: Job, reader: pg.Client, writer: Writer): Promise<Chunk> {
    const { source, filter } = table;
    const previous = this.#previous;
    const { conditions, end } = await this.#rangeOf(
      table,
      previous ?? lane.ledger.copied.get(source.name),
      reader,
    );
    const committed = Promise.withResolvers<void>();
    await writer.enter(table);
    await writer.lock(table);
    if (end === undefined) {
      this.#endJob();
    } else {
      this.#previous = { ...end, lock: randomInt(2 ** 47), committed: committed.promise };
      await writer.client.query(lockSql, [this.#previous.lock]);
    }
    // The target must know of this wait, or it wouldn't find a deadlock that has it.
    const afterPrevious = async (): Promise<void> => {
      await (previous && Promise.all([writer.client.query(lockSql, [previous.lock]), previous.committed]));
    };
    const rows = `only ${source.name} where ${[...conditions, filter ? `(${filter.sql})` : "true"].join(" and ")}`;
    return { lane, table, writer, rows, end, afterPrevious, committed: committed.resolve };
  }
}
