/** Home reads a statistics view, and needs the other shards' parts: see extension/src/sharding/statistics/statistics.c. */
import { int32Bytes } from "@quorate/wire/build.ts";
import { asFailure, failure } from "../connections/messages.ts";
import type { ProbeLine } from "../connections/probe-line.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Context } from "../execution/context.ts";

/** These views are needed most while a shard is in trouble, so the others' answers don't wait long for it. */
const answerMs = 5_000;
const [firstOtherPid, pidsOfAShard] = [1_500_000_000, 10_000_000];

const late = failure({ code: "57P03", message: `it hasn't answered within ${answerMs / 1_000} s` });

/**
 * The lines that still owe an answer whose time is over. They aren't asked again until it has come, because a query may
 * have many questions, and a monitor would otherwise fill the line while its shard hangs.
 */
const overdue = new WeakSet<ProbeLine>();

async function ask(line: ProbeLine, text: string): Promise<string> {
  if (overdue.has(line)) {
    throw late;
  }
  const timeout = Promise.withResolvers<never>();
  const timer = setTimeout(() => {
    overdue.add(line);
    timeout.reject(late);
  }, answerMs);
  const answer = line.call("statistics", text).finally(() => {
    clearTimeout(timer);
    overdue.delete(line);
  });
  return Promise.race([answer, timeout.promise]);
}

/** A signal ends with its process number, which has the shard's. Other questions are for all shards. */
function onlyShardOf(question: Buffer): number | undefined {
  return question.toString("latin1", 0, 1) === "s"
    ? Math.floor((question.readInt32BE(question.length - 4) - firstOtherPid) / pidsOfAShard)
    : undefined;
}

/** `code`: empty for an answer. Otherwise `bytes` is the error's message. */
const packed = (shard: string, code: string, bytes: Buffer): Buffer =>
  Buffer.concat([Buffer.from(`${shard}\0${code}\0`), int32Bytes(bytes.length), bytes]);

/** Returns the answers of the other shards as hex. It never fails, because the asker reports a shard's error itself. */
export async function statisticsFor(
  context: Pick<Context, "names" | "probeLine">,
  asker: ShardSession,
  question: string,
): Promise<string> {
  const only = onlyShardOf(Buffer.from(question, "hex"));
  const partOf = async (shard: string, number: number): Promise<Buffer> => {
    try {
      const hex = await ask(context.probeLine(shard), `${number} ${question}`);
      return packed(shard, "", Buffer.from(hex, "hex"));
    } catch (error) {
      const found = asFailure(error);
      return packed(shard, found.code, Buffer.from(found.field("M") ?? ""));
    }
  };
  const parts = context.names.map.shards.flatMap(({ name }, number) =>
    name === asker.shard || (only ?? number) !== number ? [] : [partOf(name, number)],
  );
  return Buffer.concat(await Promise.all(parts)).toString("hex");
}
