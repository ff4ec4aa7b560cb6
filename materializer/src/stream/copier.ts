/**
 * Copies what a stream's targets lack. Copying and following take turns: the stream follows up to the place of a new
 * snapshot, and then chunks are copied from that snapshot. So the target always equals the source at one place in its
 * log (M2), a death costs one chunk, and the source keeps neither old rows nor its log for long.
 */

import { pipeRows } from "@quorate/wire/copy-pipe.ts";
import pg from "pg";
import { scoped } from "../server.ts";
import { Follower } from "./follower.ts";
import type { Copied } from "./ledger.ts";
import { sqlName } from "./plan.ts";
import { chunkColumn } from "./receiver.ts";
import { mark, type Snapshot, takeSnapshot } from "./slots.ts";
import { type Lane, type Stream, tablesOf } from "./stream.ts";
import { actAs, isRewritten, nameList, type Table } from "./tables.ts";
import { Writer } from "./writer.ts";

export type CopyLimits = {
  readonly chunkBytes: number;
  /** No chunk is begun with an older snapshot. */
  readonly snapshotMs: number;
  /** So many tables are copied at a time. */
  readonly sessions: number;
};

export const defaultCopyLimits: CopyLimits = { chunkBytes: 64 << 20, snapshotMs: 120_000, sessions: 2 };

type Job = { readonly lane: Lane; readonly table: Table };

const isComplete = (copied: Copied | undefined): boolean => copied !== undefined && copied.upTo === undefined;

const isCopied = ({ lanes }: Stream): boolean =>
  lanes.every(
    ({ plan, ledger }) =>
      ledger.position !== undefined &&
      plan.tables.every(({ source }) => isComplete(ledger.copied.get(sqlName(source)))),
  );

/** The stream stands exactly at the snapshot afterwards. */
export async function followToSnapshot(
  stream: Stream,
  readers: number,
  signal: AbortSignal,
): Promise<Snapshot> {
  const snapshot = await takeSnapshot(stream.plan.source, readers, signal);
  const follower = new Follower(stream);
  follower.stopAt(snapshot.lsn);
  await mark(stream.source);
  await follower.run(signal);
  return snapshot;
}

/** For a table that has never been analysed. */
const rowsOf = ({ source }: Table): number => (source.rows > 0 ? source.rows : source.bytes / 100);

/** The two ends of a chunk's COPY. `rows`: what follows FROM. */
function copyOf(
  { source, target, derivation }: Table,
  rows: string,
): { readonly from: string; readonly to: string } {
  if (derivation !== undefined) {
    const { select, into } = derivation.chunk(`(select ${nameList(derivation.reads)} from ${rows})`);
    return { from: `copy (${select}) to stdout`, to: `copy ${into} from stdin` };
  }
  const isPortable = source.columns.every(
    ({ name, type, isPortable }) =>
      isPortable && target.columns.some((each) => each.name === name && each.type === type),
  );
  const format = `(format ${isPortable ? "binary" : "text"})`;
  const columns = nameList(source.columns);
  return {
    from: `copy (select ${columns} from ${rows}) to stdout ${format}`,
    to: `copy ${target.name} ${columns && `(${columns})`} from stdin ${format}`,
  };
}

export class Copier {
  readonly #stream: Stream;
  readonly #limits: CopyLimits;
  #jobs: readonly Job[] = [];
  /** What the chunks that are under way have sent. */
  readonly #sending = new Map<Job, number>();

  constructor(stream: Stream, limits: CopyLimits) {
    this.#stream = stream;
    this.#limits = limits;
  }

  /** Estimates, in bytes of the source's files. Lanes with a filter are taken to share a table evenly. */
  get progress(): { readonly done: number; readonly total: number } {
    const sums = { done: 0, total: 0 };
    for (const job of this.#jobs) {
      const { source, filter } = job.table;
      const copied = job.lane.ledger.copied.get(source.name);
      const bytes = source.bytes / (filter === undefined ? 1 : this.#stream.lanes.length);
      const chunks = ((copied?.rows ?? 0) / Math.max(1, rowsOf(job.table))) * source.bytes;
      sums.done += isComplete(copied)
        ? bytes
        : Math.min(0.99 * bytes, chunks + (this.#sending.get(job) ?? 0));
      sums.total += bytes;
    }
    return sums;
  }

  async run(signal: AbortSignal, doing: (text: string) => void): Promise<void> {
    while (!isCopied(this.#stream)) {
      await scoped(signal, async (signal) => {
        doing(`taking a snapshot of ${this.#stream.plan.source.name}, which waits for its open transactions`);
        const { readers } = await followToSnapshot(this.#stream, this.#limits.sessions, signal);
        const untilMs = performance.now() + this.#limits.snapshotMs;
        this.#jobs = [...(await tablesOf(this.#stream))]
          .flatMap(([lane, tables]) => tables.map((table) => ({ lane, table })))
          .sort((a, b) => b.table.source.bytes - a.table.source.bytes);
        const waiting = this.#jobs.filter(
          ({ lane, table }) => !isComplete(lane.ledger.copied.get(table.source.name)),
        );
        await Promise.all(readers.map((reader) => this.#work(reader, waiting, untilMs, signal, doing)));
      });
    }
  }

  /** Copies at least one chunk, if one is left. */
  async #work(
    reader: pg.Client,
    waiting: Job[],
    untilMs: number,
    signal: AbortSignal,
    doing: (text: string) => void,
  ): Promise<void> {
    const writers = new Map<Lane, Writer>();
    const tell = (): void =>
      doing([...new Set([...this.#sending.keys()].map(({ table }) => table.source.label))].join(" and "));
    await reader.query("savepoint unlocked");
    for (let job = waiting.shift(); job !== undefined; ) {
      const { lane, table } = job;
      const writer = writers.get(lane) ?? (await Writer.connect(lane.plan.target, signal));
      writers.set(lane, writer);
      this.#sending.set(job, 0);
      tell();
      await reader.query(actAs(this.#stream.plan.source, table.source.owner));
      // Such a table waits for the next snapshot.
      const copied = (await isRewritten(reader, table.source))
        ? undefined
        : await this.#chunk(reader, writer, job);
      await reader.query("rollback to unlocked");
      this.#sending.delete(job);
      tell();
      if (performance.now() > untilMs) {
        return;
      }
      job = copied?.upTo === undefined ? waiting.shift() : job;
    }
  }

  async #chunk(reader: pg.Client, writer: Writer, job: Job): Promise<Copied> {
    const { ledger } = job.lane;
    const { source, filter } = job.table;
    const before = ledger.copied.get(source.name);
    const column = chunkColumn(job.table);
    const key = pg.escapeIdentifier(column?.name ?? "");
    const after = before?.upTo === undefined ? "true" : `${key} > ${pg.escapeLiteral(before.upTo)}`;
    const rowsEach = Math.ceil((this.#limits.chunkBytes / Math.max(1, source.bytes)) * rowsOf(job.table));
    const bounds = `select ${key}::text as bound from only ${source.name} t where ${after} order by t.${key} offset ${rowsEach} limit 1`;
    const isCut = column !== undefined && source.bytes > this.#limits.chunkBytes;
    const upTo: string | undefined = isCut ? (await reader.query(bounds)).rows[0]?.bound : undefined;
    const conditions = [after, upTo && `${key} <= ${pg.escapeLiteral(upTo)}`, filter && `(${filter.sql})`];
    const { from, to } = copyOf(
      job.table,
      `only ${source.name} where ${conditions.filter(Boolean).join(" and ")}`,
    );
    await writer.enter(job.table);
    const rows = await pipeRows({ client: reader, sql: from }, { client: writer.client, sql: to }, (bytes) =>
      this.#sending.set(job, (this.#sending.get(job) ?? 0) + bytes),
    ).catch((cause: unknown) => {
      throw new Error(`can't copy ${source.label}`, { cause });
    });
    const copied = { rows: (before?.rows ?? 0) + rows, ...(upTo !== undefined && { upTo }) };
    await writer.finish((client) => ledger.commitCopied(client, new Map([[source.name, copied]])));
    return copied;
  }
}
