/**
 * A transaction of a sharded session: the shard sessions that take part, and what one that joins late must do first.
 */

import type { ShardName } from "@quorate/sharding";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import { mayUseAnotherShard } from "./decisions.ts";
import { Reports } from "./reports.ts";
import type { Arrival } from "./row-order.ts";

export type Entry =
  /** BEGIN, and SET TRANSACTION: they also count for a chained transaction, which has them `inherited`. */
  | { readonly kind: "mode"; readonly sql: string; readonly inherited?: true }
  /** `isOfCall`: it stands for a function's EXCEPTION block, so that function's shard doesn't have it. */
  | { readonly kind: "savepoint"; readonly sql: string; readonly name: string; readonly isOfCall?: true }
  /** `by`: the session lacks the right to this setting, so it is made as the role that has made it, `unless` that SQL is true. */
  | {
      readonly kind: "set";
      readonly sql: string;
      readonly by?: { readonly role: string; readonly unless: string };
    }
  /** Only home has run this statement about a temporary function, see temporary-routines.ts. */
  | {
      readonly kind: "routine";
      readonly text: string;
      readonly creates: readonly string[];
      readonly drops: readonly string[];
    }
  /** The other shards have got those statements, too. */
  | { readonly kind: "routines shared" }
  /** The messages of a query that calls set_config with constants or parameters. */
  | { readonly kind: "call"; readonly bytes: Buffer }
  /** The entry before it has set a timeout after the transaction had spread. No guard overrides that. */
  | { readonly kind: "timeout"; readonly name: string }
  /** SET quorate.shard, which no server hears of. */
  | { readonly kind: "aim"; readonly shard: ShardName | undefined; readonly local: boolean };

export type Member = {
  /** False: it has only done what the log says, so it can leave and join again. */
  worked: boolean;
  /** The client has seen rows there. "shared": by a snapshot that agrees with those of the other members. */
  snapshot?: "own" | "shared";
  /** It has run a statement that not every shard could have answered, or that has left something behind. */
  isBound?: true;
  /** Its shard has said that a function or trigger changes settings. Each later statement there may do so, too. */
  sets?: true;
  /** Only at home: the id that it has taken for the other members, see numbers.ts. */
  id?: string;
  /** Code may ask for its snapshots or its process id again, so it stays even if it hasn't worked. */
  keeps?: true;
  /** The cursors WITH HOLD that it has declared. They may have ended since. */
  holds?: readonly string[];
  /** As far as they are known to be in effect. */
  guards: Guards;
};

export type Mark =
  /** It has changed definitions, so it has a map of its own. */
  | "defines"
  /** It has changed the search path or the role. */
  | "names"
  | "truncates"
  /** A function has had the gateway run a statement. */
  | "calls"
  /** It has moved a row or a unique value from one shard to another, and a change feed exists. */
  | "hands over"
  /** The client doesn't know of it: it keeps the snapshot of a new change feed until the next command. */
  | "exports"
  /** It has the snapshot of a new change feed. */
  | "imports"
  | "notifies"
  /** It has defined a temporary function, so each statement must pass temporary-routines.ts. */
  | "routines"
  /** It has written a reference table. */
  | "copies"
  /** It has kept all other writers of reference tables out. */
  | "only writer"
  /** A function or trigger has changed settings. */
  | "sets"
  /** A function has made a temporary table away from home, which ends with the transaction. */
  | "temporary away"
  /** It has left the shard where it read reference tables, and no other one has shown the same rows. */
  | "uncompared"
  /** Rows with one id may be on several shards until it ends, see extension/src/sharding/orphans/loose_links.c. */
  | "apart"
  /** Shards were told to number the rows of a statement, and must not go on with that in later ones. */
  | "counts rows"
  /** The log lacks entries. */
  | "overflows";

/** What holds once it uses a second shard. */
export type Spread = {
  /** REPEATABLE READ or SERIALIZABLE. */
  readonly oneSnapshot: boolean;
  /** The client's `idleTimeout`. The gateway watches it, because one shard is idle while another one works. */
  readonly idleMs: number;
  readonly guards: Guards;
};

export const idleTimeout = "idle_in_transaction_session_timeout";
const timeouts = ["lock_timeout", idleTimeout];

const maxEntries = 10_000;

type Deferring = { readonly shards: readonly ShardName[]; readonly arrival: Arrival };

const noneDeferred: Deferring = { shards: [], arrival: "in order" };

/** Firing them shard by shard keeps their order unless the transaction has gone back and forth. */
function alsoOn(earlier: Deferring, shard: ShardName, arrival: Arrival): Deferring {
  const { shards } = earlier;
  if (shards.at(-1) === shard) {
    return earlier;
  }
  const isKnown = shards.includes(shard);
  const isMixed = shards.length > 0 && (isKnown || arrival !== "in order");
  return { shards: isKnown ? shards : [...shards, shard], arrival: isMixed ? "by shard" : earlier.arrival };
}

export class Transaction {
  readonly members = new Map<ShardSession, Member>();
  readonly marks = new Set<Mark>();
  #firstQuery: string | undefined;
  #snapshotAtMs: number | undefined;
  #firstSnapshot: "kept" | "left" = "kept";
  #lateShards: readonly ShardName[] | undefined;
  /** Most transactions of the fast path need neither. */
  #touched: Map<ShardSession, boolean> | undefined;
  #reports: Reports | undefined;
  /** PostgreSQL would have taken a snapshot, for something that the gateway has answered without its members. */
  #hasQueried = false;
  /** What its statements have said about the shards that it needs. */
  #reach: "one shard" | "home too" | "several" = "one shard";
  /** A row may lack its parent on its shard. That is no mark, because the fast path can go on. */
  #looseReport: "loose" | "apart" | undefined;
  #log: Entry[];
  #explicit: boolean;
  #phase: "open" | "failed" | "ending" = "open";
  #spread: Spread | undefined;
  /** The member that has run code of the user, until the others have what that has set. */
  #setter: ShardSession | undefined;
  /** The shards that have queued deferred triggers which may make calls, in the order in which they began to. */
  #deferring: Deferring | undefined;
  /** The same since SET CONSTRAINTS has last fired them all. */
  #unfired = noneDeferred;

  /** Without `modes` it is implicit: it ends with its request. */
  constructor(modes?: readonly Entry[]) {
    this.#explicit = modes !== undefined;
    this.#log = [...(modes ?? [{ kind: "mode", sql: "BEGIN" }])];
  }

  /** The members that the present statement has worked on, and whether they had worked before it. */
  get touched(): Map<ShardSession, boolean> {
    this.#touched ??= new Map();
    return this.#touched;
  }

  /** The present statement has used a shard already, for example to compute the arguments of EXECUTE. */
  get hasTouched(): boolean {
    return (this.#touched?.size ?? 0) > 0;
  }

  get reports(): Reports {
    this.#reports ??= new Reports();
    return this.#reports;
  }

  /** Its `reports` have been looked at, or written. */
  get mayHaveReports(): boolean {
    return this.#reports !== undefined;
  }

  get hasErrands(): boolean {
    return this.#reports?.hasErrands === true;
  }

  get hasFarWork(): boolean {
    return (this.#reports?.farWork.length ?? 0) > 0;
  }

  get explicit(): boolean {
    return this.#explicit;
  }

  get hasQueried(): boolean {
    return this.#hasQueried;
  }

  queried(): void {
    this.#hasQueried = true;
  }

  /** The text by which late-snapshots.ts recognizes the client's next attempt. */
  get firstQuery(): string | undefined {
    return this.#firstQuery;
  }

  /** Returns the text of the first one. */
  runsQuery(text: string): string {
    this.#firstQuery ??= text;
    this.#snapshotAtMs ??= performance.now();
    return this.#firstQuery;
  }

  /** Of the query that has taken its snapshot. */
  get snapshotAgeMs(): number {
    return performance.now() - (this.#snapshotAtMs ?? performance.now());
  }

  /** The moment of its first query still counts, although no member has the snapshot of that query. */
  get hasLeftSnapshot(): boolean {
    return this.#firstSnapshot === "left";
  }

  /** It leaves its only shard, see resettle.ts. `beginsAgain`: its next query takes a new snapshot. */
  leavesSnapshot(beginsAgain: boolean): void {
    this.#firstSnapshot = beginsAgain ? "kept" : "left";
    this.#snapshotAtMs = beginsAgain ? undefined : this.#snapshotAtMs;
  }

  /** The shards that share its snapshot, if it has extended that after it had read. */
  get lateShards(): readonly ShardName[] | undefined {
    return this.#lateShards;
  }

  sharedLate(shards: readonly ShardName[]): void {
    this.#lateShards = shards;
  }

  /** A statement has said that it needs several shards. */
  get isWide(): boolean {
    return this.#reach === "several";
  }

  needs(shards: readonly ShardName[]): void {
    this.#reach = shards.length > 1 ? "several" : this.#reach;
  }

  get mayNeedHome(): boolean {
    return this.#reach === "home too";
  }

  /**
   * Its statement would have started at home, had the gateway not read its functions. That choice must not make a later
   * statement at home fail, so REPEATABLE READ still begins there, too.
   */
  expectsHome(): void {
    this.#reach = this.isWide ? "several" : "home too";
  }

  get hasRead(): boolean {
    return [...this.members.values()].some(({ snapshot }) => snapshot !== undefined);
  }

  get isShared(): boolean {
    return [...this.members.values()].some(({ snapshot }) => snapshot === "shared");
  }

  isSharedOn(shard: ShardName): boolean {
    const shardSession = this.memberAt(shard);
    return shardSession !== undefined && this.members.get(shardSession)?.snapshot === "shared";
  }

  get phase(): "open" | "failed" | "ending" {
    return this.#phase;
  }

  to(phase: "open" | "failed" | "ending"): void {
    this.#phase = phase;
  }

  get log(): readonly Entry[] {
    return this.#log;
  }

  get spread(): Spread | undefined {
    return this.#spread;
  }

  spreads(spread: Spread): void {
    this.#spread = spread;
    if (this.#looseReport !== undefined) {
      this.marks.add("apart");
    }
  }

  /** One of its rows may lack its parent on its shard. */
  get isLoose(): boolean {
    return this.#looseReport !== undefined;
  }

  /** A shard has reported this of the transaction's rows. */
  loosens(report: "loose" | "apart"): void {
    this.#looseReport = report;
    if (report === "apart" || this.#spread !== undefined) {
      this.marks.add("apart");
    }
  }

  /** Those of `spread` that are in force. */
  get spreadGuards(): Guards {
    const guards = { ...this.#spread?.guards };
    for (const entry of this.#log) {
      if (entry.kind === "timeout") {
        delete guards[entry.name];
      }
    }
    return guards;
  }

  /** `arrival`: of the statement's rows. */
  defersOn(shard: ShardName, arrival: Arrival): void {
    this.#deferring = alsoOn(this.#deferring ?? noneDeferred, shard, arrival);
    this.#unfired = alsoOn(this.#unfired, shard, arrival);
  }

  get defers(): boolean {
    return this.#deferring !== undefined || (this.#reports?.farLater.size ?? 0) > 0;
  }

  /** Whether the deferred triggers keep the order of their rows if each shard fires all of its own in turn. */
  takeDeferring(): { readonly shards: readonly ShardName[]; readonly arrival: Arrival } {
    const deferring = this.#deferring;
    this.#deferring = undefined;
    const { shards, arrival } = deferring ?? noneDeferred;
    const all = new Set([...shards, ...this.reports.farLater]);
    this.reports.farLater.clear();
    return { shards: [...all], arrival };
  }

  get unfired(): Deferring {
    return this.#unfired;
  }

  hasFiredAll(): void {
    this.#unfired = noneDeferred;
  }

  declaresHeld(shardSession: ShardSession, name: string): void {
    const member = this.members.get(shardSession);
    if (member !== undefined) {
      member.holds = [...(member.holds ?? []).filter((each) => each !== name), name];
    }
  }

  holdsCursorOn(shard: ShardName): boolean {
    return [...this.members].some(
      ([shardSession, { holds }]) => shardSession.shard === shard && holds !== undefined,
    );
  }

  ranCode(shardSession: ShardSession): void {
    this.#setter = shardSession;
  }

  /** Returns what puts it back. */
  setSetterAside(): () => void {
    const setter = this.#setter;
    return () => {
      this.#setter = setter;
    };
  }

  setsInCode(shardSession: ShardSession): void {
    const member = this.members.get(shardSession);
    if (member !== undefined) {
      member.sets = true;
      this.marks.add("sets");
    }
  }

  /** A statement of the client has run there. */
  ranOn(shardSession: ShardSession): void {
    if (this.members.get(shardSession)?.sets === true) {
      this.ranCode(shardSession);
    }
  }

  /** A statement can run on this member at once: no member must leave, or be told anything first. */
  isReadyOn(shardSession: ShardSession): boolean {
    const spread = this.#spread;
    if (spread === undefined) {
      return this.members.size === 1;
    }
    for (const [each, { worked }] of this.members) {
      if (!worked && each !== shardSession) {
        return false;
      }
    }
    const snapshot = this.members.get(shardSession)?.snapshot;
    return (
      this.isNamedEverywhere &&
      mayUseAnotherShard(spread.oneSnapshot, snapshot) &&
      (this.#setter ?? shardSession) === shardSession
    );
  }

  /** All members have the guards of `spread`, or get them with their next request. */
  get isNamedEverywhere(): boolean {
    for (const { guards } of this.members.values()) {
      if (guards["quorate.branch"] === undefined) {
        return false;
      }
    }
    return true;
  }

  /** All members have worked, and have the same settings. */
  get isEven(): boolean {
    for (const { worked } of this.members.values()) {
      if (!worked) {
        return false;
      }
    }
    return this.#setter === undefined;
  }

  /** It has members, and nothing needs to be shared or checked before another one joins. */
  get mayWiden(): boolean {
    const [first] = this.members.keys();
    return (
      first !== undefined &&
      mayUseAnotherShard(first.hasOneSnapshot || this.#spread?.oneSnapshot === true, undefined) &&
      this.isEven
    );
  }

  /** The member whose settings this shard may lack; without a shard, any other. The caller shares them. */
  takeSetter(shard: ShardName | undefined): ShardSession | undefined {
    const setter = this.#setter;
    if (setter === undefined || setter.shard === shard || this.#phase === "failed") {
      return undefined;
    }
    this.#setter = undefined;
    return this.members.has(setter) ? setter : undefined;
  }

  get workers(): ShardSession[] {
    return [...this.members].filter(([, { worked }]) => worked).map(([shardSession]) => shardSession);
  }

  /** The members on which the client has seen rows. */
  get readers(): ShardSession[] {
    return [...this.members].flatMap(([shardSession, { snapshot }]) => (snapshot ? [shardSession] : []));
  }

  /** It would lose nothing if this member left. */
  canSpare(shardSession: ShardSession): boolean {
    const member = this.members.get(shardSession);
    return member?.worked !== true && member?.keeps !== true;
  }

  memberAt(shard: ShardName): ShardSession | undefined {
    for (const shardSession of this.members.keys()) {
      if (shardSession.shard === shard) {
        return shardSession;
      }
    }
    return undefined;
  }

  /** The worker at home, or else the first worker, or else the first member. */
  memberAtHand(home: ShardName): ShardSession | undefined {
    let first: ShardSession | undefined;
    for (const [shardSession, { worked, id, snapshot }] of this.members) {
      // If home has only given its id, a statement there would need a second snapshot.
      if (worked && shardSession.shard === home && (id === undefined || snapshot !== undefined)) {
        return shardSession;
      }
      first ??= worked ? shardSession : undefined;
    }
    return first ?? this.members.keys().next().value;
  }

  /** BEGIN has come while it was implicit. */
  begins(sql: string): void {
    this.#explicit = true;
    this.#log[0] = { kind: "mode", sql };
  }

  add(entry: Entry): void {
    if (this.#log.length >= maxEntries && (entry.kind === "set" || entry.kind === "call")) {
      this.marks.add("overflows");
    } else {
      this.#log.push(entry);
    }
    if (this.#spread !== undefined && (entry.kind === "set" || entry.kind === "call")) {
      const text = (entry.kind === "set" ? entry.sql : entry.bytes.toString("latin1")).toLowerCase();
      const [guards, words] = [this.spreadGuards, text.split(/[^\w.]+/)];
      for (const name of timeouts.filter((each) => each in guards && words.includes(each))) {
        this.#log.push({ kind: "timeout", name });
      }
    }
  }

  /** -1: there is none. */
  savepointAt(name?: string): number {
    return this.#log.findLastIndex(
      (each) => each.kind === "savepoint" && (name === undefined ? !each.isOfCall : name === each.name),
    );
  }

  /** What was set since then stays, except READ ONLY. */
  release(at: number): void {
    this.#log = this.#log.filter(
      ({ kind }, index) => index < at || (kind !== "savepoint" && kind !== "mode"),
    );
  }

  /** For AND CHAIN. A rollback takes back what was set in savepoints. An error outside of them takes back all. */
  modesToChain(commits: boolean): Entry[] {
    const first = commits ? -1 : this.#log.findIndex(({ kind }) => kind === "savepoint");
    const kept = first >= 0 || this.#phase === "failed" ? first : this.#log.length;
    const modes = this.#log.flatMap((each, index) =>
      each.kind === "mode" && (index < kept || each.inherited) ? [{ ...each, inherited: true } as const] : [],
    );
    return modes.length > 0 ? modes : [{ kind: "mode", sql: "BEGIN" }];
  }

  rollBackTo(at: number): void {
    this.#phase = "open";
    this.#setter = undefined; // settings are shared before each savepoint
    this.reports.dropErrands();
    this.undoBlock(at);
  }

  /** The statement goes on after an EXCEPTION block, so its reports stay. */
  undoBlock(at: number): void {
    if (this.#log.slice(at + 1).some(({ kind }) => kind === "set")) {
      this.#unfired = this.#deferring ?? noneDeferred; // the triggers that SET CONSTRAINTS has fired are due again
    }
    this.#log.length = at + 1;
    for (const member of this.members.values()) {
      if (member.worked) {
        member.isBound = true; // its locks no longer tell what it has read
      }
    }
    this.forgetGuards();
  }

  /** Without `shards`: on all. */
  forgetGuards(shards?: readonly ShardName[]): void {
    for (const [{ shard }, member] of this.members) {
      member.guards = shards?.includes(shard) === false ? member.guards : {};
    }
  }
}
