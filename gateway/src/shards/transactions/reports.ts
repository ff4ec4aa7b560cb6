/** What the shards of a transaction have reported, until errands.ts acts on it. */
import type { ShardName } from "@quorate/sharding";
import type { BarrierStep } from "@quorate/sharding/feed/index.ts";
import { failure } from "../connections/messages.ts";
import { actAsOne, type Firing, readFiring } from "./firings.ts";
import { StatementStarts } from "./statement-starts.ts";

export type Errand = { readonly kind: "set" | "lock"; readonly from: ShardName; readonly sql: string };

/** `position`: see extension/src/sharding/relays/row_order.c. A relay without one comes last. */
export type Relay = {
  readonly from: ShardName;
  readonly to: ShardName;
  readonly parcels: string;
  readonly position: readonly number[] | undefined;
};

/** A batch that a shard has queued, see far-keys.ts. `duty` is a letter of extension/src/sharding/far/far.h. */
export type FarWork = {
  readonly from: ShardName;
  readonly number: number;
  readonly duty: string;
  /** Of the triggers of a statement's own rows, see waiting-triggers.ts. */
  readonly order?: Order;
  /** Of the triggers that one of a statement's several writes has queued: the place of that write in their order. */
  readonly write?: number;
  /** Of the triggers of a reference table: it is the same for the batches that the other copies have for them. */
  readonly copies?: object;
  /** The statement triggers that fire only once, and that no batch has queued after this one. */
  readonly once: Set<string>;
  /** It stems from work that was due, so it belongs to the statement that has queued this batch. */
  readonly cause?: Pick<FarWork, "from" | "number">;
};

/** The numbers of the rows that a shard has kept for the runs of a write, see execution/runs.ts. */
export type KeptRows = {
  readonly from: ShardName;
  readonly write: number;
  readonly numbers: readonly number[];
};

/** A request of the fast path whose statements have ended while such work was left. */
type Unsettled = {
  /** The last CommandComplete, which is due when that work is done. */
  readonly heldEnd: Buffer | undefined;
  /** A statement that may read has run after the first crossing row. */
  readonly hasPassed: boolean;
};

/** For the number of a shard's own row, from 1, that among all rows. */
type RowNumbers = (row: number) => number;

/** `portion`: a COPY may be dealt out in several, and the shards number the rows of each from 1. */
type Dealt = { readonly numbers: RowNumbers; readonly portion: object | undefined };

/** The shard numbers the triggers of a batch by their rows or by their runs, and begins with `first`. */
export type Order = { readonly inRuns: boolean; readonly first: number; readonly dealt: Dealt | undefined };

/**
 * A shard that keeps parcels for itself, see extension/src/sharding/relays/held_parcels.c. If the rows of the main write
 * were dealt out, it has `numbers`, and counts its own rows up to `lastRow`. Otherwise all shards count alike.
 */
type Holder = { readonly numbers: RowNumbers | undefined; readonly lastRow: number };

/** What the present statement has done with one statement trigger, see extension/src/sharding/callers/statement_triggers.c. */
type Fired = {
  /** The shards on which it may fire, once for each time. */
  readonly announced: ShardName[];
  readonly firings: Firing[];
  /** How many notices each shard had raised when it announced the trigger. */
  readonly notices: Map<ShardName, number>;
  /** It has done something that may be right only once. */
  isDoubtful: boolean;
};

/** LAST_POSITION in extension/src/sharding/session/session.h. It stands for what comes after all rows. */
const lastPosition = 2 ** 31 - 1;

/** For the number that a shard has given a row, that among all rows. */
export const placeOf = (numbers: RowNumbers | undefined, row: number): number =>
  row === 0 || row === lastPosition ? row : (numbers?.(row) ?? row);

/** The last of a shard's rows from `low` to `high` that comes before this place, or else `low`. */
export function lastBefore(
  numbers: RowNumbers | undefined,
  place: number,
  low: number,
  high: number,
): number {
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    [low, high] = placeOf(numbers, middle) < place ? [middle, high] : [low, middle - 1];
  }
  return low;
}

function byPosition({ position: one }: Relay, { position: other }: Relay): number {
  if (one === undefined || other === undefined) {
    return Number(one === undefined) - Number(other === undefined);
  }
  return one.reduce((order, value, at) => order || value - (other[at] ?? 0), 0);
}

/** The parcel that makes a holder open those of its own that come before this position. Undefined: all of them. */
function heldUpTo({ numbers, lastRow }: Holder, position?: readonly number[]): string {
  const [phase = lastPosition, write = lastPosition, row = lastPosition] = position ?? [];
  if (numbers === undefined || write !== lastPosition || row === lastPosition) {
    return `H${phase} ${write} ${row}.`;
  }
  return `H${phase} ${write} ${lastBefore(numbers, row, 0, lastRow)}.`;
}

/** Puts the holders' own parcels between the sorted ones of the other shards. */
function withHeld(relays: readonly Relay[], holders: ReadonlyMap<ShardName, Holder>): Relay[] {
  return [
    ...relays.map((relay) => {
      const holder = holders.get(relay.to);
      return holder ? { ...relay, parcels: heldUpTo(holder, relay.position) + relay.parcels } : relay;
    }),
    ...[...holders].map(([shard, holder]) => ({
      from: shard,
      to: shard,
      parcels: heldUpTo(holder),
      position: undefined,
    })),
  ];
}

/** Of the errands of one statement. */
const maxCharacters = 32 * 1024 * 1024;

/** Each parcel has a time, a command and a role, which take none of that room. See UNCOUNTED_BYTES in relays.c. */
const countedLength = (parcels: string): number =>
  Math.max(parcels.length / 4, parcels.length - 120 * (parcels.split(":quorate_ctx.at").length - 1));

const locksTooMuch = failure({
  code: "54000",
  message: "this statement locks too many rows of a reference table",
  hint: "Lock the whole table with LOCK TABLE.",
});

const relaysTooMuch = failure({
  code: "54000",
  message: "the triggers and functions of a statement can send at most 32 MB to other shards",
  hint: "Write the rows in several statements.",
});

export class Reports {
  /** After the present statement: a digest of all that each shard has changed in reference tables. */
  readonly changes = new Map<ShardName, string>();
  /** The rows of the last statement that each shard was forwarded, see blocks.ts. */
  readonly counts = new Map<ShardName, string>();
  /** For each reference table that a shard has changed: a digest, and its name. */
  readonly copies = new Map<ShardName, string[]>();
  /** Those whose probes wait until the other members are free, see probes.ts. */
  readonly postponed = new Set<ShardName>();
  /** See feed/handovers.ts. */
  readonly steps: BarrierStep[] = [];
  /** Those of `postponed` for which a step has passed rows that still await their probe. */
  readonly steppedEarly = new Set<ShardName>();
  /** The foreign keys whose checks the present statement has switched on again, see orphans.ts. */
  readonly loadedLinks: { readonly from: ShardName; readonly json: string }[] = [];
  /** The shards on which the present statement has left rows to move or foreign keys to check, see relocation.ts. */
  readonly relocating: ShardName[] = [];
  /** The shards on which a table may have lost the foreign key that it follows, see relocation.ts. */
  readonly parentless = new Set<ShardName>();
  /** What a failed statement has left here does no harm, because the rollback removes it from its shard. */
  #farWork: FarWork[] = [];
  /** The old and new values of parents that the present statement has changed, each with its shard (far-keys.ts). */
  #parentValues = new Map<string, ShardName>();
  #starts = new StatementStarts();
  /** The shards whose deferred checks may queue such work. */
  readonly farLater = new Set<ShardName>();
  #reportedCopies = new Set<ShardName>();
  /** For each such trigger, the `once` of its batch. */
  #queuedLast = new Map<string, FarWork>();
  #unsettled: Unsettled | undefined;
  /** What clock_timestamp() gives in the BEFORE triggers of the present write of a reference table. */
  #commonTime: string | undefined;
  #errands: Errand[] = [];
  #relays: Relay[] = [];
  /** Of the next relay of each shard. */
  readonly #positions = new Map<ShardName, number[]>();
  /** Of a dealt INSERT or COPY: where each shard's present rows are among the client's. */
  #dealt = new Map<ShardName, Dealt>();
  #returned = new Map<ShardName, readonly number[]>();
  #keptRows: KeptRows[] = [];
  #asked = 0;
  #holders = new Map<ShardName, Holder>();
  #worded: string | undefined;
  #characters = 0;
  /** By the names of the triggers. */
  #fired = new Map<string, Fired>();

  /** `notices`: how many that shard has raised in the transaction so far. */
  hear(from: ShardName, text: string, notices = 0): void {
    const [kind] = text.split(/[ \n]/, 1);
    const rest = text.slice((kind ?? "").length + 1);
    if (kind === "set" || kind === "lock") {
      this.#characters += rest.length;
      void (this.#characters <= maxCharacters && this.#errands.push({ kind, from, sql: rest }));
    } else if (kind === "relay") {
      const [to = ""] = rest.split(" ", 1);
      const parcels = this.#isTooMuch ? "" : rest.slice(to.length + 1);
      this.#characters += countedLength(rest);
      this.#relays.push({ from, to, parcels, position: this.#positions.get(from) });
      this.#positions.delete(from);
    } else if (kind === "position") {
      const [phase = 0, write = 0, row = 0] = rest.split(" ").map(Number);
      this.#positions.set(from, [phase, write, placeOf(this.#dealt.get(from)?.numbers, row)]);
    } else if (kind === "held") {
      this.#holders.set(from, { numbers: this.#dealt.get(from)?.numbers, lastRow: Number(rest) });
    } else if (kind === "runs") {
      const numbers = rest.split(" ").map(Number);
      this.#keptRows.push({ from, write: numbers.shift() ?? 0, numbers });
    } else if (kind === "returned") {
      this.#returned.set(from, rest.split(" ").map(Number));
    } else if (kind === "changes" || kind === "count") {
      (kind === "changes" ? this.changes : this.counts).set(from, rest);
    } else if (kind === "arrived") {
      const [source = "", deletedAt = "", insertsFrom = ""] = rest.split(" ");
      this.steps.push([from, insertsFrom], [source, deletedAt]);
    } else if (kind === "link") {
      this.loadedLinks.push({ from, json: rest });
    } else if (kind === "far" && rest === "later") {
      this.farLater.add(from);
    } else if (kind === "far") {
      this.#farWork.push(this.#readFarWork(from, rest));
    } else if (kind === "start") {
      this.starts.hear(from, rest, this.#farWork.findLast((work) => work.from === from)?.once);
    } else if (kind === "queues") {
      this.#queues(from, rest);
    } else if (kind === "moves") {
      this.relocating.push(from);
    } else if (kind === "parentless") {
      this.parentless.add(from);
      // The rows of a table can't move while it has deferred checks pending, so the commit must begin with those.
      this.farLater.add(from);
    } else if (kind === "rows") {
      this.#worded = rest;
    } else if (kind === "copies") {
      this.copies.set(from, rest === "" ? [] : rest.split("\n"));
    } else if (kind === "fires") {
      const fired = this.#firedAs(rest);
      fired.announced.push(from);
      fired.notices.set(from, notices);
    } else if (kind === "waits") {
      const { announced } = this.#firedAs(rest);
      void (announced.includes(from) && announced.splice(announced.indexOf(from), 1));
    } else if (kind === "trigger") {
      this.#firedAs(rest).isDoubtful = true;
    } else if (kind === "firing") {
      const [name, firing] = readFiring(from, rest);
      const fired = this.#firedAs(name);
      fired.firings.push({ ...firing, hasNoticed: notices > (fired.notices.get(from) ?? 0) });
    }
  }

  #readFarWork(from: ShardName, text: string): FarWork {
    const [batch = "", write] = text.split(" write ");
    const [number, duty = "", unit, first] = batch.split(" ");
    const inRuns = unit === "run";
    const dealt = inRuns || duty === "e" ? undefined : this.#dealt.get(from);
    const order = unit && { inRuns, first: Number(first), dealt };
    return {
      from,
      number: Number(number),
      duty,
      once: new Set(),
      ...(order && { order }),
      ...(duty === "e" && { copies: this.#copiesFor(from) }),
      ...(write !== undefined && { write: Number(write) }),
    };
  }

  /**
   * As in PostgreSQL, a statement trigger that is queued again loses its earlier place. But those of a write's own table
   * follow its rows on all shards anyway. They stay on the first shard, or go home, which has most of what they may use.
   */
  #queues(from: ShardName, text: string): void {
    const [number, trigger = "", own] = text.split(" ");
    const work = this.#farWork.findLast((each) => each.from === from && each.number === Number(number));
    const last = this.#queuedLast.get(trigger);
    // Its batch may have been replaced by a copy, which has the same set.
    const kept = last && this.#farWork.find(({ once }) => once === last.once);
    const stays = own === "own" && kept !== undefined && kept.from !== from && kept.write === work?.write;
    if (work !== undefined && !stays) {
      last?.once.delete(trigger);
      work.once.add(trigger);
      this.#queuedLast.set(trigger, work);
    }
  }

  get starts(): StatementStarts {
    return this.#starts;
  }

  /** False if an earlier part of the statement has fired this BEFORE statement trigger. */
  firesFirst(trigger: string): boolean {
    const isFirst = !this.#fired.has(trigger);
    this.#firedAs(trigger);
    return isFirst;
  }

  /** A trigger has got these transition tables. An action that queues their statement triggers again then adds a firing. */
  closesTransition(name: string): void {
    for (const trigger of this.#queuedLast.keys()) {
      void (trigger.startsWith(`${name}t`) && this.#queuedLast.delete(trigger));
    }
  }

  /** Of the present statement, if its rows were dealt out. */
  numbersOn(shard: ShardName): RowNumbers | undefined {
    return this.#dealt.get(shard)?.numbers;
  }

  /**
   * The numbers of the rows that the shard's last INSERT has returned. Undefined: they begin with 1 and have no gap. See
   * extension/src/sharding/relays/row_outcomes.c.
   */
  takeReturned(shard: ShardName): readonly number[] | undefined {
    const numbers = this.#returned.get(shard);
    this.#returned.delete(shard);
    return numbers;
  }

  takeKeptRows(): KeptRows[] {
    return this.#keptRows.splice(0);
  }

  /** All shards report the same batches for reference tables, so one that reports again has begun the next. */
  #copiesFor(from: ShardName): object {
    this.#reportedCopies = this.#reportedCopies.has(from) ? new Set() : this.#reportedCopies;
    return this.#reportedCopies.add(from);
  }

  #firedAs(name: string): Fired {
    const fired = this.#fired.get(name) ?? {
      announced: [],
      firings: [],
      notices: new Map(),
      isDoubtful: false,
    };
    this.#fired.set(name, fired);
    return fired;
  }

  getsRows(shard: ShardName, numbers: RowNumbers, portion?: object): void {
    this.#dealt.set(shard, { numbers, portion });
  }

  /** Another part of the statement begins, whose rows have numbers of their own. */
  forgetRows(): void {
    this.#dealt.clear();
  }

  /** How often the transaction's code has used other shards. */
  get asked(): number {
    return this.#asked;
  }

  noteAsked(): void {
    this.#asked++;
  }

  get #isTooMuch(): boolean {
    return this.#characters > maxCharacters;
  }

  get hasErrands(): boolean {
    return this.#characters > 0 || this.hasRelays;
  }

  get hasRelays(): boolean {
    return this.#relays.length + this.#holders.size > 0;
  }

  hasRelaysTo(shard: ShardName): boolean {
    return this.#holders.has(shard) || this.#relays.some(({ to }) => to === shard);
  }

  takeErrands(): { readonly errands: Errand[]; readonly relays: Relay[] } {
    const [errands, relays, holders, isTooMuch] = [
      this.#errands,
      this.#relays,
      this.#holders,
      this.#isTooMuch,
    ];
    this.dropErrands();
    if (isTooMuch) {
      throw relays.length > 0 ? relaysTooMuch : locksTooMuch;
    }
    return { errands, relays: withHeld(relays.sort(byPosition), holders) };
  }

  /** The fast path calls this for each statement that ends while far work is left. */
  noteUnsettled(end: Buffer, isHeld: boolean): void {
    const earlier = this.#unsettled;
    this.#unsettled = {
      heldEnd: isHeld ? Buffer.from(end) : undefined,
      hasPassed: earlier !== undefined && (earlier.hasPassed || !end.includes("INSERT")),
    };
  }

  takeUnsettled(): Unsettled | undefined {
    const unsettled = this.#unsettled;
    this.#unsettled = undefined;
    return unsettled;
  }

  get farWork(): readonly FarWork[] {
    return this.#farWork;
  }

  get parentValues(): Map<string, ShardName> {
    return this.#parentValues;
  }

  /** All far work that is left stems from this batch. */
  noteCause(cause: Pick<FarWork, "from" | "number">): void {
    this.#farWork = this.#farWork.map((work) => ({ ...work, cause }));
  }

  /** A part of the statement has run. The far work of all parts is done in the order of their places. */
  notePart(place: number): void {
    this.#farWork = this.#farWork.map((work) =>
      (work.write ?? 0) >= 2 ** 32
        ? work
        : { ...work, write: (place + 1) * 2 ** 32 + (work.write ?? lastPosition) },
    );
  }

  takeFarWork(isWanted: (work: FarWork) => boolean): FarWork[] {
    const all = this.#farWork.splice(0);
    all.forEach((work) => void (isWanted(work) || this.#farWork.push(work)));
    return all.filter(isWanted);
  }

  /** The statement that gives the other shards the rows of the one that has led a write. */
  takeWorded(): string | undefined {
    const worded = this.#worded;
    this.#worded = undefined;
    return worded;
  }

  dropErrands(): void {
    this.#errands = [];
    this.#relays = [];
    this.#characters = 0;
    this.#holders = new Map();
  }

  /** One that the present statement has fired twice, although that changes its result. */
  get repeatedTrigger(): string | undefined {
    return [...this.#fired].find(
      ([, { announced, firings, isDoubtful }]) =>
        isDoubtful && announced.length > 1 && !actAsOne(announced, firings),
    )?.[0];
  }

  /**
   * A called statement begins. Returns what puts back the reports of the calling one. `isOwn`: the call is for this work.
   * `isDue`: that work is a part of the calling statement.
   */
  setAside(isOwn?: (work: FarWork) => boolean, isDue = false): () => void {
    const ownWork = isOwn === undefined ? [] : this.takeFarWork(isOwn);
    const farWork = this.#farWork;
    this.#farWork = ownWork;
    const own = [this.#dealt, this.#worded, this.#fired, this.#parentValues, this.#reportedCopies] as const;
    this.#parentValues = isDue ? this.#parentValues : new Map();
    this.#fired = isDue ? this.#fired : new Map();
    const [starts, returned, keptRows] = [this.#starts, this.#returned, this.#keptRows];
    [this.#returned, this.#keptRows] = [new Map(), []];
    this.#starts = isOwn === undefined ? new StatementStarts() : starts;
    const queuedLast = this.#queuedLast;
    this.#queuedLast = isOwn === undefined ? new Map() : queuedLast;
    const [links, postponed] = [this.loadedLinks.splice(0), [...this.postponed]];
    const relocating = this.relocating.splice(0);
    [this.#dealt, this.#reportedCopies] = [new Map(), new Set()];
    this.#worded = undefined;
    this.postponed.clear();
    return () => {
      [this.#dealt, this.#worded, this.#fired, this.#parentValues, this.#reportedCopies] = own;
      this.#queuedLast = queuedLast;
      [this.#starts, this.#returned, this.#keptRows] = [starts, returned, keptRows];
      this.loadedLinks.splice(0, this.loadedLinks.length, ...links);
      this.relocating.splice(0, this.relocating.length, ...relocating);
      this.#farWork.splice(0).forEach((work) => void farWork.push(work));
      this.#farWork = farWork;
      postponed.forEach((shard) => void this.postponed.add(shard));
    };
  }

  /** The first shard that asks gives its own time to all. */
  commonTime(own: string): string {
    this.#commonTime ??= own;
    return this.#commonTime;
  }

  forgetCommonTime(): void {
    this.#commonTime = undefined;
  }

  /** A write of a reference table begins, or is tried again. */
  copiesBegin(): void {
    this.forgetCommonTime();
    this.#reportedCopies = new Set();
  }

  /** Also if it is tried again. */
  statementBegins(): void {
    this.#unsettled = undefined;
    this.dropErrands();
    this.#commonTime = undefined;
    this.changes.clear();
    this.#dealt.clear();
    this.#returned.clear();
    this.#keptRows = [];
    this.#worded = undefined;
    this.loadedLinks.length = 0;
    this.relocating.length = 0;
    this.#fired.clear();
    this.starts.forgetFrom(0);
    this.#parentValues.clear();
  }
}
