/** The server connections that a pool has: those that are being made, those that are idle, and how many are too many. */
import type { Connection } from "./connection.ts";
import { takeIdle } from "./take-idle.ts";
import type { Waiter } from "./waiters.ts";

export class PoolConnections {
  readonly #all = new Set<Connection>();
  readonly #idle: Connection[] = [];
  #connecting = 0;
  #shed = 0;
  readonly #widenedFor = new Set<string>();

  get beyondSize(): number {
    return this.#widenedFor.size;
  }

  widen(isWide: boolean, purpose: string): void {
    this.#widenedFor[isWide ? "add" : "delete"](purpose);
  }

  get all(): ReadonlySet<Connection> {
    return this.#all;
  }

  /** What was used last is last. */
  get idle(): readonly Connection[] {
    return this.#idle;
  }

  /** Idle ones that were last used, or made, before these times. */
  idleSince(usedMs: number, madeMs: number): Connection[] {
    return this.#idle.filter(
      ({ usage }) => usage.isExpired || usage.usedAtMs < usedMs || usage.connectedAtMs < madeMs,
    );
  }

  get connecting(): number {
    return this.#connecting;
  }

  /** Its login begins. */
  add(server: Connection): void {
    this.#all.add(server);
    this.#connecting++;
  }

  /** Its login has ended, one way or the other. */
  connected(): void {
    this.#connecting--;
  }

  rest(server: Connection): void {
    this.#idle.push(server);
  }

  takeFor(client: Waiter): Connection {
    return takeIdle(this.#idle, client);
  }

  takeLast(): Connection | undefined {
    return this.#idle.pop();
  }

  /** True: it was idle. */
  remove(server: Connection): boolean {
    this.#all.delete(server);
    const at = this.#idle.indexOf(server);
    if (at >= 0) {
      this.#idle.splice(at, 1);
    }
    return at >= 0;
  }

  /** How many connections must end when their clients return them. */
  shed(count: number): void {
    this.#shed = Math.min(count, this.#all.size);
  }

  /** One has been let go. True: it is one of these. */
  takeShed(): boolean {
    if (this.#shed === 0) {
      return false;
    }
    this.#shed--;
    return true;
  }
}
