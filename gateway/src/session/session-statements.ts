/** The prepared statements that a client has named. */
import type { MemoryEstimate } from "../backend/memory-estimate.ts";
import type { Statement } from "../backend/statements.ts";
import type { TypeIds } from "./type-ids.ts";

/** A client has a few ways of beginning a transaction. */
const maxFailedBegins = 100;

export class SessionStatements {
  #failedBegins: Set<string> | undefined;
  #named: Map<string, Statement> | undefined;
  #unnamed: Statement | undefined;
  #typeIds: TypeIds | undefined;

  get(name: string): Statement | undefined {
    return name === "" ? this.#unnamed : this.#named?.get(name);
  }

  /** The name stands for this statement from now on, or for none. */
  set(name: string, statement: Statement | undefined): void {
    if (statement !== undefined) {
      this.#failedBegins?.delete(name);
    }
    if (name === "") {
      this.#unnamed = statement;
    } else if (statement === undefined) {
      this.#named?.delete(name);
    } else {
      this.#named ??= new Map();
      this.#named.set(name, statement);
    }
  }

  /** The gateway has failed a Parse of BEGIN under this name. A pipeline may execute it before the client knows that. */
  noteFailedBegin(name: string): void {
    this.#failedBegins = new Set([...(this.#failedBegins ?? []), name].slice(-maxFailedBegins));
  }

  isFailedBegin(name: string): boolean {
    return this.#failedBegins?.has(name) === true;
  }

  get named(): ReadonlyMap<string, Statement> | undefined {
    return this.#named;
  }

  /** Only these have names. The unnamed one is in no list, and lives on. */
  keepOnly(named: Map<string, Statement> | undefined): void {
    this.#named = named;
  }

  /** Only while the client is on another side of an import than it began on, whose ids its driver may have kept. */
  get typeIds(): TypeIds | undefined {
    return this.#typeIds;
  }

  /** It goes to the other side, or back. */
  crossed(typeIds: TypeIds): void {
    this.#typeIds = this.#typeIds === undefined ? typeIds : undefined;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.named(this.#named);
    estimate.statements([this.#unnamed]);
  }
}
