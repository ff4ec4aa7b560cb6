/**
 * Settings changed inside a transaction hold for the session only if it commits; savepoints nest. This keeps the
 * changes of the open transaction by savepoint, each setting once: a transaction may set one a million times.
 */

import type { Change } from "../backend/settings.ts";
import type { Effect } from "../facts/statement-facts.ts";

/** What has changed since a savepoint, or since the transaction began; the last change is the last. */
class Level {
  readonly savepoint: string | undefined;
  #afterReset = false;
  readonly #values = new Map<string, string | null>();

  constructor(savepoint?: string) {
    this.savepoint = savepoint;
  }

  add(change: Change): void {
    if (change === "reset-all") {
      this.#afterReset = true;
      this.#values.clear();
      return;
    }
    this.#values.delete(change.name);
    this.#values.set(change.name, change.value);
  }

  get changes(): readonly Change[] {
    const changes: Change[] = [...this.#values].map(([name, value]) => ({ name, value }));
    return this.#afterReset ? ["reset-all", ...changes] : changes;
  }
}

export class PendingSettings {
  #levels = [new Level()];

  /**
   * A statement with an effect has completed. Returns the changes that have become the session's, if it ended a
   * transaction; `rolledBack` is told by its tag (COMMIT of a failed transaction answers ROLLBACK).
   */
  completed(effect: Effect, rolledBack: boolean): readonly Change[] | undefined {
    switch (effect.kind) {
      case "set":
        this.#add({ name: effect.name, value: effect.value });
        return undefined;
      case "reset-all":
        this.#add("reset-all");
        return undefined;
      case "commit":
        return rolledBack ? this.discard() : this.take();
      case "rollback":
        return this.discard();
      case "savepoint":
        this.#levels.push(new Level(effect.name));
        return undefined;
      case "rollback-to":
        this.#levels.splice(this.#levelOf(effect.name), this.#levels.length, new Level(effect.name));
        return undefined;
      case "release":
        for (const { changes } of this.#levels.splice(Math.max(1, this.#levelOf(effect.name)))) {
          for (const change of changes) {
            this.#add(change);
          }
        }
        return undefined;
      default:
        return undefined;
    }
  }

  /** What has changed, in order, if the transaction commits. */
  get changes(): readonly Change[] {
    return this.#levels.flatMap(({ changes }) => changes);
  }

  get savepoints(): number {
    return this.#levels.length - 1;
  }

  /** The transaction has committed: its changes are the session's. */
  take(): readonly Change[] {
    const { changes } = this;
    this.#levels = [new Level()];
    return changes;
  }

  discard(): undefined {
    this.#levels = [new Level()];
    return undefined;
  }

  #add(change: Change): void {
    this.#levels.at(-1)?.add(change);
  }

  /** A savepoint that isn't known was made before anything was set. */
  #levelOf(savepoint: string): number {
    return Math.max(
      0,
      this.#levels.findLastIndex((each) => each.savepoint === savepoint),
    );
  }
}
