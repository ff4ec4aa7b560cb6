/**
 * Asks the leader what lost connections have committed (extension/src/clients/lost_requests.c). It waits for a
 * connection like a client. Connections that a pool loses meanwhile share one search of the log, but only if none of
 * them can make it longer or its answer large, because that would cost the others their outcome.
 */
import type { WireError } from "@quorate/wire/errors.ts";
import { type Endpoint, sameEndpoint } from "../route/endpoint.ts";
import type { Connection } from "./connection.ts";
import type { InternalResult } from "./holder.ts";
import { secondLoss } from "./losses.ts";
import { hasForeignTables, mayActOutside, outsideEffectsQuery } from "./outside-effects.ts";
import { OwnWaiter } from "./own-waiter.ts";
import type { Pool } from "./pool.ts";
import { retryMs } from "./pool-times.ts";
import { type Finding, type LostRequests, readReceipt } from "./receipts.ts";

/** The question itself may be what ends servers, so it isn't given to one after the other. */
const maxOtherServers = 3;
/** A server that can't prove that it leads, or is being stopped. */
const passingError = /^(QR003|57P0|25006)/;

/** The answer has up to 16 kB for each request that has committed. */
const maxSharedRequests = 8;

type Question = LostRequests & {
  /** Later servers that were lost over it. */
  readonly losses: Endpoint[];
  /** No other question is asked with it. */
  isAlone: boolean;
  done: ((finding: Finding) => void) | undefined;
};

/** The inquiries that wait for a connection, by the position at which they search. */
const waiting = new WeakMap<Pool, Map<bigint, Inquiry>>();

function finish(question: Question, finding: Finding): void {
  const { done } = question;
  question.done = undefined;
  done?.(finding);
}

function ask(pool: Pool, questions: readonly Question[]): void {
  const shared = waiting.getOrInsertComputed(pool, () => new Map());
  const begun: Inquiry[] = [];
  for (const question of questions) {
    let inquiry = question.isAlone ? undefined : shared.get(question.lsn);
    if (inquiry === undefined) {
      inquiry = new Inquiry(pool, question.lsn);
      begun.push(inquiry);
    }
    if (!question.isAlone) {
      shared.set(question.lsn, inquiry);
    }
    inquiry.questions.push(question);
  }
  for (const inquiry of begun) {
    const server = pool.acquire(inquiry);
    if (server !== undefined) {
      inquiry.granted(server);
    }
  }
}

/** Calls `done` once, and at the latest after the pool's `waitMs`. */
export function inquire(pool: Pool, lost: LostRequests, done: (finding: Finding) => void): void {
  const question: Question = { ...lost, losses: [], isAlone: lost.count > maxSharedRequests, done };
  pool.host.later(pool.limits.waitMs, () => finish(question, { kind: "late" }));
  // The connections of one server are lost together.
  pool.host.later(0, () => ask(pool, [question]));
}

function sqlOf(from: bigint, questions: readonly Question[], timeoutMs: number): string {
  const requests = questions.map(({ ticket, request }) => `${ticket.connection} ${request}`);
  const text = [`${questions[0]?.ticket.cluster} ${from}`, ...requests].join();
  return `SET LOCAL statement_timeout = ${timeoutMs}; SET LOCAL lock_timeout = 0; SET LOCAL search_path TO pg_catalog;
SELECT set_config('quorate_own.lost_requests', '${text}', true) /* gateway */; ${outsideEffectsQuery}`;
}

class Inquiry extends OwnWaiter {
  readonly questions: Question[] = [];
  readonly #pool: Pool;
  readonly #from: bigint;

  constructor(pool: Pool, from: bigint) {
    super();
    this.#pool = pool;
    this.#from = from;
  }

  /** The other connections of the pool may be waiting for the locks of a process that this question ends. */
  override get urgent(): boolean {
    return true;
  }

  /** Later questions go into another inquiry. */
  #takeOpen(): Question[] {
    const shared = waiting.get(this.#pool);
    if (shared?.get(this.#from) === this) {
      shared.delete(this.#from);
    }
    return this.questions.filter(({ done }) => done !== undefined);
  }

  granted(server: Connection): void {
    const open = this.#takeOpen();
    const cluster = server.login.ticket?.cluster;
    // Without a ticket the server isn't ours.
    const asked = open.filter(({ ticket }) => ticket.cluster === cluster);
    for (const each of open.filter((question) => !asked.includes(question))) {
      finish(each, { kind: "unknown" });
    }
    if (asked.length === 0) {
      this.#pool.release(server);
      return;
    }
    server.internal(sqlOf(this.#from, asked, this.#pool.limits.waitMs), (result) => {
      const isLost = server.phase === "closed";
      if (!isLost) {
        this.#pool.release(server);
      }
      if (result.rows[0]?.[0]?.startsWith("final")) {
        answer(asked, result);
      } else if (isLost || passingError.test(result.error?.code ?? "")) {
        this.#askAgain(asked, isLost ? server.endpoint : undefined);
      } else {
        this.#giveUp(asked, result.error);
      }
    });
  }

  refused(error: WireError): void {
    const open = this.#takeOpen();
    if (error === secondLoss || error.code === "57P03") {
      this.#askAgain(open, undefined);
    } else {
      this.#giveUp(open, error);
    }
  }

  #askAgain(questions: readonly Question[], lost: Endpoint | undefined): void {
    for (const each of questions) {
      const { endpoint, losses } = each;
      if (lost !== undefined && ![endpoint, ...losses].some((known) => sameEndpoint(known, lost))) {
        losses.push(lost);
      }
      if (losses.length >= maxOtherServers) {
        finish(each, { kind: "unknown" });
      }
    }
    const open = questions.filter(({ done }) => done !== undefined);
    if (open.length > 0) {
      this.#pool.host.later(lost === undefined ? retryMs : 0, () => ask(this.#pool, open));
    }
  }

  #giveUp(questions: readonly Question[], error: WireError | undefined): void {
    const { host, account } = this.#pool;
    host.log("warn", "the leader can't tell what lost requests have committed", {
      database: account.database,
      requests: questions.length,
      reason: error?.message,
    });
    for (const each of questions) {
      finish(each, { kind: "unknown" });
    }
  }
}

/** If a later statement has failed, what it asks about can't be ruled out. */
function answer(questions: readonly Question[], { rows: [first, ...rows] }: InternalResult): void {
  const entries = Map.groupBy(first?.[0]?.split(",") ?? [], (entry) => entry.split(" ", 1)[0]);
  for (const each of questions) {
    const receipts = (entries.get(each.ticket.connection) ?? []).map((entry) =>
      readReceipt(entry, each.ticket),
    );
    finish(each, {
      kind: "final",
      receipts,
      mayActOutside: mayActOutside({ rows }),
      hasForeignTables: hasForeignTables({ rows }),
    });
  }
}
