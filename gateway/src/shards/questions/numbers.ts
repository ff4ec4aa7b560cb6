/**
 * A shard needs a number that only home, or all shards together, can give: see extension/src/sharding/numbers/numbers.c.
 * Its shard session is in the middle of a request, as in probes.ts.
 */

import { literal } from "../../backend/settings.ts";
import { asFailure } from "../connections/messages.ts";
import { callSql } from "../connections/probe-line.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Context } from "../execution/context.ts";
import { locksAtHome } from "../execution/lock-holders.ts";
import { changedRows } from "../transactions/changed-rows.ts";
import { idSql, joinHome, takeIdAtHome } from "../transactions/home-id.ts";
import { nextIdAtHome } from "../transactions/own-ids.ts";
import type { Transaction } from "../transactions/transaction.ts";
import { type Answerer, inTime, untilPassed } from "./answerer.ts";
import { backendAtHome } from "./backend.ts";

const assignedSql = "SELECT pg_catalog.pg_current_xact_id_if_assigned()";

/** Undefined: home has no id in this transaction, and can't take one now. */
async function idOf(
  context: Pick<Context, "shardSessions" | "transactions" | "askShard">,
  transaction: Transaction,
): Promise<string | undefined> {
  const { home } = context.shardSessions;
  const member = transaction.memberAt(home);
  const known = member && transaction.members.get(member)?.id;
  if (known !== undefined) {
    return known;
  }
  if (transaction.phase === "open" && member?.isBusy !== true) {
    return takeIdAtHome(transaction, await joinHome(context, transaction));
  }
  const { name } = context.transactions;
  const sql = `SELECT quorate.id_of_branch(${literal(name ?? "")})\n/* gateway */`;
  return member === undefined || name === undefined
    ? undefined
    : ((await context.askShard(home, sql))[0]?.[0] ?? undefined);
}

/**
 * Home can join only a transaction block, so a "repeatable" statement is run again in one. A "block" that belongs to no
 * transaction of the client is that of a SELECT on several shards, which writes nothing.
 */
async function transactionId(
  context: Pick<Context, "shardSessions" | "transactions" | "askShard">,
  asker: ShardSession,
  where: string,
): Promise<string> {
  if (where === "repeatable" && !asker.hasNoticed) {
    return "repeat";
  }
  const transaction = context.transactions.current;
  const id = transaction && (await idOf(context, transaction));
  if (id !== undefined) {
    return `id ${id}`;
  }
  const [[own] = []] = await context.askShard(context.shardSessions.home, `${idSql}\n/* gateway */`);
  return `${transaction === undefined && where === "block" ? "id" : "detached"} ${own}`;
}

/**
 * Values of an ordered or a new sequence. Home draws them outside of the transaction, unless that has changed the sequence.
 * Such a transaction has home as a member anyway.
 */
async function drawInOrder(
  context: Pick<Context, "shardSessions" | "transactions" | "probeLine">,
  _: ShardSession,
  question: string,
): Promise<string> {
  const { home } = context.shardSessions;
  const hex = Buffer.from(question).toString("hex");
  const transaction = context.transactions.current;
  const atHome = transaction?.memberAt(home);
  // The first definition of a transaction gives it its mark only when all shards have run it.
  const isDefining = atHome && transaction?.members.get(atHome)?.guards["quorate.next_oid"] !== undefined;
  const mayHaveChanged =
    isDefining || transaction?.marks.has("defines") || transaction?.marks.has("truncates");
  const member = mayHaveChanged ? atHome : undefined;
  return member === undefined || member.isBusy
    ? context.probeLine(home).call("draws", hex)
    : ((await member.ask(callSql("draws", [hex]), true))[0]?.[0] as string);
}

/** Whether the transaction has written on another shard than the asker's. */
async function hasWritten(
  { transactions }: Pick<Context, "transactions">,
  asker: ShardSession,
): Promise<string> {
  for (const member of transactions.current?.workers.filter((each) => each !== asker) ?? []) {
    if (member.wrote || (!member.isBusy && (await member.ask(assignedSql))[0]?.[0] !== null)) {
      return "yes";
    }
  }
  return "no";
}

/** The id that the client may have got from home in this transaction. Zero: there is none. */
async function fetchedId(
  context: Pick<Context, "shardSessions" | "transactions" | "askShard">,
): Promise<string> {
  const transaction = context.transactions.current;
  const home = transaction?.memberAt(context.shardSessions.home);
  if (transaction === undefined || home === undefined) {
    return "0";
  }
  return (home.isBusy ? await idOf(context, transaction) : (await home.ask(assignedSql))[0]?.[0]) ?? "0";
}

type Asking = Pick<Context, "shardSessions" | "askShard">;

const valueAtHome = async (context: Asking, sql: string): Promise<string | undefined> =>
  (await context.askShard(context.shardSessions.home, `${sql}\n/* gateway */`))[0]?.[0] ?? undefined;

/** More don't fit into an answer. */
const maxRunningIds = 100;

/** If it is too long, it ends earlier. That only shows more transactions as not yet ended. */
function shortened(whole = ""): string {
  const [xmin, xmax, running = ""] = whole.split(":");
  const ids = running.split(",");
  return `${xmin}:${ids[maxRunningIds] ?? xmax}:${ids.slice(0, maxRunningIds)}`;
}

const homesSnapshot = async (context: Asking): Promise<string> =>
  shortened(await valueAtHome(context, "SELECT pg_catalog.pg_current_snapshot()"));

/** With a number, home first skips ids up to that, and the answer ends with how far it has come. */
async function snapshotAfter(context: Asking, _: ShardSession, number: string): Promise<string> {
  const next = number === "" ? undefined : await nextIdAtHome(context);
  return [await homesSnapshot(context), next ?? []].flat().join(" ");
}

/** Only the shard's leader knows which ids the transactions have that its follower doesn't see yet. */
async function snapshotForFollower(context: Asking, asker: ShardSession, own: string): Promise<string> {
  const sql = `SELECT quorate.add_unseen_ids(${literal(own)}, ${literal(await homesSnapshot(context))})`;
  return shortened((await context.askShard(asker.shard, `${sql}\n/* gateway */`))[0]?.[0] ?? undefined);
}

const longestRecallMs = 5_000;

/** What the shard's leader remembers about the number. A poller of one tenant must go on while that server is away. */
function recall(context: Context, shard: ShardSession["shard"], number: string): Promise<string> {
  const asked = context.askShard(shard, `SELECT quorate.recall_number(${literal(number)})\n/* gateway */`);
  return inTime(asked, Math.min(context.pool.limits.waitMs, longestRecallMs)).then(
    (rows) => rows[0]?.[0] ?? "unknown",
    () => "unknown",
  );
}

const homesStatus = async (context: Asking, _: ShardSession, id: string): Promise<string> =>
  (await valueAtHome(context, `SELECT pg_catalog.pg_xact_status(${literal(id)})`)) ?? "unknown";

/** `question`: "new" if the transaction has written the row itself, or else "old", and the query for its xmin. */
async function homesVersion(
  context: Pick<Context, "shardSessions" | "transactions" | "askShard">,
  _: ShardSession,
  question: string,
): Promise<string> {
  const sql = question.slice("new ".length);
  const member = context.transactions.current?.memberAt(context.shardSessions.home);
  if (question.startsWith("new") && member?.isBusy === false) {
    return (await member.ask(sql))[0]?.[0] ?? "own";
  }
  // The client may have its rights from SET ROLE, or from the owner of a function.
  const version = await valueAtHome(context, sql).catch((error: unknown) =>
    asFailure(error).code.startsWith("42") ? undefined : Promise.reject(error),
  );
  return version ?? "own";
}

/** All copies of a reference table get the time of the shard that asks first. */
async function commonTime({ transactions }: Context, _: ShardSession, own: string): Promise<string> {
  return transactions.current?.reports.commonTime(own) ?? own;
}

/** As on one server, the statement that begins a transaction without BEGIN has the time of now(). */
async function statementTime({ transactions }: Context, _: ShardSession, question: string): Promise<string> {
  const [own = "", carried] = question.split(" ");
  const { current, statement } = transactions;
  const isFirst = current?.explicit === false && current.firstQuery === statement.text;
  return transactions.statementTime(isFirst && carried === undefined ? "now" : own);
}

type TextAnswerer = (context: Context, asker: ShardSession, question: string) => Promise<string>;

/** The transaction's writes may depend on what this answer says about home's transactions. */
const consultingHome =
  (answerer: TextAnswerer): TextAnswerer =>
  (context, asker, question) => {
    asker.consults([context.shardSessions.home]);
    return answerer(context, asker, question);
  };

const byPurpose: Readonly<Record<string, TextAnswerer>> = {
  id: transactionId,
  assigned: hasWritten,
  fetched: fetchedId,
  snapshot: consultingHome(snapshotAfter),
  follower: snapshotForFollower,
  given: (context, _, number) => recall(context, context.shardSessions.home, number),
  leader: (context, asker, number) => recall(context, asker.shard, number),
  status: consultingHome(homesStatus),
  version: homesVersion,
  draw: (context, asker, question) => untilPassed(context, () => drawInOrder(context, asker, question)),
  changed: ({ transactions }, _, question) => changedRows(transactions.current, question),
  last: async ({ lastValues }, _, sequence) => lastValues.answer(sequence),
  time: commonTime,
  began: statementTime,
  first: async ({ transactions }, _, trigger) =>
    transactions.current?.reports.firesFirst(trigger) === false ? "no" : "yes",
  locks: locksAtHome,
  backend: backendAtHome,
  position: ({ feeds }, asker, name) => feeds.currentPosition(asker, name),
  slot: ({ feeds }, asker, slot) => feeds.followSlot(asker, slot),
};

export const numberAnswerers: ReadonlyMap<string, Answerer> = new Map(
  Object.entries(byPurpose).map(([purpose, answerer]): [string, Answerer] => [
    purpose,
    (context, asker, question) => answerer(context, asker, question.toString()),
  ]),
);
