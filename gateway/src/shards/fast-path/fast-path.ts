/**
 * The fast path, for requests whose statements are known and go to one shard, and for BEGIN and COMMIT
 * around them. It leaves the session and its shard sessions as the slow path would, but waits for no promise and passes
 * answers on where they lie. The slow path gets all other requests, and finishes those that meet an error.
 */

import type { ShardName } from "@quorate/sharding";
import { commandComplete, parseCompleteBytes, query, readyForQuery, syncBytes } from "@quorate/wire/build.ts";
import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import { RequestCopy } from "../../session/request-copy.ts";
import type { Reported } from "../../session/settings.ts";
import type { Transport } from "../../transport/transport.ts";
import { rolledBack } from "../commit.ts";
import type { Context } from "../context.ts";
import { type Watch, watchForDeadlock } from "../deadlocks.ts";
import { likeliestShard } from "../likeliest.ts";
import { bindComplete, cancelled, type Failure, noData } from "../messages.ts";
import { wantsTransaction } from "../relays.ts";
import { rollBack } from "../roll-back.ts";
import type { ShardSession } from "../shard-session.ts";
import type { Guards } from "../shard-sessions.ts";
import type { Scope } from "../statements.ts";
import type { Entry, Transaction } from "../transaction.ts";
import type { FastPlanCache } from "./plan-cache.ts";
import {
  type Control,
  longestRequest,
  RequestMatcher,
  rewritten,
  type Statements,
} from "./request-matcher.ts";
import { RoundTrip, type RoundTripOwner } from "./round-trip.ts";

const readyIdle = readyForQuery(txIdle);
const readyOpen = readyForQuery(txOpen);
const commitQuery = query("COMMIT");
const commitTag = commandComplete("COMMIT");
const beginQueries = new WeakMap<Entry, Buffer>();

/** A request that may have to be read again. */
type Kept = { readonly copy: RequestCopy; readonly length: number };

export class FastPath implements RoundTripOwner {
  readonly context: Context;
  readonly #reader: RequestMatcher;
  readonly #transport: Transport;
  /** With these the gateway reads texts as the shards do. */
  #plainTold: Reported | undefined;
  #kept: Kept | undefined;
  /** A shard session has begun the transaction. The kept request follows when its session is ready for it. */
  #joined: ShardSession | undefined;
  #watch: Watch | undefined;
  #failure: Failure | undefined;
  /** What has become of the client's next request, if it has been read already. */
  #verdict: "no" | "incomplete" | undefined;
  #cancelled = false;

  constructor(context: Context, fastPlans: FastPlanCache, transport: Transport) {
    this.context = context;
    this.#reader = new RequestMatcher(fastPlans, context.prepared);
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

  /** Undefined: the session is in no state for the fast path. */
  #scope(): Scope | undefined {
    const { shardSessions, names, transactions } = this.context;
    const transaction = transactions.current;
    const simple =
      transaction === undefined
        ? shardSessions.settled
        : transaction.explicit && transaction.phase === "open" && transaction.marks.size === 0;
    const { told } = shardSessions.last.session.settings;
    if (told !== this.#plainTold) {
      if (told.get("client_encoding") !== "UTF8" || told.get("standard_conforming_strings") !== "on") {
        return undefined;
      }
      this.#plainTold = told;
    }
    return simple ? names.usualScope : undefined;
  }

  /** The member on that shard, if it can take a request at once. Undefined: any shard. */
  #memberOf(transaction: Transaction, shard: ShardName | undefined): ShardSession | undefined {
    const { shardSessions, transactions } = this.context;
    const wanted = shard ?? (transaction.members.size === 1 ? shardSessions.last.shard : transactions.atHand);
    const shardSession =
      wanted === shardSessions.last.shard ? shardSessions.last : transaction.memberAt(wanted);
    const sound =
      shardSession?.state === "open" &&
      shardSession.status === txOpen &&
      shardSession.session.phase.kind === "open";
    return sound && transaction.members.has(shardSession) && transaction.isReadyOn(shardSession)
      ? shardSession
      : undefined;
  }

  #control({ fastPlan, bound, synced }: Control): boolean {
    const { client, transactions, prepared, portals } = this.context;
    const transaction = transactions.current;
    const shardSession = transaction?.members.size === 1 ? this.#memberOf(transaction, undefined) : undefined;
    const hasCursors = portals.size > (portals.has("") ? 1 : 0);
    if (fastPlan.kind === "begin" ? transaction !== undefined : shardSession === undefined || hasCursors) {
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
    if (fastPlan.kind === "commit") {
      transaction?.to("ending");
      client.lend();
      shardSession?.pass(commitQuery, 0, commitQuery.length, new RoundTrip(this, shardSession, "commit"));
      return true;
    }
    transactions.beginSettled(fastPlan.modes);
    client.send(fastPlan.tag);
    client.active();
    if (synced) {
      client.pass(readyOpen, 0, readyOpen.length);
    }
    return true;
  }

  #statements(reading: Statements, bytes: Buffer, start: number): boolean {
    const { client, shardSessions, transactions, prepared, portals } = this.context;
    const { fastPlan, parsed, end } = reading;
    const transaction = transactions.current;
    const { relaying } = this.context.catalog;
    if (transaction === undefined && relaying.size > 0 && relaying.has(fastPlan.subject)) {
      return false;
    }
    const joins = transaction?.members.size === 0;
    const { byId } = fastPlan.plan;
    const shard = byId ? likeliestShard(this.context, byId.group, reading.row, reading.shard) : reading.shard;
    const shardSession =
      transaction === undefined || joins
        ? shardSessions.readyNow(shard ?? transactions.atHand, fastPlan.guards)
        : this.#memberOf(transaction, shard);
    if (
      shardSession === undefined ||
      shardSession.session.settings.told !== this.#plainTold ||
      shardSession.misreading !== undefined
    ) {
      return false;
    }
    if (this.context.fetchedIds.isOwedBy(shardSession.shard)) {
      return false;
    }
    const member = transaction?.members.get(shardSession);
    const [mode, more] = joins ? transaction.log : noEntries;
    if (
      joins &&
      (mode?.kind !== "mode" || more !== undefined || !fastPlan.usual || transaction.spread !== undefined)
    ) {
      return false;
    }
    if (member !== undefined && !has(member.guards, fastPlan.ofMember)) {
      return false;
    }
    if (member !== undefined && member.snapshot === undefined && shardSession.sharing === "at once") {
      return false;
    }
    if (byId !== undefined && shardSession.hasOneSnapshot) {
      return false;
    }
    if (transaction !== undefined && shardSession.hasOneSnapshot && !transaction.takesKey(reading.key)) {
      return false;
    }
    this.#keep(bytes, start, end);
    client.lend();
    if (mode?.kind === "mode") {
      const begin = beginQueries.get(mode) ?? query(mode.sql);
      beginQueries.set(mode, begin);
      shardSession.pass(
        begin,
        0,
        begin.length,
        new RoundTrip(this, shardSession, "join", undefined, fastPlan.ofMember),
      );
      return true;
    }
    if (parsed.length === 0) {
      prepared.delete("");
    }
    if (transaction === undefined || parsed.length === 0) {
      portals.delete("");
    } else {
      portals.set("", { kind: "bound", shardSession, transaction });
    }
    const trip = new RoundTrip(this, shardSession, member?.worked === true ? "more" : "first", parsed);
    if (byId !== undefined) {
      trip.looksFor(reading.row, fastPlan.ofMember["quorate.map"] as string, byId.group.ranges.length > 1);
    }
    if (member !== undefined) {
      member.worked = true;
      member.snapshot ??= "own";
      if (shard !== undefined) {
        member.isBound = true;
      }
    }
    if (fastPlan.runsCode) {
      transaction?.ranCode(shardSession);
    }
    if (transaction?.spread !== undefined) {
      this.#transport.began();
      this.#watch = watchForDeadlock(this.context, shardSession);
    }
    shardSessions.passed(shardSession);
    if (reading.length === 0) {
      shardSession.pass(bytes, start, end, trip);
    } else {
      shardSession.pass(rewritten, 0, reading.length, trip);
    }
    return true;
  }

  #keep(bytes: Buffer, start: number, end: number): void {
    const copy = RequestCopy.take(end - start);
    copy.put(bytes, start, end, 0);
    this.#kept = { copy, length: end - start };
  }

  #takeKept(): Kept | undefined {
    const kept = this.#kept;
    this.#kept = undefined;
    return kept;
  }

  // --- for its round trips

  arrived(trip: RoundTrip, error: Failure | undefined): void {
    this.#watch?.();
    this.#watch = undefined;
    const { client, shardSessions, names, transactions } = this.context;
    const { shardSession, purpose } = trip;
    const transaction = transactions.current;
    if (transaction !== undefined && transaction.marks.size > 0) {
      transaction.ranOn(shardSession);
    }
    if (error !== undefined || (purpose === "commit" && !trip.committed)) {
      this.#transport.began();
      void this.#recover(trip, error ?? rolledBack(`it had failed on shard ${shardSession.shard}`));
      return;
    }
    if (purpose === "join") {
      transaction?.members.set(shardSession, { worked: false, guards: trip.guards });
      shardSessions.passed(shardSession);
      this.#joined = shardSession;
      return;
    }
    if (trip.hasMissed) {
      this.#transport.began();
      this.#searchOn(trip);
      return;
    }
    if (purpose === "commit") {
      names.committed(transaction as Transaction);
      transactions.over();
      client.send(commitTag);
    }
    this.#takeKept()?.copy.giveBack();
    const hasErrands = transactions.current?.reports.hasErrands === true;
    if (shardSession.session.settings.told === this.#plainTold && !trip.heardStatus && !hasErrands) {
      client.pass(transactions.current === undefined ? readyIdle : readyOpen, 0, readyIdle.length);
      client.giveBack();
    } else {
      this.#transport.began();
      queueMicrotask(() => this.#handOver(syncBytes)); // the session tells what has changed
    }
  }

  /** A shard session can take its next request. */
  answered(): void {
    if (this.#joined === undefined) {
      return;
    }
    this.#joined = undefined;
    const { copy, length } = this.#takeKept() as Kept;
    const { bytes } = copy;
    if (this.#cancelled) {
      this.#failure = cancelled;
      this.#handOver(syncBytes);
    } else if (this.#takeOne(bytes, 0, length) === 0) {
      this.#handOver(bytes.subarray(0, length));
    } else {
      copy.giveBack();
    }
  }

  /** A shard that has another map has done nothing. The request is then made again, if its client can't notice that. */
  async #recover({ shardSession, purpose, mark }: RoundTrip, error: Failure): Promise<void> {
    const { client, shardSessions, transactions, catalog, pool } = this.context;
    const kept = this.#takeKept();
    await undefined; // the shard session is in the middle of its answer
    if (purpose === "join") {
      await rollBack(shardSession);
    } else {
      shardSessions.used(shardSession);
    }
    if (purpose === "commit") {
      await transactions.end();
    } else if (kept !== undefined && transactions.current === undefined && wantsTransaction(error)) {
      if (!this.#cancelled && client.takeBack(mark)) {
        this.#handOver(kept.copy.bytes.subarray(0, kept.length));
        return;
      }
    } else if (kept !== undefined && error.code === "QR010" && error.field("D") !== "committed") {
      transactions.current?.touched.clear();
      transactions.current?.touched.set(shardSession, purpose === "more");
      if (purpose !== "more" && client.takeBack(mark) && (await transactions.undoStatement())) {
        await catalog.refresh(pool).catch(() => {});
        if (!this.#cancelled) {
          this.#handOver(kept.copy.bytes.subarray(0, kept.length));
          return;
        }
      }
    }
    this.#failure = this.#cancelled && error.code === "QR010" ? cancelled : error;
    this.#handOver(syncBytes);
  }

  /** The client has got nothing of that answer, except notices. */
  #searchOn({ shardSession, sought }: RoundTrip): void {
    const { copy, length } = this.#takeKept() as Kept;
    queueMicrotask(() => {
      if (this.#cancelled) {
        this.#failure = cancelled;
      } else {
        this.context.missed.note(shardSession.shard, sought?.version as string);
      }
      this.#handOver(this.#cancelled ? syncBytes : copy.bytes.subarray(0, length));
    });
  }

  /** The session goes on as if the client had sent these messages. */
  #handOver(messages: Buffer): void {
    const { client } = this.context;
    this.#verdict = "no";
    client.input.putBack(messages);
    client.giveBack();
  }

  // --- for its session

  /** The session is to read the next request, which the fast path may have begun. */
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
