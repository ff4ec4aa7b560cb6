/**
 * A shard has written values of a unique index, and asks whether another shard has one of them: see
 * extension/src/sharding/unique/probe.c. Its shard session is in the middle of a request, as in functions.ts.
 */
import {
  type HashSpan,
  type ProbeAnswer,
  readProbeAnswer,
  readSpan,
  type ShardName,
  textOfFinding,
  verdictOfProbe,
} from "@quorate/sharding";
import { txOpen } from "@quorate/wire/codec.ts";
import { asFailure } from "../connections/messages.ts";
import { callSql, type Routine } from "../connections/probe-line.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { runsBlock } from "../ddl/blocks.ts";
import type { Context } from "../execution/context.ts";
import { isVictim } from "../transactions/deadlocks.ts";
import { type Answerer, untilPassed } from "./answerer.ts";
import { borrowSnapshot } from "./borrowed-snapshots.ts";
import { confirmReads } from "./confirmation.ts";
import { numberAnswerers } from "./numbers.ts";
import { statisticsFor } from "./statistics.ts";

/** As `Purpose` in extension/src/sharding/unique/unique.h. */
const purposes = ["written", "after-all", "last-of-all", "now", "unwritten", "built", "stray"] as const;

type Purpose = (typeof purposes)[number];

type Question = {
  readonly purpose: Purpose;
  readonly span: HashSpan;
  readonly values: string;
  /** It has waited for a while, under this name. */
  readonly waiter: string;
};

/** The transaction's own rows, locks and definitions are on its members. */
function memberAt(
  { transactions }: Pick<Context, "transactions">,
  shard: ShardName,
): ShardSession | undefined {
  const member = transactions.current?.memberAt(shard);
  return member?.status === txOpen && transactions.current?.members.get(member)?.worked === true
    ? member
    : undefined;
}

async function answerOf(
  context: Pick<Context, "pool" | "probeLine">,
  shard: ShardName,
  values: string,
  member: ShardSession | undefined,
): Promise<ProbeAnswer> {
  return readProbeAnswer(await callAt(context, shard, member, "probe", values));
}

async function callAt(
  context: Pick<Context, "pool" | "probeLine">,
  shard: ShardName,
  member: ShardSession | undefined,
  routine: Routine,
  values: string,
): Promise<string> {
  if (member !== undefined) {
    return (await member.ask(callSql(routine, [values]), true))[0]?.[0] ?? "";
  }
  return untilPassed(context, () => context.probeLine(shard).call(routine, values));
}

function shardsFor(
  context: Pick<Context, "transactions" | "names">,
  asker: ShardSession,
  purpose: Purpose,
): ShardName[] {
  const { map } = context.names;
  // While home runs a block, it checks a new index last.
  const all = runsBlock(context) ? [...inOrder(map).slice(1), map.home] : inOrder(map);
  return purpose === "built"
    ? all.slice(0, all.indexOf(asker.shard))
    : map.keyShards.filter((shard) => shard !== asker.shard);
}

/** Other members have a request, or get one before the statement or the deferred triggers have ended. */
function mustPostpone(
  { transactions }: Pick<Context, "transactions">,
  asker: ShardSession,
  purpose: Purpose,
): boolean {
  const transaction = transactions.current;
  const others = [...(transaction?.members.keys() ?? [])].filter((each) => each !== asker);
  if (transaction === undefined || !transaction.members.has(asker)) {
    return false;
  }
  const isEverywhere = transaction.members.get(asker)?.guards["quorate.everywhere"] === "on";
  const isInCommit = transaction.phase === "ending" && others.length > 0;
  return (
    purpose === "last-of-all" ||
    others.some(({ isBusy }) => isBusy) ||
    (purpose === "after-all" && (transactions.isHalfDone || isEverywhere)) ||
    (isInCommit && purpose !== "now")
  );
}

async function verdictFor(
  context: Context,
  asker: ShardSession,
  { purpose, span, values, waiter }: Question,
  failed: Promise<void>,
): Promise<string> {
  const isBusy = !(purpose === "built" && runsBlock(context)) && mustPostpone(context, asker, purpose);
  // A stray's probe only chooses its error. If the members are busy, it does without their rows.
  if (isBusy && purpose !== "stray") {
    context.transactions.current?.reports.postponed.add(asker.shard);
    return "later";
  }
  const shards = shardsFor(context, asker, purpose);
  const identifiers = shards.map(
    (shard) => context.names.map.shards.find(({ name }) => name === shard)?.identifier,
  );
  const members = shards.map((shard) => (isBusy ? undefined : memberAt(context, shard)));
  const pending = shards.map((shard, at) => answerOf(context, shard, values, members[at]));
  const ofMembers = pending.filter((_, at) => members[at]);
  // A member must be free again before the asker goes on.
  const answers = await Promise.race([Promise.all(pending), failed]).finally(() =>
    Promise.allSettled(ofMembers),
  );
  if (answers === undefined) {
    return "stale";
  }
  const verdict = verdictOfProbe(purpose === "built" ? undefined : span, answers);
  asker.consults(shards.filter((_, at) => purpose === "stray" || answers[at]?.finding === verdict));
  if (purpose === "stray" && verdict.kind !== "taken") {
    // Another transaction's uncommitted row counts as absent. But if the members are busy, it may be one of theirs.
    return verdict.kind === "free" || (verdict.kind === "open" && !isBusy) ? "later" : "later unknown";
  }
  if (verdict.kind === "stale") {
    await Promise.race([context.catalog.refresh(context.pool).catch(() => {}), failed]);
  } else if (waiter !== "" && "holder" in verdict && (await isVictim(context, waiter, asker.shard))) {
    return "error 40P01 deadlock detected";
  }
  const takes = verdict.kind === "free" && purpose !== "unwritten" && purpose !== "built";
  if (takes && answers.some(({ forFeeds }) => forFeeds !== undefined)) {
    context.feeds.noteHandovers(asker.shard, shards, answers);
    await Promise.race([untilPassed(context, () => context.feeds.markBeforeTaking(asker.shard)), failed]);
  }
  return textOfFinding(
    verdict,
    answers.map(({ lsn = "0" }, at) => ({ identifier: identifiers[at] ?? "0", lsn })),
    answers.reduce((highest, { clock = 0n }) => (clock > highest ? clock : highest), 0n),
  );
}

/**
 * See extension/src/sharding/statistics/sizes.c. A member is asked only if the relation is locked there, perhaps by this
 * transaction, or if the transaction has changed the schema, because only its members know a new name.
 */
async function sizeFor(
  context: Pick<Context, "transactions" | "names" | "pool" | "probeLine">,
  asker: ShardSession,
  question: string,
): Promise<string> {
  const sizeAt = async (shard: ShardName): Promise<string> => {
    const size = await callAt(context, shard, undefined, "sizes", question);
    const hasDefined = context.transactions.current?.marks.has("defines") === true;
    const member = size === "locked" || hasDefined ? memberAt(context, shard) : undefined;
    return member === undefined || member.isBusy ? size : callAt(context, shard, member, "sizes", question);
  };
  const others = inOrder(context.names.map).filter((shard) => shard !== asker.shard);
  const asked = others.map(sizeAt);
  const sizes = await Promise.all(asked).finally(() => Promise.allSettled(asked));
  return sizes.includes("locked") ? "locked" : `size ${sizes.reduce((sum, size) => sum + BigInt(size), 0n)}`;
}

/** By the purpose that the shard names. Any other purpose is that of a probe for unique values. */
const answerers: ReadonlyMap<string, Answerer> = new Map<string, Answerer>([
  ...numberAnswerers,
  ["size", (context, asker, question) => sizeFor(context, asker, question.toString("hex"))],
  ["borrow", borrowSnapshot],
  ["text", async ({ transactions }) => transactions.clientText],
  ["confirm", confirmReads],
]);

/** All that this gateway answers. They must be the questions of extension/test/gateway-protocol.json. */
export const questionKinds: readonly string[] = [...purposes, ...answerers.keys(), "statistics"];

function asVerdict(error: unknown): string {
  const found = asFailure(error);
  return `error ${found.code === "QR010" ? "40001" : found.code} ${found.field("M")?.replace(/[^ -~]/g, "?")}`;
}

/**
 * `question`: as extension/src/sharding/gateway/ask.c writes it. `failed`: the asker waits no longer. This never fails: if the verdict can't be
 * delivered, the asker is cancelled.
 */
export async function answerProbe(
  context: Context,
  asker: ShardSession,
  question: string,
  failed: Promise<void>,
): Promise<void> {
  const [, purpose, seat = "", low, high, values = "", ...name] = question.split(" ");
  const span = readSpan(low, high);
  let hasFailed = false;
  void failed.then(() => {
    hasFailed = true;
  });
  const answerer = answerers.get(purpose ?? "");
  const answer = (): Promise<string> => {
    if (answerer !== undefined) {
      return answerer(context, asker, Buffer.from(values, "hex"), failed);
    }
    const waiter = name.join(" ");
    return verdictFor(context, asker, { purpose: purpose as Purpose, span, values, waiter }, failed);
  };
  // Statistics, snapshots and texts don't fit into a seat. Their question has a ticket in the place of a name, as a call has.
  const atLength = (hex: string): string => `call ${name.join(" ")} ${hex}`;
  const addressed = (text: string): string =>
    purpose === "borrow" || purpose === "text"
      ? atLength(Buffer.from(text).toString("hex"))
      : `${seat} ${text}`;
  const delivery =
    purpose === "statistics"
      ? atLength(await statisticsFor(context, asker, values))
      : addressed(await answer().catch(asVerdict));
  const deliver = async () => context.lineTo(asker).call("answer_probes", delivery);
  const delivered =
    hasFailed ||
    (await Promise.race([
      deliver()
        .catch(deliver)
        .catch(() => "f"),
      failed,
    ])) !== "f";
  if (!delivered) {
    asker.turn(() => asker.abandon());
  }
}
