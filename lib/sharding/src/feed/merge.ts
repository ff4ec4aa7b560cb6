/** Puts the shards' logs in the one order that their marks give (F1), and gives each transaction its position. */
import type { ShardName } from "../map.ts";
import { Output, type Send } from "./output.ts";
import {
  BrokenFeed,
  type Checkpoint,
  type Cursor,
  type FirstCopy,
  type Layout,
  type Lsn,
  type Mark,
  noTables,
  parseLsn,
  positionOf,
  type Tables,
  visibilityIn,
} from "./positions.ts";
import { type Entry, type Opening, ShardLog, type Table, type Truncation } from "./shard-log.ts";

export type MergeOptions = {
  /** Transactions that commit before it are left out. It must not be before the checkpoint. */
  readonly start: Lsn;
  readonly wantsMessages: boolean;
  /** Only for a subscriber's table synchronization: the time of the transaction that ends its first copy. */
  readonly joinsAt?: bigint | undefined;
  readonly send: Send;
};

/** `lacks`: the name of a table, see `learn`. */
export type Step = "goes on" | "waits" | { readonly lacks: string };

type Member = {
  readonly log: ShardLog;
  at: Lsn;
  /** What `at` was when the next mark was announced. */
  announcedAt: Lsn | undefined;
  tables: Tables;
};

/** `offset`: from a place in its shard's log to a position. */
type Part = { readonly member: Member; readonly offset: Lsn; readonly isMark: boolean };

/** A transaction of one shard, or the marks with one number. `before`: the position when it began. */
type Open = {
  readonly parts: Part[];
  readonly count: number;
  /** Those that are left of its mark's, the next one last. */
  readonly steps: { readonly part: Part; readonly lsn: Lsn }[];
  readonly before: Lsn;
  readonly isLeftOut: boolean;
};

/** Records begin at multiples of 8. So a commit lies above the end of the last one plus 1, and no change is where either is. */
const commitShift = 4n;
const changeShifts = [1n, 2n, 3n];

const namesOf = ({ tables }: Truncation): string =>
  tables
    .map(({ name }) => name)
    .sort()
    .join("\0");

export class Merge {
  readonly #options: MergeOptions;
  readonly #output: Output;
  readonly #copy: FirstCopy;
  readonly #shown: ReadonlyMap<ShardName, (xid: number) => boolean>;
  #members: readonly Member[];
  #logs: readonly ShardLog[];
  #base: Lsn;
  #mark: number;
  #position: Lsn;
  /** The members before this one stand at a mark. */
  #turn = 0;
  /** Home's, if it stands at one. */
  #closing: Mark | undefined;
  #open: Open | undefined;

  constructor({ mark, base, cursors, copy }: Checkpoint, options: MergeOptions) {
    this.#options = options;
    this.#output = new Output(options.send);
    this.#copy = copy;
    this.#shown = new Map(copy.snapshots.map(([shard, snapshot]) => [shard, visibilityIn(snapshot)]));
    this.#members = cursors.map((cursor) => this.#memberAt(cursor));
    this.#logs = this.#members.map(({ log }) => log);
    this.#base = base;
    this.#mark = mark;
    this.#position = positionOf(base, cursors);
    if (options.joinsAt !== undefined) {
      this.#output.join({ commit: options.start, time: options.joinsAt, xid: 0 });
    }
  }

  #memberAt(cursor: Cursor): Member {
    const { at, from, tables } = cursor;
    const log = new ShardLog(cursor, this.#options.wantsMessages);
    return { log, at, announcedAt: from < at ? from : undefined, tables };
  }

  /** Home comes first. It is another array when shards have come or gone. */
  get logs(): readonly ShardLog[] {
    return this.#logs;
  }

  /** The consumer has got all transactions that commit before it. */
  get position(): Lsn {
    const { start } = this.#options;
    const position = this.#open?.before ?? this.#position;
    return this.#output.isJoining || position < start ? start : position;
  }

  /** The last one that was passed. */
  get mark(): number {
    return this.#mark;
  }

  get changes(): number {
    return this.#output.changes;
  }

  /** The consumer is in the transaction that ends a first copy. */
  get isJoining(): boolean {
    return this.#output.isJoining;
  }

  /** After "waits": changes have come that only a new mark lets through. */
  get holdsChanges(): boolean {
    return this.#open === undefined && this.#logs.some(({ hasChanges }) => hasChanges);
  }

  /** After "waits": a shard lacks a mark that home has. Its writer may have died. */
  get lacksMark(): boolean {
    return this.#open === undefined && this.#turn > 0;
  }

  /** Undefined: it is in a transaction. */
  checkpoint(): Checkpoint | undefined {
    if (this.#open !== undefined || this.#output.isJoining) {
      return undefined;
    }
    const cursors = this.#members.map(({ log, at, announcedAt, tables }) => ({
      shard: log.shard,
      at,
      from: announcedAt ?? at,
      tables,
    }));
    const copy = this.#mark < this.#copy.until ? this.#copy : { ...this.#copy, snapshots: [] };
    return { mark: this.#mark, base: this.#base, cursors, copy };
  }

  /** The id that this table has at home, if it has one. */
  learn(name: string, id: number | undefined): void {
    this.#output.learn(name, id);
  }

  /** Deals with one entry. */
  step(): Step {
    if (this.#open !== undefined) {
      return this.#stepIn(this.#open);
    }
    if (this.#output.isJoining && this.#mark >= this.#copy.until) {
      const { start } = this.#options;
      this.#output.endJoining(this.#position < start ? start : this.#position);
      return "goes on";
    }
    const member = this.#members[this.#turn] as Member;
    const entry = member.log.peek();
    switch (entry?.kind) {
      case undefined:
        return "waits";
      case "announcement":
        member.announcedAt = entry.end > member.at ? member.at : member.announcedAt;
        break;
      case "message":
        this.#moveTo(member, entry.end);
        if (this.#mark >= this.#copy.first && this.#position - commitShift >= this.#options.start) {
          this.#output.change(this.#position, entry.bytes, undefined);
        }
        break;
      case "begin":
        this.#reach(member, entry);
        return "goes on";
      default:
        throw new BrokenFeed(`shard ${member.log.shard} has sent a change outside of a transaction`);
    }
    member.log.drop();
    return "goes on";
  }

  #moveTo(member: Member, lsn: Lsn): void {
    this.#position += lsn - member.at;
    member.at = lsn;
  }

  #reach(member: Member, { mark, commit }: Opening): void {
    this.#moveTo(member, commit);
    const closing = this.#closing ?? mark;
    if (mark === undefined || closing === undefined || mark.number < closing.number) {
      this.#begin([member]);
      return;
    }
    this.#closing = closing;
    this.#turn++;
    if (this.#turn === this.#members.length) {
      this.#begin(this.#members.filter(({ log }) => (log.peek() as Opening).mark?.number === closing.number));
    }
  }

  /** They stand at their commits. */
  #begin(members: readonly Member[]): void {
    const { log } = members[0] as Member;
    const { xid, time, origin, mark } = log.peek() as Opening;
    const commit = this.#position + commitShift;
    const isLeftOut =
      this.#mark < this.#copy.first ||
      commit < this.#options.start ||
      (this.#mark < this.#copy.until && this.#shown.get(log.shard)?.(xid) === true);
    const parts = members.map((member, at) => {
      const isMark = (member.log.peek() as Opening).mark !== undefined;
      member.log.drop();
      return {
        member,
        offset: this.#position - member.at + (changeShifts[at % changeShifts.length] as Lsn),
        isMark,
      };
    });
    const steps = ((!isLeftOut && mark?.steps) || []).flatMap(([shard, lsn]) =>
      parts.filter(({ member }) => member.log.shard === shard).map((part) => ({ part, lsn: parseLsn(lsn) })),
    );
    this.#open = { parts, count: parts.length, steps: steps.reverse(), before: this.#position, isLeftOut };
    this.#output.begin({ commit, time, xid }, origin);
  }

  /** After the steps, each part goes on to its commit. All wait for each other at a TRUNCATE. */
  #stepIn(open: Open): Step {
    const next = open.steps.at(-1);
    const head = next?.part.member.log.peek();
    if (next !== undefined && head !== undefined && !("lsn" in head && head.lsn < next.lsn)) {
      open.steps.pop();
      return "goes on";
    }
    for (const part of next === undefined || head?.kind === "truncate" ? open.parts : [next.part]) {
      const { log } = part.member;
      const entry = log.peek();
      if (entry === undefined) {
        return "waits";
      }
      if (entry.kind === "truncate" && !open.isLeftOut) {
        continue;
      }
      if (entry.kind === "commit" && next !== undefined) {
        throw new BrokenFeed(
          `a function's TRUNCATE on shard ${next.part.member.log.shard} can't be ordered: its transaction also gives unique values to other shards`,
        );
      }
      if (entry.kind === "change" && !open.isLeftOut) {
        const lacks = entry.table && this.#lacking(part, [entry.table]);
        if (lacks !== undefined) {
          return { lacks };
        }
        this.#output.change(part.offset + entry.lsn, entry.bytes, entry.table);
      }
      log.drop();
      if (entry.kind === "commit") {
        this.#commit(open, part, entry);
      }
      return "goes on";
    }
    return this.#truncate(open);
  }

  #lacking({ member }: Part, tables: readonly Table[]): string | undefined {
    for (const { name, id } of member === this.#members[0] ? tables : []) {
      if (!this.#output.knows(name)) {
        this.#output.learn(name, id);
      }
    }
    return tables.find(({ name }) => !this.#output.knows(name))?.name;
  }

  /** All shards run a client's TRUNCATE. Only a function truncates on one shard, and only that shard's single tables. */
  #truncate({ parts, count }: Open): Step {
    const headOf = ({ member }: Part): Truncation => member.log.peek() as Truncation;
    const mayBeAlone = ({ member }: Part): boolean => member === this.#members[0] || member.tables.hasOwn;
    const [first] = parts as [Part];
    const isOnAll = count > 1 && parts.length === count;
    let done: readonly Part[] = parts;
    if (!isOnAll || parts.some((part) => namesOf(headOf(part)) !== namesOf(headOf(first)))) {
      const model = parts.find((part) => !mayBeAlone(part));
      const alone = isOnAll
        ? model && parts.find((part) => namesOf(headOf(part)) !== namesOf(headOf(model)))
        : (model ?? first);
      if (alone === undefined || !mayBeAlone(alone)) {
        throw new BrokenFeed(
          `a TRUNCATE on shard ${(alone ?? first).member.log.shard} can't be matched with those of the other shards: ` +
            "it may have come from a workflow",
        );
      }
      done = [alone];
    }
    const [sender] = done as [Part];
    const { lsn, options, tables } = headOf(sender);
    const lacks = this.#lacking(sender, tables);
    if (lacks !== undefined) {
      return { lacks };
    }
    this.#output.truncate(sender.offset + lsn, options, tables);
    for (const { member } of done) {
      member.log.drop();
    }
    return "goes on";
  }

  #commit({ parts }: Open, part: Part, { end, tables }: Extract<Entry, { kind: "commit" }>): void {
    const { member } = part;
    this.#moveTo(member, end);
    member.tables = tables;
    member.announcedAt = part.isMark ? undefined : member.announcedAt;
    parts.splice(parts.indexOf(part), 1);
    if (parts.length > 0) {
      return;
    }
    this.#open = undefined;
    this.#output.commit(this.#position);
    if (this.#turn === this.#members.length) {
      const { number, layout } = this.#closing as Mark;
      this.#mark = Math.max(this.#mark, number);
      this.#turn = 0;
      this.#closing = undefined;
      if (layout !== undefined && number >= this.#copy.first) {
        this.#follow(layout);
      }
    }
  }

  #follow({ shards, base }: Layout): void {
    const before = this.#members;
    if (String(shards) !== String(before.map(({ log }) => log.shard))) {
      this.#members = shards.map(
        (shard) =>
          before.find(({ log }) => log.shard === shard) ??
          this.#memberAt({ shard, at: 0n, from: 0n, tables: noTables }),
      );
      this.#logs = this.#members.map(({ log }) => log);
    }
    this.#base = BigInt(base);
    const position = positionOf(this.#base, this.#members);
    if (position < this.#position) {
      throw new BrokenFeed('a shard has left the database, but not by "quorate shard remove"');
    }
    this.#position = position;
  }
}
