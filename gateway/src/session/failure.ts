/**
 * An error of the gateway's own, from when it arises until the client has ended the request or the transaction that it
 * fails. No server knows of that transaction, so the gateway follows what the client's messages would have done to it.
 */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { type Effect, leavesBlockOpen } from "../facts/statement-facts.ts";
import type { Session } from "./session.ts";
import type { Transaction } from "./transaction.ts";

const aborted: WireError = wireError(
  "ERROR",
  "25P02",
  "current transaction is aborted, commands ignored until end of transaction block",
  { hint: "The transaction has no server any more. End it with ROLLBACK, then repeat it." },
);

/** Only statements that control a transaction are remembered by name, and no program has this many. */
const maxNames = 1_000;

export class Failure {
  readonly cause: WireError;
  readonly #session: Session;
  /** It has the portals that were bound before the error. */
  readonly #transaction: Transaction | undefined;
  /** Statements that the client has tried to parse since its last Sync, and the portals that it has bound. */
  readonly #statements = new Map<string, Effect | undefined>();
  readonly #portals = new Map<string, Effect | undefined>();
  #isInBlock: boolean;
  #client: "unaware" | "told" | "wants to continue" = "unaware";
  #skipping: "no" | "following" | "ignoring" | "for the server" = "no";

  constructor(session: Session, cause: WireError, isInBlock: boolean) {
    this.cause = cause;
    this.#session = session;
    this.#transaction = session.transaction;
    this.#isInBlock = isInBlock;
  }

  /** The client counts on a transaction block, so none of its statements may run until it has ended that. */
  get isInBlock(): boolean {
    return this.#isInBlock;
  }

  /** The client has had an error in this transaction. */
  get isKnown(): boolean {
    return this.#client !== "unaware";
  }

  /** The client knows that the transaction has failed, and hasn't tried to save it. */
  get isAccepted(): boolean {
    return this.#client === "told";
  }

  /** After an error in the extended protocol, nothing is answered until Sync. */
  get skips(): boolean {
    return this.#skipping !== "no";
  }

  /** The client has had an error for a statement with this effect. */
  noteTold(effect?: Effect): void {
    if (effect?.kind === "rollback-to") {
      this.#client = "wants to continue";
    } else if (this.#client === "unaware") {
      this.#client = "told";
    }
  }

  /**
   * Returns the error for a statement. Drivers answer an error in a nested transaction with ROLLBACK TO, and report
   * the error of that in the place of the first one. So from there on each statement gets the cause, which can be retried.
   */
  errorFor(effect: Effect | undefined): WireError {
    const error = this.isAccepted && effect?.kind !== "rollback-to" ? aborted : this.cause;
    this.noteTold(effect);
    return error;
  }

  /** In a block, and after a server's own error, PostgreSQL's rule is safe: skipped statements change nothing. */
  skipToSync(isServersError = false): void {
    const own = this.#isInBlock ? "ignoring" : "following";
    this.#skipping = isServersError ? "for the server" : own;
  }

  synced(): void {
    this.#skipping = "no";
    this.#statements.clear();
  }

  /**
   * These statements weren't executed, but the client goes on as if their BEGIN or COMMIT had been. A sharded session
   * keeps track of the blocks that it has begun on its shards, and doesn't end one whose BEGIN has failed.
   */
  follow(effects: readonly Effect[] | null | undefined): void {
    if (this.skips && this.#skipping !== "following") {
      return;
    }
    const mayBegin = this.#isInBlock || this.#session.link.whole === undefined;
    this.#isInBlock = mayBegin && (effects ?? []).reduce(leavesBlockOpen, this.#isInBlock);
  }

  effectOfStatement(name: string): Effect | undefined {
    const { statements } = this.#session;
    if (this.#statements.has(name)) {
      return this.#statements.get(name);
    }
    return statements.isFailedBegin(name) ? { kind: "begin" } : statements.get(name)?.facts.effects?.[0];
  }

  effectOfPortal(name: string): Effect | undefined {
    return this.#portals.has(name)
      ? this.#portals.get(name)
      : this.#transaction?.portal(name)?.facts.effects?.[0];
  }

  noteStatement(name: string, effect: Effect | undefined): void {
    remember(this.#statements, name, effect, this.effectOfStatement(name));
    if (
      effect?.kind === "begin" &&
      this.#skipping !== "for the server" &&
      this.#session.link.whole === undefined
    ) {
      this.#session.statements.noteFailedBegin(name);
    }
  }

  notePortal(name: string, effect: Effect | undefined): void {
    remember(this.#portals, name, effect, this.effectOfPortal(name));
  }

  /** It can't be followed any further. */
  get hasTooManyNames(): boolean {
    return this.#statements.size + this.#portals.size > maxNames;
  }
}

const isBorder = (effect: Effect | undefined): boolean =>
  effect?.kind === "begin" || effect?.kind === "commit" || effect?.kind === "rollback";

function remember(
  effects: Map<string, Effect | undefined>,
  name: string,
  effect: Effect | undefined,
  before: Effect | undefined,
): void {
  if (name === "" || isBorder(effect) || isBorder(before)) {
    effects.set(name, effect);
  }
}
