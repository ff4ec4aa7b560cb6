/** COPY in a sharded session. Shards get it as a simple query, whichever way the client has sent it. */

import { CopyJoiner, keyOfCopy, type Route, RowSplitter, type ShardName, shardsOf } from "@quorate/sharding";
import { message, query } from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import type { Client } from "../connections/client.ts";
import { copyDone, type Failure, failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { Answer, Hear, ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { End } from "../execution/context.ts";
import { lockReferences } from "../execution/references.ts";
import type { Reply } from "../execution/reply.ts";
import { asPart, countOf, totalOf } from "../execution/reply.ts";
import { needsAllRows, type Routed, withPositions } from "../execution/spread.ts";
import { takeIdAtHome } from "../transactions/home-id.ts";
import { holdSnapshot } from "../transactions/snapshots.ts";
import type { Transaction } from "../transactions/transaction.ts";
import { everywhere } from "../transactions/transactions.ts";
import { markFor, marksParts } from "../transactions/waiting-triggers.ts";
import { CopyDealer, earliest, partsFor } from "./copy-dealer.ts";

type Lines = Extract<Route, { kind: "lines" | "all lines" }>;

export async function copyLines(reply: Reply, way: Lines, routed: Routed): Promise<End> {
  const { scope } = routed;
  const shards = inOrder(scope.map, shardsOf(way.group));
  if (way.kind === "all lines") {
    return copyOut(reply, shards, routed.guards);
  }
  const guards = shards.length > 1 ? await withPositions(reply, routed) : routed.guards;
  const splitter = new RowSplitter(
    reply.work.statement,
    way,
    reply.context.shardSessions.last.session.settings.told,
  );
  if (guards !== routed.guards) {
    splitter.keepAllLines();
  }
  const dealer = new CopyDealer(reply, splitter, keyOfCopy(reply.work.statement.node, scope));
  return copyIn(reply, shards, guards, dealer, needsAllRows(reply, routed));
}

/** COPY FROM into a reference table, of which every shard gets all rows. */
export async function copyReferences(reply: Reply, routed: Routed): Promise<End> {
  await lockReferences(reply, routed);
  return copyIn(reply, inOrder(routed.scope.map), { ...routed.guards, ...everywhere });
}

export async function copyOut(reply: Reply, shards: readonly ShardName[], guards: Guards): Promise<End> {
  await (shards.length > 1 && holdSnapshot(reply.context, shards, guards, "copy"));
  return joinCopies(reply, shards, guards, reply.work.text);
}

/** COPY TO on one shard after the other. They have its snapshot. */
export async function joinCopies(
  reply: Reply,
  shards: readonly ShardName[],
  guards: Guards,
  text: string,
): Promise<End> {
  const { transactions, client } = reply.context;
  const joiner = shards.length > 1 ? new CopyJoiner(reply.work.statement) : undefined;
  const send = (body: Uint8Array | undefined) => body && client.send(message(be.copyData, body));
  const ends: End[] = [];
  const hear = (each: Buffer): void => {
    if (each[0] === be.copyData && joiner !== undefined) {
      send(joiner.row(each.subarray(5)));
    } else if (each[0] !== be.copyDone && (each[0] !== be.copyOut || ends.length === 0)) {
      reply.hear(each);
    }
  };
  reply.opens();
  for (const shard of shards) {
    ends.push(await reply.run(await transactions.enter(shard, guards), query(text), hear));
    joiner?.nextShard();
  }
  send(joiner?.end());
  client.send(copyDone);
  return totalOf(ends);
}

/** COPY FROM on one shard. */
type Stream = {
  readonly shardSession: ShardSession;
  readonly answer: Promise<Answer>;
  /** CopyInResponse, unless it has failed first. */
  readonly response: Buffer | undefined;
  readonly over: () => boolean;
};

async function start(reply: Reply, shardSession: ShardSession, text: string, heard: Hear): Promise<Stream> {
  const { client, shardSessions } = reply.context;
  const { promise, resolve } = Promise.withResolvers<Buffer | undefined>();
  let over = false;
  const hear = (each: Buffer): void => {
    if (each[0] === be.copyIn) {
      shardSession.wake();
      resolve(each);
    } else {
      heard(each);
    }
  };
  const answer = shardSession.request(query(text), { hear }).finally(() => {
    over = true;
    shardSessions.used(shardSession);
    reply.context.transactions.current?.ranOn(shardSession);
    resolve(undefined);
    client.wake();
  });
  return { shardSession, answer, response: await promise, over: () => over };
}

/** Without a dealer each shard gets all lines. `mayWait`: see `needsAllRows`. */
export async function copyIn(
  reply: Reply,
  shards: readonly ShardName[],
  guards: Guards,
  dealer?: CopyDealer,
  mayWait = false,
): Promise<End> {
  const { transactions } = reply.context;
  // A trigger may need another shard, and a COPY can't be repeated in a transaction then.
  await transactions.ensure();
  const arrival = shards.length > 1 ? "at once" : "in order";
  return transactions.withRows(arrival, () => copyToAll(reply, shards, guards, dealer, mayWait));
}

async function copyToAll(
  reply: Reply,
  shards: readonly ShardName[],
  guards: Guards,
  dealer: CopyDealer | undefined,
  mayWait: boolean,
): Promise<End> {
  const { context } = reply;
  const { transactions, client } = context;
  transactions.current?.needs(shards);
  const shardSessions: ShardSession[] = [];
  for (const shard of shards) {
    shardSessions.push(await transactions.enter(shard, guards));
  }
  // A default or a trigger may ask for the transaction's id, and home can't answer while it copies.
  const home = shards.length > 1 ? transactions.current?.memberAt(context.shardSessions.home) : undefined;
  await (home && takeIdAtHome(transactions.current as Transaction, home));
  await dealer?.prepare(shardSessions[0] as ShardSession);
  const unwaiting = shards.length > 1 ? asPart("\n;") : "";
  const mark = mayWait && marksParts(reply.work, shardSessions) ? markFor(reply.work) : unwaiting;
  reply.opens();
  const text = (dealer?.textFor(reply.work.text) ?? reply.work.text) + mark;
  const streams: Stream[] = [];
  for (const shardSession of shardSessions) {
    if (!streams.some(({ over }) => over())) {
      // Of a reference table's copies, only the last fires the AFTER triggers. So that one has all notices.
      const hear: Hear = (each) =>
        dealer === undefined
          ? void (shardSession === shardSessions.at(each[0] === be.notice ? -1 : 0) && reply.hear(each))
          : dealer.hear(shardSession.shard, each);
      streams.push(await start(reply, shardSession, text, hear));
    }
  }
  let ending: Buffer | Failure | undefined;
  try {
    const response = streams[0]?.response;
    if (response !== undefined && !streams.some(({ over }) => over())) {
      client.send(response);
      client.flush(); // from here on the statement can't be made again
      ending = await pump(reply, streams, dealer);
    }
  } finally {
    // The error of a shard that has ended by itself is the reason for the others'.
    streams.sort((left, right) => Number(right.over()) - Number(left.over()));
    const last = ending instanceof Buffer ? ending : message(fe.copyFail, "it has failed on another shard\0");
    await Promise.all(streams.map(({ shardSession, answer }) => shardSession.feed(last).then(() => answer)));
  }
  const answers = await Promise.all(streams.map(({ answer }) => answer));
  const errors = streams.flatMap(({ shardSession }, at) => {
    const error = answers[at]?.error;
    return error === undefined ? [] : [dealer?.errorFrom(shardSession.shard, error) ?? error];
  });
  const error = earliest(ending instanceof Error ? [ending, ...errors] : errors);
  if (error !== undefined) {
    throw error;
  }
  if (dealer === undefined) {
    return answers[0]?.end;
  }
  const end = totalOf(answers.map((each) => each.end));
  if (shards.length > 1) {
    dealer.checkLimit(countOf(end));
  }
  dealer.tellSkipped();
  return end;
}

const duringCopy: ReadonlySet<number> = new Set([fe.copyData, fe.copyDone, fe.copyFail, fe.flush, fe.sync]);

/** Such a message ends the session. */
export function isOutOfPlace(client: Client, [type = 0]: Buffer): boolean {
  if (duringCopy.has(type)) {
    return false;
  }
  const hex = type.toString(16).toUpperCase().padStart(2, "0");
  client.fatal(
    failure({ code: "08P01", message: `unexpected message type 0x${hex} during COPY from stdin` }),
  );
  return true;
}

/** Returns CopyDone or CopyFail, or what is wrong with the data. Undefined: a shard has failed. */
async function pump(
  reply: Reply,
  streams: readonly Stream[],
  dealer: CopyDealer | undefined,
): Promise<Buffer | Failure | undefined> {
  const { client } = reply.context;
  while (!streams.some(({ over }) => over())) {
    const next = client.ready;
    if (next === undefined) {
      await client.more();
      continue;
    }
    const [type = 0] = next;
    if (isOutOfPlace(client, next)) {
      return undefined;
    }
    client.drop();
    const hasData = type === fe.copyData;
    const dealt =
      hasData || type === fe.copyDone
        ? await dealer?.deal(hasData ? next.subarray(5) : undefined)
        : undefined;
    for (const { shardSession } of streams) {
      for (const part of partsFor(shardSession.shard, dealt)) {
        await shardSession.feed(message(fe.copyData, part));
      }
      await (dealer === undefined && hasData && shardSession.feed(next));
    }
    if (dealt?.error !== undefined) {
      return dealt.error;
    }
    if (type === fe.copyDone || type === fe.copyFail) {
      return next;
    }
  }
  return undefined;
}
