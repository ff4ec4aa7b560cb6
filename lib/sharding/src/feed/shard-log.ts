/** One shard's stream, until its turn comes: without what no consumer is to see, and without repetitions. */
import type { ShardName } from "../map.ts";
import {
  type Begin,
  readBegin,
  readEnd,
  readMessage,
  readTableId,
  readTableName,
  readTruncate,
  tags,
  textOf,
} from "./pgoutput.ts";
import { BrokenFeed, type Cursor, type Lsn, type Mark, type Tables } from "./positions.ts";

export type Table = {
  /** On its shard. */
  readonly id: number;
  /** See `readTableName`. */
  readonly name: string;
  readonly isOurs: boolean;
  /** The messages Type that came before its Relation, and then that. */
  readonly messages: readonly Uint8Array[];
  /** Equal if those are, apart from the table's id. */
  readonly shape: string;
};

export type Opening = Begin & {
  readonly kind: "begin";
  readonly mark: Mark | undefined;
  readonly origin: Uint8Array | undefined;
};

export type Truncation = {
  readonly kind: "truncate";
  readonly lsn: Lsn;
  readonly options: number;
  readonly tables: readonly Table[];
};

export type Entry =
  | Opening
  | Truncation
  /** Without a table: a logical message. */
  | { readonly kind: "change"; readonly lsn: Lsn; readonly bytes: Uint8Array; readonly table?: Table }
  | { readonly kind: "commit"; readonly end: Lsn; readonly tables: Tables }
  /** These two are outside of transactions. */
  | { readonly kind: "announcement"; readonly end: Lsn }
  | { readonly kind: "message"; readonly end: Lsn; readonly bytes: Uint8Array };

type Open = {
  readonly begin: Begin;
  readonly mark: Mark | undefined;
  /** After it. */
  readonly tables: Tables;
  readonly copies: ReadonlySet<number>;
  /** Of a barrier: the tables that it has inserted into so far. */
  readonly filled: Set<number>;
  /** See `isRepeat`. */
  readonly repeats: string[];
  origin: Uint8Array | undefined;
  isQueued: boolean;
  /** How many of its messages have come, and how many of those have yet to come again. */
  heard: number;
  repeated: number;
};

const ourSchemas = /^quorate(_cluster)?\0/;
/** Of the materializer's messages. */
const workflowsPrefix = "quorate";
/** Its content is the prefix and the content of a message that follows, and that home has emitted too. */
const repeatPrefix = "quorate repeat";
/** A message outside of transactions follows its announcement at once, unless its server fails in between. */
const maxRepeats = 1_000;
const overheadBytes = 100;

const sizeOf = (entry: Entry): number => overheadBytes + ("bytes" in entry ? entry.bytes.length : 0);
const needsMark = (entry: Entry): boolean =>
  entry.kind === "message" || (entry.kind === "begin" && entry.mark === undefined);

/** Where the prefix of a logical message begins. */
const prefixAt = 10;

/** Whether the message is the announcement of a repetition, or that repetition. `announced`: those that are yet to come. */
function isRepeat(announced: string[], bytes: Uint8Array): boolean {
  const { prefix, content } = readMessage(bytes);
  if (prefix === repeatPrefix) {
    void (announced.push(textOf(content)) > maxRepeats && announced.shift());
    return true;
  }
  const wholePrefix = bytes.subarray(prefixAt, bytes.indexOf(0, prefixAt) + 1);
  const at = announced.length === 0 ? -1 : announced.indexOf(textOf(wholePrefix) + textOf(content));
  return at >= 0 && announced.splice(at, 1).length > 0;
}

export class ShardLog {
  readonly shard: ShardName;
  readonly #passed: Lsn;
  readonly #wantsMessages: boolean;
  readonly #known = new Map<number, Table>();
  readonly #repeats: string[] = [];
  #prefix = "";
  #readTo: Lsn;
  #tables: Tables;
  #copies: ReadonlySet<number>;
  #types: Uint8Array[] = [];
  #announced: Mark | undefined;
  #open: Open | undefined;
  /** Entries are added to the second, and taken from the end of the first. */
  #front: Entry[] = [];
  #back: Entry[] = [];
  #bytes = 0;
  #waiting = 0;

  /** `wantsMessages`: the consumer has asked for logical messages. */
  constructor({ shard, at, from, tables }: Cursor, wantsMessages: boolean) {
    this.shard = shard;
    this.#passed = at;
    this.#readTo = from;
    this.#tables = tables;
    this.#copies = new Set(tables.copies);
    this.#wantsMessages = wantsMessages;
  }

  /** About as much memory as its entries take. */
  get bytes(): number {
    return this.#bytes;
  }

  /** It has something for the consumer that is no mark. */
  get hasChanges(): boolean {
    return this.#waiting > 0;
  }

  /** The end of the last transaction or message that has come whole. 0: it begins where its slot does. */
  get readTo(): Lsn {
    return this.#readTo;
  }

  /** A new connection is about to send what follows `readTo`. `prefix`: of this shard's marks. */
  connects(prefix: string): void {
    this.#prefix = prefix;
    this.#types = [];
  }

  peek(): Entry | undefined {
    if (this.#front.length === 0) {
      [this.#front, this.#back] = [this.#back.reverse(), this.#front];
    }
    return this.#front.at(-1);
  }

  /** What `peek` has given. */
  drop(): void {
    const entry = this.#front.pop() as Entry;
    this.#bytes -= sizeOf(entry);
    this.#waiting -= Number(needsMark(entry));
  }

  #queue(entry: Entry): void {
    this.#back.push(entry);
    this.#bytes += sizeOf(entry);
    this.#waiting += Number(needsMark(entry));
  }

  /** `lsn`: as its XLogData says. It keeps the bytes, and may change them. */
  hear(lsn: Lsn, bytes: Uint8Array): void {
    const [tag] = bytes;
    const open = this.#open;
    if (tag === tags.type) {
      this.#types.push(Uint8Array.from(bytes));
    } else if (tag === tags.relation) {
      this.#describe(Uint8Array.from(bytes));
    } else if (tag === tags.begin) {
      this.#begin(readBegin(bytes));
    } else if (open === undefined) {
      this.#outside(bytes);
    } else if (open.repeated > 0) {
      open.repeated--;
    } else if (tag === tags.commit) {
      this.#commit(open, readEnd(bytes));
    } else {
      open.heard++;
      const entry = open.begin.commit < this.#passed ? undefined : this.#inside(open, lsn, bytes);
      if (entry !== undefined) {
        this.#queueOpening(open);
        this.#queue(entry);
      }
    }
  }

  #describe(relation: Uint8Array): void {
    const [id, name] = [readTableId(relation), readTableName(relation)];
    const types = this.#types.splice(0);
    const shape = [...types, relation.subarray(5)].map(textOf).join("");
    this.#known.set(id, { id, name, isOurs: ourSchemas.test(name), messages: [...types, relation], shape });
  }

  #begin(begin: Begin): void {
    if (this.#open !== undefined) {
      if (this.#open.begin.commit !== begin.commit) {
        throw new BrokenFeed(`shard ${this.shard} has not sent an interrupted transaction again`);
      }
      this.#open.repeated = this.#open.heard;
      return;
    }
    const mark = this.#announced?.xid === begin.xid ? this.#announced : undefined;
    const told = mark?.tables;
    const tables = told !== undefined && told.version > this.#tables.version ? told : this.#tables;
    const copies = tables === this.#tables ? this.#copies : new Set(tables.copies);
    const counts = { isQueued: false, heard: 0, repeated: 0 };
    this.#open = {
      begin,
      mark,
      tables,
      copies,
      filled: new Set(),
      repeats: [],
      origin: undefined,
      ...counts,
    };
  }

  #queueOpening(open: Open): void {
    if (!open.isQueued) {
      open.isQueued = true;
      this.#queue({ kind: "begin", ...open.begin, mark: open.mark, origin: open.origin });
    }
  }

  #commit(open: Open, end: Lsn): void {
    if (open.mark !== undefined) {
      this.#queueOpening(open);
      this.#announced = undefined;
    }
    if (open.isQueued) {
      this.#queue({ kind: "commit", end, tables: open.tables });
    }
    this.#tables = open.tables;
    this.#copies = open.copies;
    this.#readTo = end;
    this.#open = undefined;
  }

  #outside(bytes: Uint8Array): void {
    if (bytes[0] !== tags.message) {
      throw this.#unexpected(bytes);
    }
    const { prefix, end, content } = readMessage(bytes);
    this.#readTo = end;
    if (prefix === this.#prefix) {
      this.#announced = JSON.parse(textOf(content)) as Mark;
      this.#queue({ kind: "announcement", end });
    } else if (this.#isWanted(prefix) && !isRepeat(this.#repeats, bytes) && end > this.#passed) {
      this.#queue({ kind: "message", end, bytes });
    }
  }

  #isWanted(prefix: string): boolean {
    return this.#wantsMessages && prefix !== this.#prefix && prefix !== workflowsPrefix;
  }

  #inside(open: Open, lsn: Lsn, bytes: Uint8Array): Entry | undefined {
    switch (bytes[0]) {
      case tags.origin:
        open.origin = bytes;
        return undefined;
      case tags.message:
        // Its place is the end of its record, where the next one begins.
        return this.#isWanted(readMessage(bytes).prefix) && !isRepeat(open.repeats, bytes)
          ? { kind: "change", lsn: lsn - 8n, bytes }
          : undefined;
      case tags.truncate: {
        const { options, ids } = readTruncate(bytes);
        const tables = ids.map((id) => this.#table(id)).filter(({ isOurs }) => !isOurs);
        return tables.length === 0 ? undefined : { kind: "truncate", lsn, options, tables };
      }
      case tags.insert:
      case tags.update:
      case tags.delete: {
        const table = this.#table(readTableId(bytes));
        const isHidden = table.isOurs || this.#isCopy(open, table.id, bytes[0] === tags.insert);
        return isHidden ? undefined : { kind: "change", lsn, bytes, table };
      }
      default:
        throw this.#unexpected(bytes);
    }
  }

  /**
   * Unless its rows are moved, a table that changes its kind in a barrier is empty then. So only what follows an insert
   * belongs to the new kind.
   */
  #isCopy({ mark, copies, filled }: Open, id: number, inserts: boolean): boolean {
    const [was, is] = [this.#copies.has(id), copies.has(id)];
    if (was === is || mark?.moved?.includes(id) === true) {
      return is;
    }
    if (inserts) {
      filled.add(id);
    }
    const isDropped = was && mark?.placed?.includes(id) !== true;
    return filled.has(id) && !isDropped ? is : was;
  }

  #table(id: number): Table {
    const table = this.#known.get(id);
    if (table === undefined) {
      throw new BrokenFeed(`shard ${this.shard} has sent a change of a table that it hasn't described`);
    }
    return table;
  }

  #unexpected(bytes: Uint8Array): BrokenFeed {
    return new BrokenFeed(
      `shard ${this.shard} has sent the unexpected message "${textOf(bytes.subarray(0, 1))}"`,
    );
  }
}
