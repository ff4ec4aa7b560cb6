/** The shared statements that one server connection has, and what is known of them there. */
import type { MemoryEstimate } from "./memory-estimate.ts";
import type { Statement } from "./statements.ts";

const maxStatements = 500;
/**
 * PostgreSQL keeps the types that it has found for parameters, and converts silently when a column has got another one.
 * Nothing tells us of such a change if it is made elsewhere. So a client's Parse relies on ours only for this long.
 */
const typesGoodForMs = 1_000;
/** In a sharded database the map tells of it. To prepare again costs six plans on each connection of each shard. */
const typesOfMapGoodForMs = 60_000;

type Entry = {
  readonly statement: Statement;
  readonly preparedAtMs: number;
  /** See `SessionStatements.definitions`. */
  readonly definitions: object | undefined;
  /** The shape of its rows here, if it was described. */
  readonly rows: number | undefined;
  /** The types of its parameters here, likewise: what stands in ParameterDescription. */
  readonly types: Buffer | undefined;
};

export class Prepared {
  readonly #here = new Map<Statement, Entry>();
  /** One request asks for the same statement half a dozen times. */
  #last: Entry | undefined;
  /** Their old plans are still here under their names. */
  readonly #stale = new Set<Statement>();
  #epoch = 0;
  #suspects: Set<Statement> | undefined;

  #unnamed: Statement | undefined;

  /** The unnamed one there, if we know it. */
  get unnamed(): Statement | undefined {
    return this.#unnamed;
  }

  setUnnamed(statement: Statement | undefined): void {
    this.#unnamed = statement;
  }

  /** It is not there, neither under its name nor as the unnamed statement. */
  dropAll(statement: Statement): void {
    this.drop(statement);
    if (this.#unnamed === statement) {
      this.#unnamed = undefined;
    }
  }

  get size(): number {
    return this.#here.size;
  }

  has(statement: Statement): boolean {
    return this.#find(statement) !== undefined;
  }

  add(statement: Statement, nowMs: number, definitions?: object): void {
    this.#keep({ statement, preparedAtMs: nowMs, definitions, rows: undefined, types: undefined });
  }

  #keep(entry: Entry): void {
    this.#here.set(entry.statement, entry);
    this.#last = entry;
  }

  #find(statement: Statement): Entry | undefined {
    if (this.#last?.statement !== statement) {
      this.#last = this.#here.get(statement);
    }
    return this.#last;
  }

  /** A client parses it: it is prepared again if its parameters might get other types now. */
  dropIfOld(statement: Statement, nowMs: number, definitions?: object): void {
    const entry = statement.infersTypes ? this.#find(statement) : undefined;
    const areSame = definitions !== undefined && entry?.definitions === definitions;
    if (nowMs - (entry?.preparedAtMs ?? nowMs) > (areSame ? typesOfMapGoodForMs : typesGoodForMs)) {
      this.drop(statement);
    }
  }

  /** Its plan is stale. It will be prepared again when it's needed. */
  drop(statement: Statement): void {
    this.#forget(statement);
    this.#stale.add(statement);
  }

  #forget(statement: Statement): void {
    this.#here.delete(statement);
    this.#last = undefined;
  }

  /** None of them is there any more. */
  clear(): void {
    this.#here.clear();
    this.#last = undefined;
  }

  /** All that stand under names of ours, which the caller closes. */
  takeAll(): ReadonlySet<Statement> {
    const all = new Set([...this.#here.keys(), ...this.#stale]);
    this.clear();
    this.#stale.clear();
    return all;
  }

  /** The oldest, when there are too many; no longer one of this connection's. */
  evict(): Statement | undefined {
    if (this.#here.size < maxStatements) {
      return undefined;
    }
    for (const oldest of this.#here.keys()) {
      this.#forget(oldest);
      return oldest;
    }
    return undefined;
  }

  /** True, once, for a statement whose old plan is still there under its name. */
  takeStale(statement: Statement): boolean {
    return this.#stale.delete(statement);
  }

  /** It was prepared here before definitions changed. A client that parses it now must not get the old plan. */
  outdated(statement: Statement, epoch: number): boolean {
    if (this.#epoch !== epoch) {
      this.#epoch = epoch;
      this.#suspects = new Set(this.#here.keys());
    }
    return this.#suspects?.delete(statement) ?? false;
  }

  rows(statement: Statement): number | undefined {
    return this.#find(statement)?.rows;
  }

  noteRows(statement: Statement, shape: number): void {
    const entry = this.#find(statement);
    if (entry !== undefined && entry.rows !== shape) {
      this.#keep({ ...entry, rows: shape });
    }
  }

  types(statement: Statement): Buffer | undefined {
    return this.#find(statement)?.types;
  }

  /** What a ParameterDescription in [start, end) says; undefined if there are no parameters. */
  noteTypes(statement: Statement, bytes: Buffer, start: number, end: number): Buffer | undefined {
    if (end - start <= 7) {
      return undefined;
    }
    const entry = this.#find(statement);
    const known = entry?.types;
    if (known?.compare(bytes, start + 5, end) === 0) {
      return known;
    }
    const types = Buffer.from(bytes.subarray(start + 5, end));
    if (entry !== undefined) {
      this.#keep({ ...entry, types });
    }
    return types;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    for (const some of [this.#here.keys(), this.#stale, this.#suspects, [this.#unnamed]]) {
      estimate.statements(some);
    }
  }
}
