/** The prepared statements that a client has named, and what it was told about them. */
import type { MemoryEstimate } from "../backend/memory-estimate.ts";
import type { Statement } from "../backend/statements.ts";
import type { TypeIds } from "./type-ids.ts";

/** A client may describe any number of texts without a name. */
const maxTold = 2_000;

export class SessionStatements {
  #named: Map<string, Statement> | undefined;
  #unnamed: Statement | undefined;
  #told: Told | undefined;
  #typeIds: TypeIds | undefined;
  #definitions: object | undefined;

  /** Stands for the definitions that the present request is parsed with, if a shard refuses it under other ones. */
  get definitions(): object | undefined {
    return this.#definitions;
  }

  areParsedWith(definitions: object | undefined): void {
    this.#definitions = definitions;
  }

  get(name: string): Statement | undefined {
    return name === "" ? this.#unnamed : this.#named?.get(name);
  }

  /** The name stands for this statement from now on, or for none. */
  set(name: string, statement: Statement | undefined): void {
    if (name === "") {
      this.#unnamed = statement;
    } else if (statement === undefined) {
      this.#named?.delete(name);
    } else {
      this.#named ??= new Map();
      this.#named.set(name, statement);
    }
  }

  get named(): ReadonlyMap<string, Statement> | undefined {
    return this.#named;
  }

  /** Only these have names. The unnamed one is in no list, and lives on. */
  keepOnly(named: Map<string, Statement> | undefined): void {
    this.#named = named;
  }

  /** Another statement takes the place of one. */
  replace(old: Statement, made: Statement): void {
    if (this.#unnamed === old) {
      this.#unnamed = made;
    }
    for (const [name, each] of this.#named ?? []) {
      if (each === old) {
        this.#named?.set(name, made);
      }
    }
  }

  /** What it was told of any; undefined: nothing. */
  get told(): Told | undefined {
    return this.#told;
  }

  ensureTold(): Told {
    this.#told ??= new Told();
    return this.#told;
  }

  forgetTold(): void {
    this.#told = undefined;
  }

  /** Only while the client is on another side of an import than it began on, whose ids its driver may have kept. */
  get typeIds(): TypeIds | undefined {
    return this.#typeIds;
  }

  /** It goes to the other side, or back. What it was told must be noted again, with that side's ids. */
  crossed(typeIds: TypeIds): void {
    this.#typeIds = this.#typeIds === undefined ? typeIds : undefined;
    this.#told = undefined;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.named(this.#named);
    estimate.statements([this.#unnamed]);
    this.#told?.estimateMemory(estimate);
  }
}

/** The shapes of rows, and types of parameters, that the client was told of. */
export class Told {
  #rows: Map<Statement, number> | undefined;
  #types: Map<Statement, Buffer> | undefined;
  #last: Statement | undefined;
  #lastShape = 0;

  rows(statement: Statement): number | undefined {
    return statement === this.#last ? this.#lastShape : this.#rows?.get(statement);
  }

  types(statement: Statement): Buffer | undefined {
    return this.#types?.get(statement);
  }

  noteRows(statement: Statement, shape: number): void {
    if (statement === this.#last && shape === this.#lastShape) {
      return;
    }
    this.#last = statement;
    this.#lastShape = shape;
    this.#rows = withRoom(this.#rows);
    this.#rows.set(statement, shape);
  }

  noteTypes(statement: Statement, types: Buffer): void {
    this.#types = withRoom(this.#types);
    this.#types.set(statement, types);
  }

  forget(statement: Statement): void {
    if (this.#rows?.delete(statement)) {
      this.#last = undefined;
    }
    this.#types?.delete(statement);
  }

  /** What was told of the old one holds for the other. */
  move(old: Statement, made: Statement): void {
    const [shape, types] = [this.rows(old), this.types(old)];
    if (shape !== undefined) {
      this.#rows?.set(made, shape);
      this.#last = undefined;
    }
    if (types !== undefined) {
      this.#types?.set(made, types);
    }
    this.forget(old);
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.statements(this.#rows?.keys());
    estimate.statements(this.#types?.keys());
  }
}

function withRoom<T>(map: Map<Statement, T> | undefined): Map<Statement, T> {
  if (map === undefined) {
    return new Map();
  }
  if (map.size >= maxTold) {
    map.clear();
  }
  return map;
}
