/**
 * The fast path, for requests whose statements are known and go to one shard, and for BEGIN and COMMIT
 * around them. It also takes small reads of several shards, see wide-read.ts.
 * It leaves the session and its shard sessions as the slow path would, but passes answers on where they
 * lie. It waits for promises only where a transaction reaches a further shard, or commits on several. The slow path
 * gets all other requests, and finishes those that meet an error.
 */

import type { ShardName } from "@quorate/sharding";
import { commandComplete, parseCompleteBytes, query, readyForQuery, syncBytes } from "@quorate/wire/build.ts";
import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import type { Reported } from "../../backend/settings.ts";
import { RequestCopy } from "../../session/request-copy.ts";
import { noResult } from "../../stats/meter.ts";
import type { Transport } from "../../transport/transport.ts";
import { bindComplete, cancelled, type Failure, noData } from "../connections/messages.ts";
import { rollBack } from "../connections/roll-back.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { commitStatement } from "../connections/statement-meter.ts";
import { expectsNoRest } from "../execution/alone.ts";
import type { Context } from "../execution/context.ts";
import { codeMayUnlock, holdsStateForCode } from "../execution/lock-holders.ts";
import { keepRowsOfFastPath } from "../execution/unfetched-rows.ts";
import { likeliestShard } from "../routing/likeliest.ts";
import type { FastPlanCache, StatementFastPlan } from "../routing/plan-cache.ts";
import type { Scope } from "../routing/statements.ts";
import { commit, rolledBack } from "../transactions/commit.ts";
import { type Watch, watchForDeadlock } from "../transactions/deadlocks.ts";
import { needsSharedSnapshot, retryFor } from "../transactions/decisions.ts";
import { causeOf } from "../transactions/failure-causes.ts";
import { wantsTransaction } from "../transactions/relays.ts";
import type { Member, Transaction } from "../transactions/transaction.ts";
import { setLocal } from "../transactions/transactions.ts";
import { hasGuards, mayJoinLate, newMember, readyMember } from "./members.ts";
import { beginOf, type Ending, mayHaveActedOutside, Opening } from "./opening.ts";
import {
  type Control,
  longestRequest,
  RequestMatcher,
  rewritten,
  type Statements,
  type Wide,
} from "./request-matcher.ts";
import { RoundTrip, type RoundTripOwner } from "./round-trip.ts";
import { shardsOfWide, WideRead, type WideReadOwner } from "./wide-read.ts";

const readyIdle = readyForQuery(txIdle);
const readyOpen = readyForQuery(txOpen);
const commitQuery = query("COMMIT");
const commitTag = commandComplete("COMMIT");

/** The constants of a known text can have any bytes. The general path refuses those that are no text. */
const mayBeInvalid = /[\0\ufffd]/;

/** A request that may have to be read again. */
type Kept = { readonly copy: RequestCopy; readonly length: number };

export class FastPath implements RoundTripOwner, WideReadOwner {
  readonly context: Context;
  readonly #reader: RequestMatcher;
  readonly #transport: Transport;
  /** With these the gateway reads texts as the shards do. */
  #plainTold: Reported | undefined;
  #kept: Kept | undefined;
  /** A shard session has begun the transaction. The kept request follows when its session is ready for it. */
  #joined: ShardSession | undefined;
  #watch: Watch | undefined;
  #failure: unknown;
  /** What has become of the client's next request, if it has been read already. */
  #verdict: "no" | "incomplete" | undefined;
  #cancelled = false;

  constructor(context: Context, fastPlans: FastPlanCache, transport: Transport) {
    this.context = context;
    this.#reader = new RequestMatcher(fastPlans, context.prepared);
    this.#transport = transport;
  }

  /** Between two requests, within a turn. Returns the offset of the first byte that it has not taken. */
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
    const isTaken =
      reading.kind === "statements"
        ? this.#statements(reading, bytes, start)
        : reading.kind === "control"
          ? this.#control(reading)
          : this.#wide(reading, bytes, start);
    if (isTaken) {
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

  #control({ fastPlan, bound, synced }: Control): boolean {
    const { client, transactions, prepared, portals, meter } = this.context;
    const transaction = transactions.current;
    const members = transaction?.members.size ?? 0;
    const shardSession =
      transaction && members === 1 && !transaction.defers
        ? readyMember(this.context, transaction, undefined)
        : undefined;
    const mayCommit =
      (shardSession !== undefined || members > 1) && portals.size <= (portals.has("") ? 1 : 0);
    if (fastPlan.kind === "begin" ? transaction !== undefined : !mayCommit) {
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
      client.lend();
      meter.keepKey();
      if (shardSession === undefined) {
        meter.begins(commitStatement);
        this.#await(commit(this.context), () => this.#committed());
      } else {
        meter.passes(shardSession.shard, false, shardSession.setsLeft);
        transaction?.to("ending");
        shardSession.pass(commitQuery, 0, commitQuery.length, new RoundTrip(this, shardSession, "commit"));
      }
      return true;
    }
    meter.forgetTenant();
    transactions.beginSettled(fastPlan.modes);
    client.send(fastPlan.tag);
    client.active();
    if (synced) {
      client.pass(readyOpen, 0, readyOpen.length);
    }
    return true;
  }

  #committed(): void {
    this.context.meter.ends(noResult, false);
    this.context.client.send(commitTag);
    this.#handOver(syncBytes); // any member may have changed what the client is told
  }

  /** For what takes several shards. The client is lent meanwhile. */
  #await(work: Promise<void>, then: () => void): void {
    this.#transport.began();
    work
      .then(() => this.#transport.turn(then))
      .catch((error: unknown) => {
        this.#takeKept();
        this.#fail(error);
      });
  }

  /** Whether a further shard can get BEGIN and its guards together with the statement. If so, the transaction has spread. */
  #mayOpenFurther(
    transaction: Transaction,
    shard: ShardName | undefined,
    fastPlan: StatementFastPlan,
  ): boolean {
    const { shardSessions, transactions } = this.context;
    const [mode] = transaction.log;
    return (
      shard !== undefined &&
      transaction.memberAt(shard) === undefined &&
      transaction.log.length === 1 &&
      mode?.kind === "mode" &&
      beginOf(mode).plainWith.get(shardSessions.settings) === "read committed" &&
      !shardSessions.last.session.routes &&
      mayJoinLate(this.context, transaction, shard, fastPlan) &&
      transactions.spreadsAtOnce(transaction) &&
      // Spreading may have shown that it has one snapshot, or that its rows may be apart.
      transaction.mayWiden &&
      transaction.marks.size === 0 &&
      transaction.isNamedEverywhere
    );
  }

  /** The same for a shard that needs more. The request is read again once that has joined. */
  #widen(
    transaction: Transaction,
    { shard, fastPlan, end }: Statements,
    bytes: Buffer,
    start: number,
  ): boolean {
    const { client, transactions } = this.context;
    if (shard === undefined || !mayJoinLate(this.context, transaction, shard, fastPlan)) {
      return false;
    }
    this.#keep(bytes, start, end);
    client.lend();
    this.context.meter.widens();
    this.#await(transactions.widen(transaction, shard, fastPlan.ofMember), () => this.#takeKeptAgain());
    return true;
  }

  #statements(reading: Statements, bytes: Buffer, start: number): boolean {
    const { client, shardSessions, transactions, prepared, portals } = this.context;
    const { fastPlan, parsed, end } = reading;
    const transaction = transactions.current;
    if (transaction === undefined && this.#mayNeedBlock(fastPlan, parsed.length)) {
      return false;
    }
    if (transaction !== undefined && parsed.length > 1 && this.context.catalog.map?.hasFarKeys === true) {
      return false; // each statement must see what the far foreign keys of the previous one have done
    }
    const { byId } = fastPlan.plan;
    const shard = byId ? likeliestShard(this.context, byId.group, reading.row, reading.shard) : reading.shard;
    const isFirst = transaction?.members.size === 0;
    const joins =
      isFirst || (transaction !== undefined && this.#mayOpenFurther(transaction, shard, fastPlan));
    const shardSession =
      transaction === undefined || joins
        ? shardSessions.readyNow(shard ?? transactions.atHand, fastPlan.guards)
        : readyMember(this.context, transaction, shard);
    if (shardSession === undefined) {
      return transaction !== undefined && this.#widen(transaction, reading, bytes, start);
    }
    let member = transaction?.members.get(shardSession);
    const mode = joins && transaction?.log.length === 1 ? transaction.log[0] : undefined;
    if (isFirst && (mode?.kind !== "mode" || !fastPlan.usual || transaction.spread !== undefined)) {
      return false; // the shard would need more than BEGIN before the statement, such as a SET or other guards
    }
    if (!this.#canRunAtOnce(fastPlan, shardSession, member)) {
      return false;
    }
    transactions.noteStatement(fastPlan, client.mark);
    this.context.lastValues.statementBegins();
    void (transaction?.mayHaveReports && transaction.reports.parentValues.clear());
    this.#keep(bytes, start, end);
    client.lend();
    const begin = mode?.kind === "mode" ? beginOf(mode) : undefined;
    let opening: Opening | undefined;
    let own = shardSession.setsLeft;
    if (transaction !== undefined && begin !== undefined) {
      const { session } = shardSession;
      // Else the answer to BEGIN may decide how the statement runs, or BEGIN may go to a follower.
      if (
        isFirst &&
        (byId !== undefined ||
          (fastPlan.startsAway && begin.plainWith.get(shardSessions.settings) !== "read committed") ||
          this.#sharesEarly(fastPlan) ||
          session.routes ||
          !begin.plainWith.has(shardSessions.settings))
      ) {
        const trip = new RoundTrip(this, shardSession, "join", undefined, fastPlan.ofMember);
        shardSession.pass(begin.query, 0, begin.query.length, trip);
        return true;
      }
      const guards = transaction.spread?.guards;
      member = newMember(guards === undefined ? fastPlan.ofMember : { ...guards, ...fastPlan.ofMember });
      const sets = guards === undefined ? [] : setLocal(guards, {});
      opening = new Opening(shardSession, { transaction, member }, begin, sets);
      own = isFirst ? 0 : 1 + sets.length;
    }
    if (parsed.length === 0) {
      prepared.delete("");
    }
    if (transaction === undefined || parsed.length === 0) {
      portals.delete("");
    } else {
      portals.set("", { kind: "bound", shardSession, transaction });
    }
    const purpose = member?.worked === true ? "more" : "first";
    const trip = new RoundTrip(this, shardSession, purpose, parsed, undefined, opening);
    if (byId !== undefined) {
      trip.looksFor(reading.row, fastPlan.ofMember["quorate.map"] as string, byId.group.ranges.length > 1);
    }
    if (transaction !== undefined && member !== undefined) {
      transaction.runsQuery(fastPlan.text);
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
    if (transaction === undefined) {
      this.context.meter.forgetTenant();
    }
    this.context.meter.passes(shardSession.shard, byId !== undefined, own);
    this.#reader.noteKey(reading, bytes, this.context.meter);
    const onlyReads = transaction === undefined && fastPlan.onlyReads && parsed.length <= 1;
    if (reading.length === 0) {
      shardSession.pass(bytes, start, end, trip, opening?.messages, onlyReads);
    } else {
      shardSession.pass(rewritten, 0, reading.length, trip, opening?.messages, onlyReads);
    }
    return true;
  }

  /** Only the general path begins a transaction block in advance. `count`: of the request's statements. */
  #mayNeedBlock({ subject, onlyReads, runsCode }: StatementFastPlan, count: number): boolean {
    const { relaying } = this.context.catalog;
    return (
      (relaying.size > 0 && relaying.has(subject)) || // such statements have needed one before
      ((!onlyReads || count > 1) && codeMayUnlock(this.context)) ||
      (runsCode && holdsStateForCode(this.context))
    );
  }

  #wide(reading: Wide, bytes: Buffer, start: number): boolean {
    const { client, shardSessions, transactions, portals, meter, pool } = this.context;
    const { fastPlan, wide, text } = reading;
    if (transactions.current !== undefined || this.#mayNeedBlock(fastPlan, 1) || mayBeInvalid.test(text)) {
      return false;
    }
    const asked: ShardSession[] = [];
    for (const shard of shardsOfWide(wide)) {
      const shardSession = shardSessions.readyNow(shard, fastPlan.guards);
      if (shardSession === undefined || !this.#canRunAtOnce(fastPlan, shardSession, undefined)) {
        return false;
      }
      if (shardSession.session.routes || shardSession.session.readOnly) {
        return false; // followers may answer, see follower-reads.ts
      }
      asked.push(shardSession);
    }
    const fingerprint = meter.begins(wide.statement);
    if (
      !expectsNoRest(wide.planned, fingerprint) ||
      pool.host.queries.bans.refusal(fingerprint) !== undefined
    ) {
      meter.settle();
      return false;
    }
    meter.forgetTenant();
    transactions.noteStatement(fastPlan, client.mark, text);
    this.context.lastValues.statementBegins();
    portals.delete("");
    this.#keep(bytes, start, reading.end);
    client.takeResultSize();
    client.lend();
    this.#transport.began(); // for the timers that look for deadlocks
    new WideRead(this, reading, asked);
    return true;
  }

  /** Whether the shard session can take the statement as it is. `member` is its part in the transaction, if it has one. */
  #canRunAtOnce(
    fastPlan: StatementFastPlan,
    shardSession: ShardSession,
    member: Member | undefined,
  ): boolean {
    if (shardSession.session.settings.told !== this.#plainTold || shardSession.misreading !== undefined) {
      return false; // the shard might read the text differently from the gateway
    }
    if (this.context.fetchedIds.isOwedBy(shardSession.shard)) {
      return false; // the shard must first drop its blocks of sequence values
    }
    if (member !== undefined && !hasGuards(member, fastPlan.ofMember)) {
      return false; // the statement needs a SET LOCAL in front of it
    }
    if (
      member !== undefined &&
      needsSharedSnapshot(shardSession.sharing, member.snapshot !== undefined, false)
    ) {
      return false; // all shards must join first
    }
    if (
      member !== undefined &&
      member.snapshot === undefined &&
      shardSession.canShareLate &&
      this.#sharesEarly(fastPlan)
    ) {
      return false; // the shards that such a transaction has needed before must join first
    }
    // If the row is on another shard, a transaction with one snapshot has to begin again there.
    // And one that begins with an undeclared function takes its snapshot at home, too.
    return (fastPlan.plan.byId === undefined && !fastPlan.startsAway) || !shardSession.hasOneSnapshot;
  }

  #sharesEarly({ text }: StatementFastPlan): boolean {
    return this.context.transactions.earlySnapshots.shardsFor(text).length > 0;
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

  arrived(trip: RoundTrip, given: Failure | undefined): void {
    const ending = trip.opening?.ends(given);
    const error = ending === undefined ? given : ending.error;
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
      void this.#recover(trip, error ?? rolledBack(`it had failed on shard ${shardSession.shard}`), ending);
      return;
    }
    if (purpose === "join") {
      transaction?.members.set(shardSession, newMember(trip.guards));
      this.#learn(!needsSharedSnapshot(shardSession.sharing, false, false), shardSession.hasOneSnapshot);
      shardSessions.passed(shardSession);
      this.#joined = shardSession;
      return;
    }
    if (trip.hasMissed) {
      this.#transport.began();
      this.#searchOn(trip);
      return;
    }
    this.context.meter.settle();
    if (purpose === "commit") {
      names.committed(transaction as Transaction);
      transactions.over();
      client.send(commitTag);
    }
    this.#takeKept()?.copy.giveBack();
    const hasErrands = transactions.current?.hasErrands === true || transactions.current?.hasFarWork === true;
    if (shardSession.session.settings.told === this.#plainTold && !trip.heardStatus && !hasErrands) {
      client.pass(transactions.current === undefined ? readyIdle : readyOpen, 0, readyIdle.length);
      client.giveBack();
    } else if (hasErrands && trip.isSuspended) {
      this.#await(keepRowsOfFastPath(this.context), () => this.#handOver(syncBytes));
    } else {
      this.#transport.began();
      queueMicrotask(() => this.#handOver(syncBytes)); // the session tells what has changed
    }
  }

  /** Whether the BEGIN of this transaction can go with its first statement next time. */
  #learn(isPlain: boolean, hasOneSnapshot = true): void {
    const { shardSessions, transactions } = this.context;
    const mode = transactions.current?.log[0];
    const known = mode?.kind === "mode" ? beginOf(mode).plainWith : undefined;
    if (isPlain) {
      known?.set(shardSessions.settings, hasOneSnapshot ? "one snapshot" : "read committed");
    } else {
      known?.delete(shardSessions.settings);
    }
  }

  /** A shard session can take its next request. */
  answered(): void {
    if (this.#joined !== undefined) {
      this.#joined = undefined;
      this.#takeKeptAgain();
    }
  }

  #takeKeptAgain(): void {
    const { copy, length } = this.#takeKept() as Kept;
    const { bytes } = copy;
    if (this.#cancelled) {
      this.#fail(cancelled);
    } else if (this.#takeOne(bytes, 0, length) === 0) {
      this.#handOver(bytes.subarray(0, length));
    } else {
      copy.giveBack();
    }
  }

  /**
   * A request has failed. If decisions.ts allows a retry, the general path makes it. `ending` is given if a BEGIN was in
   * front of the request, see opening.ts.
   */
  async #recover({ shardSession, purpose, mark }: RoundTrip, error: Failure, ending?: Ending): Promise<void> {
    const repeats = ending?.repeats === true;
    const { client, shardSessions, transactions, catalog, pool } = this.context;
    const kept = this.#takeKept();
    await undefined; // the shard session is in the middle of its answer
    if (repeats) {
      this.#learn(false);
    }
    if (
      transactions.current?.members.size === 0 ||
      (ending && !transactions.current?.members.has(shardSession))
    ) {
      await rollBack(shardSession); // its BEGIN has failed
    } else {
      shardSessions.used(shardSession);
    }
    if (purpose === "commit") {
      await transactions.end();
    } else if (kept !== undefined) {
      const transaction = transactions.current;
      const retry = retryFor({
        cause: repeats
          ? "void begin"
          : transactions.hasMissedSnapshot(error)
            ? "missed snapshot"
            : causeOf(error),
        mapHasChanged: false, // the fast path has sent the request, so the planner and the gateway knew its shard
        homeHasLeader: pool.endpoint !== undefined,
        isPartlyAnswered: client.hasSentSince(mark) && !(wantsTransaction(error) && client.canRepeat(mark)),
        transaction:
          purpose === "more" || transaction?.marks.has("calls")
            ? "would lose work"
            : transaction === undefined
              ? "none"
              : "open",
        isInTime: true,
        isFirst: true,
        earlier: [],
      });
      let isRepeated = retry === "repeat-in-transaction" && !this.#cancelled && client.repeatFrom(mark);
      if (retry === "undo-and-repeat" || retry === "undo-and-repeat-with-new-map") {
        transaction?.touched.clear();
        transaction?.touched.set(shardSession, false);
        isRepeated = client.takeBack(mark) && (await transactions.undoStatement());
      }
      if (isRepeated && retry === "undo-and-repeat-with-new-map") {
        await catalog.refresh(pool).catch(() => {});
      }
      if (isRepeated && ending?.wasInterrupted === true) {
        isRepeated = !(await mayHaveActedOutside(shardSession, transactions.statement.text));
      }
      if (isRepeated && !this.#cancelled) {
        this.context.lastValues.takeBack();
        this.#handOver(kept.copy.bytes.subarray(0, kept.length));
        return;
      }
    }
    this.#fail(this.#cancelled && (repeats || error.code === "QR010") ? cancelled : error);
  }

  #fail(error: unknown): void {
    if (this.context.meter.running !== 0) {
      this.context.meter.ends(noResult, true); // a commit or a read on several shards
    }
    this.#failure = error;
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

  // --- for its wide reads

  answeredRead(isQuiet: boolean): void {
    const { client, shardSessions } = this.context;
    this.#takeKept()?.copy.giveBack();
    if (isQuiet && shardSessions.last.session.settings.told === this.#plainTold) {
      client.pass(readyIdle, 0, readyIdle.length);
      client.giveBack();
    } else {
      this.#transport.began();
      queueMicrotask(() => this.#handOver(syncBytes)); // the session tells what has changed
    }
  }

  repeatRead(): void {
    if (this.#cancelled) {
      this.failRead(cancelled);
      return;
    }
    const { copy, length } = this.#takeKept() as Kept;
    this.context.meter.settle(); // the general path counts it
    this.#handOver(copy.bytes.subarray(0, length));
  }

  failRead(error: unknown): void {
    this.#takeKept()?.copy.giveBack();
    this.#fail(error);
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
