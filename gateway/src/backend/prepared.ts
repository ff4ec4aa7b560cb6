/**
 * The statements that one server connection has. A client may use the copy that another client has left there, but only
 * if that was parsed and planned no earlier than its own statement. So it never meets an older definition or an older
 * result of a function than on a connection of its own.
 */
import type { MemoryEstimate } from "./memory-estimate.ts";
import { nameless, nextEvent, type Statement } from "./statements.ts";

const maxStatements = 500;
/** Of their texts, which stay in memory after their clients have closed them. */
const maxBytes = 32 * 1024 * 1024;
const none: readonly Statement[] = [];
/** No rows have this shape. */
const noRows = 0;

export class Copy {
  /** The statement for which it was prepared. */
  readonly statement: Statement;
  /** False: it was parsed with other settings than its name stands for. */
  readonly isShared: boolean;
  /** Of its Parse in the connection's ledger. */
  readonly position: number;
  /** 0: it can't be used, but something may be there under its name. */
  #parsedAt = nextEvent();
  /** 0: it has no plan yet. */
  #boundAt = 0;
  #rows: number | undefined;
  #isAwaited = false;

  constructor(statement: Statement, isShared: boolean, position: number) {
    this.statement = statement;
    this.isShared = isShared;
    this.position = position;
  }

  serves(statement: Statement): boolean {
    const [own, wanted] = [this.statement.types, statement.types];
    return (
      this.#parsedAt > statement.parsedAt &&
      (this.#boundAt === 0 || this.#boundAt > statement.boundAt) &&
      (this.statement === statement ||
        (this.isShared && (own === wanted || (wanted !== undefined && own?.equals(wanted) === true))))
    );
  }

  invalidate(): void {
    this.#parsedAt = 0;
  }

  noteBind(): void {
    this.#boundAt ||= nextEvent();
  }

  /** The shape of its rows, once the server has described it. */
  get rows(): number | undefined {
    return this.#rows;
  }

  /** Its client waits for that description. */
  get isAwaited(): boolean {
    return this.#isAwaited;
  }

  await(): void {
    this.#isAwaited = true;
  }

  /** `shape`: undefined if it has no rows. Returns true if its client has waited for this. */
  noteRows(shape: number | undefined): boolean {
    const wasAwaited = this.#isAwaited;
    this.#rows = shape ?? noRows;
    this.#isAwaited = false;
    return wasAwaited;
  }
}

export class Prepared {
  /** By their names on the server, the oldest first. */
  readonly #named = new Map<Buffer, Copy>();
  #bytes = 0;
  #unnamed: Copy | undefined;

  get size(): number {
    return this.#named.size;
  }

  #under({ serverName }: Statement): Copy | undefined {
    return serverName === nameless ? this.#unnamed : this.#named.get(serverName);
  }

  /** The copy that this statement may use. */
  find(statement: Statement): Copy | undefined {
    const copy = this.#under(statement);
    return copy?.serves(statement) ? copy : undefined;
  }

  /** The copy that was prepared for this very statement. */
  madeFor(statement: Statement): Copy | undefined {
    const copy = this.#under(statement);
    return copy?.statement === statement ? copy : undefined;
  }

  /** Takes the place of another one of its name, or of the oldest ones. Returns the statements that must be closed first. */
  add(copy: Copy): readonly Statement[] {
    const { serverName, body } = copy.statement;
    if (serverName === nameless) {
      this.#unnamed = copy;
      return none;
    }
    const before = this.#named.get(serverName);
    const closed = before === undefined ? [] : [this.#remove(before)];
    for (const oldest of this.#named.values()) {
      if (this.#named.size < maxStatements && this.#bytes <= maxBytes) {
        break;
      }
      closed.push(this.#remove(oldest));
    }
    this.#named.set(serverName, copy);
    this.#bytes += body.length;
    return closed;
  }

  #remove({ statement }: Copy): Statement {
    this.#named.delete(statement.serverName);
    this.#bytes -= statement.body.length;
    return statement;
  }

  /** The server has dropped its unnamed statement, as it does for a simple query. */
  forgetUnnamed(): void {
    this.#unnamed = undefined;
  }

  /** The server has skipped or refused the Parse of this statement. */
  notParsed(statement: Statement): void {
    this.madeFor(statement)?.invalidate();
  }

  /** The server has skipped the Close of this statement, so its name is still taken. */
  notClosed(statement: Statement): void {
    if (!this.#named.has(statement.serverName)) {
      this.#named.set(statement.serverName, new Copy(statement, false, 0));
      this.#bytes += statement.body.length;
      this.notParsed(statement);
    }
  }

  /** Some of the named ones may be gone, so each is prepared again when it is needed. */
  distrust(): void {
    for (const copy of this.#named.values()) {
      copy.invalidate();
    }
  }

  /** None of the named ones is there any more. */
  clear(): void {
    this.#named.clear();
    this.#bytes = 0;
  }

  /** All that stand under names of ours, which the caller closes. */
  takeAll(): readonly Statement[] {
    const all = [...this.#named.values()].map(({ statement }) => statement);
    this.clear();
    return all;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.statements([...this.#named.values(), this.#unnamed].map((copy) => copy?.statement));
  }
}
