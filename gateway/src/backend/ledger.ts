/**
 * What a server connection still owes answers to, in order, and whether it answers at all. Parallel arrays that only
 * ever grow: nothing is allocated per message.
 */
import type { Effect, StatementFacts } from "../facts/statement-facts.ts";
import type { SettingValues } from "../facts/tenant-settings.ts";
import type { Statement } from "./statements.ts";

/** Kinds of entries. "Hidden": the client didn't send it and doesn't see the answer. "Made": the server isn't asked, we answer. */
export const owed = {
  none: 0,
  query: 1,
  functionCall: 2,
  parse: 3,
  parseHidden: 4,
  bind: 6,
  describe: 7,
  execute: 8,
  close: 9,
  closeHidden: 10,
  closeMade: 11,
  sync: 12,
  internal: 14,
  copyEnd: 15,
  /** A message that fails on the server, whose error is replaced by ours. */
  failing: 16,
  describeHidden: 17,
  /** A Parse that makes one of the client's statements under the client's own name. */
  nameHidden: 18,
} as const;

/** The server answers these with ReadyForQuery. */
const endsRequest: ReadonlySet<number> = new Set([owed.query, owed.sync, owed.functionCall, owed.internal]);

const madeKinds = (1 << owed.closeMade) | (1 << owed.copyEnd);

/** What the server does with messages that come now. */
export type Mode =
  | "answering"
  /** It takes the data of a COPY, and ignores Sync. */
  | "copying in"
  /** An extended-protocol error has come: it ignores everything until Sync. */
  | "skipping";

const setsBack = (effect: Effect): boolean =>
  effect.kind === "reset-all" ||
  effect.kind === "discard-all" ||
  effect.kind === "deallocate-all" ||
  (effect.kind === "set" && (effect.value === null || effect.name === "quorate.read"));

export class Ledger {
  #kinds = new Uint8Array(16);
  #fingerprints = new Int32Array(16);
  /** How many there are of each kind: a client may pipeline a hundred thousand. */
  readonly #counts = new Int32Array(32);
  #statements: (Statement | undefined)[] = [];
  #previous: (Statement | undefined)[] = [];
  #names: (string | undefined)[] = [];
  #facts: (StatementFacts | undefined)[] = [];
  #mask = 15;
  #head = 0;
  /** The kind of the first entry, which is asked for several times per message. */
  #first: number = owed.none;
  #length = 0;
  /** How many there ever were, and how many when the last one came that sets a session back. */
  #pushed = 0;
  #lastReset = 0;
  #lastChange = 0;
  #lastSync = 0;
  #mode: Mode = "answering";
  /** For the few entries that name a tenant, by the value that `#pushed` had with them. */
  #tenants: Map<number, SettingValues> | undefined;

  get length(): number {
    return this.#length;
  }

  get mode(): Mode {
    return this.#mode;
  }

  copyInBegins(): void {
    this.#mode = "copying in";
  }

  /** It copies in for an Execute, which the client ends with a Sync. */
  get copiesUnsynced(): boolean {
    return this.#mode === "copying in" && this.head === owed.execute;
  }

  copyInEnds(): void {
    if (this.#mode === "copying in") {
      this.#mode = "answering";
    }
  }

  skips(): void {
    this.#mode = "skipping";
  }

  /** A Sync is sent. */
  synced(): void {
    if (this.#mode === "copying in") {
      return;
    }
    this.#mode = "answering";
    this.push(owed.sync);
    this.#lastSync = this.#pushed;
  }

  /** The client has sent all data of a COPY. True: what Sync came before was ignored, another has to come. */
  copyEnds(): boolean {
    if (this.#mode === "copying in") {
      this.#mode = "answering";
      return this.head === owed.execute;
    }
    if (this.#length > 0) {
      this.push(owed.copyEnd);
    }
    return false;
  }

  get head(): number {
    return this.#first;
  }

  /**
   * `name`: the client's name of a statement that this entry changes, `previous` what it stood for. `fingerprint`: of
   * what is bound or executed, 0 if that isn't known.
   */
  push(
    kind: number,
    facts?: StatementFacts,
    statement?: Statement,
    name?: string,
    previous?: Statement,
    fingerprint = 0,
  ): void {
    if (this.#length > this.#mask) {
      this.#grow();
    }
    const at = (this.#head + this.#length) & this.#mask;
    this.#kinds[at] = kind;
    this.#fingerprints[at] = fingerprint;
    (this.#counts[kind] as number)++;
    this.#facts[at] = facts;
    this.#statements[at] = statement;
    this.#names[at] = name;
    this.#previous[at] = previous;
    if (this.#length++ === 0) {
      this.#first = kind;
    }
    this.#pushed++;
    if (facts?.effects?.some(setsBack) === true) {
      this.#lastReset = this.#pushed;
    }
    if (facts !== undefined) {
      this.#lastChange = this.#pushed;
    }
  }

  /** The next entry may do what its text doesn't show, as the call of a function may. */
  expectHiddenChange(): void {
    this.#lastChange = this.#pushed + 1;
  }

  /** A statement that may change settings is owed an answer. The end of a transaction is one, because of SET LOCAL. */
  get mayChangeSettings(): boolean {
    return this.#lastChange > this.#pushed - this.#length;
  }

  /**
   * RESET, DISCARD ALL or DEALLOCATE ALL is owed an answer. What comes behind it may need the session's startup
   * parameters, which are made again after it, and may name statements that it removes. A change of the read level
   * counts too, because the next request must already have that level.
   */
  get setsBack(): boolean {
    return this.#lastReset > this.#pushed - this.#length;
  }

  /** The last entry sets these. They count from when it has run, because a client may send many transactions at once. */
  namesTenant(values: SettingValues | undefined): void {
    if (values !== undefined) {
      this.#tenants ??= new Map();
      this.#tenants.set(this.#pushed, values);
    }
  }

  /** Returns what the first entry sets, and forgets that of earlier ones, which the server has skipped. */
  takeTenant(): SettingValues | undefined {
    const tenants = this.#tenants;
    if (tenants === undefined) {
      return undefined;
    }
    const head = this.#pushed - this.#length + 1;
    const values = tenants.get(head);
    for (const number of tenants.keys()) {
      if (number > head) {
        return values;
      }
      tenants.delete(number);
    }
    this.#tenants = undefined;
    return values;
  }

  kind(index: number): number {
    return this.#kinds[(this.#head + index) & this.#mask] as number;
  }
  facts(index: number): StatementFacts | undefined {
    return this.#facts[(this.#head + index) & this.#mask];
  }
  statement(index: number): Statement | undefined {
    return this.#statements[(this.#head + index) & this.#mask];
  }
  name(index: number): string | undefined {
    return this.#names[(this.#head + index) & this.#mask];
  }
  previous(index: number): Statement | undefined {
    return this.#previous[(this.#head + index) & this.#mask];
  }

  fingerprint(index: number): number {
    return this.#fingerprints[(this.#head + index) & this.#mask] as number;
  }

  /** The fingerprint of what the server executes now; 0: nothing, or nothing that has one. */
  get executing(): number {
    for (let index = 0; index < this.#length; index++) {
      const fingerprint = this.fingerprint(index);
      if (fingerprint !== 0 || endsRequest.has(this.kind(index))) {
        return fingerprint;
      }
    }
    return 0;
  }

  /** Whether it is being executed, or something in front of it in the same request: answers may be kept until Sync. */
  executes(fingerprint: number): boolean {
    for (let index = 0; index < this.#length; index++) {
      if (this.fingerprint(index) === fingerprint) {
        return true;
      }
      if (endsRequest.has(this.kind(index))) {
        return false;
      }
    }
    return false;
  }

  pop(): void {
    this.#completed = 0;
    (this.#counts[this.#kinds[this.#head] as number] as number)--;
    this.#statements[this.#head] = undefined;
    this.#previous[this.#head] = undefined;
    this.#length--;
    // The next request uses the same places, which are still in the processor's cache.
    this.#head = this.#length === 0 ? 0 : (this.#head + 1) & this.#mask;
    this.#first = this.#length === 0 ? owed.none : this.kind(0);
  }

  /** A statement of the first entry has completed: what that does to the session, if anything. */
  completed(): Effect | undefined {
    const effects = this.#facts[this.#head]?.effects;
    return effects?.[this.head === owed.query ? this.#completed++ : 0];
  }
  /** A statement with an effect has completed, of the query that is being answered. */
  get hasCompleted(): boolean {
    return this.#completed > 0;
  }
  /** So many statements of the query that is being answered. */
  #completed = 0;

  /** The first entry of this kind, or -1. */
  find(kind: number): number {
    if (this.#counts[kind] === 0) {
      return -1;
    }
    for (let index = 0; index < this.#length; index++) {
      if (this.kind(index) === kind) {
        return index;
      }
    }
    return -1;
  }

  /** Those of these named statements whose Parse has not been answered yet. */
  namesOwed(named: ReadonlyMap<string, Statement> | undefined): Map<string, Statement> | undefined {
    const found = new Map<string, Statement>();
    for (let index = 0; index < this.#length; index++) {
      const name = this.name(index) ?? "";
      const statement = named?.get(name);
      if (statement !== undefined && this.kind(index) === owed.parse) {
        found.set(name, statement);
      }
    }
    return found.size === 0 ? undefined : found;
  }

  /** The named statements whose Parse has been answered are gone, so no skipped message brings them back. */
  forgetAnsweredStatements(): void {
    const unanswered = new Set<Statement | undefined>();
    for (let index = 0; index < this.#length; index++) {
      if (this.name(index) !== "" && !unanswered.has(this.previous(index))) {
        this.#previous[(this.#head + index) & this.#mask] = undefined;
      }
      if (this.kind(index) === owed.parse) {
        unanswered.add(this.statement(index));
      }
    }
  }

  /** Whether an entry from `from` on binds this statement. */
  binds(statement: Statement, from: number): boolean {
    for (let index = from; index < this.#length; index++) {
      if (this.kind(index) === owed.bind && this.statement(index) === statement) {
        return true;
      }
    }
    return false;
  }

  /** Identifies the entry that is pushed next. */
  get nextPosition(): number {
    return this.#pushed + 1;
  }

  /** Whether this entry, or the one after it, belongs to a request whose Sync has been sent: it may fail yet. */
  isOwedBeforeSync(position: number): boolean {
    return position < this.#lastSync && position + 1 > this.#pushed - this.#length;
  }

  /**
   * The unnamed statement is `statement` again after all before `from` has come to nothing. True if a later request has
   * replaced it already: then that one goes back to it, if it fails in its turn.
   */
  restoreUnnamed(from: number, statement: Statement | undefined): boolean {
    for (let index = from; index < this.#length; index++) {
      const kind = this.kind(index);
      if (kind === owed.query) {
        return true;
      }
      if (this.name(index) !== "" || kind === owed.bind || kind === owed.describe) {
        continue;
      }
      this.#previous[(this.#head + index) & this.#mask] = statement;
      return true;
    }
    return false;
  }

  /** Answers of our own are due. */
  get headIsMade(): boolean {
    return ((madeKinds >> this.#first) & 1) === 1;
  }

  /** Nothing that the server answers is owed. */
  get onlyMade(): boolean {
    return this.#length === this.count(owed.closeMade) + this.count(owed.copyEnd);
  }

  /** Nothing is owed to a client. */
  get onlyInternal(): boolean {
    return this.#length === this.count(owed.internal);
  }

  count(kind: number): number {
    return this.#counts[kind] as number;
  }

  /** How many ReadyForQuery messages the client still expects. */
  countReady(): number {
    return this.count(owed.query) + this.count(owed.sync) + this.count(owed.functionCall);
  }

  /** Whether a statement with this effect is owed an answer. */
  mayDo(what: Effect["kind"]): boolean {
    for (let index = 0; index < this.#length; index++) {
      const facts = this.facts(index);
      if (facts?.effects?.some((effect) => effect.kind === what)) {
        return true;
      }
    }
    return false;
  }

  /** Whether this named statement will be gone when the server gets the next message. */
  deallocates(statement: Statement): boolean {
    for (let index = this.setsBack ? this.#length - 1 : -1; index >= 0; index--) {
      if (this.kind(index) === owed.parse && this.statement(index) === statement) {
        return false;
      }
      if (
        this.facts(index)?.effects?.some(({ kind }) => kind === "deallocate-all" || kind === "discard-all")
      ) {
        return true;
      }
    }
    return false;
  }

  /** A COMMIT PREPARED or a ROLLBACK PREPARED is owed an answer. */
  get finishesPrepared(): boolean {
    for (let index = 0; index < this.#length; index++) {
      if (this.facts(index)?.finishesPrepared) {
        return true;
      }
    }
    return false;
  }

  /** Something owed changes more than rows: settings, or whether there is a transaction. */
  get hasEffects(): boolean {
    for (let index = 0; index < this.#length; index++) {
      if (this.facts(index) !== undefined) {
        return true;
      }
    }
    return false;
  }

  /** Removes the entry at `index`, which need not be the first: for Sync messages that a COPY swallows. */
  remove(index: number): void {
    (this.#counts[this.kind(index)] as number)--;
    for (let at = index; at < this.#length - 1; at++) {
      const to = (this.#head + at) & this.#mask;
      const from = (this.#head + at + 1) & this.#mask;
      this.#kinds[to] = this.#kinds[from] as number;
      this.#fingerprints[to] = this.#fingerprints[from] as number;
      this.#facts[to] = this.#facts[from];
      this.#statements[to] = this.#statements[from];
      this.#names[to] = this.#names[from];
      this.#previous[to] = this.#previous[from];
    }
    this.#length--;
    this.#pushed--;
    this.#lastSync = Math.min(this.#lastSync, this.#pushed);
    this.#first = this.#length === 0 ? owed.none : this.kind(0);
  }

  clear(): void {
    this.#counts.fill(0);
    this.#length = 0;
    this.#first = owed.none;
    this.#statements = [];
    this.#previous = [];
  }

  #grow(): void {
    const size = this.#mask + 1;
    const turn = <T>(list: readonly T[]): T[] =>
      Array.from({ length: size }, (_, index) => list[(this.#head + index) & this.#mask] as T);
    const kinds = new Uint8Array(size * 2);
    const fingerprints = new Int32Array(size * 2);
    for (let index = 0; index < size; index++) {
      kinds[index] = this.kind(index);
      fingerprints[index] = this.fingerprint(index);
    }
    this.#facts = turn(this.#facts);
    this.#statements = turn(this.#statements);
    this.#names = turn(this.#names);
    this.#previous = turn(this.#previous);
    this.#kinds = kinds;
    this.#fingerprints = fingerprints;
    this.#head = 0;
    this.#mask = size * 2 - 1;
  }
}
