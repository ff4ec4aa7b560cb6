/**
 * A DO block that writes rows of other shards, or whose definitions depend on rows. Home runs it, and its statements become
 * calls. If the session's settings allow no calls, home has the gateway repeat on the other shards what they must do, too:
 * see extension/src/sharding/ddl/blocks.c, and docs/internals/decisions.md#0053-calls for why that stays.
 */
import { type LoadedMap, planStatement, type Route, type ShardName, type ShardPlan } from "@quorate/sharding";
import { cancelled, unsupported } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { Context, End } from "../execution/context.ts";
import { misunderstood } from "../execution/pieces.ts";
import { lockReferences } from "../execution/references.ts";
import type { Reply } from "../execution/reply.ts";
import type { Routed } from "../execution/spread.ts";
import { askMap } from "../routing/map-reading.ts";
import type { Scope } from "../routing/statements.ts";
import { openParcels } from "../transactions/relays.ts";
import type { Transaction } from "../transactions/transaction.ts";
import { everywhere } from "../transactions/transactions.ts";
import { leaseIds } from "./definitions.ts";

type Block = NonNullable<Extract<Route, { kind: "everywhere" }>["block"]>;

type Running = Block & {
  readonly scope: Scope;
  readonly guards: Guards;
  readonly others: readonly ShardName[];
  /** With the block's definitions so far. */
  map: LoadedMap | undefined;
  /** Of the write that was checked last: each shard has rows of its own. */
  addsUp: boolean;
};

const running = new WeakMap<Transaction, Running>();

export const runsBlock = ({ transactions: { current } }: Pick<Context, "transactions">): boolean =>
  current !== undefined && running.has(current);

const notForEach = unsupported(
  "this write in a DO block",
  "A block can update or delete rows if each shard needs only its own rows and reference tables. Send other writes by themselves.",
);

/** As shard_may_call() in extension/src/sharding/calls/call.c. */
const mayCallSql =
  "SELECT pg_catalog.current_setting('quorate.calls')::pg_catalog.bool " +
  "AND pg_catalog.current_setting('standard_conforming_strings')::pg_catalog.bool " +
  "AND pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.~) '^(UTF8|SQL_ASCII)$'";

export async function runBlock(reply: Reply, block: Block, routed: Routed): Promise<End> {
  const { transactions, shardSessions } = reply.context;
  const transaction = await transactions.ensure();
  const { map } = routed.scope;
  const [[mayCall] = []] = await (await transactions.visit(shardSessions.home)).ask(mayCallSql);
  if (mayCall !== "t") {
    return forwardBlock(reply, block, routed);
  }
  await transactions.awaitLeaders(inOrder(map));
  const home = await transactions.enter(map.home, routed.guards);
  const end = await reply.run(home, reply.request(false));
  transaction.ranCode(home);
  return end;
}

async function forwardBlock(reply: Reply, block: Block, routed: Routed): Promise<End> {
  const { transactions, names } = reply.context;
  const transaction = await transactions.ensure();
  const shards = inOrder(routed.scope.map);
  await transactions.awaitLeaders(shards);
  await (block.namesCopies && lockReferences(reply, routed, true));
  const guards = await leaseIds(reply.context, { ...routed.guards, ...everywhere });
  const members: ShardSession[] = [];
  for (const shard of shards) {
    members.push(await transactions.enter(shard, guards, true));
  }
  const [home, ...others] = members as [ShardSession, ...ShardSession[]];
  for (const other of others) {
    await other.ask("SAVEPOINT quorate_block");
  }
  await home.ask("SET LOCAL quorate.stamp = 'block 0'");
  const { scope } = routed;
  running.set(transaction, {
    ...block,
    scope,
    guards,
    others: shards.slice(1),
    map: undefined,
    addsUp: false,
  });
  const end = await reply.run(home, reply.request(false)).finally(() => running.delete(transaction));
  for (const other of others) {
    await other.ask("RELEASE quorate_block");
  }
  names.changed(transaction, "defines");
  return end;
}

const isForEach = (plan: ShardPlan): boolean =>
  plan.kind === "each" || (plan.kind === "one" && isForEach(plan.otherwise));

/** Home is busy, so another shard tells the map. `schemas`: the search path, one in each line. */
async function check(
  { texts }: Pick<Context, "texts">,
  block: Running,
  other: ShardSession,
  text: string,
  schemas: string,
) {
  block.map ??= await askMap(async (sql) => (await other.ask(sql))[0]?.[0], undefined);
  const [statement, more] = (await texts.statementsOf(text)) ?? [];
  const setting = { ...block.scope, map: block.map, searchPath: schemas.split("\n") };
  const plan = statement && more === undefined ? planStatement(statement.node, setting) : undefined;
  block.addsUp = plan !== undefined && isForEach(plan);
  if (!block.addsUp && !(plan?.kind === "everywhere" && plan.changes === "rows" && block.namesCopies)) {
    throw notForEach;
  }
}

/** `failed`: the block waits no longer. The answer has the number of rows that only the other shards have written. */
export async function answerBlock(
  context: Pick<Context, "transactions" | "texts">,
  [request, text = "", parcel = ""]: readonly string[],
  failed: Promise<void>,
): Promise<Buffer> {
  const { transactions } = context;
  const transaction = transactions.current;
  const block = transaction && running.get(transaction);
  if (transaction === undefined || block === undefined) {
    throw misunderstood;
  }
  let [count, hasFailed] = [0n, false];
  let other: ShardSession | undefined;
  void failed.then(() => {
    hasFailed = true;
    other?.turn(() => other?.cancel(() => {}));
  });
  for (const shard of request === "check" ? block.others.slice(0, 1) : block.others) {
    const member = await transactions.join(transaction, shard, {
      ...transaction.spreadGuards,
      ...block.guards,
    });
    if (hasFailed) {
      throw cancelled;
    }
    other = member;
    if (request === "check") {
      await check(context, block, member, text, parcel);
    } else if (request === "save" || request === "back") {
      await member.ask(`${request === "save" ? "SAVEPOINT" : "ROLLBACK TO"} quorate_${Number(text)}`);
    } else {
      await openParcels(member, parcel);
      count += request === "write" && block.addsUp ? BigInt(transaction.reports.counts.get(shard) ?? 0) : 0n;
    }
  }
  if (request === "back") {
    transaction.forgetGuards(block.others);
  }
  if (request === "back" || request === "define") {
    block.map = undefined;
  }
  const answer = Buffer.from("R________");
  answer.writeBigInt64BE(count, 1);
  return answer;
}
