/** Estimates the memory that connections keep. A shared text counts for the first one that has it. */
import type { Statement, Text } from "./statements.ts";

/** What one session may keep. It leaves room for several statements of the largest size. */
export const maxSessionBytes = 256 * 1024 * 1024;
/** A byte that arrives takes at most about so many in memory. */
export const maxGrowth = 64;

const statementBytes = 600;
const entryBytes = 64;

export class MemoryEstimate {
  readonly #seen = new Set<Text>();
  #bytes = 0;

  add(bytes: number, entries = 0): void {
    this.#bytes += bytes + entries * entryBytes;
  }

  statements(all: Iterable<Statement | undefined> = []): void {
    for (const statement of all) {
      this.add(0, 2);
      if (statement !== undefined && !this.#seen.has(statement.text)) {
        this.#seen.add(statement.text);
        this.add(statementBytes + statement.body.length + statement.text.key.length);
      }
    }
  }

  named(all: ReadonlyMap<string, Statement> | undefined): void {
    this.statements(all?.values());
    for (const name of all?.keys() ?? []) {
      this.add(name.length);
    }
  }

  /** What was added since the last time. */
  take(): number {
    const bytes = this.#bytes;
    this.#bytes = 0;
    return bytes;
  }
}
