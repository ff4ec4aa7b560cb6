/**
 * Writes that need the rows of one key, and would have an effect on the wrong shard, too (`Tried` in lib/sharding). Each shard
 * is told to run the statement only if it has the rows: see extension/src/sharding/locality/tries.c. On the right shard it
 * then runs whole, so its code may make calls.
 *
 * A row may move to a shard that has been tried already. So after a miss on all shards, they look for it in one snapshot. If
 * none has it, any one of them gives the answer.
 */
import {
  type ById,
  type Parameter,
  rowOf,
  type ShardName,
  shardOf,
  shardsOf,
  type Tried,
} from "@quorate/sharding";
import { be } from "@quorate/wire/codec.ts";
import { failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { Hear } from "../connections/shard-session.ts";
import { likeliestShard } from "../routing/likeliest.ts";
import type { Planned } from "../routing/statements.ts";
import { holdSnapshot } from "../transactions/snapshots.ts";
import { canTry } from "./by-id.ts";
import type { End } from "./context.ts";
import { misunderstood } from "./pieces.ts";
import type { Reply } from "./reply.ts";
import { runOne } from "./run-one.ts";
import type { Routed } from "./spread.ts";

const maxSearches = 3;

const keepsMoving = failure({
  code: "40001",
  message: "could not serialize access: the row of this statement keeps moving between shards",
  hint: "Repeat the transaction.",
});

/** No row has that id. */
const namesNull = ({ value }: ById, parameters: readonly Parameter[]): boolean =>
  value.kind === "literal" ? value.hashes.length === 0 : parameters[value.number - 1]?.bytes === null;

const hex = (text: string): string => Buffer.from(text).toString("hex");

function soughtBy({ id: { value }, columns }: Extract<Tried, { by: "id" }>): string {
  const given = value.kind === "literal" ? `x${hex(value.text)}` : `$${value.number}`;
  return [given, ...columns.flatMap(({ table, column }) => [hex(table), hex(column)])].join(" ");
}

type Try =
  | { readonly answer: "here"; readonly end: End }
  /** `hash`: of the key of the new rows. */
  | { readonly answer: "elsewhere"; readonly hash: number | undefined }
  /** The statement must run as if it could need any key. */
  | { readonly answer: "unknown" };

async function runOn(
  reply: Reply,
  plan: Planned,
  routed: Routed,
  shard: ShardName,
  hear?: Hear,
): Promise<End> {
  const { transactions, shardSessions } = reply.context;
  const end = await runOne(reply, plan, shard, routed, undefined, false, hear);
  void (plan.runsCode && transactions.current?.ranCode(shardSessions.last));
  return end;
}

async function tryOn(
  reply: Reply,
  plan: Planned,
  routed: Routed,
  shard: ShardName,
  how: string,
): Promise<Try> {
  const { transactions, missed } = reply.context;
  const member = await transactions.enter(shard, routed.guards);
  await member.ask(`SET LOCAL quorate.stamp = 'try ${how}'`);
  missed.tryBegins();
  // In a simple query the description comes after the answer. It must not precede the notices or the error of a later run.
  const runs = (): boolean =>
    missed.answer === undefined || (missed.answer === "here" && !how.startsWith("look"));
  const hear: Hear = (message) => void ((message[0] !== be.rowDescription || runs()) && reply.hear(message));
  const end = await runOn(reply, plan, routed, shard, hear);
  const [answer, hash] = missed.answer?.split(" ") ?? [];
  if (answer === undefined) {
    throw misunderstood;
  }
  if (answer === "never") {
    plan.cannotBeTried = true;
  }
  if (answer === "elsewhere") {
    return { answer, hash: hash === undefined ? undefined : Number(hash) };
  }
  return answer === "here" ? { answer, end } : { answer: "unknown" };
}

/** `everywhere`: runs the statement as if it could need any key. */
export async function runTried(
  reply: Reply,
  plan: Planned,
  routed: Routed,
  everywhere: () => Promise<End>,
): Promise<End> {
  const { context } = reply;
  const { transactions, catalog } = context;
  const { tried, byId } = plan.plan;
  const parameters = routed.values?.parameters ?? [];
  const found = tried?.by === "id" ? rowOf(tried.id, parameters) : undefined;
  const isNull = tried?.by === "id" && namesNull(tried.id, parameters);
  if (
    tried === undefined ||
    plan.cannotBeTried ||
    !canTry(reply) ||
    (tried.by === "id" && !found && !isNull)
  ) {
    return everywhere();
  }
  const group = tried.by === "id" ? tried.id.value.group : tried.group;
  const shards = inOrder(routed.scope.map, shardsOf(group));
  if (shards.length === 1) {
    return runOn(reply, plan, routed, shards[0] as ShardName);
  }
  const transaction = await transactions.ensure();
  transaction.needs(shards); // as on all shards, REPEATABLE READ then begins on all of them
  // The undo of a miss takes back all that the client's statement has done so far.
  const mayUndo = !transaction.hasTouched && reply.work.isPart !== true;
  const bound = transaction.workers.find((each) => each.hasOneSnapshot && !transaction.isShared);
  const first = likeliestShard(context, group, found?.row ?? 0, bound?.shard ?? found?.likely);
  const sought = tried.by === "id" ? soughtBy(tried) : undefined;
  if (isNull) {
    return runOn(reply, plan, routed, first);
  }
  const on = (shard: ShardName, how: string) => tryOn(reply, plan, routed, shard, how);
  const ended = (shard: ShardName, last: Try): End | Promise<End> => {
    void (last.answer === "here" && found && catalog.rowShards.set(found.row, shard));
    return last.answer === "here" ? last.end : everywhere();
  };

  // With `byId`, it has missed on all shards already. In a loose transaction, the parent doesn't tell where the rows are.
  const onlySearches = byId !== undefined || (sought !== undefined && transaction.isLoose);
  let left = onlySearches ? [] : [first, ...shards.filter((shard) => shard !== first)];
  for (let shard = left.shift(); shard !== undefined; shard = left.shift()) {
    const last = await on(shard, sought === undefined ? "new" : `id ${sought}`);
    if (last.answer !== "elsewhere") {
      return ended(shard, last);
    }
    // Unless the shard has earlier work, it leaves. Its locks could deadlock with a schema change, which takes them in another order.
    await (mayUndo && !transaction.isShared && transactions.undoStatement());
    const { hash } = last;
    left = left.filter((each) => hash === undefined || each === shardOf(group, hash));
  }
  for (let searches = 0; sought !== undefined; searches++) {
    if (searches === maxSearches) {
      throw keepsMoving;
    }
    const members = await holdSnapshot(context, shards, routed.guards);
    const answers: Try["answer"][] = [];
    for (const { shard } of members) {
      answers.push((await on(shard, `look ${sought}`)).answer);
    }
    const shard = shards[answers.indexOf("here")];
    if (answers.includes("unknown") || answers.indexOf("here") !== answers.lastIndexOf("here")) {
      break;
    }
    if (shard === undefined) {
      return runOn(reply, plan, routed, first);
    }
    const last = await on(shard, `rows ${sought}`);
    if (last.answer !== "elsewhere") {
      return ended(shard, last);
    }
  }
  return everywhere();
}
