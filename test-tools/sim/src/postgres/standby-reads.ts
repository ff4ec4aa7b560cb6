/** Reads on a simulated Postgres that doesn't lead: each level answers as it promises, or not at all. */

import type { PostgresHost } from "../postgres-types.ts";
import type { WalReceiver } from "./receiver.ts";
import type { Wal } from "./wal.ts";

type Waiting = {
  readonly read: number;
  /** Answered when this much is applied. */
  readonly lsn: number;
};

export class StandbyReads {
  private readonly host: PostgresHost;
  private readonly wal: Wal;
  private readonly walReceiver: WalReceiver;
  #waiting: Waiting[] = [];
  readonly #asked = new Map<number, number>();
  #asks = 0;

  constructor(host: PostgresHost, wal: Wal, walReceiver: WalReceiver) {
    this.host = host;
    this.wal = wal;
    this.walReceiver = walReceiver;
  }

  /** Session: not before what this client has written or read elsewhere. */
  readSession(read: number, least: number): void {
    this.#waiting.push({ read, lsn: least });
    this.appliedMore();
  }

  /** The follower asks its leader for the confirmed commit LSN and waits until it has applied it. */
  readAsked(read: number): void {
    const { receiver } = this.walReceiver;
    if (receiver?.purpose !== "follow" || !receiver.streaming) {
      this.host.finishRead(read, null);
      return;
    }
    this.#asks += 1;
    this.#asked.set(this.#asks, read);
    this.host.send(receiver.leader, { kind: "ask", conn: receiver.conn, ask: this.#asks });
  }

  told(ask: number, commit: number): void {
    const read = this.#asked.get(ask);
    if (read !== undefined) {
      this.#asked.delete(ask);
      this.#waiting.push({ read, lsn: commit });
      this.appliedMore();
    }
  }

  /** Bounded staleness: only while the last confirmed round is younger than the bound, on this machine's clock. */
  readBounded(read: number, boundMs: number): void {
    const fresh = this.walReceiver.freshRound();
    const late = fresh === null || this.host.nowMs() > fresh.arrivedMs + boundMs;
    this.host.finishRead(read, late ? null : { lsn: this.wal.appliedLsn, freshMs: fresh.trueMs });
  }

  appliedMore(): void {
    const ready = this.#waiting.filter(({ lsn }) => lsn <= this.wal.appliedLsn);
    if (ready.length > 0) {
      this.#waiting = this.#waiting.filter(({ lsn }) => lsn > this.wal.appliedLsn);
      for (const { read } of ready) {
        this.host.finishRead(read, { lsn: this.wal.appliedLsn });
      }
    }
  }

  /** The process ends, so its waiting readers get no answer. */
  endReads(): void {
    for (const read of [...this.#waiting.map((each) => each.read), ...this.#asked.values()]) {
      this.host.finishRead(read, null);
    }
    this.#waiting = [];
    this.#asked.clear();
  }
}
