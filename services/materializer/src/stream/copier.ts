/**
 * Copies what a stream's targets lack. Copying and following take turns: the stream follows up to the place of a new
 * snapshot, and then chunks are copied from that snapshot. So the target always equals the source at one place in its
 * log (M2), a death costs a chunk or two, and the source keeps neither old rows nor its log for long.
 */

import { sleep } from "@quorate/common";
import { pipeRows } from "@quorate/wire/copy-pipe.ts";
import type pg from "pg";
import { scoped } from "../server.ts";
import { Brake } from "./brake.ts";
import { type Chunk, Chunks, type Job, rowsOf } from "./chunks.ts";
import { Follower } from "./follower.ts";
import { describeLargeRow, isTooLarge } from "./large-rows.ts";
import type { Copied } from "./ledger.ts";
import type { Lsn } from "./lsn.ts";
import { sqlName } from "./plan.ts";
import { checkRoom, type Uncopied } from "./room.ts";
import { commitTimeMs, holdsMore, mark, releaseLog, type Snapshot, takeSnapshot } from "./slots.ts";
import { type Lane, positionOf, type Stream, tablesOf } from "./stream.ts";
import { nameList, type Table } from "./tables.ts";
import type { Throttle } from "./throttle.ts";
import { Writer } from "./writer.ts";

export type CopyLimits = {
  readonly chunkBytes: number;
  /** No chunk is begun with an older snapshot. */
  readonly snapshotMs: number;
  /** So many chunks are copied at a time. */
  readonly sessions: number;
};

export const defaultCopyLimits: CopyLimits = { chunkBytes: 64 << 20, snapshotMs: 120_000, sessions: 2 };

/** What a row takes in a page besides its values. */
const rowHeaderBytes = 28;
const maxSurpriseBytes = 256 << 20;

const commitEveryMs = 10;
/** A throttle can change during the copy. */
const lookAgainMs = 500;

/** Of the WAL that a source keeps for a slot. The copy itself writes some, if a target is on the same server. */
const maxHeldShare = 1 / 3;

const isComplete = (copied: Copied | undefined): boolean => copied !== undefined && copied.upTo === undefined;

const isCopied = ({ lanes }: Stream): boolean =>
  lanes.every(
    ({ plan, ledger }) =>
      ledger.position !== undefined &&
      plan.tables.every(({ source }) => isComplete(ledger.copied.get(sqlName(source)))),
  );

/** The changes of a table that follows can be applied only if the target has all of its parents. */
function isDue({ lane: { ledger }, table: { source, filter } }: Job): boolean {
  const hasParents =
    filter?.parent === undefined || isComplete(ledger.copied.get(sqlName(filter.parent.source)));
  return hasParents && !isComplete(ledger.copied.get(source.name));
}

/** The stream stands exactly at the snapshot afterwards. */
export async function followToSnapshot(
  stream: Stream,
  readers: number,
  signal: AbortSignal,
): Promise<Snapshot> {
  const snapshot = await takeSnapshot(stream.pacing(stream.plan.source), readers, signal);
  const follower = new Follower(stream);
  follower.stopAt(snapshot.lsn);
  await mark(stream.source);
  await follower.run(signal);
  return snapshot;
}

/** The two ends of a chunk's COPY. `rows`: what follows FROM. */
function copyOf(
  { source, target, derivation, conversions }: Table,
  rows: string,
): { readonly from: string; readonly to: string } {
  if (derivation !== undefined) {
    const { select, into } = derivation.chunk(`(select ${nameList(derivation.reads)} from ${rows})`);
    return { from: `copy (${select}) to stdout`, to: `copy ${into} from stdin` };
  }
  const isPortable = source.columns.every(
    ({ name, type, isPortable }) =>
      isPortable &&
      !conversions?.has(name) &&
      target.columns.some((each) => each.name === name && each.type === type),
  );
  const format = `(format ${isPortable ? "binary" : "text"})`;
  const columns = nameList(source.columns);
  const values = source.columns.map((column) => conversions?.get(column.name)?.value ?? nameList([column]));
  return {
    from: `copy (select ${values} from ${rows}) to stdout ${format}`,
    to: `copy ${target.name} ${columns && `(${columns})`} from stdin ${format}`,
  };
}

export class Copier {
  readonly #stream: Stream;
  readonly #limits: CopyLimits;
  readonly #throttle: Throttle;
  #brake: Brake | undefined;
  #jobs: readonly Job[] = [];
  /** What the chunks that are under way have sent. */
  readonly #sending = new Map<Chunk, number>();

  constructor(stream: Stream, limits: CopyLimits, throttle: Throttle) {
    this.#throttle = throttle;
    this.#stream = stream;
    this.#limits = limits;
  }

  /** A whole table counts with the size of its files. Rows that a filter has chosen count with what was sent of them. */
  #progressOf({ lane, table }: Job): { readonly done: number; readonly total: number } {
    const { source, filter } = table;
    const copied = lane.ledger.copied.get(source.name);
    const expected =
      source.bytes * (filter === undefined ? 1 : (lane.plan.share ?? 1 / this.#stream.lanes.length));
    if (isComplete(copied)) {
      return { done: copied?.bytes ?? expected, total: copied?.bytes ?? expected };
    }
    const chunks = copied?.bytes ?? ((copied?.rows ?? 0) / Math.max(1, rowsOf(table))) * source.bytes;
    const done = [...this.#sending].reduce(
      (sum, [chunk, sent]) => sum + (chunk.table === table ? sent : 0),
      chunks,
    );
    return filter === undefined
      ? { done: Math.min(0.99 * expected, done), total: expected }
      : { done, total: Math.max(expected, done / 0.99) };
  }

  get progress(): { readonly done: number; readonly total: number } {
    // An earlier turn may have copied everything.
    const earlier = this.#stream.lanes.flatMap(({ ledger }) => [...ledger.copied.values()]);
    const parts =
      this.#jobs.length > 0
        ? this.#jobs.map((job) => this.#progressOf(job))
        : earlier.map(({ bytes = 0 }) => ({ done: bytes, total: bytes }));
    return parts.reduce((sum, { done, total }) => ({ done: sum.done + done, total: sum.total + total }), {
      done: 0,
      total: 0,
    });
  }

  /** Every target is in it, also if it lacks nothing. */
  get uncopied(): Uncopied[] {
    return [
      ...this.#stream.lanes.map(({ plan }) => ({ target: plan.target, bytes: 0, isDerived: false })),
      ...this.#jobs.map((job) => {
        const { done, total } = this.#progressOf(job);
        return {
          target: job.lane.plan.target,
          // One key may have far more rows than its share, so as much again as has come is expected.
          bytes:
            done === total || job.table.filter === undefined
              ? total - done
              : Math.max(total - done, Math.min(done, maxSurpriseBytes)),
          isDerived: job.table.derivation !== undefined,
        };
      }),
    ];
  }

  /** `addKeys` comes before any change is applied to copied rows. */
  async run(
    signal: AbortSignal,
    doing: (text: string, kind?: "waiting") => void,
    addKeys: () => Promise<unknown>,
  ): Promise<void> {
    for (;;) {
      await (this.#stream.lanes.some(({ ledger }) => ledger.copied.size > 0) && addKeys());
      if (isCopied(this.#stream)) {
        return;
      }
      await scoped(signal, async (signal) => {
        doing(
          `taking a snapshot of ${this.#stream.plan.source.name}, which waits for its open transactions`,
          "waiting",
        );
        const { readers } = await followToSnapshot(this.#stream, this.#limits.sessions, signal);
        const goesOn = await this.#beginRound(signal);
        this.#jobs = [...(await tablesOf(this.#stream))]
          .flatMap(([lane, tables]) => tables.map((table) => ({ lane, table })))
          .sort((a, b) => b.table.source.bytes - a.table.source.bytes);
        await checkRoom(this.uncopied);
        const waiting = this.#jobs.filter(isDue);
        const chunks = new Chunks(this.#stream.plan.source, waiting, this.#limits.chunkBytes);
        await Promise.race([
          this.#feedBrake(signal),
          Promise.all(readers.map((reader) => this.#work(reader, chunks, goesOn, signal, doing))),
        ]);
      });
    }
  }

  /** The stream stands still while chunks are copied. The result says whether it may do so for one more. */
  async #beginRound(signal: AbortSignal): Promise<() => Promise<boolean>> {
    const { source, name } = this.#stream;
    if (await holdsMore(source, name, maxHeldShare / 2)) {
      await releaseLog(source, name, positionOf(this.#stream) as Lsn, signal);
    }
    const untilMs = performance.now() + this.#limits.snapshotMs;
    return async () => performance.now() <= untilMs && !(await holdsMore(source, name, maxHeldShare));
  }

  /** Until the signal. */
  async #feedBrake(signal: AbortSignal): Promise<never> {
    for (;;) {
      this.#brake = this.#throttle.sparesSources ? (this.#brake ?? new Brake(performance.now())) : undefined;
      this.#brake?.committed(await commitTimeMs(this.#stream.source), performance.now());
      await sleep(this.#brake === undefined ? lookAgainMs : commitEveryMs, signal);
    }
  }

  /** Copies at least one chunk, if one is left. */
  async #work(
    reader: pg.Client,
    chunks: Chunks,
    goesOn: () => Promise<boolean>,
    signal: AbortSignal,
    doing: (text: string) => void,
  ): Promise<void> {
    const writers = new Map<Lane, Writer>();
    const writerOf = async (lane: Lane): Promise<Writer> => {
      const writer =
        writers.get(lane) ?? (await Writer.connect(this.#stream.pacing(lane.plan.target), signal));
      writers.set(lane, writer);
      return writer;
    };
    const tell = (): void =>
      doing([...new Set([...this.#sending.keys()].map(({ table }) => table.source.label))].join(" and "));
    await reader.query("savepoint unlocked");
    do {
      const chunk = await chunks.next(reader, writerOf);
      if (chunk === undefined) {
        return;
      }
      this.#sending.set(chunk, 0);
      tell();
      await this.#copy(reader, chunk, signal);
      this.#sending.delete(chunk);
      tell();
    } while (await goesOn());
  }

  async #copy(reader: pg.Client, chunk: Chunk, signal: AbortSignal): Promise<void> {
    const { lane, table, writer, end } = chunk;
    const { name, label } = table.source;
    const { from, to } = copyOf(table, chunk.rows);
    // Until the rollback below.
    await (table.conversions && reader.query(writer.computing.exact));
    const sent = (bytes: number): number => {
      this.#sending.set(chunk, (this.#sending.get(chunk) ?? 0) + bytes);
      lane.pump.sent(bytes);
      const nowMs = performance.now();
      return Math.max(this.#throttle.restMs(bytes, nowMs), this.#brake?.restMs(bytes, nowMs) ?? 0);
    };
    const rows = await pipeRows(
      { client: reader, sql: from },
      { client: writer.client, sql: to },
      sent,
    ).catch(async (cause: unknown) => {
      const row =
        isTooLarge(cause) && (await describeLargeRow(this.#stream.plan.source, [table.source], signal));
      throw new Error(`can't copy ${label}`, { cause: row || cause });
    });
    await reader.query("rollback to unlocked");
    await chunk.afterPrevious();
    const before = lane.ledger.copied.get(name);
    const bytes = (before?.bytes ?? 0) + (this.#sending.get(chunk) ?? 0) + rows * rowHeaderBytes;
    const size = { rows: (before?.rows ?? 0) + rows, ...(table.filter && { bytes }) };
    const copied: Copied = end === undefined ? size : { ...size, ...end };
    await writer.finish((client) => lane.ledger.commitCopied(client, new Map([[name, copied]])));
    chunk.committed();
  }
}
