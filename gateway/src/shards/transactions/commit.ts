/** Commits a sharded session's transaction. With several members it carries out what lib/sharding/src/commit.ts orders. */

import { hash, randomUUID } from "node:crypto";
import { sleep } from "@quorate/common";
import {
  type BranchState,
  beginCommit,
  type CommitEvent,
  type CommitStep,
  type LoadedMap,
  nameOf,
  type Order,
  type ShardName,
  stampSuffix,
  stepCommit,
} from "@quorate/sharding";
import { query } from "@quorate/wire/build.ts";
import { be, txIdle } from "@quorate/wire/codec.ts";
import { type Failure, failure, tagOf } from "../connections/messages.ts";
import type { Options } from "../connections/pending.ts";
import { rollBack } from "../connections/roll-back.ts";
import type { Answer, ShardSession } from "../connections/shard-session.ts";
import { isFinished, unfinishedMs, unfinishedWarning } from "../connections/unfinished.ts";
import { noteChangedRows } from "./changed-rows.ts";
import type { TransactionContext } from "./context.ts";
import { fireBeforeCommit, releaseAllSql } from "./deferred.ts";
import { checkCopies, probePostponed } from "./errands.ts";
import { settleFarKeys } from "./far-keys.ts";
import { markBarrier } from "./feed-barrier.ts";
import { idSql } from "./home-id.ts";
import { allOf } from "./snapshots.ts";
import type { Transaction } from "./transaction.ts";
import { confirmSql, confirmWithoutWritesSql, guardsFor } from "./transactions.ts";

export const rolledBack = (message: string, detail?: string): Failure =>
  failure({
    code: "40001",
    message: `the transaction was rolled back: ${message}`,
    ...(detail !== undefined && { detail }),
    hint: "Nothing was committed. You can repeat the transaction.",
  });

const unknown = failure({
  code: "08007",
  message: "outcome unknown: the shard that decides the transaction was lost during its commit",
  hint: "The transaction is committed on all of its shards, or on none. Check before you repeat it.",
});

const givenUp = rolledBack("its commit took too long, and a shard has given it up");

/**
 * Deferred triggers run before any branch is prepared. Readers wait for such a branch, it is aborted after 2 s, and the
 * search for deadlocks can't see it. As in a commit, savepoints end first, and there is no timeout.
 */
const fireSql = (transaction: Transaction): string =>
  `${releaseAllSql(transaction)}SET LOCAL statement_timeout = 0; SET LOCAL quorate.stamp = 'fire 0'`;

/**
 * A lost branch is given up at once, and a lost decision is settled with its stamp, which no receipt has. Only the commit
 * of a single writer leaves no decision that could be asked for.
 */
const optionsOf = (order: Order): Options => ({ firm: true, settlesLosses: order !== "commit" });

const confirmUnlessWrittenSql =
  "SELECT pg_catalog.pg_current_xact_id_if_assigned(), " +
  "CASE WHEN pg_catalog.pg_current_xact_id_if_assigned() IS NULL THEN quorate.confirm() END";

/** After these errors an order may have been carried out. */
const isLoss = ({ code }: Failure): boolean => /^(08|57|58|XX|40003)/.test(code);

/** The transaction is over afterwards, also if this throws. */
export async function commit(context: TransactionContext): Promise<void> {
  const { transactions, names, catalog, pool } = context;
  const transaction = transactions.current;
  if (transaction === undefined) {
    return;
  }
  try {
    if (transaction.hasFarWork) {
      await settleFarKeys(context);
    }
    if (transaction.defers) {
      await fireBeforeCommit(context, transaction);
    }
    if (transaction.marks.has("defines") && transaction.reports.parentless.size > 0) {
      await context.placeParentless();
      await settleFarKeys(context);
    }
    transaction.to("ending");
    if (!transaction.isEven) {
      await transactions.thinOut(transaction);
    }
    const [only, second] = transaction.members.keys();
    if (second !== undefined) {
      await new DistributedCommit(context, transaction).run();
    } else if (only !== undefined) {
      const { end, error } = await send(context, only, "COMMIT");
      context.shardSessions.used(only);
      if (error !== undefined || tagOf(end) !== "COMMIT") {
        throw error ?? rolledBack(`it had failed on shard ${only.shard}`);
      }
    }
    names.committed(transaction);
  } finally {
    await transactions.end();
  }
  if (transaction.marks.has("defines")) {
    await catalog.refresh(pool).catch(() => {}); // else a shard's refusal brings it
  }
}

/** Deferred triggers may have notices. */
const send = (
  { client }: Pick<TransactionContext, "client">,
  shardSession: ShardSession,
  sql: string,
  options: Options = { firm: true },
): Promise<Answer> =>
  shardSession.request(query(sql), {
    ...options,
    isOwn: true,
    hear: (each) => void (each[0] === be.notice && client.send(each)),
  });

/** Only the shard knows, because CLOSE, a rollback to a savepoint and a function can all end a cursor. */
async function hasHeldCursor(shardSession: ShardSession, names: readonly string[]): Promise<boolean> {
  const open = await shardSession.ask("SELECT name FROM pg_catalog.pg_cursors WHERE is_holdable", true);
  return open.some(([name]) => names.includes(name ?? ""));
}

/** The whole digest costs as much as the schema is large. It decides only if the quick ones aren't equal. */
async function compareDefinitions(members: readonly ShardSession[]): Promise<void> {
  const digests = (name: string) =>
    allOf(
      members.map(async (shardSession) => (await shardSession.ask(`SELECT quorate.${name}()`, true))[0]?.[0]),
    );
  const quick = await digests("quick_digest");
  if (typeof quick[0] === "string" && quick.every((digest) => digest === quick[0])) {
    return;
  }
  const whole = await digests("definitions_digest");
  const other = members.find((_, at) => whole[at] !== whole[0]);
  if (other !== undefined) {
    throw rolledBack(
      `definitions would differ between shards ${members[0]?.shard} and ${other.shard}`,
      "The next attempt takes other object ids. If that fails too, the shards differed before.",
    );
  }
}

class DistributedCommit {
  readonly #context: TransactionContext;
  readonly #transaction: Transaction;
  readonly #map: LoadedMap;
  /** Everybody can read the id. Only who knows this can decide. */
  readonly #proof = randomUUID().replaceAll("-", "");
  readonly #id = hash("sha256", this.#proof).slice(0, 32);
  readonly #begunMs = Date.now();
  #step: CommitStep | undefined;
  #error: Failure | undefined;
  /** The highest clock that a member has told before the decision. The stamp is above it. */
  #bound = 0n;
  /** What follows the name in COMMIT PREPARED: the stamp, or a value that it doesn't exceed. */
  #stamp = "";
  /** A decider that has only read must take an ID first, because its transaction may have become read-only. */
  #deciderLacksId = false;
  /** The members that have carried out the order "confirm" when they were asked whether they have an ID. */
  readonly #confirmed = new Set<ShardName>();

  constructor(context: TransactionContext, transaction: Transaction) {
    this.#context = context;
    this.#transaction = transaction;
    this.#map = context.names.map;
  }

  async run(): Promise<void> {
    const { shardSessions } = this.#context;
    const members = [...this.#transaction.members.keys()];
    for (const [shardSession, member] of this.#transaction.members) {
      if (member.holds !== undefined && !(await hasHeldCursor(shardSession, member.holds))) {
        delete member.holds;
      }
    }
    let states: BranchState[] = members.map(({ shard }) => ({ shard, hasId: true }));
    if (!this.#isPlainWrite(members)) {
      states = await this.#askMembers(members);
    } else if (members.some(({ wrote }) => !wrote)) {
      states = await allOf(members.map((member) => this.#askAndConfirm(member)));
    }
    if (
      states.some(({ hasId }) => hasId) &&
      members.some(({ shard }) => this.#transaction.holdsCursorOn(shard))
    ) {
      await noteChangedRows(this.#transaction);
    }
    this.#step = beginCommit(states, this.#preferredDecider(members));
    const { decider, participants } = this.#step.state;
    this.#deciderLacksId = states.some(({ shard, hasId }) => shard === decider && !hasId);
    let outcome: "committed" | "rolled back" | "unknown" | undefined;
    while (outcome === undefined) {
      const events: Promise<CommitEvent>[] = [];
      for (const effect of this.#step.effects) {
        if (effect.kind === "tell") {
          outcome = effect.outcome;
        } else {
          events.push(this.#carryOut(effect.order, effect.shard));
        }
      }
      // Only the last answer of a phase has effects.
      const [first, second] = events;
      const answers = second === undefined ? first && [await first] : await Promise.all(events);
      for (const event of answers ?? []) {
        this.#step = stepCommit(this.#step.state, event);
      }
    }
    shardSessions.used(members.find(({ shard }) => shard === decider) ?? (members[0] as ShardSession));
    this.#context.tally.shardCommitEnded(outcome);
    if (outcome === "committed" && (decider !== undefined || this.#error === undefined)) {
      return;
    }
    const { lateShards, firstQuery = "" } = this.#transaction;
    if (lateShards !== undefined && decider === undefined) {
      // A READ ONLY transaction has exact predicate locks only if it takes a shared snapshot from the start.
      this.#context.transactions.earlySnapshots.note(firstQuery, lateShards);
    }
    for (const shardSession of members.filter(({ shard }) => participants.includes(shard))) {
      await shardSessions.disregard(shardSession);
    }
    throw outcome === "unknown" ? unknown : (this.#error ?? rolledBack("a shard was lost during its commit"));
  }

  /**
   * A branch with a cursor WITH HOLD can't be prepared, so it must decide, also if home has joined. Only home can decide a
   * transaction that may be a barrier for change feeds.
   */
  #preferredDecider(members: readonly ShardSession[]): ShardName {
    const { marks } = this.#transaction;
    const mayBeBarrier = marks.has("defines") || marks.has("truncates") || marks.has("hands over");
    const holder = mayBeBarrier
      ? undefined
      : members.find(({ shard }) => this.#transaction.holdsCursorOn(shard));
    return holder?.shard ?? this.#context.shardSessions.home;
  }

  /** As in most transactions, a member is known to have written, and `#askMembers` would only ask the others for their IDs. */
  #isPlainWrite(members: readonly ShardSession[]): boolean {
    const transaction = this.#transaction;
    const reports = transaction.mayHaveReports ? transaction.reports : undefined;
    return (
      !this.#map.defers &&
      transaction.marks.size === 0 &&
      (reports === undefined || reports.postponed.size + reports.copies.size === 0) &&
      members.some(({ wrote }) => wrote) &&
      members.every(
        (each) =>
          transaction.isReadyOn(each) &&
          (each.wrote || !(each.checksReads || transaction.holdsCursorOn(each.shard))),
      )
    );
  }

  /** A member without an ID would get the order "confirm" next, so one request does both. */
  async #askAndConfirm(member: ShardSession): Promise<BranchState> {
    const { shard } = member;
    if (member.wrote || (await member.ask(confirmUnlessWrittenSql, true))[0]?.[0] !== null) {
      return { shard, hasId: true };
    }
    this.#confirmed.add(shard);
    this.#raiseBound(member.told?.clock);
    return { shard, hasId: false };
  }

  #raiseBound(clock = 0n): void {
    this.#bound = clock > this.#bound ? clock : this.#bound;
  }

  /** Who has written is what the servers say, or have said. NOTIFY takes no ID before the commit, so it is given one. */
  async #askMembers(members: ShardSession[]): Promise<BranchState[]> {
    const { transactions, shardSessions } = this.#context;
    const { marks, spreadGuards } = this.#transaction;
    const states = await allOf(
      members.map(async (shardSession) => {
        const { shard } = shardSession;
        const id = marks.has("notifies") && shard === shardSessions.home ? "id" : "id_if_assigned";
        await transactions.join(this.#transaction, shard, spreadGuards); // deferred triggers wait for locks, too
        // Rows that are apart may have lost their parent, whose id is reserved then.
        await ((this.#map.defers || marks.has("defines") || marks.has("copies") || marks.has("apart")) &&
          this.#fireDeferred(shardSession));
        if (shardSession.wrote && !marks.has("defines")) {
          return { shard, hasId: true, hasRead: false };
        }
        const [row = []] = await shardSession.ask(
          `SELECT pg_catalog.pg_current_xact_${id}(), ${shardSession.checksReads ? "quorate.has_read()" : "NULL"}`,
          true,
        );
        return { shard, hasId: row[0] !== null, hasRead: row[1] === "t" };
      }),
    );
    await probePostponed(this.#context);
    checkCopies(this.#transaction);
    // The query of a cursor WITH HOLD runs in the commit, and may fail. So it must not come after the decision.
    const writes = states.some(({ hasId }) => hasId);
    for (const state of states.filter(({ shard }) => writes && this.#transaction.holdsCursorOn(shard))) {
      state.hasId = true;
    }
    if (marks.has("defines")) {
      await compareDefinitions(members);
    }
    const { home } = shardSessions;
    if (marks.has("hands over") && this.#transaction.memberAt(home) === undefined) {
      members.push(await transactions.join(this.#transaction, home, spreadGuards)); // it draws the mark
      states.push({ shard: home, hasId: false, hasRead: false });
    }
    if (
      (marks.has("defines") || marks.has("truncates") || marks.has("hands over")) &&
      (await markBarrier(members, home, this.#transaction.reports.steps))
    ) {
      return states.map((state) => ({ ...state, hasId: true }));
    }
    return states;
  }

  async #fireDeferred(shardSession: ShardSession): Promise<void> {
    const { error } = await send(this.#context, shardSession, fireSql(this.#transaction), {});
    if (error !== undefined) {
      throw error;
    }
  }

  #identifier(shard: ShardName | undefined): string {
    return this.#map.shards.find(({ name }) => name === shard)?.identifier ?? "";
  }

  #sqlOf(order: Exclude<Order, "settle">, shard: ShardName): string {
    const { decider, participants } = (this.#step as CommitStep).state;
    const doubt = { id: this.#id, begunMs: this.#begunMs, decider: this.#identifier(decider) };
    const name = nameOf({ ...doubt, participant: this.#identifier(shard) });
    const stampSql = `SET LOCAL quorate.stamp = 'decide ${this.#bound}'; `;
    switch (order) {
      case "prepare":
        return `${this.#ownerSql}PREPARE TRANSACTION '${name}'`;
      case "confirm":
        return decider === undefined ? confirmWithoutWritesSql : confirmSql;
      case "commit":
        return `${stampSql}COMMIT`; // what it has written may follow from what it has read elsewhere
      case "release":
        return "COMMIT";
      case "decide": {
        const list = participants.map((each) => `"${each}"`).join(",");
        const sql = `${stampSql}${this.#decidingSql}SELECT quorate.decide('${this.#id}', ${this.#begunMs}, '{${list}}', '${this.#proof}'); COMMIT`;
        // Without that comment at the very end, the shard would ask home for the ID, as it does for a client.
        return this.#deciderLacksId ? `${idSql}; ${sql}\n/* gateway */` : sql;
      }
      case "commit prepared":
        return `COMMIT PREPARED '${name}${this.#stamp}'`;
      case "rollback prepared":
        return `ROLLBACK PREPARED '${name}'`;
      case "rollback":
        return "ROLLBACK";
      default:
        return order satisfies never;
    }
  }

  /** The client's role can read the proof in pg_stat_activity, but it can't make this setting. */
  get #decidingSql(): string {
    return `SET LOCAL quorate.deciding = '${this.#id}'; `;
  }

  /**
   * Only the role that has prepared a transaction can finish it, so that must be one that the shard session has
   * afterwards.
   */
  get #ownerSql(): string {
    if (this.#context.shardSessions.identity !== undefined) {
      return "SET ROLE NONE; ";
    }
    return this.#transaction.marks.has("names") ? "SET LOCAL role TO DEFAULT; " : "";
  }

  async #carryOut(order: Order, shard: ShardName): Promise<CommitEvent> {
    const shardSession = this.#transaction.memberAt(shard) as ShardSession;
    if (order === "settle") {
      return this.#settle(shardSession).catch(() => ({ kind: "lost", shard }));
    }
    if (order === "confirm" && this.#confirmed.has(shard)) {
      return { kind: "tag", shard, tag: "SELECT 1" };
    }
    const finishes = order.endsWith(" prepared");
    if (finishes) {
      if (shardSession.status !== txIdle) {
        await rollBack(shardSession); // its PREPARE has failed
      }
      this.#context.shardSessions.roleChanged(shardSession);
    }
    const sql = this.#sqlOf(order, shard);
    let { end, error, told } = await send(this.#context, shardSession, sql, optionsOf(order));
    if (finishes && error !== undefined && isLoss(error)) {
      ({ end, error } = await send(this.#context, shardSession, sql, optionsOf(order))); // the next leader has it
    }
    if (order === "commit prepared" && !isFinished(error)) {
      this.#context.shardSessions.unfinished.add({ shard, sql });
      await sleep(unfinishedMs);
      this.#context.client.send(unfinishedWarning(shard));
    }
    if (told !== undefined && order === "decide") {
      this.#stamp = stampSuffix("at", told.clock);
    } else {
      this.#raiseBound(told?.clock);
    }
    if (error === undefined) {
      return { kind: "tag", shard, tag: tagOf(end) };
    }
    // A shard session that has ended may have ended after its order, whatever its last words were.
    if (shardSession.state === "over" || isLoss(error)) {
      return { kind: "lost", shard };
    }
    const tooLate = order === "decide" && tagOf(end) === "SET" && /^(23505|40000)$/.test(error.code);
    if (!finishes) {
      this.#error ??= tooLate ? givenUp : error;
    }
    return { kind: "error", shard };
  }

  async #settle(lost: ShardSession): Promise<CommitEvent> {
    const { shard } = lost;
    await rollBack(lost);
    const shardSession = await this.#context.shardSessions.ready(shard, {
      ...guardsFor(this.#map.version),
      default_transaction_isolation: "read committed",
      default_transaction_read_only: "off",
      "quorate.read": "leader",
    });
    const sql = `${this.#decidingSql}SELECT quorate.settle('${this.#id}', ${this.#begunMs}, '${this.#identifier(shard)}', '${this.#proof}'), quorate.read_clock()`;
    const [[verdict, clock] = []] = await shardSession.ask(sql, true);
    if (verdict === "committed") {
      this.#stamp = stampSuffix("by", BigInt(clock as string));
    }
    return verdict === "committed" || verdict === "aborted"
      ? { kind: "settled", shard, committed: verdict === "committed" }
      : { kind: "lost", shard };
  }
}
