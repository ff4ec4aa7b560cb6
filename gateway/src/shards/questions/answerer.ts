/** What the answers to a shard's short questions have in common. probes.ts has the table of them. */
import { sleep } from "@quorate/common";
import { Failure, failure } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Context } from "../execution/context.ts";

/** `failed`: the asker waits no longer. */
export type Answerer = (
  context: Context,
  asker: ShardSession,
  question: Buffer,
  failed: Promise<void>,
) => Promise<string>;

const retryMs = 50;

/** The leader may have changed. A probe changes nothing, so it can be repeated. */
export const mayPass = (error: unknown): boolean =>
  error instanceof Failure && /^(08|57P0[12]|QR003)/.test(error.code);

export async function untilPassed<Value>(
  { pool: { host, limits } }: Pick<Context, "pool">,
  work: () => Promise<Value>,
  isRepeated: (error: unknown) => boolean = mayPass,
): Promise<Value> {
  for (const sinceMs = host.nowMs(); ; await sleep(retryMs)) {
    try {
      return await work();
    } catch (error) {
      if (!isRepeated(error) || host.nowMs() - sinceMs > limits.waitMs) {
        throw error;
      }
    }
  }
}

/** A server that hangs gives no error, so this gives one in its place. The work itself goes on. */
export function inTime<Value>(work: Promise<Value>, limitMs: number): Promise<Value> {
  const { promise: tooLate, reject } = Promise.withResolvers<never>();
  const timer = setTimeout(
    () => reject(failure({ code: "57P03", message: `it has not answered within ${limitMs} ms` })),
    limitMs,
  );
  return Promise.race([work, tooLate]).finally(() => clearTimeout(timer));
}
