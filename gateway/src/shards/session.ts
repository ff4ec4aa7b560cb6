/**
 * A client of a sharded database. The session reads its messages in order, and runs each statement through the shard
 * sessions that it needs. Home's shard session stands for it in the worker: that has its number, its cancel key and its
 * place among the clients.
 */

import type { LoadedMap, ShardName } from "@quorate/sharding";
import { parameterStatus, readyForQuery } from "@quorate/wire/build.ts";
import { fe, txFailed, txIdle, txOpen } from "@quorate/wire/codec.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import { messageAt } from "@quorate/wire/frontend.ts";
import { Baseline } from "../backend/baseline.ts";
import { callerMessage, noteCaller } from "../backend/client-marks.ts";
import { maxSessionBytes } from "../backend/memory-estimate.ts";
import type { Pool } from "../backend/pool.ts";
import { nothingReported, type Reported, settingsOf } from "../backend/settings.ts";
import type { SessionSpec } from "../cluster/clients.ts";
import { leftoversStatus, restApplication, takeLeftovers } from "../session/leftovers.ts";
import { allowanceAt, mayBeCommitted, tooMuchMemory, tooMuchMemoryLine } from "../session/memory-limit.ts";
import { hasVanished } from "../transport/peer-watch.ts";
import type { Link, LinkOwner } from "../transport/transport.ts";
import { Calls } from "./calls/calls.ts";
import { ask } from "./connections/ask.ts";
import { brokenLength, Client } from "./connections/client.ts";
import { EarlierCommits } from "./connections/earlier-commits.ts";
import { asFailure, cancelled, Failure, failure } from "./connections/messages.ts";
import { lineOf } from "./connections/probe-line.ts";
import { type Answer, isProbe, noMoreQuestions, ShardSession } from "./connections/shard-session.ts";
import type { ShardSessionOwner } from "./connections/shard-session-owner.ts";
import { isGuard, ShardSessions } from "./connections/shard-sessions.ts";
import { StatementMeter } from "./connections/statement-meter.ts";
import { noteBuilt } from "./ddl/indexes.ts";
import { placeParentless } from "./ddl/relocation.ts";
import { Missed } from "./execution/by-id.ts";
import { guardRefused } from "./execution/commands.ts";
import type { Context } from "./execution/context.ts";
import { aimSetting } from "./execution/descriptions.ts";
import { FetchedIds } from "./execution/fetched-ids.ts";
import { LastValues } from "./execution/last-values.ts";
import { FastPath } from "./fast-path/fast-path.ts";
import { keptBytesOf } from "./memory.ts";
import { type MovedWhole, unpack } from "./moving.ts";
import { answerFunction } from "./questions/functions.ts";
import { answerProbe } from "./questions/probes.ts";
import { handlers, ignore, malformed } from "./requests.ts";
import type { Catalog } from "./routing/catalog.ts";
import { checkShard, Names } from "./routing/names.ts";
import { PolicyKeys } from "./routing/policies.ts";
import type { Shards } from "./shards.ts";
import { commit } from "./transactions/commit.ts";
import { unlessDeadlocked } from "./transactions/deadlocks.ts";
import { runErrands } from "./transactions/errands.ts";
import { settleAfterFastPath } from "./transactions/far-keys.ts";
import { idleTimeout } from "./transactions/transaction.ts";
import { Transactions } from "./transactions/transactions.ts";

export type SessionParts = {
  readonly shards: Shards;
  readonly catalog: Catalog;
  readonly map: LoadedMap;
  /** The client's, at home. */
  readonly pool: Pool;
  readonly link: Link;
  readonly spec: SessionSpec;
  /** Another process has begun it. */
  readonly moved: MovedWhole | undefined;
};

const idleTooLong = failure({
  code: "25P03",
  message: "terminating connection due to idle-in-transaction timeout",
});

export class ShardedSession implements LinkOwner, ShardSessionOwner {
  readonly client: Client;
  readonly home: ShardName;
  readonly spec: SessionSpec;
  readonly calls: Calls;
  readonly earlierCommits = new EarlierCommits();
  readonly meter: StatementMeter;
  readonly #context: Context;
  readonly #shards: Shards;
  readonly #fastPath: FastPath;
  #told: Reported = nothingReported;
  /** "skipping": up to Sync, after an error. */
  #request: "none" | "open" | "cancelled" | "skipping" = "none";
  #ended = false;
  /** Of functions on its shards, which are being answered. */
  #questions = 0;
  #idleTimer: NodeJS.Timeout | undefined;
  /** So many bytes may come before its memory is estimated again. */
  #allowance = allowanceAt(0);

  constructor({ shards, catalog, map, pool, link, spec, moved }: SessionParts) {
    const { clients, shared } = shards.home;
    this.#shards = shards;
    this.home = map.home;
    this.spec = spec;
    this.calls = new Calls(() => this.#context, shared.options.transport);
    this.client = new Client(
      link,
      shared.options.transport,
      () => clients.tracer?.requestOf(this, pool.account),
      (error) => pool.host.queries.outcomes.failed(pool.host.queries.kindOf(this.meter.last), error),
    );
    const { database, user, readOnly, own, minorVersion } = spec;
    const settings = settingsOf(new Map([...spec.settings.values].filter(([name]) => name !== aimSetting)));
    const clientsOf = (shard: ShardName) =>
      shard === map.home ? clients : shards.reach(shard, pool).clients;
    const baseline = new Baseline(moved?.baseline);
    const shardSessions = new ShardSessions(
      map.home,
      { database, user, readOnly, own, minorVersion, settings, baseline, moved: spec.moved },
      this,
      clientsOf,
      catalog.unfinishedOf(pool),
      shards.outages,
    );
    const transactions = new Transactions(
      shardSessions,
      () => names.map,
      ({ idleMs }) => this.#watchIdle(idleMs),
      catalog.neededShards,
      (shard) => ({ ...(shard !== shardSessions.home && names.hiddenTables()), ...names.seed() }),
    );
    const names: Names = new Names({
      catalog,
      pool,
      shardSessions,
      transactions,
      aim: spec.settings.values.get(aimSetting) || undefined,
    });
    this.meter = new StatementMeter(pool, shardSessions);
    this.#context = {
      client: this.client,
      shardSessions,
      transactions,
      names,
      catalog,
      texts: shards.texts,
      tally: shared.tally,
      meter: this.meter,
      fetchedIds: new FetchedIds(),
      lastValues: new LastValues(),
      missed: new Missed(),
      policyKeys: new PolicyKeys(),
      feeds: shards.openFeeds(() => this.#context, spec, clientsOf),
      pool,
      prepared: new Map(),
      portals: new Map(),
      askShard: async (shard, sql) => {
        const own = shard === map.home ? pool : shards.reach(shard, pool).pool;
        if (own.endpoint === undefined) {
          throw failure({ code: "57P03", message: `shard ${shard} has no leader` });
        }
        const hasServer = shardSessions.all.some(({ session }) => session.branch.server !== undefined);
        return ask(shared.options.transport, own, sql, hasServer);
      },
      probeLine: (shard) =>
        lineOf(shard === map.home ? pool : shards.reach(shard, pool).pool, shared.options.transport),
      lineTo: ({ shard, session: { branch } }) =>
        branch.server?.reader
          ? lineOf(branch.from, shared.options.transport)
          : this.#context.probeLine(shard),
      shardWorkingFor: (processId) => {
        const target = clients.branchOf(processId)?.link;
        return target instanceof ShardSession ? target.whole.worksAt : undefined;
      },
      placeParentless: () => placeParentless(this.#context),
      checkCancel: () => {
        if (this.#request === "cancelled" || this.#ended) {
          throw cancelled;
        }
      },
    };
    this.#fastPath = new FastPath(this.#context, shards.fastPlans, shared.options.transport);
    void this.#live(moved);
  }

  async #live(moved: MovedWhole | undefined): Promise<void> {
    const { client, shardSessions } = this.#context;
    try {
      await (moved === undefined ? this.#greet() : this.#arrive(moved));
      for (let bytes = await this.#next(); bytes[0] !== fe.terminate; bytes = await this.#next()) {
        await this.#handle(bytes);
      }
      client.close();
    } catch (error) {
      if (!(error instanceof Failure)) {
        this.#shards.home.shared.options.log.error({ error }, "a bug in a sharded session: it was closed");
      }
      client.fatal(asFailure(error));
    }
    this.#ended = true;
    clearTimeout(this.#idleTimer);
    this.#context.feeds.close();
    shardSessions.close();
  }

  async #greet(): Promise<void> {
    const { client, shardSessions, names } = this.#context;
    const guard = [...shardSessions.spec.settings.values.keys()].find(isGuard);
    if (guard !== undefined) {
      throw guardRefused(guard);
    }
    checkShard(names.map, names.aim);
    const home = await shardSessions.greet((message) => client.send(message));
    this.#told = home.session.settings.told;
    client.send(readyForQuery(txIdle));
  }

  async #arrive(moved: MovedWhole): Promise<void> {
    this.#request = "open"; // it can't move on, or be shut down, half unpacked
    await this.#context.shardSessions.of(this.home);
    for (const [shard, told] of moved.earlierCommits) {
      this.earlierCommits.add(shard, told);
    }
    this.#told = await unpack(this.#context, moved);
    this.#request = "none";
  }

  async #next(): Promise<Buffer> {
    for (;;) {
      const bytes = await this.client.peek();
      if (this.#allowance <= 0) {
        this.#checkMemory();
      }
      const leaving = this.#shards.departures?.offer(this);
      if (leaving !== undefined) {
        await leaving;
        continue;
      }
      const taken = this.#between ? this.#fastPath.takeWaiting() : "no";
      if (taken === "no") {
        this.client.drop();
        return bytes;
      }
      if (taken === "incomplete") {
        this.client.active();
        await this.client.more();
      }
    }
  }

  /** Between two messages, so that nothing is under way that could commit. What this throws ends the session. */
  #checkMemory(): void {
    const bytes = this.keptBytes;
    if (bytes > maxSessionBytes) {
      const { database, user } = this.spec;
      this.#shards.home.shared.log("warn", tooMuchMemoryLine, {
        peer: this.client.link.peer,
        database,
        user,
      });
      throw failure(tooMuchMemory);
    }
    this.#allowance = allowanceAt(bytes);
  }

  /** The fast path knows no replication commands. */
  get #between(): boolean {
    return this.#request === "none" && !this.#ended && this.spec.replicates === undefined;
  }

  /** What this throws ends the session. */
  async #handle(bytes: Buffer): Promise<void> {
    const { transactions, shardSessions } = this.#context;
    const request = messageAt(bytes);
    const { type, endsRequest: ends } = request;
    if (type === callerMessage && this.spec.settings.values.get("application_name") === restApplication) {
      noteCaller(this, bytes.subarray(request.rest));
      return;
    }
    const handler = handlers.get(type);
    if (handler === undefined) {
      const message =
        bytes === brokenLength ? "invalid message length" : `invalid frontend message type ${type}`;
      throw failure({ code: "08P01", message });
    }
    if (type !== fe.sync && (this.#request === "skipping" || handler === ignore)) {
      return;
    }
    if (type !== fe.flush) {
      this.client.trace()?.reads(bytes, 0, bytes.length);
    }
    if (this.#request === "none" && type !== fe.flush) {
      this.#request = "open";
    }
    try {
      this.#fastPath.throwFailure();
      if (!request.isReadable) {
        throw malformed;
      }
      await (this.spec.replicates === undefined
        ? handler(this.#context, bytes, request)
        : this.#context.feeds.handleReplication(handler, bytes, request));
      if (transactions.current?.hasErrands === true) {
        await runErrands(this.#context);
      }
      if (transactions.current?.hasFarWork === true) {
        await settleAfterFastPath(this.#context, transactions.current);
      }
      if (ends && transactions.current?.explicit === false) {
        const finish = () => commit(this.#context);
        await (transactions.current.members.size === 0 ? finish() : this.meter.commits(finish));
      }
    } catch (error) {
      if (!(error instanceof Failure)) {
        throw error;
      }
      this.#request = "skipping";
      this.client.send(this.#forClient(error).bytes);
      await transactions.fail();
    }
    if (ends && shardSessions.identity !== undefined && transactions.current === undefined) {
      await shardSessions.freeFromRole().catch(() => {}); // no fault of this request
    }
    if (ends) {
      this.#ready();
    }
  }

  #forClient(error: Failure): Failure {
    if (error.code === "QR010") {
      const committed = error.condition === "partly_committed";
      return error.with({
        C: committed ? "55000" : "40001",
        M:
          error.condition === "lost_race"
            ? error.field("M")
            : "definitions or the map of shards have changed meanwhile",
        d: undefined,
        D: committed ? "A part of the request has been committed." : undefined,
        H: committed ? "Check what is left to do." : "Nothing was committed. You can repeat the transaction.",
      });
    }
    const timedOut = error.code === "55P03" && error.field("R") === "ProcessInterrupts";
    if (timedOut && this.#context.transactions.current?.spreadGuards["lock_timeout"] !== undefined) {
      return error.with({
        C: "40P01",
        M: "possible deadlock: a transaction on several shards has waited too long for a lock",
        H: "Repeat the transaction. To let it wait longer, set lock_timeout.",
      });
    }
    return error;
  }

  #ready(): void {
    const { client, shardSessions, transactions, portals, missed } = this.#context;
    const transaction =
      transactions.current?.marks.has("exports") === true ? undefined : transactions.current;
    missed.take();
    this.meter.settle();
    for (const { session } of shardSessions.all) {
      if (takeLeftovers(session)) {
        client.send(leftoversStatus);
      }
    }
    const { told } = shardSessions.last.session.settings;
    if (told !== this.#told) {
      for (const [name, value] of told.values) {
        if (this.#told.values.get(name) !== value) {
          client.send(parameterStatus(name, value));
        }
      }
      this.#told = told;
    }
    if (transaction === undefined) {
      for (const [name, portal] of portals) {
        if (portal.kind !== "bound" || portal.transaction !== undefined) {
          portals.delete(name);
        }
      }
    }
    this.#request = "none";
    client.send(
      readyForQuery(transaction === undefined ? txIdle : transaction.phase === "failed" ? txFailed : txOpen),
    );
    client.flush();
  }

  get #nowMs(): number {
    return this.#shards.home.shared.nowMs();
  }

  /** In the place of the shards, see `Spread.idleMs`. */
  #watchIdle(leftMs: number): void {
    clearTimeout(this.#idleTimer);
    const look = (): void => {
      const transaction = this.#context.transactions.current;
      if (this.#ended || transaction?.spread === undefined) {
        return;
      }
      const counts = this.#between && idleTimeout in transaction.spreadGuards;
      const idleMs = counts ? this.#nowMs - this.idleSinceMs : 0;
      if (idleMs < transaction.spread.idleMs) {
        this.#watchIdle(transaction.spread.idleMs - idleMs);
      } else {
        this.client.fatal(idleTooLong);
        this.#end();
      }
    };
    this.#idleTimer = leftMs > 0 ? setTimeout(look, leftMs).unref() : undefined;
  }

  /** A commit goes on to its end. Whatever else runs is given up. */
  #end(): void {
    this.#ended = true;
    if (this.#context.transactions.current?.phase !== "ending") {
      this.cancel(() => {});
      this.#context.shardSessions.close();
    }
  }

  get keptBytes(): number {
    return keptBytesOf(this.#context);
  }

  endForMemory(error: WireError): void {
    const isIdle = this.#request === "none" && !this.client.lent && !this.#fastPath.leavesRequest;
    this.client.fatal(failure(isIdle ? error : mayBeCommitted(error)));
    this.#end();
  }

  // --- for moving

  get context(): Context {
    return this.#context;
  }

  get told(): Reported {
    return this.#told;
  }

  // --- for its shard sessions

  get holds(): boolean {
    return this.#questions > 0 || (this.#context.transactions.current?.members.size ?? 0) > 0;
  }

  get rests(): boolean {
    return (
      this.#request === "none" &&
      !this.client.lent &&
      !this.#fastPath.leavesRequest &&
      this.#context.transactions.current === undefined
    );
  }

  get idleSinceMs(): number {
    return this.client.waitsSinceMs ?? this.#nowMs;
  }

  cancel(done: () => void): void {
    const { shardSessions } = this.#context;
    if (this.#request === "open" && this.client.waitsSinceMs === undefined) {
      this.#request = "cancelled";
    }
    this.#fastPath.cancel();
    this.#context.feeds.cancel();
    let left = shardSessions.all.length + 1;
    const one = (): void => void (--left === 0 && done());
    for (const shardSession of shardSessions.all) {
      shardSession.cancel(one);
    }
    one();
  }

  unlessDeadlocked(shardSession: ShardSession, pending: Promise<Answer>): Promise<Answer> {
    return unlessDeadlocked(this.#context, shardSession, pending);
  }

  get worksAt(): ShardName | undefined {
    return this.#context.shardSessions.all.find(({ works }) => works)?.shard;
  }

  async answerFunction(shardSession: ShardSession, question: string, failed: Promise<void>): Promise<void> {
    this.#questions++;
    if (!isProbe(question) && question !== noMoreQuestions) {
      this.meter.called();
    }
    await (isProbe(question) ? answerProbe : answerFunction)(this.#context, shardSession, question, failed);
    this.#questions--;
  }

  codeHasRun(shardSession: ShardSession, touched: string): void {
    const { names, transactions } = this.#context;
    if (touched === "temporary") {
      names.temporaryMayChange();
      if (shardSession.shard !== this.home) {
        transactions.current?.marks.add("temporary away");
      }
    } else if (touched === "seed") {
      names.noteSeed(shardSession.shard);
    } else {
      transactions.current?.setsInCode(shardSession);
    }
  }

  reported(shardSession: ShardSession, text: string): void {
    if (text === "loose" || text === "apart") {
      this.#context.transactions.current?.loosens(text);
      return;
    }
    void (text === "overtaken" && this.#context.transactions.isOvertaken());
    void (text.startsWith("arrived ") && this.#context.transactions.current?.marks.add("hands over"));
    noteBuilt(this.#context, text);
    (this.calls.missed ?? this.#context.missed).hear(text);
    this.#context.transactions.current?.reports.hear(shardSession.shard, text, shardSession.notices);
  }

  wasLate(): void {
    this.#context.tally.snapshotWasLate();
  }

  answered(): void {
    this.#fastPath.answered();
  }

  shardSessionEnded(words: Buffer | undefined): void {
    if (this.#ended) {
      return;
    }
    if (words !== undefined) {
      this.client.send(words);
    }
    this.client.close();
    this.#end();
  }

  // --- for its connection

  get plain(): boolean {
    return true;
  }

  data(bytes: Buffer, start: number, end: number): void {
    this.#allowance -= end - start;
    const isQuick =
      this.#allowance > 0 && this.#between && this.client.awaited && this.#shards.departures === undefined;
    const at = isQuick ? this.#fastPath.take(bytes, start, end) : start;
    if (at < end) {
      this.client.data(bytes, at, end);
    }
  }

  drained(): void {
    for (const shardSession of this.#context.shardSessions.all) {
      shardSession.readOn();
    }
    this.client.wake();
  }

  /** What the client has sent may still run, as in PostgreSQL, but not for ever. */
  closed(reason?: string): void {
    const { shared } = this.#shards.home;
    const { abandonedMs } = shared.config.limits;
    this.client.closed();
    this.drained();
    if (!this.#ended && this.client.waitsSinceMs === undefined && abandonedMs > 0) {
      shared.later(hasVanished(reason) ? 0 : abandonedMs, () => this.#end());
    }
  }
}
