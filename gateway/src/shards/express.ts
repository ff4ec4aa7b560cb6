/**
 * The express: the quick way for requests whose statements are known and go to one shard, and for BEGIN and COMMIT
 * around them. It leaves the session and its legs as the ordinary way would, but waits for no promise and passes answers
 * on where they lie. The ordinary way gets all other requests, and finishes those that meet an error.
 */
import type { ShardName } from "@quorate/sharding";
import { copyBytes, giveBuffer, takeBuffer } from "@quorate/wire/buffer.ts";
import { commandComplete, parseCompleteBytes, query, readyForQuery, syncBytes } from "@quorate/wire/build.ts";
import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import type { Reported } from "../session/settings.ts";
import type { Transport } from "../transport/transport.ts";
import { rolledBack } from "./commit.ts";
import type { Context } from "./context.ts";
import { type Watch, watchForDeadlock } from "./deadlocks.ts";
import { type Control, ExpressReader, longestRequest, rewritten, type Statements } from "./express-reader.ts";
import { Trip, type TripOwner } from "./express-trip.ts";
import type { Leg } from "./leg.ts";
import type { Guards } from "./legs.ts";
import { bindComplete, cancelled, type Failure, noData } from "./messages.ts";
import { rollBack } from "./roll-back.ts";
import type { Shortcuts } from "./shortcuts.ts";
import type { Scope } from "./statements.ts";
import type { Entry, Transaction } from "./transaction.ts";

const readyIdle = readyForQuery(txIdle);
const readyOpen = readyForQuery(txOpen);
const commitQuery = query("COMMIT");
const commitTag = commandComplete("COMMIT");
const beginQueries = new WeakMap<Entry, Buffer>();

/** A request that may have to be read again. */
type Kept = { readonly bytes: Buffer; readonly length: number };

export class Express implements TripOwner {
  readonly context: Context;
  readonly #reader: ExpressReader;
  readonly #transport: Transport;
  /** With these the gateway reads texts as the shards do. */
  #plainTold: Reported | undefined;
  #kept: Kept | undefined;
  /** A leg has begun the transaction. The kept request follows when its session is ready for it. */
  #joined: Leg | undefined;
  #watch: Watch | undefined;
  #failure: Failure | undefined;
  /** What has become of the client's next request, if it has been read already. */
  #verdict: "no" | "incomplete" | undefined;
  #cancelled = false;

  constructor(context: Context, shortcuts: Shortcuts, transport: Transport) {
    this.context = context;
    this.#reader = new ExpressReader(shortcuts, context.prepared);
    this.#transport = transport;
  }

  /** Between two requests, within a turn. Gives where that begins which it hasn't taken. */
  take(bytes: Buffer, start: number, end: number): number {
    const { client } = this.context;
    let at = start;
    this.#cancelled = false;
    this.#verdict = undefined;
    while (at < end && !client.lent) {
      const next = this.#takeOne(bytes, at, end);
      if (next === at) {
        break;
      }
      at = next;
    }
    return at;
  }

  /** The same for what the client has sent while the session was busy. */
  takeWaiting(): "yes" | "no" | "incomplete" {
    const { input, gone } = this.context.client;
    if (this.#verdict !== "no" && input.size > 0 && !gone) {
      const bytes = input.beginning(longestRequest);
      this.#cancelled = false;
      this.#verdict = undefined;
      this.#transport.turn(() => input.skip(this.#takeOne(bytes, 0, bytes.length)));
      if (this.#verdict !== "no") {
        return this.#verdict ?? "yes";
      }
    }
    this.#verdict = undefined;
    return "no";
  }

  #takeOne(bytes: Buffer, start: number, end: number): number {
    const scope = this.#scope();
    const reading = scope === undefined ? "no" : this.#reader.read(bytes, start, end, scope);
    if (typeof reading === "string") {
      this.#verdict = reading;
      return start;
    }
    this.context.client.trace()?.reads(bytes, start, reading.end);
    if (reading.kind === "control" ? this.#control(reading) : this.#statements(reading, bytes, start)) {
      return reading.end;
    }
    this.#verdict = "no";
    return start;
  }

  /** Undefined: the session is in no state for the express. */
  #scope(): Scope | undefined {
    const { legs, names, transactions } = this.context;
    const transaction = transactions.current;
    const simple =
      transaction === undefined
        ? legs.settled
        : transaction.explicit && transaction.phase === "open" && transaction.marks.size === 0;
    const { told } = legs.last.session.settings;
    if (told !== this.#plainTold) {
      if (told.get("client_encoding") !== "UTF8" || told.get("standard_conforming_strings") !== "on") {
        return undefined;
      }
      this.#plainTold = told;
    }
    return simple ? names.usualScope : undefined;
  }

  /** The member on that shard, if it can take a request at once. Undefined: any shard. */
  #memberOf(transaction: Transaction, shard: ShardName | undefined): Leg | undefined {
    const { legs, transactions } = this.context;
    const wanted = shard ?? (transaction.members.size === 1 ? legs.last.shard : transactions.atHand);
    const leg = wanted === legs.last.shard ? legs.last : transaction.memberAt(wanted);
    const sound = leg?.state === "open" && leg.status === txOpen && leg.session.phase.kind === "open";
    return sound && transaction.members.has(leg) && transaction.isReadyOn(leg) ? leg : undefined;
  }

  #control({ shortcut, bound, synced }: Control): boolean {
    const { client, transactions, prepared, portals } = this.context;
    const transaction = transactions.current;
    const leg = transaction?.members.size === 1 ? this.#memberOf(transaction, undefined) : undefined;
    const hasCursors = portals.size > (portals.has("") ? 1 : 0);
    if (shortcut.kind === "begin" ? transaction !== undefined : leg === undefined || hasCursors) {
      return false;
    }
    portals.delete("");
    if (bound === undefined) {
      prepared.delete("");
    } else {
      if (bound.parsed !== undefined) {
        prepared.set("", bound.parsed);
        client.send(parseCompleteBytes);
      }
      client.send(bindComplete);
      if (bound.describes) {
        client.send(noData);
      }
    }
    if (shortcut.kind === "commit") {
      transaction?.to("ending");
      client.lend();
      leg?.pass(commitQuery, 0, commitQuery.length, new Trip(this, leg, "commit"));
      return true;
    }
    transactions.beginSettled(shortcut.modes);
    client.send(shortcut.tag);
    client.active();
    if (synced) {
      client.pass(readyOpen, 0, readyOpen.length);
    }
    return true;
  }

  #statements(reading: Statements, bytes: Buffer, start: number): boolean {
    const { client, legs, transactions, prepared, portals } = this.context;
    const { shortcut, parsed, end } = reading;
    const transaction = transactions.current;
    const joins = transaction?.members.size === 0;
    const leg =
      transaction === undefined || joins
        ? legs.readyNow(reading.shard ?? transactions.atHand, shortcut.guards)
        : this.#memberOf(transaction, reading.shard);
    if (leg === undefined || leg.session.settings.told !== this.#plainTold || leg.misreading !== undefined) {
      return false;
    }
    if (this.context.fetchedIds.isOwedBy(leg.shard)) {
      return false;
    }
    const member = transaction?.members.get(leg);
    const [mode, more] = joins ? transaction.log : noEntries;
    if (
      joins &&
      (mode?.kind !== "mode" || more !== undefined || !shortcut.usual || transaction.spread !== undefined)
    ) {
      return false;
    }
    if (member !== undefined && !has(member.guards, shortcut.ofMember)) {
      return false;
    }
    if (member !== undefined && member.snapshot === undefined && leg.sharing === "at once") {
      return false;
    }
    if (transaction !== undefined && leg.hasOneSnapshot && !transaction.takesKey(reading.key)) {
      return false;
    }
    this.#keep(bytes, start, end);
    client.lend();
    if (mode?.kind === "mode") {
      const begin = beginQueries.get(mode) ?? query(mode.sql);
      beginQueries.set(mode, begin);
      leg.pass(begin, 0, begin.length, new Trip(this, leg, "join", undefined, shortcut.ofMember));
      return true;
    }
    if (parsed.length === 0) {
      prepared.delete("");
    }
    if (transaction === undefined || parsed.length === 0) {
      portals.delete("");
    } else {
      portals.set("", { kind: "bound", leg, transaction });
    }
    const trip = new Trip(this, leg, member?.worked === true ? "more" : "first", parsed);
    if (member !== undefined) {
      member.worked = true;
      member.snapshot ??= "own";
      if (reading.shard !== undefined) {
        member.isBound = true;
      }
    }
    if (shortcut.runsCode) {
      transaction?.ranCode(leg);
    }
    if (transaction?.spread !== undefined) {
      this.#transport.began();
      this.#watch = watchForDeadlock(this.context, leg);
    }
    legs.passed(leg);
    if (reading.length === 0) {
      leg.pass(bytes, start, end, trip);
    } else {
      leg.pass(rewritten, 0, reading.length, trip);
    }
    return true;
  }

  #keep(bytes: Buffer, start: number, end: number): void {
    const copy = takeBuffer(end - start);
    copyBytes(bytes, start, end, copy, 0);
    this.#kept = { bytes: copy, length: end - start };
  }

  #takeKept(): Kept | undefined {
    const kept = this.#kept;
    this.#kept = undefined;
    return kept;
  }

  // --- for its trips

  arrived(trip: Trip, error: Failure | undefined): void {
    this.#watch?.();
    this.#watch = undefined;
    const { client, legs, names, transactions } = this.context;
    const { leg, purpose } = trip;
    const transaction = transactions.current;
    if (transaction !== undefined && transaction.marks.size > 0) {
      transaction.ranOn(leg);
    }
    if (error !== undefined || (purpose === "commit" && !trip.committed)) {
      this.#transport.began();
      void this.#recover(trip, error ?? rolledBack(`it had failed on shard ${leg.shard}`));
      return;
    }
    if (purpose === "join") {
      transaction?.members.set(leg, { worked: false, guards: trip.guards });
      legs.passed(leg);
      this.#joined = leg;
      return;
    }
    if (purpose === "commit") {
      names.committed(transaction as Transaction);
      transactions.over();
      client.send(commitTag);
    }
    const kept = this.#takeKept();
    if (kept !== undefined) {
      giveBuffer(kept.bytes);
    }
    const hasErrands = transactions.current?.reports.hasErrands === true;
    if (leg.session.settings.told === this.#plainTold && !trip.heardStatus && !hasErrands) {
      client.pass(transactions.current === undefined ? readyIdle : readyOpen, 0, readyIdle.length);
      client.giveBack();
    } else {
      this.#transport.began();
      queueMicrotask(() => this.#handOver(syncBytes)); // the session tells what has changed
    }
  }

  /** The session of a leg can take its next request. */
  answered(): void {
    if (this.#joined === undefined) {
      return;
    }
    this.#joined = undefined;
    const { bytes, length } = this.#takeKept() as Kept;
    if (this.#cancelled) {
      this.#failure = cancelled;
      this.#handOver(syncBytes);
    } else if (this.#takeOne(bytes, 0, length) === 0) {
      this.#handOver(bytes.subarray(0, length));
    } else {
      giveBuffer(bytes);
    }
  }

  /** A shard that has another map has done nothing. The request is then made again, if its client can't notice that. */
  async #recover({ leg, purpose, mark }: Trip, error: Failure): Promise<void> {
    const { client, legs, transactions, catalog, pool } = this.context;
    const kept = this.#takeKept();
    await undefined; // the leg's session is in the middle of its answer
    if (purpose === "join") {
      await rollBack(leg);
    } else {
      legs.used(leg);
    }
    if (purpose === "commit") {
      await transactions.end();
    } else if (kept !== undefined && error.code === "QR010" && error.field("D") !== "committed") {
      transactions.current?.touched.clear();
      transactions.current?.touched.set(leg, purpose === "more");
      if (purpose !== "more" && client.takeBack(mark) && (await transactions.undoStatement())) {
        await catalog.refresh(pool).catch(() => {});
        if (!this.#cancelled) {
          this.#handOver(kept.bytes.subarray(0, kept.length));
          return;
        }
      }
    }
    this.#failure = this.#cancelled && error.code === "QR010" ? cancelled : error;
    this.#handOver(syncBytes);
  }

  /** The session goes on as if the client had sent these messages. */
  #handOver(messages: Buffer): void {
    const { client } = this.context;
    this.#verdict = "no";
    client.input.putBack(messages);
    client.giveBack();
  }

  // --- for its session

  /** The session is to read the next request, which the express may have begun. */
  get leavesRequest(): boolean {
    return this.#verdict === "no";
  }

  /** The request that it has handed over fails. */
  throwFailure(): void {
    const failure = this.#failure;
    this.#failure = undefined;
    if (failure !== undefined) {
      throw failure;
    }
  }

  cancel(): void {
    this.#cancelled = true;
  }
}

const noEntries: readonly Entry[] = [];

function has(given: Guards, wanted: Guards): boolean {
  for (const name in wanted) {
    if (given[name] !== wanted[name]) {
      return false;
    }
  }
  return true;
}
