/**
 * Statements that name a row by its id (lib/sharding/src/planner/by-id.ts). Only the shard of that row finds anything, and the
 * statement has no effect on the others. So the likeliest shard is tried first, and a row in its answer ends the search.
 *
 * After a miss, a read asks all shards in one snapshot: between two tries a transaction may delete the row, and insert it
 * with another key, or change its key. A write or a lock first tries one shard after the other, because that keeps its
 * transaction on one shard. It needs the snapshot only if it has missed on all of them.
 *
 * A query with aggregates would give a row on every shard. Its tries get a HAVING, so that only the right shard gives one.
 */
import { type ById, rowOf, type ShardName, shardsOf } from "@quorate/sharding";
import { be } from "@quorate/wire/codec.ts";
import { Failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import { likeliestShard } from "../routing/likeliest.ts";
import { kindOf, type Planned } from "../routing/statements.ts";
import type { End } from "./context.ts";
import { asPart, type Instead, type Reply } from "./reply.ts";
import { runOne } from "./run-one.ts";
import type { Routed } from "./spread.ts";

/** The message in [start, end) ends a statement that counts no row. */
export const isMiss = (bytes: Buffer, start: number, end: number): boolean =>
  bytes[start] === be.commandComplete && bytes[end - 2] === 0x30 && bytes[end - 3] === 0x20;

/** What the tries of the present request have shown. */
export class Missed {
  /** The shard on which the fast path has run it, and found nothing. A trigger there must not fire twice. */
  #at: { readonly shard: ShardName; readonly version: string } | undefined;
  #wasSkipped = false;
  #answer: string | undefined;

  tryBegins(): void {
    this.#wasSkipped = false;
    this.#answer = undefined;
  }

  /** What the shard has said of the last try that it was told of, see tries.ts. */
  get answer(): string | undefined {
    return this.#answer;
  }

  /** `report`: of a shard. A trigger that skips the row may have written others, as one does that only marks it as deleted. */
  hear(report: string): void {
    this.#wasSkipped ||= report === "skipped";
    this.#answer = report.startsWith("tried ") ? report.slice("tried ".length) : this.#answer;
  }

  /** The message in [start, end) ends a try that has found no row, and so has had no effect. */
  foundNothing(bytes: Buffer, start: number, end: number): boolean {
    return !this.#wasSkipped && isMiss(bytes, start, end);
  }

  note(shard: ShardName, version: string): void {
    this.#at = { shard, version };
  }

  /** Undefined also if the map has changed since. */
  take(version?: string): ShardName | undefined {
    const at = this.#at;
    this.#at = undefined;
    return at?.version === version ? at?.shard : undefined;
  }
}

/** A miss would leave a named portal behind. */
export const canTry = ({ work: { binding } }: Reply): boolean =>
  binding === undefined || (binding.portal === "" && binding.limit !== undefined);

/** Undefined: the query may be in parentheses, or end with FOR READ ONLY, which leaves no trace in its tree. The spaces keep the positions of errors. */
function withHaving({ work: { statement, amongOthers } }: Reply): Instead | undefined {
  const text = `${" ".repeat(amongOthers ? 0 : statement.offset)}${statement.text}`;
  return /^\s*select\b/i.test(text) && !/\bonly\b/i.test(text)
    ? { text: asPart(`${text}\nHAVING pg_catalog.count(*) OPERATOR(pg_catalog.>) 0`) }
    : undefined;
}

/**
 * `everywhere`: runs the statement as if it named no row. Without `canAskAll`, the planner has refused that. `onEach`: the
 * same for a write that has missed on all shards.
 */
export async function runById(
  reply: Reply,
  plan: Planned,
  byId: ById,
  routed: Routed,
  everywhere: () => Promise<End>,
  canAskAll: boolean,
  onEach: (shards: readonly ShardName[]) => Promise<End>,
): Promise<End> {
  const { context } = reply;
  const { transactions, catalog } = context;
  const { map } = routed.scope;
  const missed = context.missed.take(map.version);
  const found = canTry(reply) ? rowOf(byId, routed.values?.parameters ?? []) : undefined;
  const { group } = byId.value;
  const shards = inOrder(map, shardsOf(group));
  const instead = byId.isTotal && shards.length > 1 ? withHaving(reply) : undefined;
  if (found === undefined || (byId.isTotal && instead === undefined)) {
    return everywhere();
  }
  const transaction = transactions.current;
  transaction?.needs(shards); // as without an id, REPEATABLE READ then begins on all of them
  const mayUndo = transaction?.hasTouched !== true; // or the undo of a miss would take back more than that
  const bound = transaction?.workers.find((each) => each.hasOneSnapshot && !transaction.isShared);
  const first = missed ?? likeliestShard(context, group, found.row, bound?.shard ?? found.likely);
  const left = [first, ...shards.filter((shard) => shard !== first)].slice(missed === undefined ? 0 : 1);
  let [last, keepsToOne]: [End, boolean] = [undefined, false];

  /** False: it has found nothing there. */
  const tryNext = async (): Promise<boolean> => {
    const shard = left.shift() as ShardName;
    context.missed.tryBegins();
    last = await runOne(reply, plan, shard, routed, instead);
    if (last === undefined || !context.missed.foundNothing(last, 0, last.length)) {
      catalog.rowShards.set(found.row, shard);
      return true;
    }
    // If this was its first query, it can begin again on another shard, and needn't become a distributed transaction.
    if (shards.length > 1 && transaction?.memberAt(shard)?.hasOneSnapshot === true && !transaction.isShared) {
      keepsToOne = true;
      void ((mayUndo && (await transactions.undoStatement())) || left.splice(0));
    }
    return false;
  };
  const tryOthers = async (): Promise<boolean> => {
    while (left.length > 0) {
      if (await tryNext()) {
        return true;
      }
    }
    return false;
  };

  if ((missed === undefined && (await tryNext())) || ((!byId.isRead || keepsToOne) && (await tryOthers()))) {
    return last;
  }
  const isLockedOrWritten = last !== undefined && !keepsToOne && !byId.isRead;
  const hasSeenAll = shards.length === 1 || (!byId.isRead && transaction?.isShared === true);
  if (last !== undefined && !keepsToOne && hasSeenAll) {
    return last;
  }
  if (isLockedOrWritten && kindOf(reply.work.statement.node) !== "SelectStmt") {
    return onEach(shards);
  }
  if (isLockedOrWritten && !canAskAll) {
    return last;
  }
  try {
    const end = await everywhere();
    // For a total, every shard sends a row.
    if (end !== undefined && !byId.isTotal && !isMiss(end, 0, end.length) && reply.rowsFrom !== undefined) {
      catalog.rowShards.set(found.row, reply.rowsFrom);
    }
    return end;
  } catch (error) {
    // Whether a row is found must not depend on the guess.
    const isRefused =
      error instanceof Failure && error.code === "0A000" && transactions.current === undefined;
    if (isRefused && (isLockedOrWritten || (await tryOthers()))) {
      return last;
    }
    throw error;
  }
}
