/**
 * Parts of acknowledged commits that may still be prepared, because their shard was lost after the decision. The sessions
 * of one role finish them before they send that shard anything else. Otherwise they would wait for their own rows until the
 * shard's resolver is done.
 */
import { sleep } from "@quorate/common";
import type { ShardName } from "@quorate/sharding";
import { query } from "@quorate/wire/build.ts";
import { errorBytes } from "@quorate/wire/errors.ts";
import { type Failure, failure } from "./messages.ts";
import type { ShardSession } from "./shard-session.ts";

/** `sql`: its COMMIT PREPARED. */
export type UnfinishedPart = { readonly shard: ShardName; readonly sql: string };

/** Somebody else has finished it. */
export const isFinished = (error: Failure | undefined): boolean =>
  error === undefined || error.code === "42704";

/** Somebody else is at it, or the session has another role now and must leave it to the resolver. */
const needsPatience = ({ code }: Failure): boolean => code === "55000" || code === "42501";

/** The client hears of its commit only after this time. By a part's age, its shard tells readers whose clock is behind. */
export const unfinishedMs = 550;

export const unfinishedWarning = (shard: ShardName): Buffer =>
  errorBytes({
    severity: "WARNING",
    code: "01000",
    message: `the transaction is committed, but shard ${shard} was lost before it showed its part`,
    hint: "Statements that need its rows on that shard wait until the shard has finished it.",
  });

const [retryMs, patienceMs] = [50, 10_000];

export class Unfinished {
  readonly #parts = new Map<ShardName, Set<string>>();

  get all(): UnfinishedPart[] {
    return [...this.#parts].flatMap(([shard, texts]) => [...texts].map((sql) => ({ shard, sql })));
  }

  add({ shard, sql }: UnfinishedPart): void {
    this.#parts.set(shard, (this.#parts.get(shard) ?? new Set<string>()).add(sql));
  }

  isOn(shard: ShardName): boolean {
    return this.#parts.has(shard);
  }

  /** The shard session has no transaction. If this throws, the next statement for its shard tries again. */
  async finishOn(shardSession: ShardSession): Promise<void> {
    const texts = this.#parts.get(shardSession.shard) ?? new Set<string>();
    for (const sql of texts) {
      await finish(shardSession, sql);
      texts.delete(sql);
    }
    if (this.#parts.get(shardSession.shard)?.size === 0) {
      this.#parts.delete(shardSession.shard);
    }
  }
}

async function finish(shardSession: ShardSession, sql: string): Promise<void> {
  for (let waitedMs = 0; waitedMs < patienceMs; waitedMs += retryMs) {
    const { error } = await shardSession.request(query(sql));
    if (error === undefined || isFinished(error)) {
      return;
    }
    if (error.code === "57014" || error.code === "57P03") {
      throw error;
    }
    if (!needsPatience(error)) {
      // Its code might say that the client's own statement has an unknown outcome.
      throw notYet(shardSession.shard, error.message);
    }
    await sleep(retryMs);
  }
  throw notYet(shardSession.shard, "Its resolver must finish it. quorate status says why that waits.");
}

const notYet = (shard: ShardName, detail: string): Failure =>
  failure({
    code: "40001",
    message: `shard ${shard} has not yet finished an earlier commit, so this statement did not run`,
    detail,
    hint: "The earlier transaction is committed. You can repeat this one.",
  });
