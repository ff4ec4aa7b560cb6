/**
 * A worker's session on the leader for one imported database. It finds out which side serves, and whether a switch
 * wants clients to wait. Its lock tells the runner that this worker's clients may have transactions.
 */
import { messageOf } from "@quorate/common";
import {
  holdChannel,
  importLocks,
  importSettingSql,
  isClosedSql,
  type OldServer,
  oldServerSchema,
  watchName,
} from "@quorate/proto/tables/import-route.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import type { InternalResult } from "../backend/holder.ts";
import { quoted } from "../backend/lookups.ts";
import { OwnWaiter } from "../backend/own-waiter.ts";
import type { Pool } from "../backend/pool.ts";
import { deadLink, type Link } from "../transport/transport.ts";

export interface Watcher {
  readonly database: string;
  /** None of its clients has a transaction. */
  readonly isQuiet: boolean;
  /** Server processes that a switch would have to wait for. */
  hindrances(nowMs: number): readonly number[];
  /** Comes before `serve`. */
  learn(server: OldServer): void;
  /** No transaction may begin. */
  hold(): void;
  serve(side: "old" | "new"): void;
  /** The database is no import any more. */
  ended(): void;
}

const askEveryMs = 500;
/** An answer counts for this time after its question. */
const goodForMs = 2_000;
/** The server ends a silent session, and with it the lock. By then the worker has stopped its clients. */
const silenceMs = 5_000;
/** While clients wait. */
const soonMs = 5;
/** After a side has refused a write. A switch that was cut off may take a while to open it again. */
const doubtMs = 25;

const beginSql =
  `SET idle_session_timeout = ${silenceMs}; SET default_transaction_isolation = 'read committed'; ` +
  `LISTEN ${holdChannel}`;

/** What lives as long as one connection. */
type Line = {
  readonly server: Connection;
  /** "held": it has the lock `use` yet, and the runner waits for it. */
  lock: "none" | "shared" | "held";
  /** "outdated": the answer that is on its way may be older than what the worker has heard since. */
  question: "none" | "asked" | "outdated";
  askedAtMs: number;
  goodUntilMs: number;
  /** A notification came during the question. Anybody can send one, so the answer still counts. */
  hasNews: boolean;
  knowsServer: boolean;
  hasTimer: boolean;
};

export class Watch extends OwnWaiter {
  /** Gets only notifications. */
  override readonly link: Link = { ...deadLink, send: () => this.#notified() };
  readonly #watcher: Watcher;
  readonly #pool: () => Pool;
  #line: Line | "wanted" | "none" | "closed" = "none";
  #waitsAt: Pool | undefined;
  #lastTrouble = "";

  constructor(watcher: Watcher, pool: () => Pool) {
    super();
    this.#watcher = watcher;
    this.#pool = pool;
  }

  /** Called a few times a second. */
  sweep(nowMs: number): void {
    const line = this.#line;
    if (line === "none") {
      this.#connect();
    }
    if (typeof line === "string") {
      return;
    }
    if (nowMs > line.goodUntilMs) {
      this.#watcher.hold();
    }
    if (line.question === "none" && nowMs - line.askedAtMs >= askEveryMs) {
      this.#ask(line);
    } else if (line.question !== "none" && nowMs - line.askedAtMs > silenceMs) {
      this.#fail(line, "the leader doesn't answer");
    }
  }

  /** Clients wait until the leader has said again which side serves. */
  doubt(): void {
    this.#watcher.hold();
    this.#askAgain(doubtMs);
  }

  close(): void {
    const line = this.#line;
    this.#line = "closed";
    if (line === "wanted") {
      this.#waitsAt?.forget(this);
    } else if (typeof line !== "string") {
      line.server.dismiss();
    }
  }

  #connect(): void {
    this.#line = "wanted";
    this.#waitsAt = this.#pool();
    const server = this.#waitsAt.acquire(this);
    if (server !== undefined) {
      this.granted(server);
    }
  }

  granted(server: Connection): void {
    const line: Line = {
      server,
      lock: "none",
      question: "asked",
      askedAtMs: this.#pool().host.nowMs(),
      goodUntilMs: 0,
      hasNews: false,
      knowsServer: false,
      hasTimer: false,
    };
    this.#line = line;
    this.#query(line, beginSql, () => this.#ask(line));
  }

  refused({ message }: WireError): void {
    this.#line = "none";
    this.#complain(message);
  }

  override serverLost(): void {
    if (this.#line !== "closed") {
      this.#watcher.hold();
      this.#connect();
    }
  }

  #notified(): void {
    const line = this.#line;
    if (typeof line !== "string" && line.question !== "none") {
      line.hasNews = true;
    } else {
      this.#askAgain(0);
    }
  }

  #askAgain(delayMs: number): void {
    const line = this.#line;
    if (typeof line === "string") {
      return;
    }
    if (line.question !== "none") {
      line.question = "outdated";
    } else if (!line.hasTimer) {
      line.hasTimer = true;
      this.#pool().host.later(delayMs, () => {
        line.hasTimer = false;
        if (line === this.#line && line.question === "none") {
          this.#ask(line);
        }
      });
    }
  }

  /** The settings are read in a statement of their own, whose snapshot is younger than the locks. */
  #ask(line: Line): void {
    const database = quoted(this.#watcher.database);
    const { hold, use } = importLocks(database);
    const leaves = line.lock === "held" && this.#watcher.isQuiet;
    if (leaves) {
      line.lock = "none";
    }
    const share = line.lock === "none" ? `quorate.try_workflow_lock_shared(${use}, true)` : "true";
    const oldServer = line.knowsServer ? "NULL" : importSettingSql("oldServer", database);
    line.question = "asked";
    line.hasNews = false;
    line.askedAtMs = this.#pool().host.nowMs();
    this.#query(
      line,
      `SET application_name = '${watchName(this.#watcher.hindrances(line.askedAtMs))}'; ` +
        (leaves ? "SELECT pg_catalog.pg_advisory_unlock_all(); " : "") +
        `SELECT CASE WHEN quorate.try_workflow_lock_shared(${hold}, false) THEN ${share} END; ` +
        `SELECT ${importSettingSql("serves", database)}, ${oldServer}, ${isClosedSql(database)}`,
      (rows) => this.#answered(line, rows),
    );
  }

  #answered(line: Line, rows: InternalResult["rows"]): void {
    const isFree = rows.at(-2)?.[0] === "t";
    const [side, oldServer, isClosed] = rows.at(-1) ?? [];
    const isOpen = isFree && isClosed !== "t";
    if (side == null) {
      this.close();
      this.#watcher.ended();
      return;
    }
    if (!line.knowsServer && !this.#learn(line, oldServer ?? "")) {
      return;
    }
    if (isFree) {
      line.lock = "shared";
    } else if (line.lock === "shared") {
      line.lock = "held";
    }
    const counts = line.question === "asked" && this.#pool().host.nowMs() < line.askedAtMs + goodForMs;
    line.question = "none";
    if (isOpen && counts) {
      line.goodUntilMs = line.askedAtMs + goodForMs;
      this.#lastTrouble = "";
      this.#watcher.serve(side === "new" ? "new" : "old");
      if (line.hasNews) {
        this.#askAgain(0);
      }
      return;
    }
    if (!isOpen) {
      this.#watcher.hold();
    }
    this.#askAgain(line.lock === "held" && this.#watcher.isQuiet ? 0 : soonMs);
  }

  #learn(line: Line, text: string): boolean {
    try {
      this.#watcher.learn(oldServerSchema.parse(JSON.parse(text)));
      line.knowsServer = true;
    } catch (error) {
      this.#fail(line, `the address of the old server can't be used: ${messageOf(error)}`);
    }
    return line.knowsServer;
  }

  #query(line: Line, sql: string, done: (rows: InternalResult["rows"]) => void): void {
    const { server } = line;
    server.internal(sql, ({ error, rows }) => {
      if (server.retired) {
        server.close("another node leads now");
      } else if (server.phase !== "closed" && error !== undefined) {
        this.#fail(line, error.message);
      } else if (server.phase !== "closed") {
        done(rows);
      }
    });
  }

  /** The next sweep tries again. */
  #fail(line: Line, reason: string): void {
    this.#line = "none";
    this.#watcher.hold();
    line.server.abandon(reason);
    this.#complain(reason);
  }

  #complain(reason: string): void {
    if (reason !== this.#lastTrouble) {
      this.#lastTrouble = reason;
      const { database } = this.#watcher;
      this.#pool().host.log("warn", "clients of an import wait: it is unknown which side serves", {
        database,
        reason,
      });
    }
  }
}
