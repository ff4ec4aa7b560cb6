/** Statements about a sharded session itself: its transaction, its settings, its cursors. */
import type { ShardName } from "@quorate/sharding";
import { commandComplete, dataRow, rowDescription } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import type { Node, TransactionStmt, VariableSetStmt } from "libpg-query";
import { failure, unsupported } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { isGuard } from "../connections/shard-sessions.ts";
import { as, callsIn, kindOf } from "../routing/statements.ts";
import { commit } from "../transactions/commit.ts";
import { runErrands } from "../transactions/errands.ts";
import type { Entry, Transaction } from "../transactions/transaction.ts";
import { guardsFor, repeatCall } from "../transactions/transactions.ts";
import { type Context, type End, portalOf } from "./context.ts";
import { aimSetting, cursorName } from "./descriptions.ts";
import { holderOfCursor } from "./function-cursors.ts";
import { runPrepare } from "./prepared.ts";
import type { Reply } from "./reply.ts";

const commands =
  /^(Transaction|VariableSet|VariableShow|Discard|ConstraintsSet|Prepare|Deallocate|Fetch|ClosePortal|Load)Stmt$/;

export const isCommand = (node: Node): boolean => commands.test(kindOf(node));

/** A failed transaction accepts it. */
export const endsTransaction = (node: Node | undefined): boolean =>
  /^TRANS_STMT_(COMMIT|ROLLBACK|ROLLBACK_TO)$/.test(as(node, "TransactionStmt")?.kind ?? "");

export const guardRefused = (name: string) =>
  failure({
    code: "0A000",
    message: `parameter "${name}" is set by the gateway`,
    hint: "To choose a shard by hand, use SET quorate.shard.",
  });

export async function runCommand(reply: Reply): Promise<End> {
  const { context, work } = reply;
  const { node } = work.statement;
  const [control, set] = [as(node, "TransactionStmt"), as(node, "VariableSetStmt")];
  const cursor = as(node, "FetchStmt") ?? as(node, "ClosePortalStmt");
  if (control !== undefined) {
    reply.opens();
    return commandComplete(await runControl(context, control, work.statement.text));
  }
  if (set !== undefined) {
    return runSet(reply, set);
  }
  if (cursor !== undefined) {
    return runCursor(reply, cursor.portalname);
  }
  switch (kindOf(node)) {
    case "VariableShowStmt":
      if (as(node, "VariableShowStmt")?.name !== aimSetting) {
        return reply.run(await atHand(context), reply.request(false));
      }
      reply.opens(rowDescription([aimSetting]));
      reply.hear(dataRow([context.names.aim ?? ""]));
      return commandComplete("SHOW");
    case "ConstraintsSetStmt":
      return runSetConstraints(reply);
    case "DiscardStmt":
      if (/^DISCARD_(ALL|SEQUENCES)$/.test(as(node, "DiscardStmt")?.target ?? "")) {
        reply.context.lastValues.forget();
      }
      return runDiscard(reply, as(node, "DiscardStmt")?.target === "DISCARD_ALL");
    case "DeallocateStmt":
      context.transactions.noteQuery();
      reply.opens();
      return deallocate(context, as(node, "DeallocateStmt")?.name);
    case "LoadStmt":
      throw unsupported("LOAD", "Use session_preload_libraries.");
    default:
      return runPrepare(reply);
  }
}

/** A shard session with the session's settings as they are now. */
async function atHand({ transactions }: Pick<Context, "transactions">): Promise<ShardSession> {
  const { current, atHand: shard } = transactions;
  await (current && transactions.shareSettings(current, shard));
  return current === undefined ? transactions.outside(shard) : transactions.join(current, shard);
}

async function onMembers(
  context: Pick<Context, "shardSessions" | "transactions">,
  transaction: Transaction,
  sql: string,
): Promise<void> {
  context.shardSessions.used(await atHand(context));
  const answers = await Promise.allSettled(
    [...transaction.members.keys()].map((shardSession) => shardSession.ask(sql, true)),
  );
  const failed = answers.find((each) => each.status === "rejected");
  if (failed !== undefined) {
    throw failed.reason;
  }
}

const warn = ({ client }: Pick<Context, "client">, code: string, text: string): void =>
  client.send(errorBytes(wireError("WARNING", code, text)));

export const needsBlock = (what: string) =>
  failure({ code: "25P01", message: `${what} can only be used in transaction blocks` });

/** As the first of a request it may go to a shard in a block of the gateway's own, where it gets no warning. */
export function warnWithoutBlock(reply: Reply): void {
  const { node } = reply.work.statement;
  const { is_local: local, name = "" } = as(node, "VariableSetStmt") ?? {};
  const ofSet = name === "TRANSACTION" ? "SET TRANSACTION" : local === true ? "SET LOCAL" : undefined;
  const what = kindOf(node) === "ConstraintsSetStmt" ? "SET CONSTRAINTS" : ofSet;
  if (what !== undefined) {
    reply.opens();
    warn(reply.context, "25P01", needsBlock(what).message);
  }
}

/** Returns the tag. */
async function runControl(context: Context, control: TransactionStmt, sql: string): Promise<string> {
  const { transactions } = context;
  const transaction = transactions.current;
  switch (control.kind) {
    case "TRANS_STMT_BEGIN":
    case "TRANS_STMT_START":
      if (transaction === undefined) {
        await transactions.begin([{ kind: "mode", sql }]);
      } else {
        await beginAgain(context, transaction, sql, control.options !== undefined);
      }
      return control.kind === "TRANS_STMT_BEGIN" ? "BEGIN" : "START TRANSACTION";
    case "TRANS_STMT_COMMIT":
      return finish(context, "COMMIT", control.chain === true);
    case "TRANS_STMT_ROLLBACK":
      return finish(context, "ROLLBACK", control.chain === true);
    case "TRANS_STMT_SAVEPOINT":
      if (transaction?.explicit !== true) {
        throw needsBlock("SAVEPOINT");
      }
      await transactions.shareSettings(transaction);
      await onMembers(context, transaction, sql);
      transaction.add({ kind: "savepoint", sql, name: control.savepoint_name ?? "" });
      return "SAVEPOINT";
    case "TRANS_STMT_RELEASE":
    case "TRANS_STMT_ROLLBACK_TO":
      return useSavepoint(context, control, sql);
    default:
      throw unsupported("two-phase commit by the client", "Use COMMIT: it commits on all shards or on none.");
  }
}

/** The isolation level can't change after a query. A shard says so if it has had one. */
async function beforeModes(context: Pick<Context, "transactions">): Promise<void> {
  if (context.transactions.current?.hasQueried === true) {
    await (await atHand(context)).ask("SELECT");
  }
}

async function beginAgain(
  context: Pick<Context, "client" | "shardSessions" | "transactions">,
  transaction: Transaction,
  sql: string,
  hasModes: boolean,
): Promise<void> {
  if (transaction.explicit) {
    warn(context, "25001", "there is already a transaction in progress");
  }
  if (hasModes && (transaction.members.size > 0 || transaction.hasQueried)) {
    await beforeModes(context);
    await onMembers(context, transaction, sql);
  }
  if (!transaction.explicit) {
    transaction.begins(sql);
  } else if (hasModes) {
    transaction.add({ kind: "mode", sql });
  }
}

async function finish(context: Context, verb: "COMMIT" | "ROLLBACK", chain: boolean): Promise<string> {
  const { transactions } = context;
  const transaction = transactions.current;
  if (transaction?.explicit !== true) {
    if (chain) {
      throw needsBlock(`${verb} AND CHAIN`);
    }
    warn(context, "25P01", "there is no transaction in progress");
  }
  const commits = verb === "COMMIT" && transaction?.phase !== "failed";
  const modes = chain ? transaction?.modesToChain(commits) : undefined;
  await (commits ? commit(context) : transactions.end());
  if (chain) {
    await transactions.begin(modes);
  }
  return commits ? "COMMIT" : "ROLLBACK";
}

async function useSavepoint(
  context: Pick<Context, "shardSessions" | "transactions" | "names">,
  control: TransactionStmt,
  sql: string,
): Promise<string> {
  const transaction = context.transactions.current;
  const { savepoint_name: name = "" } = control;
  const releases = control.kind === "TRANS_STMT_RELEASE";
  if (transaction?.explicit !== true) {
    throw needsBlock(releases ? "RELEASE SAVEPOINT" : "ROLLBACK TO SAVEPOINT");
  }
  const at = transaction.savepointAt(name);
  if (at < 0) {
    throw failure({ code: "3B001", message: `savepoint "${name}" does not exist` });
  }
  await onMembers(context, transaction, sql);
  if (releases) {
    transaction.release(at);
    return "RELEASE";
  }
  transaction.rollBackTo(at);
  context.names.rolledBack(transaction);
  return "ROLLBACK";
}

/** `name`: of a setting; undefined: any. */
function noteSet(
  { shardSessions, names, transactions }: Pick<Context, "shardSessions" | "transactions" | "names">,
  name: string | undefined,
  local: boolean,
): void {
  const ofRole = name === "role" || name === "session_authorization";
  if (ofRole && !local) {
    shardSessions.roleMayChange();
  }
  if (transactions.current !== undefined && (ofRole || name === undefined || name === "search_path")) {
    names.changed(transactions.current, "names");
  }
}

async function runSet(
  reply: Reply,
  { kind, args, is_local: local = false, ...set }: VariableSetStmt,
): Promise<End> {
  const { names, transactions } = reply.context;
  const name = set.name?.toLowerCase();
  if (name === aimSetting) {
    const value = as(args?.[0], "A_Const");
    const shard =
      kind === "VAR_SET_CURRENT" ? (names.aim ?? "") : value && (value.sval?.sval ?? (value.sval ? "" : "?"));
    names.aimAt(shard, local);
    reply.opens();
    return commandComplete(kind === "VAR_RESET" ? "RESET" : "SET");
  }
  if (name !== undefined && isGuard(name)) {
    throw guardRefused(name);
  }
  if (name === "transaction snapshot") {
    await reply.context.feeds.importSnapshot(as(args?.[0], "A_Const")?.sval?.sval ?? "");
    reply.opens();
    return commandComplete("SET");
  }
  noteSet(reply.context, name, local);
  const isMode = /^transaction($|_(isolation|read_only|deferrable)$)/.test(name ?? "");
  await (isMode && beforeModes(reply.context));
  const end = await runOnMembers(reply, isMode ? "mode" : "set");
  if (kind === "VAR_RESET_ALL") {
    names.aimAt(undefined, false);
    transactions.current?.forgetGuards();
  }
  return end;
}

/** A SELECT that calls set_config, and uses no table. */
export async function runSetConfig(reply: Reply): Promise<End> {
  for (const { name: called, args } of callsIn(reply.work.statement.node)) {
    if (called === "set_config") {
      const name = as(args[0], "A_Const")?.sval?.sval?.toLowerCase();
      if (name !== undefined && (isGuard(name) || name === aimSetting)) {
        throw guardRefused(name);
      }
      const local = as(args[2], "A_Const")?.boolval?.boolval === true;
      noteSet(reply.context, name, local);
      noteSet(reply.context, name ?? "role", local);
    }
  }
  const end = await runOnMembers(reply, "call");
  await takeSnapshot(reply.context);
  return end;
}

/** Like any first query of a REPEATABLE READ transaction. Nothing says yet which shards it will read. */
async function takeSnapshot(context: Pick<Context, "transactions" | "names">): Promise<void> {
  const { transactions, names } = context;
  const transaction = transactions.current;
  const shardSession = transaction?.memberAt(transactions.atHand);
  if (
    transaction !== undefined &&
    shardSession !== undefined &&
    shardSession.sharing !== "never" &&
    !transaction.hasRead
  ) {
    transaction.needs(names.aim === undefined ? names.map.shards.map(({ name }) => name) : []);
    await enter(context, names.aim ?? shardSession.shard);
  }
}

/** On one shard session for the client, then on the other members, and later on those that join. */
async function runOnMembers(reply: Reply, kind: "mode" | "set" | "call"): Promise<End> {
  const { context, work } = reply;
  const first = await atHand(context);
  const bytes = reply.request(false);
  const end = await reply.run(first, bytes);
  const transaction = context.transactions.current;
  if (transaction !== undefined && kind === "call" && !setsConstants(work.statement.node)) {
    transaction.ranCode(first); // another shard might compute other values
    await context.transactions.shareSettings(transaction);
  } else if (transaction !== undefined) {
    const entry: Entry = kind === "call" ? { kind, bytes } : { kind, sql: work.statement.text };
    for (const shardSession of transaction.members.keys()) {
      if (shardSession === first) {
        continue;
      }
      await (entry.kind === "call" ? repeatCall(shardSession, entry) : shardSession.ask(work.statement.text));
    }
    transaction.add(entry);
  }
  return end;
}

/** It may fire deferred triggers, so the shards come in the order in which they have queued those. */
async function runSetConstraints(reply: Reply): Promise<End> {
  const { context, work } = reply;
  const { transactions } = context;
  const transaction = transactions.current;
  if (transaction === undefined) {
    return runOnMembers(reply, "set");
  }
  const { constraints, deferred } = as(work.statement.node, "ConstraintsSetStmt") ?? {};
  const { shards, arrival } = transaction.unfired;
  const done = new Set<ShardName>();
  // A trigger's call may add members meanwhile.
  const next = (): ShardName | undefined =>
    [...shards, ...[...transaction.members.keys()].map(({ shard }) => shard)].find(
      (shard) => !done.has(shard) && transaction.memberAt(shard) !== undefined,
    );
  const hear = (message: Buffer): void => void (message[0] === be.notice && reply.hear(message));
  let end: End;
  await transactions.withRows(arrival, async () => {
    for (let shard = next() ?? (transactions.atHand as ShardName | undefined); shard; shard = next()) {
      await transactions.shareSettings(transaction, shard);
      const member = await transactions.join(transaction, shard);
      if (done.size === 0) {
        end = await reply.run(member, reply.request(false));
      } else {
        // Not as a simple query, which isControl() in calls/calls.ts would take for the gateway's own if a function has called it.
        const { error } = await member.request(reply.request(false), { hear });
        if (error !== undefined) {
          throw error;
        }
      }
      done.add(shard);
      await runErrands(context);
    }
  });
  transaction.add({ kind: "set", sql: work.statement.text });
  if (constraints === undefined && deferred !== true) {
    transaction.hasFiredAll();
  }
  return end;
}

/** It is nothing but calls of set_config with constants and parameters. */
function setsConstants(node: Node): boolean {
  const { targetList = [], limitOption: _, op: __, ...clauses } = as(node, "SelectStmt") ?? { op: undefined };
  const isGiven = (value: Node) => /^(A_Const|ParamRef)$/.test(kindOf(as(value, "TypeCast")?.arg ?? value));
  const calls = targetList.map((target) => as(as(target, "ResTarget")?.val, "FuncCall"));
  return (
    calls.length > 0 &&
    Object.keys(clauses).length === 0 &&
    calls.every(
      (call) => as(call?.funcname?.at(-1), "String")?.sval === "set_config" && call?.args?.every(isGiven),
    )
  );
}

const enter = (
  { transactions, names }: Pick<Context, "transactions" | "names">,
  shard: ShardName,
): Promise<ShardSession> => transactions.enter(shard, guardsFor(names.map.version));

/** Runs it on these shards, and lets the last one answer. */
async function runOnEach(reply: Reply, shards: readonly ShardName[]): Promise<End> {
  let end: End;
  for (const shard of new Set(shards)) {
    end = await reply.run(await enter(reply.context, shard), reply.request(false));
  }
  return end;
}

/** Those that have a server connection, or listen without one: the others have nothing of the session. */
const holders = ({ shardSessions }: Pick<Context, "shardSessions">): ShardName[] =>
  shardSessions.all
    .filter(({ session: { branch } }) => branch.server !== undefined || !branch.pinning.none)
    .map(({ shard }) => shard);

async function runDiscard(reply: Reply, all: boolean): Promise<End> {
  const { context } = reply;
  const { shardSessions, names, transactions, prepared, portals } = context;
  const end = await runOnEach(reply, [...holders(context), all ? transactions.atHand : shardSessions.home]);
  if (all) {
    names.aimAt(undefined, false);
    forgetStatements(prepared);
    portals.clear();
  }
  if (!all || shardSessions.last.shard === shardSessions.home) {
    names.temporaryMayChange();
  }
  return end;
}

function forgetStatements(prepared: Context["prepared"]): void {
  for (const name of prepared.keys()) {
    if (name !== "") {
      prepared.delete(name);
    }
  }
}

function deallocate({ prepared }: Pick<Context, "prepared">, name: string | undefined): End {
  if (name === undefined) {
    forgetStatements(prepared);
    return commandComplete("DEALLOCATE ALL");
  }
  if (!prepared.delete(cursorName(name))) {
    throw failure({ code: "26000", message: `prepared statement "${name}" does not exist` });
  }
  return commandComplete("DEALLOCATE");
}

/** FETCH, MOVE and CLOSE. */
async function runCursor(reply: Reply, name: string | undefined): Promise<End> {
  const { context } = reply;
  const { portals, transactions } = context;
  if (name === undefined) {
    const transaction = transactions.current;
    let end: End;
    // It reads no rows, so it is no work that would need a snapshot or a commit.
    for (const shard of new Set([...holders(context), transactions.atHand])) {
      const shardSession = await (transaction
        ? transactions.join(transaction, shard)
        : transactions.outside(shard));
      end = await reply.run(shardSession, reply.request(false));
    }
    portals.clear();
    return end;
  }
  const cursor = portalOf(context, cursorName(name));
  const bound = cursor?.kind === "bound" ? cursor : undefined;
  const fetch = as(reply.work.statement.node, "FetchStmt");
  if (bound?.spread !== undefined && fetch !== undefined) {
    return bound.spread.fetch(reply, fetch, (shard) => enter(context, shard));
  }
  const open = bound?.spread?.shardSessions ?? [
    bound?.shardSession ?? (await holderOfCursor(context, name)) ?? context.shardSessions.last,
  ];
  const end = await runOnEach(
    reply,
    open.map(({ shard }) => shard),
  );
  if (kindOf(reply.work.statement.node) === "ClosePortalStmt") {
    portals.delete(cursorName(name));
  }
  return end;
}
