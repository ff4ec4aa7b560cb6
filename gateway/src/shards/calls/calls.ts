/**
 * A function or trigger hands the gateway a statement that needs other shards. The gateway runs it like a client's, in
 * the same transaction, while the calling backend waits and serves. See docs/internals/decisions.md#0053-calls.
 */

import type { ShardName } from "@quorate/sharding";
import { query, syncBytes } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import type { Transport } from "../../transport/transport.ts";
import { asFailure, cancelled, type Failure, failure, typesOf, valuesOf } from "../connections/messages.ts";
import { failAnyway } from "../connections/pending.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { CallListener, Wrapped } from "../connections/shard-session-owner.ts";
import type { Wait } from "../connections/waiting.ts";
import { Missed } from "../execution/by-id.ts";
import type { Context, End } from "../execution/context.ts";
import { lockForFetch } from "../execution/cursor-locks.ts";
import { misunderstood, call as statementCall } from "../execution/pieces.ts";
import { countOf } from "../execution/reply.ts";
import { runCalled } from "../run.ts";
import { mayEndTransaction } from "../transactions/decisions.ts";
import { checkTriggers, probePostponed, runErrands } from "../transactions/errands.ts";
import { canSettleDue, type Due, settleDue, settleFarKeys } from "../transactions/far-keys.ts";
import { openParcels } from "../transactions/relays.ts";
import type { FarWork } from "../transactions/reports.ts";
import type { Member, Transaction } from "../transactions/transaction.ts";
import { guardsFor } from "../transactions/transactions.ts";
import { Collector } from "./collector.ts";
import {
  type Call,
  callerWith,
  callerWithSettings,
  declined,
  envelopeOf,
  errorOf,
  readCall,
  requestOf,
  resultOf,
  type Sender,
} from "./envelope.ts";

/** A call that is being answered, or a function's query that is being gathered with the function's role. */
type Frame = {
  readonly number: number;
  /** The shard that waits for the call. */
  readonly asker: ShardSession | undefined;
  readonly unfinished: readonly string[];
  readonly missed: Missed;
  /** What the statement's own functions have set. */
  readonly settings: Buffer[];
  caller: Buffer;
  /** A shard has refused something, so no EXCEPTION block may hide the error. */
  isRefused: boolean;
};

const nobody: Buffer = Buffer.alloc(0);
const byteaOid = 17;

const needsTransaction = failure({
  code: "QR011",
  message: "a function needs another shard, and its statement can't be repeated in a transaction",
  hint: "Send the statement between BEGIN and COMMIT.",
}).with({ d: "quorate:needs_block" });

const lostCaller = failure({ code: "40001", message: "the function that made a call waits no longer" });

/**
 * These are the gateway's own, and hold beyond the request. An order in `quorate.stamp` belongs to its statement.
 * A called statement is never one of them, whatever its text, because it is sent by the extended protocol.
 */
const isControl = (bytes: Buffer): boolean =>
  bytes[0] === fe.query &&
  /^(SET (?!LOCAL quorate\.stamp)|SAVEPOINT |RELEASE |ROLLBACK|BEGIN)/.test(bytes.toString("latin1", 5, 40));

/** One server would have raised the same error. The others come from sharding, and say nothing about the rows. */
const isPostgresError = (error: Failure): boolean =>
  error.field("R") !== undefined && !/^(08|57P|QR|XX|0A000|40001)/.test(error.code);

const isInterruption = (error: Failure): boolean => error.code === cancelled.code || !isPostgresError(error);

const savepointName = (asker: ShardSession, block: number | string): string =>
  `quorate_call_${Buffer.from(asker.shard).toString("hex").slice(-36)}_${block}`;

const othersOf = (transaction: Transaction, asker: ShardSession): ShardSession[] =>
  [...transaction.members.keys()].filter((each) => each !== asker);

/** The cursors that calls have declared, see extension/src/sharding/choice/queries.c. The client doesn't see them. */
const calledCursors = new WeakMap<Transaction, Context["portals"]>();

export class Calls implements CallListener {
  readonly #contextOf: () => Context;
  readonly #transport: Transport;
  readonly #frames: Frame[] = [];
  /** The caller of the question that has this ticket. That question may never come. */
  #announced: { readonly ticket: string; readonly caller: Buffer } | undefined;
  /** Who sends the present request of a shard session, for `askAs`. */
  readonly #senders = new Map<ShardSession, Sender>();
  #count = 0;

  constructor(contextOf: () => Context, transport: Transport) {
    this.#contextOf = contextOf;
    this.#transport = transport;
  }

  /** Of the innermost called statement. */
  get missed(): Missed | undefined {
    return this.#frames.at(-1)?.missed;
  }

  wrap(shardSession: ShardSession, bytes: Buffer, wait: Wait | undefined): Wrapped | undefined {
    const frame = this.#frames.at(-1);
    const own = this.#senders.get(shardSession);
    if (frame === undefined && wait === undefined && own === undefined) {
      return undefined;
    }
    const { transactions, pool } = this.#contextOf();
    // A gathered query also uses shards that aren't in the transaction.
    const takesPart = frame?.asker === undefined || transactions.current?.members.has(shardSession) === true;
    const caller = own ?? (takesPart && !isControl(bytes) ? frame : undefined);
    const sender: Sender = caller ?? { number: frame?.number ?? 0, caller: nobody, unfinished: [] };
    const to = { shard: shardSession.shard, cancelKey: shardSession.session.branch.server?.login.cancelKey };
    if (wait !== undefined) {
      const request = requestOf(envelopeOf(sender, to, bytes, pool.host.gatewayKey()));
      return { deliver: () => void this.#deliver(shardSession, wait, request) };
    }
    if (caller === undefined) {
      return undefined;
    }
    const envelope = envelopeOf(sender, to, bytes, pool.host.gatewayKey());
    const parameter = { typeOid: byteaOid, binary: true, bytes: envelope };
    return { bytes: Buffer.concat([statementCall("SELECT quorate.deliver()", [parameter]), syncBytes]) };
  }

  /** If that fails, the backend is cancelled, and so leaves its call. */
  async #deliver(asker: ShardSession, wait: Wait, bytes: Buffer): Promise<void> {
    const text = `call ${wait.ticket} ${bytes.toString("hex")}`;
    const deliver = async () => this.#contextOf().lineTo(asker).call("answer_probes", text);
    // A ticket admits one delivery, so a second try does no harm.
    const outcome = await deliver()
      .catch(deliver)
      .catch(() => "f");
    if (outcome === "f") {
      asker.turn(() => asker.abandonCall(wait, lostCaller));
    }
  }

  hear(from: ShardSession, word: string, ticket: string, bytes: Buffer): void {
    const frame = this.#frames.at(-1);
    if (word === "as") {
      this.#announced = { ticket, caller: bytes };
    } else if (word === "drew") {
      this.drew(from, `${ticket} ${bytes.toString("hex")}`);
    } else if (word === "text") {
      this.#contextOf().transactions.noteClientText(bytes.toString());
    } else if (word === "once") {
      this.#contextOf().client.forbidRepeat();
    } else if (word === "defers") {
      const { transactions } = this.#contextOf();
      transactions.current?.defersOn(from.shard, transactions.rowOrder.arrival);
    } else if (word === "set") {
      this.#noteSettings(bytes);
    } else if (word === "refused" && frame !== undefined) {
      frame.isRefused = true;
    }
  }

  /** The caller gets them with its answer, and the call's further requests at once, because members share none meanwhile. */
  #noteSettings(bytes: Buffer): void {
    const frame = this.#frames.at(-1);
    frame?.settings.push(bytes);
    if (frame?.asker !== undefined && frame.caller.length > 0) {
      frame.caller = callerWithSettings(frame.caller, bytes);
    }
  }

  drew(from: ShardSession, told: string): void {
    this.#contextOf().lastValues.hear(from.shard, told);
  }

  #push(caller: Buffer, written: readonly string[], asker?: ShardSession): Frame {
    const unfinished = [...(this.#frames.at(-1)?.unfinished ?? []), ...written];
    this.#count = (this.#count % 0x7fffffff) + 1;
    const number = this.#count;
    const frame = {
      number,
      caller,
      unfinished,
      asker,
      missed: new Missed(),
      settings: [],
      isRefused: false,
    };
    this.#frames.push(frame);
    return frame;
  }

  takeAnnounced(ticket: string): Buffer | undefined {
    const caller = this.#announced?.ticket === ticket ? this.#announced.caller : undefined;
    this.#announced = undefined;
    return caller;
  }

  /** The requests that `gather` makes run with the role and the settings of this caller. */
  async gatherAs<Result>(caller: Buffer | undefined, gather: () => Promise<Result>): Promise<Result> {
    this.#contextOf().transactions.current?.reports.noteAsked();
    if (caller === undefined) {
      return gather();
    }
    this.#push(caller, []);
    return gather().finally(() => this.#frames.pop());
  }

  /** It is no frame, because other shard sessions may have requests meanwhile, which must not get the role. */
  async askAs(shardSession: ShardSession, role: string, sql: string): Promise<void> {
    const number = this.#frames.at(-1)?.number ?? 0;
    this.#senders.set(shardSession, { number, caller: callerWith(role, shardSession.shard), unfinished: [] });
    await shardSession.ask(sql).finally(() => this.#senders.delete(shardSession));
  }

  async answer(asker: ShardSession, wait: Wait, bytes: Buffer, resume: () => void): Promise<void> {
    let answer: Buffer;
    try {
      answer = await this.#answerTo(asker, wait, readCall(bytes));
    } catch (error) {
      // The function gets what WHEN OTHERS doesn't catch, and its request fails whatever it does then.
      failAnyway(wait.interrupted, error);
      answer = errorOf(cancelled, false);
    }
    resume();
    await (wait.error === undefined && this.#deliver(asker, wait, answer));
  }

  /** Throws what no EXCEPTION block may catch. */
  async #answerTo(asker: ShardSession, wait: Wait, call: Call): Promise<Buffer> {
    const context = this.#contextOf();
    const { client, transactions, shardSessions, catalog, pool, tally } = context;
    const transaction = transactions.current;
    // In a transaction block a procedure couldn't commit.
    const keepsOutOfBlock =
      call.hasCommitted || (call.isOptional && mayEndTransaction(transactions.statement));
    if (transaction === undefined ? keepsOutOfBlock : transaction.explicit && call.mustLast === true) {
      return declined;
    }
    if (transaction === undefined) {
      const mark = transactions.statementMark;
      if (call.isOptional && client.hasSentSince(mark) && !client.canRepeat(mark)) {
        return declined;
      }
      throw needsTransaction;
    }
    const member = transaction.members.get(asker);
    const isUneven = transactions.isHalfDone || (this.#frames.at(-1)?.unfinished.length ?? 0) > 0;
    if (member === undefined || transaction.phase !== "open" || (call.needsIdleShards && isUneven)) {
      return declined;
    }
    const obstacle = transactions.rowOrder.admit(call, transaction.reports.hasRelays);
    if (obstacle !== undefined && !call.isOptional) {
      throw obstacle;
    }
    if (obstacle !== undefined || !othersOf(transaction, asker).every((other) => this.#isFree(other))) {
      return declined;
    }
    const due = dueIn(call);
    if (due !== undefined && !(await canSettleDue(context, transaction, asker, due))) {
      return declined;
    }
    // The check of a new child can't tell the order of the triggers, so a load needn't keep its turns for it.
    void ((due === undefined || call.effect !== "reads") && transaction.reports.noteAsked());
    tally.functionCalled();
    context.meter.called();
    joinsForGood(transaction, member);
    forgetStatementGuards(member);
    transaction.runsQuery(transactions.statement.text); // a DO block hasn't counted as a query so far
    void wait.left.then((error) => isInterruption(error) && this.#cancelOthers(asker));
    const frame = this.#push(nobody, transactions.isHalfDone ? call.written : [], asker);
    try {
      return await transactions.inCall(() => this.#run(asker, wait, call, frame));
    } catch (error) {
      await (asFailure(error).code === "QR010" && catalog.refresh(pool).catch(() => {}));
      throw error;
    } finally {
      this.#frames.pop();
      forgetStatementGuards(member);
      shardSessions.passed(asker);
    }
  }

  /** A shard that runs beside the caller may be waiting for a call of its own, which must not be answered meanwhile. */
  #isFree(other: ShardSession): boolean {
    return !other.isBusy && other.waits === this.#frames.filter(({ asker }) => asker === other).length;
  }

  #cancelOthers(asker: ShardSession): void {
    for (const other of this.#contextOf().shardSessions.all) {
      void (other !== asker && other.works && other.turn(() => other.cancel(() => {})));
    }
  }

  async #run(asker: ShardSession, wait: Wait, call: Call, frame: Frame): Promise<Buffer> {
    const outer = this.#contextOf();
    const transaction = outer.transactions.current as Transaction;
    const client = new Collector(outer.client, this.#transport);
    const checkCancel = (): void => {
      outer.checkCancel();
      if (wait.error !== undefined) {
        throw wait.error;
      }
    };
    const { missed, settings } = frame;
    const portals: Context["portals"] = calledCursors.get(transaction) ?? new Map();
    calledCursors.set(transaction, portals);
    // Each call has its own unnamed portal, so only statements about cursors share the map.
    const isAboutCursor = /^(DECLARE|FETCH|CLOSE) /.test(call.text);
    const own = {
      client,
      missed,
      checkCancel,
      portals: isAboutCursor ? portals : new Map(),
      prepared: new Map(),
    };
    const context = { ...outer, ...own };
    await takeSteps(context, transaction, asker, call.steps);
    frame.caller = call.caller;
    const seesAll = call.effect === "defines" && asker.shard === outer.shardSessions.home;
    // A function's own statement has queued work for far foreign keys, from this batch on.
    const farFrom = call.shard === undefined ? undefined : /^far (\d+)$/.exec(call.text)?.[1];
    const due = dueIn(call);
    const isOwn = (work: FarWork): boolean => {
      const { from, number } = due === undefined ? (work.cause ?? work) : work;
      return from === asker.shard && (due?.batches.includes(number) ?? number >= Number(farFrom));
    };
    const putBack = transaction.reports.setAside(
      (due ?? farFrom) === undefined ? undefined : isOwn,
      due !== undefined,
    );
    try {
      const run = async (): Promise<End> => {
        if (due !== undefined) {
          await settleDue(context, transaction, asker.shard, due);
          return undefined;
        }
        if (call.shard !== undefined && farFrom === undefined) {
          return call.text.startsWith("lock ")
            ? lockForFetch(context, call.text)
            : runAt(context, call.shard, call.text);
        }
        const end = farFrom === undefined ? await runCalled(context, await workOf(context, call)) : undefined;
        await settleFarKeys(context);
        checkTriggers(transaction);
        return end;
      };
      const end = await outer.names.inCall({ ...call, seesAll }, () => outer.lastValues.inCall(run));
      // The call may have parted rows from their parents. The caller would get that guard only with its next request.
      const guards = transaction.marks.has("apart") ? [withoutIdsChange] : [];
      return resultOf(countOf(end) || 0, [...settings, ...guards], client.rows);
    } catch (error) {
      const found = asFailure(error);
      if (frame.isRefused || !(isPostgresError(found) || found === cancelled)) {
        throw found;
      }
      transaction.reports.dropErrands();
      return errorOf(found, true);
    } finally {
      putBack();
    }
  }

  /** An EXCEPTION block has ended. Throws if the other shards can't follow. */
  async endBlock(asker: ShardSession, block: string, isUndone: boolean): Promise<void> {
    const { transactions, names } = this.#contextOf();
    const transaction = transactions.current;
    const name = savepointName(asker, block);
    const at = transaction?.savepointAt(name) ?? -1;
    if (transaction === undefined || at < 0) {
      return; // the block's first call was given up before it had a savepoint
    }
    if (isUndone) {
      transaction.undoBlock(at);
      names.rolledBack(transaction);
    }
    transaction.release(at);
    const sql = `${isUndone ? `ROLLBACK TO ${name}; ` : ""}RELEASE ${name}`;
    for (const other of othersOf(transaction, asker)) {
      await other.ask(sql, true);
    }
  }
}

/** In the form of the notice "set". */
const withoutIdsChange = Buffer.from("Lquorate_sharding.without_ids\0on\0");

const dueIn = ({ shard, text }: Call): Due | undefined =>
  shard !== undefined && text.startsWith("due ") ? (JSON.parse(text.slice(4)) as Due) : undefined;

/** The backend changes these by itself: for a trigger that fires only there, and back to the calling statement's after a call. */
function forgetStatementGuards(member: Member): void {
  const { "quorate.nested": _, "quorate.everywhere": __, ...guards } = member.guards;
  member.guards = guards;
}

/** A member that is in the middle of a statement can't leave and join again. */
function joinsForGood(transaction: Transaction, member: Member): void {
  transaction.marks.add("calls");
  member.worked = true;
  member.isBound = true;
  member.snapshot ??= "own";
}

/** The called statement must see what earlier statements have left to the gateway. */
async function takeSteps(
  context: Context,
  transaction: Transaction,
  asker: ShardSession,
  steps: Call["steps"],
): Promise<void> {
  const { transactions, names } = context;
  await (transaction.hasErrands && runErrands(context));
  for (const step of steps) {
    if (typeof step === "number") {
      const name = savepointName(asker, step);
      const sql = `SAVEPOINT ${name}`;
      for (const other of othersOf(transaction, asker)) {
        await other.ask(sql, true);
      }
      transaction.add({ kind: "savepoint", sql, name, isOfCall: true });
    } else if (step.startsWith("relay ")) {
      const [, shard = "", parcels = ""] = /^relay (\S+) (.*)$/s.exec(step) ?? [];
      await openParcels(await transactions.enter(shard, guardsFor(names.map.version), true), parcels);
    } else {
      transaction.reports.hear(asker.shard, step);
      await runErrands(context);
    }
  }
}

/** The extension's own queries read the latest rows, so they need no snapshot that holds on all shards. */
async function runAt(context: Context, shard: ShardName, text: string): Promise<End> {
  const { transactions, names, client, checkCancel } = context;
  const member = await transactions.enter(shard, guardsFor(names.map.version), true);
  checkCancel();
  const { end, error } = await member.request(query(text), { hear: (message) => client.send(message) });
  if (error !== undefined) {
    throw error;
  }
  await probePostponed(context);
  await (transactions.current?.hasErrands && runErrands(context));
  return end;
}

async function workOf({ texts }: Context, { text, parameters, formats }: Call) {
  const [statement, second] = (await texts.statementsOf(text)) ?? [];
  if (statement === undefined || second !== undefined) {
    throw misunderstood;
  }
  const prepared = { text, statement, types: typesOf(parameters), shape: undefined };
  const values = valuesOf(parameters, formats);
  const binding = { prepared, name: "", portal: "", values, binds: false, describes: false, limit: 0 };
  return { statement, text, binding, last: false };
}
