/**
 * A cursor or portal with FOR UPDATE locks its rows when they are fetched. The shards keep its plan open, and take turns as
 * in locks.ts whenever the gatherer asks for more rows. See extension/src/sharding/calls/cursor_locks.c.
 */
import type { ShardSession } from "../connections/shard-session.ts";
import { as } from "../routing/statements.ts";
import { allOf } from "../transactions/snapshots.ts";
import type { Transaction } from "../transactions/transaction.ts";
import type { Context, Portal } from "./context.ts";
import { cursorName } from "./descriptions.ts";
import { countAt, countKind, type Merged, order, textOf } from "./locks.ts";
import { kindAt, misunderstood } from "./pieces.ts";
import { Reply } from "./reply.ts";

/** LATE_LOCKS_MARK in extension/src/sharding/executor/pieces.c. */
export const lateLocksMark = "\n/* quorate: may lock when fetched */";

const keptKind = "L".charCodeAt(0);

/** In orders, the number of a cursor takes the place of that of a piece, so it must be higher than those. */
const firstNumber = 2 ** 20;

/** A fetch of more takes several calls. */
const batchBytes = 1024 * 1024;

class CursorLocks {
  /** Of the statement that has opened it. */
  readonly opener: Reply;
  /** The first one is the gatherer. */
  readonly members: readonly ShardSession[];
  readonly #number: number;
  /** Undefined until the statement has made it. */
  #portal: { readonly name: string; readonly known: Portal | undefined } | undefined;
  #merged: Merged | undefined;
  /** The turns of `#merged` that have been taken. */
  #at = 0;
  #locked = 0;

  constructor(number: number, opener: Reply, members: readonly ShardSession[]) {
    this.#number = number;
    this.opener = opener;
    this.members = members;
  }

  belongsTo(name: string): void {
    this.#portal = { name, known: this.opener.context.portals.get(name) };
  }

  get isClosed(): boolean {
    const portal = this.#portal;
    return portal !== undefined && this.opener.context.portals.get(portal.name) !== portal.known;
  }

  /** Returns the order of the next candidates, or undefined if the cursor has all its rows. */
  async #nextTurns(reply: Reply): Promise<Merged | undefined> {
    let merged = this.#merged;
    while (merged === undefined || countAt(merged, this.#at, this.#locked) === 0) {
      if (merged !== undefined && this.#isComplete(merged)) {
        return undefined;
      }
      const { drained } = merged ?? {};
      const asked = this.members.filter((_, index) => index === (drained ?? index));
      const candidates = await allOf(asked.map((member) => order(reply, member, `more ${this.#number}`)));
      const gatherer = this.members[0] as ShardSession;
      const [answer] = await order(reply, gatherer, `merge ${this.#number}`, candidates.flat());
      merged = JSON.parse(textOf(answer)) as Merged;
      [this.#merged, this.#at] = [merged, 0];
    }
    return merged;
  }

  #isComplete({ turns, drained, wanted, withTies }: Merged): boolean {
    return this.#at < turns.length || drained < 0 || (this.#locked >= wanted && !withTies);
  }

  /** Tries the next candidates, but at most `max`. Returns a chunk for each row that is locked, in the query's order. */
  async #takeTurns(reply: Reply, merged: Merged, max: number): Promise<Buffer[]> {
    // As a plain query without LIMIT does, a fetch of all rows locks shard by shard, which takes far fewer round trips.
    const takesAll = max === Infinity && merged.wanted > Number.MAX_SAFE_INTEGER;
    const count = Math.min(
      max,
      countAt({ ...merged, waits: merged.waits && !takesAll }, this.#at, this.#locked),
    );
    const shards = merged.turns.slice(this.#at, this.#at + count).map(([shard]) => shard);
    const answers: Buffer[][] = [];
    for (const [index, member] of this.members.entries()) {
      const turns = shards.filter((each) => each === index).length;
      answers.push(turns === 0 ? [] : await order(reply, member, `lock ${this.#number} ${turns}`));
    }
    // Each candidate is answered by its row, if that could be locked, and by a count.
    const rows = shards.flatMap((index) => {
      const answer = answers[index] as Buffer[];
      return answer.splice(0, answer[0]?.[kindAt] === countKind ? 1 : 2).slice(0, -1);
    });
    this.#at += count;
    this.#locked += rows.length;
    return rows;
  }

  async lock(reply: Reply, wanted: number): Promise<void> {
    for (let [left, bytes] = [wanted, 0]; left > 0 && bytes < batchBytes;) {
      const merged = await this.#nextTurns(reply);
      if (merged === undefined) {
        return;
      }
      for (const row of await this.#takeTurns(reply, merged, left)) {
        reply.context.client.send(row);
        bytes += row.length;
        left--;
      }
    }
  }
}

type Cursors = { count: number; readonly open: Map<number, CursorLocks> };

const ofTransaction = new WeakMap<Transaction, Cursors>();

const openCursors = ({ transactions: { current } }: Pick<Context, "transactions">) =>
  current && ofTransaction.get(current)?.open;

/** The rows of a round. If it has a piece that locks when it is fetched, the shards then keep that piece's plan. */
export async function* keepingCursorLocks(
  reply: Reply,
  members: readonly ShardSession[],
  round: AsyncIterable<readonly Buffer[]>,
): AsyncGenerator<readonly Buffer[]> {
  const kept: Buffer[] = [];
  for await (const rows of round) {
    kept.push(...rows.filter((row) => row[kindAt] === keptKind));
    yield rows.filter((row) => row[kindAt] !== keptKind);
  }
  if (kept.length === 0) {
    return;
  }
  if (kept.length !== members.length) {
    throw misunderstood;
  }
  const transaction = reply.context.transactions.current as Transaction;
  const cursors: Cursors = ofTransaction.get(transaction) ?? { count: 0, open: new Map() };
  const number = firstNumber + cursors.count++;
  ofTransaction.set(transaction, cursors);
  cursors.open.set(number, new CursorLocks(number, reply, members));
  await allOf(members.map((member) => order(reply, member, `keep ${textOf(kept[0])} ${number}`)));
}

/** The statement has made its cursor or portal. The shards' plans last as long as that. */
export function noteCursorOpened(reply: Reply): void {
  const { context, work } = reply;
  const locks = [...(openCursors(context)?.values() ?? [])].find(({ opener }) => opener === reply);
  if (locks !== undefined) {
    const cursor = as(work.statement.node, "DeclareCursorStmt");
    const name = cursor === undefined ? (work.binding?.portal ?? "") : cursorName(cursor.portalname);
    locks.belongsTo(name);
  }
}

/** Comes before a statement, because an open plan would keep it from truncating or altering the table. */
export async function endClosedCursors(reply: Reply): Promise<void> {
  const transaction = reply.context.transactions.current;
  const open = transaction?.phase === "open" ? openCursors(reply.context) : undefined;
  for (const [number, locks] of open ?? []) {
    const members = locks.members.filter((member) => transaction?.members.has(member));
    if (locks.isClosed && !members.some(({ isBusy }) => isBusy)) {
      open?.delete(number);
      await allOf(members.map((member) => order(reply, member, `end ${number}`)));
    }
  }
}

/** The call "lock CURSOR COUNT", where 0 stands for all rows. The caller gets the rows' chunks. */
export async function lockForFetch(context: Context, text: string): Promise<undefined> {
  const [, number, count] = text.split(" ").map(Number);
  const locks = openCursors(context)?.get(number as number);
  if (locks === undefined) {
    throw misunderstood;
  }
  await locks.lock(new Reply(context, locks.opener.work), count || Infinity);
}
