/** A gateway that reads a simulated feed, and a consumer that behaves as PostgreSQL's subscriber does. */
import {
  checkpointText,
  type Lsn,
  Merge,
  Progress,
  parseCheckpoint,
  pgoutput,
  positionOf,
  type Saved,
  type ShardLog,
} from "@quorate/sharding/feed/index.ts";
import { type FeedShard, markPrefix, type RowChange, type Sent, type TableName } from "./feed-shard.ts";
import type { Feed, Rows, Steps, World } from "./feed-world.ts";

export class Violation extends Error {}

/** Without a row: TRUNCATE. */
export type Delivered = { readonly commit: Lsn; readonly changes: [TableName, RowChange | undefined][] };

/** A change must find the row as its shard did. So none is missing, repeated or out of order. */
export function apply(rows: Rows, { changes }: Delivered): void {
  for (const [name, row] of changes) {
    const table = rows.get(name);
    if (table === undefined) {
      throw new Violation(`F2: a change of ${name.replace("\0", ".")} has come`);
    }
    if (row === undefined) {
      table.clear();
    } else if ((table.get(row.key) ?? null) !== row.before) {
      throw new Violation(
        `F2: ${JSON.stringify(row)} finds ${table.get(row.key)} in ${name.replace("\0", ".")}`,
      );
    } else {
      void (row.after === null ? table.delete(row.key) : table.set(row.key, row.after));
    }
  }
}

/** What outlasts its connections. `origin`: the end of its last transaction with changes. */
export type Consumer = { origin: Lsn; readonly commits: (transaction: Delivered) => void };

export class Connection {
  readonly #world: World;
  readonly #feed: Feed;
  readonly #consumer: Consumer;
  readonly #merge: Merge;
  readonly #progress: Progress;
  readonly #senders = new Map<ShardLog, Generator<Sent | undefined, never>>();
  /** In the consumer's socket. Without bytes: a keepalive. */
  readonly #sent: { readonly position: Lsn; readonly bytes?: Uint8Array }[] = [];
  readonly #tables = new Map<number, TableName>();
  #open: Delivered | undefined;
  #received: Lsn;

  constructor(world: World, feed: Feed, consumer: Consumer, isTableSync: boolean) {
    const { confirmed, checkpoint } = feed.saved as Saved;
    const saved = { confirmed, checkpoint: parseCheckpoint(checkpointText(checkpoint)) };
    this.#world = world;
    this.#feed = feed;
    this.#consumer = consumer;
    this.#received = consumer.origin;
    this.#progress = new Progress(saved);
    this.#merge = new Merge(saved.checkpoint, {
      start: consumer.origin > confirmed ? consumer.origin : confirmed,
      wantsMessages: true,
      joinsAt: isTableSync && world.bug !== "a table synchronization may stop anywhere" ? 0n : undefined,
      send: (position, bytes) => void this.#sent.push({ position, bytes: bytes.slice() }),
    });
    this.#consume(); // the first BEGIN comes with the answer to START_REPLICATION
  }

  /** The consumer's, between transactions. */
  get position(): Lsn | undefined {
    return this.#open === undefined ? this.#received : undefined;
  }

  #shardOf({ shard }: { readonly shard: string }): FeedShard {
    return this.#world.all.find(({ name }) => name === shard) as FeedShard;
  }

  /** One thing happens. `consumes`: else the consumer is busy. Gives a mark that is to be written. */
  step(mayFail: boolean, consumes: boolean): Steps<unknown> | undefined {
    const { random } = this.#world;
    const log = random.pick(this.#merge.logs);
    const choice = random.below(20);
    if (choice < 7) {
      this.#read(log, random.whole(1, 8));
    } else if (choice < 13) {
      return this.#pump(random.whole(1, 8), mayFail);
    } else if (choice < 17) {
      void (consumes && this.#consume());
    } else if (choice === 17) {
      this.#sent.push({ position: this.#merge.position });
    } else if (choice === 18) {
      this.#save(mayFail);
    } else if (mayFail && random.chance(0.3)) {
      this.#senders.delete(log); // its leader has changed
    }
    return undefined;
  }

  #read(log: ShardLog, count: number): void {
    const shard = this.#shardOf(log);
    if (!this.#senders.has(log)) {
      const slot = shard.slots.get(this.#feed.name);
      if (slot === undefined || shard.isRemoved || (log.readTo > 0n && slot > log.readTo)) {
        throw new Violation(`F3: ${shard.name} no longer has the log from ${log.readTo} on`);
      }
      log.connects(markPrefix);
      this.#senders.set(log, shard.send(log.readTo > slot ? log.readTo : slot));
    }
    for (let left = count; left > 0; left--) {
      const sent = this.#senders.get(log)?.next().value;
      void (sent && log.hear(sent.lsn, sent.bytes));
    }
  }

  #pump(count: number, mayFail: boolean): Steps<unknown> | undefined {
    const merge = this.#merge;
    for (let left = count; left > 0; left--) {
      const step = merge.step();
      const checkpoint = merge.checkpoint();
      void (checkpoint && this.#world.random.chance(0.5) && this.#progress.offer(checkpoint));
      if (typeof step === "object") {
        merge.learn(step.lacks, this.#world.all[0]?.idOf(step.lacks as TableName));
      } else if (step === "waits") {
        return (merge.holdsChanges || merge.lacksMark) && this.#world.random.chance(0.2)
          ? this.#world.mark(mayFail)
          : undefined;
      }
    }
    return undefined;
  }

  #save(mayFail: boolean): void {
    const { bug, random } = this.#world;
    const before = this.#feed.saved as Saved;
    const newest =
      bug === "a checkpoint is saved before the consumer has confirmed it"
        ? this.#merge.checkpoint()
        : undefined;
    const saved = newest
      ? { checkpoint: newest, confirmed: positionOf(newest.base, newest.cursors) }
      : this.#progress.saved;
    const fails = mayFail && random.chance(0.2);
    this.#feed.saved = fails ? before : saved;
    for (const cursor of fails && bug !== "a slot is told a checkpoint that isn't saved"
      ? []
      : saved.checkpoint.cursors) {
      const { slots } = this.#shardOf(cursor);
      const told = bug === "a slot is told the place behind an announcement" ? cursor.at : cursor.from;
      // A follower's copy of a slot may be older.
      void (
        random.chance(0.7) &&
        told > (slots.get(this.#feed.name) ?? 0n) &&
        slots.set(this.#feed.name, told)
      );
    }
  }

  /** It confirms all that it has received, also within a transaction, and sometimes a byte more. */
  #consume(): void {
    const { position, bytes } = this.#sent.shift() ?? { position: 0n };
    this.#received = position > this.#received ? position : this.#received;
    void (bytes && this.#decode(position, bytes));
    this.#progress.confirm(this.#received + BigInt(this.#world.random.below(2)), this.#merge.position);
  }

  #decode(position: Lsn, bytes: Uint8Array): void {
    const { tags, readBegin, readTableId, readTableName, readTruncate, textOf } = pgoutput;
    const open = this.#open;
    const tableOf = (id: number): TableName => this.#tables.get(id) as TableName;
    if (bytes[0] === tags.relation) {
      this.#tables.set(readTableId(bytes), readTableName(bytes) as TableName);
    } else if (bytes[0] === tags.begin && open === undefined) {
      this.#open = { commit: readBegin(bytes).commit, changes: [] };
    } else if (open === undefined || bytes[0] === tags.begin || bytes[0] === tags.message) {
      throw new Violation(`the consumer didn't expect "${textOf(bytes)}"`);
    } else if (bytes[0] === tags.truncate) {
      open.changes.push([tableOf(readTruncate(bytes).ids[0] as number), undefined]);
    } else if (bytes[0] !== tags.commit) {
      open.changes.push([tableOf(readTableId(bytes)), JSON.parse(textOf(bytes.subarray(5)))]);
    } else if (open.commit < this.#consumer.origin || position < open.commit) {
      throw new Violation(
        `F1: a transaction from ${open.commit} to ${position} follows ${this.#consumer.origin}`,
      );
    } else {
      this.#consumer.commits(open);
      this.#consumer.origin = open.changes.length > 0 ? position : this.#consumer.origin;
      this.#open = undefined;
    }
  }
}
