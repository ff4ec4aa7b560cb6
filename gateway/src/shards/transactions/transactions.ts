/** Gives a session's statements their shard sessions: by themselves, or as members of its transaction. */

import type { LoadedMap, ShardName } from "@quorate/sharding";
import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import { literal, quoteName } from "../../backend/settings.ts";
import { Failure, unsupported } from "../connections/messages.ts";
import { rollBack } from "../connections/roll-back.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { type Guards, isGuard, type ShardSessions } from "../connections/shard-sessions.ts";
import { needsSharedSnapshot } from "./decisions.ts";
import {
  checkSnapshotOn,
  EarlySnapshots,
  excludeLaterCommits,
  missedInStatement,
  type NeededShards,
  requireLateSharing,
} from "./late-snapshots.ts";
import {
  copiesHaveChanged,
  copiesReadOn,
  type ReadCopies,
  readsNoTable,
  requireSameCopies,
} from "./resettle.ts";
import { type Arrival, RowOrder } from "./row-order.ts";
import { spreadOf, toldSpread } from "./second-shard.ts";
import { allOf, Repeats, shareSnapshot } from "./snapshots.ts";
import { type Entry, type Member, type Spread, Transaction } from "./transaction.ts";

export const confirmSql = "SELECT quorate.confirm()";
/** Without this comment the shard assumes that its rows have led to a write elsewhere, which may fail older snapshots. */
export const confirmWithoutWritesSql = `${confirmSql}\n/* quorate: no write depends on its rows */`;

/** The comment asks for rows named "by SETTING", with the role that has set what the session's role may not. */
const settingsSql =
  "SELECT name, value, is_local FROM quorate.transaction_settings() /* quorate: with setters */";
/** The seed of random() can't be read, and the last two are about one statement. */
const neverShared =
  /^(transaction_(isolation|read_only|deferrable)|seed|quorate_sharding\.(counts_rows|insert))$/;
const readOnly = { kind: "mode", sql: "SET TRANSACTION READ ONLY" } as const;
const identity = ["session_authorization", "role"];

/** Who may read sharded tables: everybody, the statement and declared functions, the statement, or nobody. "same": see `calls` of a plan. */
export type Readers = "allow" | "declared" | "refuse" | "none" | "same";

/** `version`: of the map that a statement was planned with. */
export const guardsFor = (version: string, readers: Readers = "refuse"): Guards => ({
  "quorate.map": version,
  "quorate.nested": readers,
});

export const everywhere: Guards = { "quorate.everywhere": "on" };
export const notEverywhere: Guards = { "quorate.everywhere": "off" };

const withoutIds: Guards = { "quorate_sharding.without_ids": "on" };

export const countsRows: Guards = { "quorate_sharding.counts_rows": "on" };
const countsNoRows: Guards = { "quorate_sharding.counts_rows": "off" };

export const setLocal = (wanted: Guards, given: Guards): string[] =>
  Object.entries(wanted)
    .filter(([name, value]) => given[name] !== value)
    .map(([name, value]) => `SET LOCAL ${name} = ${literal(value)}`);

/** Gives an order for "quorate.stamp". It is called only if all shards can get that in the request that has their guards. */
export type FirstOrder = () => string;

/** `mayCommit`: it is a procedure or a block, which can't be repeated outside of a transaction block. */
export type RunningStatement = { readonly text: string; readonly mayCommit: boolean };

export class Transactions {
  readonly earlySnapshots: EarlySnapshots;
  readonly #shardSessions: ShardSessions;
  readonly #map: () => LoadedMap;
  readonly #spreads: (spread: Spread) => void;
  readonly #sessionGuards: (shard: ShardName) => Guards;
  #current: Transaction | undefined;
  #isHalfDone = false;
  #isInCall = false;
  #rowOrder: RowOrder | undefined;
  #aloneName: string | undefined;
  #statement: RunningStatement = { text: "", mayCommit: false };
  #statementMark = 0;
  #clientText: string | undefined;
  #statementTime: string | undefined;
  #isRelaying = false;
  #missedBy: RunningStatement | undefined;
  /** The shards that a function's statement is about to enter one after the other. */
  #wantedByCall: readonly ShardName[] = [];

  /**
   * `map`: the newest that is known. `spreads`: hears of each transaction that reaches a second shard. `sessionGuards`: what
   * code on a shard must know of the session. Each worker gets them, because any step may fire a trigger.
   */
  constructor(
    shardSessions: ShardSessions,
    map: () => LoadedMap,
    spreads: (spread: Spread) => void,
    needed: NeededShards,
    sessionGuards: (shard: ShardName) => Guards = () => ({}),
  ) {
    this.#sessionGuards = sessionGuards;
    this.earlySnapshots = new EarlySnapshots(needed);
    this.#shardSessions = shardSessions;
    this.#spreads = spreads;
    this.#map = map;
  }

  get current(): Transaction | undefined {
    return this.#current;
  }

  /** What shards call the session's present work in `quorate.waits()`. Undefined: it is on one shard. */
  get name(): string | undefined {
    return this.#current?.spread?.guards["quorate.branch"] ?? this.#aloneName;
  }

  /** A SELECT on several shards is its own transaction. Undefined: it has ended. */
  readsAloneAs(name: string | undefined): void {
    this.#aloneName = name;
  }

  /** No shard hears of it before a statement needs that shard. */
  async begin(modes?: readonly Entry[]): Promise<Transaction> {
    await this.#shardSessions.settle();
    return this.beginSettled(modes);
  }

  beginSettled(modes?: readonly Entry[]): Transaction {
    this.#current = new Transaction(modes);
    return this.#current;
  }

  /** No shard session is in it any more. */
  over(): void {
    this.#current = undefined;
  }

  /** The client's present statement. */
  get statement(): RunningStatement {
    return this.#statement;
  }

  /** Marks what the client had been given when that statement began. */
  get statementMark(): number {
    return this.#statementMark;
  }

  /** What current_query() gives. The fast path knows only a text that may have other constants, so a shard tells it. */
  get clientText(): string {
    return this.#clientText ?? this.#statement.text;
  }

  noteClientText(text: string): void {
    this.#clientText ??= text;
  }

  /** What statement_timestamp() gives in all parts of that statement: the first time that is offered. */
  statementTime(offered: string): string {
    this.#statementTime ??= offered;
    return this.#statementTime;
  }

  noteStatement(statement: RunningStatement, mark: number, clientText?: string): void {
    this.#statementTime = undefined;
    this.#clientText = clientText;
    this.#statementMark = mark;
    this.#statement = statement;
  }

  noteQuery(): void {
    this.#current?.queried();
  }

  /** A statement is writing on one shard after the other. A function that read them now would see a part of that. */
  get isHalfDone(): boolean {
    return this.#isHalfDone;
  }

  async inParts<Result>(write: () => Promise<Result>): Promise<Result> {
    const wasHalfDone = this.#isHalfDone;
    this.#isHalfDone = true;
    return this.withRows("in order", write).finally(() => {
      this.#isHalfDone = wasHalfDone;
    });
  }

  /** Of the innermost statement. */
  get rowOrder(): RowOrder {
    return this.#rowOrder ?? new RowOrder("in order");
  }

  /** Runs a write whose rows reach their shards in this way. */
  async withRows<Result>(arrival: Arrival, write: () => Promise<Result>): Promise<Result> {
    const outer = this.#rowOrder;
    this.#rowOrder = new RowOrder(arrival);
    return write().finally(() => {
      this.#rowOrder = outer;
    });
  }

  get isInCall(): boolean {
    return this.#isInCall;
  }

  /** Runs a statement for a function. Its requests carry the function's settings, so members share none meanwhile. */
  async inCall<Result>(run: () => Promise<Result>): Promise<Result> {
    const [isHalfDone, isInCall] = [this.#isHalfDone, this.#isInCall];
    const putBack = this.#current?.setSetterAside();
    [this.#isHalfDone, this.#isInCall] = [false, true];
    return this.withRows("in order", run).finally(() => {
      [this.#isHalfDone, this.#isInCall, this.#wantedByCall] = [isHalfDone, isInCall, []];
      putBack?.();
    });
  }

  /** Delivers parcels. They carry the settings of their moment, so their shards don't get later ones first. */
  async relaying(deliver: () => Promise<void>): Promise<void> {
    const outer = this.#isRelaying;
    this.#isRelaying = true;
    await deliver().finally(() => {
      this.#isRelaying = outer;
    });
  }

  /** The open one, or a new implicit one. */
  async ensure(): Promise<Transaction> {
    return this.#current ?? this.begin();
  }

  /** For what any shard can answer. A transaction stays where it is. */
  get atHand(): ShardName {
    const transaction = this.#current;
    if (transaction === undefined) {
      return this.#unlessRemoved(this.#shardSessions.atHand);
    }
    const shardSessions = this.#shardSessions;
    const member = transaction.memberAtHand(shardSessions.home);
    return member?.shard ?? this.#unlessRemoved(shardSessions.unlessDown(shardSessions.last.shard));
  }

  #unlessRemoved(shard: ShardName): ShardName {
    const { home } = this.#shardSessions;
    return shard === home || this.#map().shards.some(({ name }) => name === shard) ? shard : home;
  }

  /** A shard session that isn't in the transaction, if there is one. */
  async outside(shard: ShardName, guards = guardsFor(this.#map().version)): Promise<ShardSession> {
    if (this.#current === undefined) {
      await this.#shardSessions.settle();
    }
    return this.#shardSessions.ready(shard, guards);
  }

  /** Before a statement locks anything on the first of these shards: else one shard's outage would block all. */
  async awaitLeaders(shards: readonly ShardName[]): Promise<void> {
    this.#current?.needs(shards);
    this.#wantedByCall = this.#isInCall ? shards : [];
    for (const shard of shards.filter((each) => this.#current?.memberAt(each) === undefined)) {
      const { session } = await this.#shardSessions.of(shard);
      await (session.branch.pool.endpoint === undefined && (await this.outside(shard)).ask("SELECT"));
    }
  }

  /**
   * For a question of the gateway's own. The shard session joins the transaction only if the answer may depend on that.
   */
  async visit(shard: ShardName): Promise<ShardSession> {
    const transaction = this.#current;
    await (transaction && this.shareSettings(transaction, shard));
    const matters = this.#isInCall || transaction?.log.some(({ kind }) => kind === "set" || kind === "call");
    return transaction !== undefined && (matters || transaction.memberAt(shard) !== undefined)
      ? this.join(transaction, shard)
      : this.outside(shard);
  }

  /** For a statement of the client. `defines`: it needs no snapshot that holds on all shards. `binds`: see `Member`. */
  async enter(shard: ShardName, guards: Guards, defines = false, binds = true): Promise<ShardSession> {
    const transaction = this.#current;
    if (transaction === undefined) {
      return this.outside(shard, guards);
    }
    return (await this.#enter(transaction, [shard], guards, defines, binds))[0] as ShardSession;
  }

  /** The same for several shards at once, in the open transaction. */
  async enterAll(shards: readonly ShardName[], guards: Guards, order?: FirstOrder): Promise<ShardSession[]> {
    const transaction = this.#current as Transaction;
    transaction.needs(shards);
    return this.#enter(transaction, shards, guards, false, true, order);
  }

  async #enter(
    transaction: Transaction,
    shards: readonly ShardName[],
    guards: Guards,
    defines: boolean,
    binds: boolean,
    order?: FirstOrder,
  ): Promise<ShardSession[]> {
    const [shard, ...more] = shards as [ShardName, ...ShardName[]];
    if (transaction.marks.has("uncompared")) {
      throw copiesHaveChanged;
    }
    await this.#leave(
      transaction,
      (shardSession) => shardSession.shard !== shard && transaction.canSpare(shardSession),
    );
    await this.shareSettings(transaction, shard);
    const first = transaction.workers.find((shardSession) => shardSession.shard !== shard);
    await (first && this.#spread(transaction, first));
    const copies = first && !defines ? await this.#leaveUnbound(transaction, first) : undefined;
    if (first !== undefined && copies === undefined && !defines) {
      checkSnapshotOn(transaction, shard);
      transaction.needs([first.shard, shard]);
      await (transaction.spread?.oneSnapshot && this.#joinFollowers(transaction, first, [shard]));
    }
    const shardSession = await (more.length === 0
      ? this.#work(transaction, shard, guards, binds)
      : this.#firstOfSeveral(transaction, shard, guards));
    const shardSessions =
      more.length === 0
        ? [shardSession]
        : await this.#workToo(transaction, shardSession, shards, guards, order);
    // A DO block or a definition has missed a snapshot before if its code reads other shards.
    const reads =
      !defines ||
      (!transaction.hasRead &&
        shardSession.canShareLate &&
        this.earlySnapshots.shardsFor(transaction.firstQuery ?? this.statement.text).length > 0);
    await (reads && this.#giveSnapshot(transaction, shardSessions));
    if (copies !== undefined) {
      transaction.touched.set(shardSession, true); // a second attempt wouldn't compare them
      await (readsNoTable(copies) || requireSameCopies(shardSession, copies));
      transaction.marks.delete("uncompared");
    }
    if (!transaction.members.has(this.#shardSessions.last)) {
      this.#shardSessions.passed(shardSession); // one that has left no longer has the transaction's settings
    }
    return shardSessions;
  }

  /** Returns a member on that shard. It may get its guards later, at the same time as the other shards. */
  async #firstOfSeveral(transaction: Transaction, shard: ShardName, guards: Guards): Promise<ShardSession> {
    const [mode, later] = transaction.log;
    const isNew = transaction.members.size === 0 && transaction.spread === undefined;
    if (isNew && mode?.kind === "mode" && later === undefined && guards["quorate.read"] === undefined) {
      const usual = guardsFor(this.#map().version);
      const shardSession = await this.#shardSessions.ready(shard, usual);
      // Only a BEGIN that comes alone is sent to a follower.
      if (!shardSession.session.routes) {
        const spread = await spreadOf(shardSession, mode.sql).catch(async (error: unknown) => {
          await rollBack(shardSession);
          throw error;
        });
        transaction.members.set(shardSession, { worked: false, guards: { ...usual, ...notEverywhere } });
        this.#noteSpread(transaction, spread);
      }
    }
    return transaction.memberAt(shard) ?? this.#work(transaction, shard, guards);
  }

  /** These shards become workers beside the member `first`, which may be one of them. */
  async #workToo(
    transaction: Transaction,
    first: ShardSession,
    shards: readonly ShardName[],
    guards: Guards,
    order?: FirstOrder,
  ): Promise<ShardSession[]> {
    if (shards.length === 0) {
      return [];
    }
    await this.shareSettings(transaction);
    await this.#spread(transaction, first);
    for (const shard of shards) {
      checkSnapshotOn(transaction, shard);
    }
    await this.#joinFollowers(transaction, first, shards);
    // In a call, an order needs the caller's envelope, which guards don't get.
    const mayOrder = order !== undefined && transaction.spread?.oneSnapshot === false && !this.#isInCall;
    const all = mayOrder ? { ...guards, "quorate.stamp": order() } : guards;
    return allOf(shards.map((shard) => this.#work(transaction, shard, all)));
  }

  /** These shards will share a snapshot with `first`. If that is on a follower, they use their followers, too. */
  async #joinFollowers(
    transaction: Transaction,
    first: ShardSession,
    shards: readonly ShardName[],
  ): Promise<void> {
    const fresh = first.isOnFollower
      ? shards.filter((shard) => transaction.memberAt(shard) === undefined)
      : [];
    await allOf(fresh.map((shard) => this.#joinLate(transaction, shard, {}, true)));
  }

  /** For the fast path, if the transaction `mayWiden`: that shard joins, while the workers get their guards. */
  async widen(transaction: Transaction, shard: ShardName, guards: Guards): Promise<void> {
    const { workers } = transaction;
    if (!this.spreadsAtOnce(transaction)) {
      this.#noteSpread(transaction, await spreadOf(workers[0] as ShardSession));
    }
    if (transaction.mayWiden) {
      const { spreadGuards } = transaction;
      await allOf([
        ...workers.map((worker) => this.join(transaction, worker.shard, spreadGuards)),
        this.#joinLate(transaction, shard, { ...spreadGuards, ...guards }),
      ]);
    }
  }

  /** It is about to use another shard than that of its first worker. False: that shard has to be asked first. */
  spreadsAtOnce(transaction: Transaction): boolean {
    if (transaction.spread !== undefined) {
      return true;
    }
    // Home may have joined the first worker to give it an id.
    const [first] = transaction.workers;
    const spread = first && toldSpread(first);
    if (first === undefined || spread === undefined) {
      return false;
    }
    this.#noteSpread(transaction, spread);
    // Until its next request, the guards matter only if they keep it from being ended for being idle.
    if (spread.idleMs === 0) {
      const member = transaction.members.get(first) as Member;
      const { "quorate.now": _, ...lacking } = spread.guards;
      first.setLater(setLocal(lacking, member.guards));
      member.guards = { ...member.guards, ...spread.guards };
    }
    return true;
  }

  #noteSpread(transaction: Transaction, spread: Spread): void {
    transaction.spreads(spread);
    this.#spreads(spread);
  }

  /** These members have imported one snapshot, and have done nothing else. */
  async shareImported(transaction: Transaction, members: readonly ShardSession[]): Promise<void> {
    await (members.length > 1 && this.#spread(transaction, members[0] as ShardSession));
    for (const { shard } of members) {
      const member = transaction.members.get(await this.#work(transaction, shard, {})) as Member;
      member.snapshot = members.length > 1 ? "shared" : "own";
    }
  }

  /** It is about to use another shard than that of this worker. */
  async #spread(transaction: Transaction, first: ShardSession): Promise<void> {
    if (!this.spreadsAtOnce(transaction)) {
      this.#noteSpread(transaction, await spreadOf(transaction.workers[0] ?? first));
    }
    for (const worker of transaction.workers) {
      await this.join(transaction, worker.shard, transaction.spreadGuards); // others may wait for it under its name
    }
  }

  /** Returns what that worker has read, if it has left. */
  async #leaveUnbound(transaction: Transaction, shardSession: ShardSession): Promise<ReadCopies | undefined> {
    const { isBound, snapshot } = transaction.members.get(shardSession) as Member;
    const mayLeave = transaction.spread?.oneSnapshot && snapshot === "own" && isBound === undefined;
    const copies = mayLeave ? await copiesReadOn(shardSession) : undefined;
    if (copies !== undefined) {
      transaction.marks.add("uncompared");
      transaction.leavesSnapshot(!readsNoTable(copies));
      await this.#leave(transaction, (each) => each === shardSession);
    }
    return copies;
  }

  async #work(
    transaction: Transaction,
    shard: ShardName,
    guards: Guards,
    binds = true,
  ): Promise<ShardSession> {
    const shardSession = await this.join(transaction, shard, {
      ...notEverywhere,
      ...(transaction.marks.has("apart") && withoutIds),
      ...(transaction.marks.has("counts rows") && countsNoRows),
      ...transaction.spreadGuards,
      ...this.#sessionGuards(shard),
      ...guards,
    });
    const member = transaction.members.get(shardSession) as Member;
    transaction.touched.set(shardSession, transaction.touched.get(shardSession) ?? member.worked);
    member.worked = true;
    if (binds) {
      member.isBound = true;
    }
    return shardSession;
  }

  /** The client is about to see rows on these workers. Above READ COMMITTED, all such members need one snapshot. */
  async #giveSnapshot(transaction: Transaction, workers: readonly ShardSession[]): Promise<void> {
    const memberOf = (shardSession: ShardSession) => transaction.members.get(shardSession) as Member;
    const newcomers = workers.filter((each) => memberOf(each).snapshot === undefined);
    const [first] = newcomers;
    if (first === undefined) {
      return;
    }
    const { readers } = transaction;
    const isPlanned = needsSharedSnapshot(first.sharing, readers.length > 0, transaction.isWide);
    if (readers.length === 0) {
      const firstQuery = transaction.runsQuery(this.statement.text);
      const early = [
        ...(first.canShareLate ? this.earlySnapshots.take(firstQuery) : []),
        ...(transaction.mayNeedHome && first.sharing === "if needed" ? [this.#shardSessions.home] : []),
      ];
      const others = this.#map()
        .shards.map(({ name }) => name)
        .filter(
          (name) => (isPlanned || early.includes(name)) && !newcomers.some(({ shard }) => shard === name),
        );
      newcomers.push(...(await this.#workToo(transaction, first, others, {})));
    }
    const all = [...readers, ...newcomers];
    const shares = all.length > 1 && (isPlanned || transaction.spread?.oneSnapshot === true);
    if (shares) {
      requireLateSharing(isPlanned ? [] : all);
      await this.#share(transaction, readers, newcomers);
    }
    await ((readers.length > 0 || transaction.hasLeftSnapshot) &&
      excludeLaterCommits(transaction, newcomers));
    for (const shardSession of shares ? all : newcomers) {
      memberOf(shardSession).snapshot = shares ? "shared" : "own";
    }
  }

  async #share(
    transaction: Transaction,
    readers: readonly ShardSession[],
    newcomers: readonly ShardSession[],
  ): Promise<void> {
    const shards = [...readers, ...newcomers].map(({ shard }) => shard);
    try {
      if (readers.some(({ isBusy }) => isBusy || this.#isInCall)) {
        throw missedInStatement;
      }
      await shareSnapshot(
        newcomers,
        "open",
        new Repeats(shards.length, { names: { map: this.#map() } }),
        readers,
      );
      void (readers.length > 0 && transaction.sharedLate(shards));
    } catch (error) {
      if (readers.length > 0 && error instanceof Failure && error.code === "40001") {
        this.missesSnapshot([...shards, ...this.#wantedByCall]);
      }
      throw error;
    }
  }

  /** The present statement is about to fail, because its transaction should have taken its snapshot on these shards. */
  missesSnapshot(shards: readonly ShardName[]): void {
    this.earlySnapshots.note(this.#current?.firstQuery ?? this.statement.text, shards);
    this.#missedBy = this.statement;
  }

  /** A shard is about to fail a statement that would see a later commit. Only a first query can begin again by itself. */
  isOvertaken(): void {
    const { firstQuery = "" } = this.#current ?? {};
    // With only the shards so far, a transaction that visits one after the other would fail once for each.
    const shards = this.#map().shards.map(({ name }) => name);
    if (firstQuery === this.statement.text) {
      this.missesSnapshot(shards);
    } else {
      this.earlySnapshots.note(firstQuery, shards);
    }
  }

  /** Whether that is the reason for this error. A function may have passed it on, so the error itself doesn't tell. */
  hasMissedSnapshot(error: unknown): boolean {
    const hasMissed =
      this.#missedBy === this.statement && !(this.statement.mayCommit && this.#current === undefined);
    this.#missedBy = undefined;
    return hasMissed && error instanceof Failure && error.code === "40001";
  }

  /**
   * What a function or trigger has set on one member holds on the others, too: policies of row security may depend on it.
   * `shard`: the only one that needs it now.
   */
  async shareSettings(transaction: Transaction, shard?: ShardName): Promise<void> {
    const setter = this.#isInCall || this.#isRelaying ? undefined : transaction.takeSetter(shard);
    if (setter === undefined) {
      return;
    }
    const all = (await setter.ask(settingsSql)).map(([name, value, local]) => ({
      name: (name ?? "").toLowerCase(),
      value: value ?? "",
      local: local === "t",
    }));
    const tell = async (entry: Extract<Entry, { sql: string }>): Promise<void> => {
      for (const shardSession of [...transaction.members.keys()].filter((each) => each !== setter)) {
        await repeatEntry(shardSession, entry);
      }
      transaction.add(entry);
    };
    const isReadOnly = all.some(({ name, value }) => name === "transaction_read_only" && value === "on");
    await (isReadOnly && !transaction.log.includes(readOnly) && tell(readOnly));
    const setters = new Map(
      all.flatMap(({ name, value }) => (name.startsWith("by ") ? [[name.slice(3), value] as const] : [])),
    );
    const changed = all
      .filter(({ name }) => !isGuard(name) && !neverShared.test(name) && !name.startsWith("by "))
      .filter(({ name, value }) => value !== transaction.spread?.guards[name])
      // The role comes last: it may not be allowed to set the others.
      .sort((left, right) => identity.indexOf(left.name) - identity.indexOf(right.name));
    for (const setting of changed.filter(({ name }) => setters.has(name))) {
      const by = {
        role: setters.get(setting.name) as string,
        unless: setting.local ? holds(setting) : "false",
      };
      await tell({ kind: "set", sql: `SELECT ${callToSet(setting)}`, by });
    }
    const calls = changed.filter(({ name }) => !setters.has(name)).map(callToSet);
    if (calls.length === 0) {
      return;
    }
    const roles = changed.filter(({ name }) => identity.includes(name));
    if (roles.length > 0) {
      transaction.marks.add("names");
    }
    if (roles.some(({ local }) => !local)) {
      this.#shardSessions.roleMayChange();
    }
    await tell({ kind: "set", sql: `SELECT ${calls.join(",")}` });
  }

  /** The member on that shard, with these guards. */
  async join(transaction: Transaction, shard: ShardName, guards: Guards = {}): Promise<ShardSession> {
    const shardSession = transaction.memberAt(shard);
    const member = shardSession && transaction.members.get(shardSession);
    if (shardSession === undefined || member === undefined) {
      return this.#joinLate(transaction, shard, guards);
    }
    const sets = setLocal(guards, member.guards);
    if (sets.length > 0) {
      await shardSession.ask(sets.join(";"));
      member.guards = { ...member.guards, ...guards };
    }
    return shardSession;
  }

  /** Nothing follows this BEGIN before its answer: if it failed, a statement behind it would commit by itself. */
  async #joinLate(
    transaction: Transaction,
    shard: ShardName,
    guards: Guards,
    follows = false,
  ): Promise<ShardSession> {
    if (transaction.marks.has("overflows")) {
      throw unsupported("another shard after so many SET commands", "Use fewer of them in one transaction.");
    }
    const read = guards["quorate.read"]; // it chooses the server, so it must be known before BEGIN
    const usual = { ...guardsFor(this.#map().version), ...(read !== undefined && { "quorate.read": read }) };
    const shardSession = await this.#shardSessions.ready(shard, usual);
    const given = { ...usual, ...notEverywhere };
    try {
      let texts: string[] = [];
      for (const entry of transaction.log) {
        if (entry.kind === "call") {
          await askAll(shardSession, texts);
          texts = [];
          await repeatCall(shardSession, entry);
        } else if (entry.kind === "set" && entry.by !== undefined) {
          await askAll(shardSession, texts.splice(0));
          await repeatEntry(shardSession, entry);
        } else if ("sql" in entry) {
          // A query is read as a whole, and those before this one may change how.
          if (/[\\\u0080-\uffff]/.test(entry.sql)) {
            await askAll(shardSession, texts.splice(0));
          }
          texts.push(entry.sql);
          // Startup parameters are put back at the end of a request. That must come before the next savepoint.
          // And only a BEGIN READ ONLY that comes alone is sent to a follower.
          if (
            (entry.kind === "set" && /reset|default/i.test(entry.sql)) ||
            (follows && entry === transaction.log[0])
          ) {
            await askAll(shardSession, texts.splice(0));
          }
        }
      }
      await askAll(shardSession, [...texts, ...setLocal(guards, given)]);
    } catch (error) {
      await rollBack(shardSession);
      throw error;
    }
    transaction.members.set(shardSession, { worked: false, guards: { ...given, ...guards } });
    return shardSession;
  }

  async #leave(transaction: Transaction, leaves: (shardSession: ShardSession) => boolean): Promise<void> {
    const shardSessions = [...transaction.members.keys()].filter(leaves);
    for (const shardSession of shardSessions) {
      transaction.members.delete(shardSession);
    }
    const open = shardSessions.filter(({ status }) => status !== txIdle);
    if (open.length > 0) {
      await Promise.all(open.map(rollBack));
    }
  }

  /** Before the commit: members that haven't worked leave, unless none would be left to keep the settings. */
  async thinOut(transaction: Transaction): Promise<void> {
    const [first] = transaction.members.keys();
    const stay = transaction.workers.length > 0 ? transaction.workers : [first];
    await this.#leave(transaction, (shardSession) => !stay.includes(shardSession));
    await (stay.length > 1 && this.shareSettings(transaction));
  }

  /** Takes back the present statement. False: a shard session that it has used would lose earlier work. */
  async undoStatement(): Promise<boolean> {
    const transaction = this.#current;
    if (transaction === undefined) {
      return true;
    }
    if (this.#isInCall || [...transaction.touched.values()].includes(true)) {
      return false;
    }
    await this.#leave(
      transaction,
      (shardSession) => transaction.touched.has(shardSession) || transaction.canSpare(shardSession),
    );
    return transaction.workers.every(({ status }) => status === txOpen);
  }

  /** A statement has failed. As in PostgreSQL, locks and settings since the last savepoint are given up at once. */
  async fail(): Promise<void> {
    const transaction = this.#current;
    if (transaction?.explicit !== true) {
      await this.end();
      return;
    }
    transaction.to("failed");
    const savepoint = transaction.log[transaction.savepointAt()];
    if (savepoint?.kind !== "savepoint") {
      await this.#leave(transaction, () => true);
      return;
    }
    // A shard session that fails here says so again when the client rolls back.
    const sound = [...transaction.members.keys()].filter(({ status }) => status === txOpen);
    sound.forEach((shardSession) => void shardSession.dropPutOff());
    await Promise.allSettled(
      sound.map((shardSession) => shardSession.ask(`ROLLBACK TO ${quoteName(savepoint.name)}`, true)),
    );
  }

  /** What hasn't been committed is rolled back. */
  async end(): Promise<void> {
    const transaction = this.#current;
    if (transaction !== undefined) {
      transaction.to("ending");
      await this.#leave(transaction, () => true);
      this.#current = undefined;
    }
  }
}

type ChangedSetting = { readonly name: string; readonly value: string; readonly local: boolean };

const holds = ({ name, value }: ChangedSetting): string =>
  `pg_catalog.current_setting(${literal(name)},true) OPERATOR(pg_catalog.=) ${literal(value)}`;

/** The role may not be allowed to set again what holds already. */
function callToSet(setting: ChangedSetting): string {
  const call = `pg_catalog.set_config(${literal(setting.name)},${literal(setting.value)},${setting.local})`;
  return setting.local ? `CASE WHEN ${holds(setting)} THEN NULL ELSE ${call} END` : call;
}

/** Another role takes a signature, which a gateway without a key lacks. So it is used only if it is needed. */
async function repeatEntry(
  shardSession: ShardSession,
  entry: Extract<Entry, { sql: string }>,
): Promise<void> {
  const { calls } = shardSession.whole;
  const by = entry.kind === "set" ? entry.by : undefined;
  if (by === undefined || calls === undefined) {
    await shardSession.ask(entry.sql);
  } else if ((await shardSession.ask(`SELECT ${by.unless}`))[0]?.[0] !== "t") {
    await calls.askAs(shardSession, by.role, entry.sql);
  }
}

/** A text may end in a comment. */
async function askAll(shardSession: ShardSession, texts: readonly string[]): Promise<void> {
  if (texts.length > 0) {
    await shardSession.ask(texts.join("\n;"));
  }
}

export async function repeatCall(
  shardSession: ShardSession,
  { bytes }: Extract<Entry, { kind: "call" }>,
): Promise<void> {
  const { error } = await shardSession.request(bytes);
  if (error !== undefined) {
    throw error;
  }
}
