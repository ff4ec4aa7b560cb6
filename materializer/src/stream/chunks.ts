/** Cuts tables into chunks for the sessions of one snapshot. Chunks of one table are copied together, and commit in order. */
import { randomInt } from "node:crypto";
import pg from "pg";
import type { Server } from "../server.ts";
import { chunkColumn } from "./bound.ts";
import type { Lane } from "./stream.ts";
import { actAs, isRewritten, type Table } from "./tables.ts";
import type { Writer } from "./writer.ts";

export type Job = { readonly lane: Lane; readonly table: Table };

export type Chunk = Job & {
  readonly writer: Writer;
  /** What follows FROM. */
  readonly rows: string;
  /** Undefined: it is the table's last one. */
  readonly upTo: string | undefined;
  /** Waits until the chunk before it has committed. */
  afterPrevious(): Promise<void>;
  committed(): void;
};

/** The chunk that was cut last. Its transaction holds the advisory lock. */
type Previous = { readonly upTo: string; readonly lock: number; readonly committed: Promise<void> };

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

  async #chunkOf({ lane, table }: Job, reader: pg.Client, writer: Writer): Promise<Chunk> {
    const { source, filter } = table;
    const previous = this.#previous;
    const from = (previous ?? lane.ledger.copied.get(source.name))?.upTo;
    const column = chunkColumn(table);
    const key = pg.escapeIdentifier(column?.name ?? "");
    const after = from === undefined ? "true" : `${key} > ${pg.escapeLiteral(from)}`;
    const rowsEach = Math.ceil((this.#bytesEach / Math.max(1, source.bytes)) * rowsOf(table));
    const bounds = `select ${key}::text as bound from only ${source.name} t where ${after} order by t.${key} offset ${rowsEach} limit 1`;
    const isCut = column !== undefined && source.bytes > this.#bytesEach;
    const upTo: string | undefined = isCut ? (await reader.query(bounds)).rows[0]?.bound : undefined;
    const conditions = [
      after,
      upTo !== undefined && `${key} <= ${pg.escapeLiteral(upTo)}`,
      filter && `(${filter.sql})`,
    ];
    const committed = Promise.withResolvers<void>();
    await writer.enter(table);
    await writer.lock(table);
    if (upTo === undefined) {
      this.#endJob();
    } else {
      this.#previous = { upTo, lock: randomInt(2 ** 47), committed: committed.promise };
      await writer.client.query(lockSql, [this.#previous.lock]);
    }
    // The target must know of this wait, or it wouldn't find a deadlock that has it.
    const afterPrevious = async (): Promise<void> => {
      await (previous && Promise.all([writer.client.query(lockSql, [previous.lock]), previous.committed]));
    };
    const rows = `only ${source.name} where ${conditions.filter(Boolean).join(" and ")}`;
    return { lane, table, writer, rows, upTo, afterPrevious, committed: committed.resolve };
  }
}
