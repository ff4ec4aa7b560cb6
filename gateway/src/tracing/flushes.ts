/** Asks leaders when each node flushed the commits of traces. Clients have their answers by then. */

import { Job } from "../backend/job.ts";
import type { PoolHost } from "../backend/pool-host.ts";
import { sameEndpoint } from "../route/endpoint.ts";
import type { Commit } from "../session/request-trace.ts";

/** `ms`: since the commit began. Undefined: the node still lacked it when we stopped asking. */
type Found = (node: string, ms: number | undefined) => void;
type Open = {
  readonly commit: Commit;
  readonly found: Found;
  readonly untilMs: number;
  readonly told: Set<string>;
};

const askEveryMs = 200;
const giveUpMs = 10_000;
/** MAX_ASKED in the extension. */
const maxAsked = 256;
const maxOpen = 2048;

/** Of one shard. */
export class Flushes {
  readonly #host: PoolHost;
  readonly #open: Open[] = [];
  readonly #isClosed: () => boolean;
  #asking = false;

  constructor(host: PoolHost, isClosed: () => boolean) {
    this.#isClosed = isClosed;
    this.#host = host;
  }

  /** False: too many are open. */
  find(commit: Commit, found: Found): boolean {
    if (this.#open.length >= maxOpen) {
      return false;
    }
    this.#open.push({ commit, found, untilMs: this.#host.nowMs() + giveUpMs, told: new Set() });
    this.#askSoon();
    return true;
  }

  #askSoon(): void {
    if (!this.#asking && this.#open.length > 0) {
      this.#asking = true;
      this.#host.later(askEveryMs, () => this.#ask());
    }
  }

  #ask(): void {
    if (this.#isClosed()) {
      return; // nobody would close a pool that is made now
    }
    const pool = this.#host.ofGateway();
    const asked = this.#open.splice(0, maxAsked);
    const sinceUs = Math.min(...asked.map(({ commit }) => commit.beganUs));
    const question = [sinceUs, ...asked.map(({ commit }) => commit.lsn)].join(" ");
    new Job(pool, `SELECT pg_catalog.set_config('quorate.flush_times', '${question}', true)`, ({ rows }) => {
      const lines = (rows[0]?.[0] ?? "").split("\n").map((line) => line.split(" "));
      const byIndex = Map.groupBy(lines, ([index]) => index);
      for (const [index, open] of asked.entries()) {
        // Another leader has another clock.
        if (sameEndpoint(open.commit.server, pool.endpoint)) {
          this.#hear(open, byIndex.get(String(index)) ?? []);
        }
      }
      this.#asking = false;
      this.#askSoon();
    });
  }

  #hear(open: Open, lines: readonly string[][]): void {
    const { commit, found, told, untilMs } = open;
    const isLast = this.#host.nowMs() >= untilMs;
    // Backwards: the times come before the lines of those that lack it.
    for (const [, atUs, node = ""] of lines.toReversed()) {
      if (!told.has(node) && (atUs !== "0" || isLast)) {
        told.add(node);
        found(node, atUs === "0" ? undefined : (Number(atUs) - commit.beganUs) / 1000);
      }
    }
    if (lines.some(([, , node = ""]) => !told.has(node))) {
      this.#open.push(open);
    }
  }
}
