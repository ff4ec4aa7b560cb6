/**
 * A function on one shard needs rows of the others, see extension/src/sharding/calls/functions.c. Its shard session
 * is in the middle of a request, and keeps back whatever else it hears until this is over. So the session's other shard
 * sessions are free.
 */
import type { Parameter } from "@quorate/sharding";
import { int32Bytes, syncBytes } from "@quorate/wire/build.ts";
import { txIdle } from "@quorate/wire/codec.ts";
import { settingsOf } from "../../backend/settings.ts";
import { nextStamp } from "../connections/clock.ts";
import { asFailure, cancelled, failure, unsupported } from "../connections/messages.ts";
import { rollBack } from "../connections/roll-back.ts";
import { inOrder } from "../connections/shard-order.ts";
import { lostAnswer, noMoreQuestions, type ShardSession } from "../connections/shard-session.ts";
import { answerBlock } from "../ddl/blocks.ts";
import { shareTemporaryRoutines } from "../ddl/temporary-routines.ts";
import type { Context } from "../execution/context.ts";
import {
  call,
  chunksOf,
  deliverCall,
  misunderstood,
  piecesSql,
  Round,
  whenOthersAreFree,
} from "../execution/pieces.ts";
import { missedInStatement, sharingAdvice } from "../transactions/late-snapshots.ts";
import { allOf } from "../transactions/snapshots.ts";
import type { Member } from "../transactions/transaction.ts";
import { guardsFor, notEverywhere } from "../transactions/transactions.ts";

const maxBytes = 32 * 1024 * 1024;

/** The last parameters of a question, of which the first is the query. See `Argument` in executor.h. */
const argumentCount = 8;

const tooMuch = failure({
  code: "53400",
  message: "a query in a function can gather at most 32 MB from other shards",
  hint: "Filter or aggregate its rows, or send the query by itself.",
});

const withoutSnapshot = unsupported(
  "a function that reads a second shard in this REPEATABLE READ or SERIALIZABLE transaction",
  `Call a procedure or a DO block after BEGIN. ${sharingAdvice}`,
);

const inCommit = unsupported(
  "a function that reads several shards in a commit",
  "Close the cursor before COMMIT.",
);

const inWrite = failure({
  code: "QR012",
  message: "a function can't read several shards while its statement writes several",
  hint: "Call it in a statement of its own, or write the rows of one key.",
});

const besideOthers = failure({
  code: "QR012",
  message: "a function can't read other shards while they run its statement",
  hint: "Call it in a statement of its own, or name one key.",
});

const beginSql = "BEGIN ISOLATION LEVEL READ COMMITTED";
const begin = call(beginSql);

const onLeader = { "quorate.read": "leader" };

/**
 * The transaction's members have its own rows. Other shards needn't join, because the request has the settings. But if
 * they are to keep their snapshots, they must outlast the transaction's next statement, which may come between two
 * fetches of a cursor.
 */
async function otherShardSessions(
  { transactions, shardSessions, names }: Pick<Context, "shardSessions" | "transactions" | "names">,
  asker: ShardSession,
  keeps: boolean,
): Promise<ShardSession[]> {
  const transaction = transactions.current;
  const guards = guardsFor(names.map.version);
  // On the read port, the level `leader` would still choose a follower, and drop the session's promise.
  const hasLevel = shardSessions.settings.values.has("quorate.read") && !shardSessions.spec.readOnly;
  const forLeader = hasLevel ? { ...guards, ...onLeader } : guards;
  const found: ShardSession[] = [];
  for (const shard of inOrder(names.map).filter((each) => each !== asker.shard)) {
    const isMember = transaction?.memberAt(shard) !== undefined;
    if (transaction !== undefined && (isMember || keeps || transaction.marks.has("names"))) {
      const wanted = { ...notEverywhere, ...(isMember ? guards : forLeader) };
      const shardSession = await transactions.join(transaction, shard, wanted);
      if (keeps) {
        (transaction.members.get(shardSession) as Member).keeps = true;
      }
      found.push(shardSession);
    } else {
      found.push(shardSessions.kept.at(shard) ?? (await shardSessions.ready(shard, forLeader)));
    }
  }
  return found;
}

/** Above READ COMMITTED. If this is the transaction's first query, the gateway repeats it, and its client sees no error. */
function requireSnapshotOnAll(
  { transactions, names }: Pick<Context, "transactions" | "names">,
  asker: ShardSession,
): void {
  const { current, statement } = transactions;
  const shards = inOrder(names.map);
  if (shards.length === 1 || shards.every((shard) => current?.isSharedOn(shard))) {
    return;
  }
  if (current === undefined ? statement.mayCommit : !asker.canShareLate) {
    throw withoutSnapshot;
  }
  transactions.missesSnapshot(shards);
  throw missedInStatement;
}

async function answerTo(
  context: Context,
  asker: ShardSession,
  [shape, taken = "", handle, secret]: readonly string[],
  parameters: readonly Parameter[],
  failed: Promise<void>,
): Promise<Buffer> {
  const transaction = context.transactions.current;
  const [snapshot, moment] = taken.split("+");
  const { calls } = asker.whole;
  const caller = calls?.takeAnnounced(`${handle} ${secret}`);
  if (transaction !== undefined && transaction.phase !== "open") {
    throw inCommit;
  }
  if (context.transactions.isHalfDone && moment !== "before") {
    throw inWrite;
  }
  if ([...(transaction?.members.keys() ?? [])].some((member) => member !== asker && member.isBusy)) {
    throw besideOthers;
  }
  if (snapshot === "transaction") {
    requireSnapshotOnAll(context, asker);
  }
  await shareTemporaryRoutines(context, parameters.at(-argumentCount)?.bytes?.toString() ?? "");
  const shardSessions = await otherShardSessions(context, asker, snapshot === "kept");
  asker.consults(shardSessions.map(({ shard }) => shard));
  const ask = call(piecesSql, parameters);
  const { kept } = context.shardSessions;
  const newcomers = snapshot === "kept" ? shardSessions.filter(({ status }) => status === txIdle) : [];
  newcomers.forEach((shardSession) => void kept.add(shardSession));
  if (calls === undefined || caller === undefined) {
    const requestFor = (shardSession: ShardSession): Buffer =>
      newcomers.includes(shardSession) ? Buffer.concat([begin, ask]) : ask;
    return gatherRows(context, shardSessions, requestFor, shape, failed);
  }
  // A signature is for one backend, which only a transaction holds on to.
  const idle = shardSessions.filter(({ status }) => status === txIdle);
  try {
    await allOf(idle.map((shardSession) => shardSession.ask(beginSql)));
    return await calls.gatherAs(caller, () => gatherRows(context, shardSessions, () => ask, shape, failed));
  } finally {
    await Promise.all(idle.filter((shardSession) => !kept.has(shardSession)).map(rollBack));
  }
}

async function gatherRows(
  context: Context,
  shardSessions: ShardSession[],
  requestFor: (shardSession: ShardSession) => Buffer,
  shape: string | undefined,
  failed: Promise<void>,
): Promise<Buffer> {
  const transaction = context.transactions.current;
  const { kept } = context.shardSessions;
  const hear = (notice: Buffer): void => context.client.send(notice);
  const round = new Round({ context, hear }, shardSessions, requestFor, false);
  void failed.then(() => round.giveUp(cancelled));
  const rows: Buffer[] = [];
  let bytes = 0;
  let isLate = false;
  try {
    const outcome = shardSessions.length > 0 ? await round.outcome() : undefined;
    isLate = outcome?.kind === "late";
    if (isLate) {
      const late = Buffer.from("L________");
      late.writeBigInt64BE(nextStamp(0), 1);
      return late;
    }
    if (outcome !== undefined && outcome.shape !== shape) {
      throw misunderstood;
    }
    for await (const more of round.rows()) {
      rows.push(...more);
      bytes = more.reduce((sum, { length }) => sum + length, bytes);
      if (bytes > maxBytes) {
        throw tooMuch;
      }
    }
  } finally {
    // A cancel request would fail the transaction, in which the function is about to ask again.
    await round.end(
      (shardSession) =>
        isLate && (kept.has(shardSession) || transaction?.memberAt(shardSession.shard) !== undefined),
    );
  }
  return Buffer.concat([Buffer.from("R"), chunksOf(rows)]);
}

/** The gateway would repeat a statement that gets QR010, also a procedure that has committed. */
function asAnswer(error: unknown): Buffer {
  const found = asFailure(error);
  const texts = [found.field("M"), found.field("H")].map((text) => Buffer.from(text ?? ""));
  const code = found.code === "QR010" ? "40001" : found.code;
  return Buffer.concat([
    Buffer.from(`E${code}`),
    ...texts.flatMap((text) => [int32Bytes(text.length), text]),
  ]);
}

/**
 * `question`: as `ask_gateway` writes it. `failed`: the function waits no longer. This never fails: if the answer can't be
 * delivered, the function is cancelled.
 */
export async function answerFunction(
  context: Context,
  asker: ShardSession,
  question: string,
  failed: Promise<void>,
): Promise<void> {
  if (question === noMoreQuestions) {
    return context.shardSessions.kept.releaseAll();
  }
  const words = question.split(" ");
  const [handle = "", secret = "", ...pairs] = words.slice(2);
  const parameters = Array.from({ length: pairs.length / 2 }, (_, at) => {
    const [type, value = ""] = pairs.slice(2 * at, 2 * at + 2);
    return {
      typeOid: Number(type),
      binary: false,
      bytes: value === "null" ? null : Buffer.from(value, "hex"),
    };
  });
  const answer = await (words[0] === "block"
    ? answerBlock(
        context,
        parameters.map(({ bytes }) => bytes?.toString() ?? ""),
        failed,
      )
    : whenOthersAreFree(context, () => answerTo(context, asker, words, parameters, failed))
  ).catch(asAnswer);
  try {
    const { spec } = context.shardSessions;
    const guards = { ...guardsFor(context.names.map.version), ...onLeader, statement_timeout: "0" };
    const settings = settingsOf(new Map([...spec.settings.values, ...Object.entries(guards)]));
    const request = Buffer.concat([deliverCall(handle, Buffer.from(secret, "hex"), answer), syncBytes]);
    // Only a leader's functions ask, so the answer goes there even for a session of the read port.
    await asker.askBeside({ ...spec, settings, readOnly: false, own: false, moved: undefined }, request);
  } catch {
    asker.turn(() => asker.interrupt(lostAnswer));
  }
}
