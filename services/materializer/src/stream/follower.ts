/** Applies a stream's changes. Whole transactions of the source are grouped into one transaction of each target. */
import { sleep } from "@quorate/common";
import { materializerErrors } from "../error-codes.ts";
import { scoped } from "../server.ts";
import { Bound, chunkColumn } from "./bound.ts";
import { Changes, maxQueuedBytes, type News, queuedBytesOf } from "./changes.ts";
import { Deltas } from "./deltas.ts";
import { depthOf } from "./followers.ts";
import { describeLargeRow, isTooLarge } from "./large-rows.ts";
import type { Lsn } from "./lsn.ts";
import type { Change, Relation } from "./pgoutput.ts";
import { sqlName } from "./plan.ts";
import { identifying, lost, Receiver } from "./receiver.ts";
import { freeSlot } from "./slots.ts";
import { endOfLog, type Lane, positionOf, type Stream, tablesOf } from "./stream.ts";
import type { Table } from "./tables.ts";

/** More changes than this are written before their transaction has ended. */
const maxHeldBytes = 4 << 20;
/** Changes gather so long, unless somebody waits for them. */
const usualGatherMs = 25;
/** A small group costs nearly as much processor time as a large one. */
const pacedGatherMs = 200;
/** How often a lane without changes notes its position, so that the source can forget its log. */
const idleMs = 5_000;

/** A lane while it follows. */
type Following = {
  readonly lane: Lane;
  /** By the source's name. */
  readonly tables: ReadonlyMap<string, Table>;
  readonly byId: ReadonlyMap<number, Table>;
  /** By the source's id. None for a table that the copy has yet to reach. */
  readonly receivers: Map<number, Receiver | Deltas>;
  /** Those that hold changes. */
  readonly holding: Set<Receiver | Deltas>;
  /** Of the tables whose copy has a bound that only the source can compare with. */
  readonly undecided: Map<Receiver | Deltas, Undecided>;
};

/** `at`: the place of the bound's column in a row. */
type Undecided = { readonly bound: Bound; readonly at: number; readonly changes: Change[] };

const isLarge = (arrived: readonly News[]): boolean =>
  arrived.reduce((sum, news) => sum + queuedBytesOf(news), 0) > maxQueuedBytes / 16;

export class Follower {
  readonly #stream: Stream;
  readonly #relations = new Map<number, string>();
  #lanes: readonly Following[] = [];
  /** The catalogs were read after this place. */
  #describedAt = 0n;
  /** The open transaction of the source: its commit record, and the lanes that don't have it yet. */
  #open: { readonly lsn: Lsn; readonly lanes: readonly Following[] } | undefined;
  #heldBytes = 0;
  /** All before it has been taken. */
  #taken = 0n;
  #notedMs = performance.now();
  #changes: Changes | undefined;
  #stopAt: Lsn | undefined;
  #endGathering: (() => void) | undefined;
  #waiters: { readonly lsn: Lsn; readonly resolve: () => void }[] = [];
  /** All before it has committed in the targets. */
  passed = 0n;
  applied = 0;

  constructor(stream: Stream) {
    this.#stream = stream;
  }

  /** `run` then ends with the last transaction that commits before `lsn`. The source must not be idle there: see `mark`. */
  stopAt(lsn: Lsn): void {
    this.#stopAt = lsn;
    this.#changes?.interrupt();
    this.#endGathering?.();
  }

  /** Never resolves if `run` fails. */
  reach(lsn: Lsn): Promise<void> {
    this.#endGathering?.();
    return new Promise((resolve) => (this.passed >= lsn ? resolve() : this.#waiters.push({ lsn, resolve })));
  }

  /** If it ends at its stop, that is the position of all lanes, unless they had passed it before it was set. */
  run(signal: AbortSignal): Promise<void> {
    return scoped(signal, async (signal) => {
      const { name, plan, source, pacing } = this.#stream;
      const from = positionOf(this.#stream);
      if (from !== undefined) {
        await this.#describe();
        await freeSlot(source, name, signal);
        this.#taken = from;
        this.#changes = new Changes(plan, name, from, signal);
        await this.#follow(
          this.#changes,
          pacing(plan.source).paceSql === undefined ? usualGatherMs : pacedGatherMs,
          signal,
        );
      }
      this.#taken = this.#stopAt !== undefined && this.#stopAt > this.#taken ? this.#stopAt : this.#taken;
      await this.#commit(true);
    }).catch(async (error: unknown) => {
      if (!isTooLarge(error)) {
        throw error;
      }
      // The change would come for ever, even if its row is deleted. A copy can carry more.
      const tables = this.#lanes.flatMap(({ tables }) => [...tables.values()].map(({ source }) => source));
      const row = await describeLargeRow(this.#stream.plan.source, tables, signal);
      throw materializerErrors.error("stream_lost", `a change can't be followed: ${row}`);
    });
  }

  async #describe(): Promise<void> {
    this.#describedAt = await endOfLog(this.#stream.source);
    this.#lanes = [...(await tablesOf(this.#stream))].map(([lane, tables]) => ({
      lane,
      tables: new Map(tables.map((table) => [table.source.name, table])),
      byId: new Map(tables.map((table) => [table.source.id, table])),
      receivers: new Map(),
      holding: new Set(),
      undecided: new Map(),
    }));
  }

  async #follow(changes: Changes, gatherMs: number, signal: AbortSignal): Promise<void> {
    while (this.#open !== undefined || this.#stopAt === undefined || this.#taken < this.#stopAt) {
      const arrived = await changes.next();
      const beganMs = performance.now();
      const last = arrived.findLast(({ kind }) => kind === "commit" || kind === "passed");
      for (const news of arrived) {
        if (this.#endsBefore(news)) {
          return;
        }
        const work = this.#take(news);
        if (work !== undefined) {
          await work;
        }
        if (this.#open === undefined && (news === last || this.#heldBytes > maxHeldBytes / 2)) {
          await this.#commit(performance.now() - this.#notedMs > idleMs);
          changes.confirm(positionOf(this.#stream) as Lsn);
        } else if (this.#heldBytes > maxHeldBytes) {
          await this.#writeAll();
          for (const { pump, writer } of this.#stream.lanes) {
            pump.sent(writer.isOpen ? maxHeldBytes : 0);
          }
        }
      }
      const isWanted = this.#stopAt !== undefined || this.#waiters.length > 0;
      if (!isWanted && this.#open === undefined) {
        // The source stops sending when its queue is full, so a long wait would limit a busy stream.
        const waitMs = isLarge(arrived) ? usualGatherMs : gatherMs;
        const ended = Promise.withResolvers<void>();
        this.#endGathering = ended.resolve;
        await Promise.race([
          ended.promise,
          sleep(Math.max(0, waitMs - (performance.now() - beganMs)), signal),
        ]);
      }
    }
  }

  #endsBefore(news: News): boolean {
    const isBetween = this.#open === undefined && (news.kind === "begin" || news.kind === "passed");
    return isBetween && this.#stopAt !== undefined && news.lsn >= this.#stopAt;
  }

  /** Most messages need no waiting. */
  #take(news: News): Promise<void> | undefined {
    switch (news.kind) {
      case "begin": {
        const lacks = ({ lane }: Following): boolean => news.lsn >= (lane.ledger.position ?? news.lsn);
        this.#open = { lsn: news.lsn, lanes: this.#lanes.filter(lacks) };
        return undefined;
      }
      case "commit":
        this.#open = undefined;
        this.#taken = news.lsn;
        return undefined;
      case "passed":
        this.#taken = this.#open === undefined && news.lsn > this.#taken ? news.lsn : this.#taken;
        return undefined;
      case "relation":
        return this.#relations.get(news.id) === JSON.stringify(news) ? undefined : this.#meet(news);
      case "truncate":
        return this.#truncate(news.relations);
      case "other":
        return undefined;
      default:
        // With others, a large row could exceed the size of a statement.
        if (news.bytes > maxHeldBytes) {
          return this.#writeAll().then(() => this.#change(news));
        }
        this.#change(news);
        return undefined;
    }
  }

  #change(change: Change): void {
    for (const { receivers, holding, undecided } of this.#open?.lanes ?? []) {
      const receiver = receivers.get(change.relation);
      if (receiver !== undefined) {
        const waiting = undecided.get(receiver)?.changes;
        if (waiting === undefined) {
          receiver.take(change);
        } else {
          waiting.push(change);
        }
        holding.add(receiver);
      }
    }
    this.#heldBytes += change.bytes;
    this.applied++;
  }

  async #meet(relation: Relation): Promise<void> {
    if (this.#relations.has(relation.id)) {
      await this.#writeAll();
    }
    this.#relations.set(relation.id, JSON.stringify(relation));
    for (const { lane, tables, byId, receivers, undecided } of this.#lanes) {
      // By its id, because it may have had another name for a while.
      const table = byId.get(relation.id);
      const copied = lane.ledger.copied.get(table?.source.name ?? "");
      if (table === undefined && tables.has(sqlName(relation))) {
        throw materializerErrors.error(
          "tables_differ",
          `${sqlName(relation)} was replaced: cancel the workflow`,
        );
      }
      if (table !== undefined && copied !== undefined) {
        this.#requireKnown(table, relation);
        const { derivation } = table;
        const bound =
          copied.upTo === undefined ? undefined : new Bound(table, chunkColumn(table, copied), copied.upTo);
        const receiver =
          derivation === undefined
            ? new Receiver(table, relation, bound)
            : new Deltas(table, derivation, relation, bound);
        receivers.set(relation.id, receiver);
        if (bound?.asksSource === true) {
          undecided.set(receiver, { bound, at: identifying(table, relation, bound.column), changes: [] });
        }
      }
    }
  }

  /** The next turn reads the catalogs again. */
  #requireKnown({ source }: Table, relation: Relation): void {
    const columns = relation.columns.filter(({ name }) => !source.generated.includes(name));
    const isSame =
      columns.length === source.columns.length &&
      source.columns.every(
        ({ name, typeId, modifier }, at) =>
          columns[at]?.name === name && columns[at].typeId === typeId && columns[at].modifier === modifier,
      );
    if (!isSame && (this.#open?.lsn ?? 0n) >= this.#describedAt) {
      throw materializerErrors.error("tables_differ", `the columns of ${source.label} have changed`);
    }
  }

  async #truncate(relations: readonly number[]): Promise<void> {
    await this.#writeAll();
    for (const { lane, receivers } of this.#open?.lanes ?? []) {
      for (const { table } of relations.flatMap((id) => receivers.get(id) ?? [])) {
        // Nobody knows which part of the target came from it.
        if (table.derivation !== undefined) {
          throw lost(table, "was truncated");
        }
        await lane.writer.empty(table);
      }
    }
  }

  async #decide(receiver: Receiver | Deltas, { bound, at, changes }: Undecided): Promise<void> {
    const keys = changes.flatMap((change) => [
      change.kind === "insert" ? undefined : change.old?.[at],
      change.kind === "delete" ? undefined : change.row[at],
    ]);
    await bound.learn(
      this.#stream.source,
      [...new Set(keys)].filter((key) => key !== undefined),
    );
    for (const change of changes.splice(0)) {
      receiver.take(change);
    }
  }

  async #writeAll(): Promise<void> {
    this.#heldBytes = 0;
    await Promise.all(
      this.#lanes.map(async ({ lane, holding, undecided }) => {
        for (const receiver of [...holding].sort((one, other) => depthOf(one.table) - depthOf(other.table))) {
          const waiting = undecided.get(receiver);
          await (waiting && this.#decide(receiver, waiting));
          await lane.writer.write(receiver, this.#open === undefined);
        }
        holding.clear();
      }),
    );
  }

  /** `everywhere`: also in lanes that had no changes. */
  async #commit(everywhere: boolean): Promise<void> {
    const position = this.#taken;
    await this.#writeAll();
    await Promise.all(
      this.#stream.lanes
        .filter(({ writer, ledger }) => writer.isOpen || (everywhere && position > (ledger.position ?? 0n)))
        .map(({ writer, ledger }) => writer.finish((client) => ledger.commitPosition(client, position))),
    );
    this.#notedMs = everywhere ? performance.now() : this.#notedMs;
    this.passed = position;
    for (const { resolve } of this.#waiters.filter(({ lsn }) => lsn <= position)) {
      resolve();
    }
    this.#waiters = this.#waiters.filter(({ lsn }) => lsn > position);
  }
}
