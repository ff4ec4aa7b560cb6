/**
 * The AFTER triggers of a write on several shards wait until all its parts are written. A shard reports them as far work,
 * so far-keys.ts has them fired. See docs/internals/decisions.md#0071-triggers-wait.
 */
import type { ShardSession } from "../connections/shard-session.ts";
import type { TransactionContext } from "./context.ts";
import { runErrands, runErrandsFor } from "./errands.ts";
import { type FarWork, lastBefore, placeOf } from "./reports.ts";
import { allOf } from "./snapshots.ts";
import type { Transaction } from "./transaction.ts";

/** `begun`: see `beginWrite`. `numbered`: see `withNumber`. */
export type Marked = { readonly whole?: number; readonly begun?: number; readonly numbered?: number };

const amongOf = ({ whole, begun, numbered }: Marked): string =>
  (numbered === undefined ? "" : ` numbered ${numbered}`) +
  (begun === undefined ? "" : ` begun as ${begun}`) +
  (whole === undefined ? "" : ` in statement ${whole}`);

/** What follows the text of a shard's only part of a write, see extension/src/sharding/triggers/parts.c. */
export const commentFor = (work: Marked): string => `/* quorate:${amongOf(work)} a part of a write */`;

/** The semicolon keeps a comment out of pg_stat_statements. */
export const markFor = (work: Marked): string => `\n;\n${commentFor(work)}`;

let runs = 0;

export const numberOfWhole = (): number => ++runs;

/**
 * Lets the shards hide a statement's writes from the policies of the rows that it moves, see
 * extension/src/sharding/session/commands.c. The parts of a statement with WITH have a number already.
 */
export function withNumber(work: Marked, mayMoveSecuredRows: boolean): Marked {
  return mayMoveSecuredRows && work.whole === undefined ? { ...work, numbered: ++runs } : work;
}

/**
 * For a write that calls functions. Its members note where it begins, so that they can hide it from a STABLE one, see
 * extension/src/sharding/session/commands.c. Returns what the marks of its parts and runs are made from.
 */
export async function beginWrite(work: Marked, members: readonly ShardSession[]): Promise<Marked> {
  const write = ++runs;
  await allOf(members.map((member) => member.ask(`SET LOCAL quorate.stamp = 'begin ${write}'`)));
  return { ...work, begun: write };
}

/** Returns what gives the mark for each run of one write, in their order. */
export function markerOfRuns(work: Marked): () => string {
  const write = ++runs;
  return () => `\n;\n/* quorate: run ${++runs} of write ${write}${amongOf(work)} */`;
}

/** Whether the parts of a write on these members may be marked, so that their triggers wait. */
export const marksParts = (work: Marked, members: readonly ShardSession[]): boolean =>
  work.whole !== undefined || members.length > 1;

/**
 * Fires the triggers of a batch up to one of its rows, or all the `rest`. `left`: the first and the last row that have yet
 * to fire, if there are any.
 */
export type Fire = (
  work: FarWork,
  upTo: number | "rest",
) => Promise<{ readonly left: readonly number[]; readonly hasNoticed: boolean }>;

export const allRows: number = Number.MAX_SAFE_INTEGER;

/** A shard's present batch, which has the rows from `row` to at least `lastRow` left, and its `later` ones, the last first. */
type Queue = { readonly work: FarWork; readonly later: FarWork[]; row: number; lastRow: number };

function queueFrom(later: FarWork[]): Queue[] {
  const work = later.pop();
  const row = work?.order?.first ?? 0;
  return work === undefined ? [] : [{ work, later, row, lastRow: row }];
}

const placeIn = ({ work, row }: Queue): number => placeOf(work.order?.dealt?.numbers, row);

/** Each turn costs a round trip. If the triggers have needed no order for so many, a load goes on without turns. */
const maxQuietTurns = 64;

type Firing = Pick<TransactionContext, "transactions" | "names">;

/** Each shard fires all that it has left. It may only make calls whose order doesn't matter, and its relays are sorted. */
async function fireRests(
  context: Firing,
  { reports }: Transaction,
  queues: Queue[],
  fire: Fire,
): Promise<void> {
  await runErrands(context);
  await context.transactions.inParts(async () => {
    for (const work of queues.flatMap(({ work, later }) => [work, ...later.toReversed()])) {
      const { dealt } = work.order ?? {};
      void (dealt && reports.getsRows(work.from, dealt.numbers, dealt.portion));
      await fire(work, "rest");
    }
  });
  await runErrands(context);
}

/**
 * The triggers of a statement's own rows fire in the order of those rows, so the shards take turns. Among equal
 * numbers, they keep the order in which `all` first names them.
 */
export async function fireInOrder(
  context: Firing,
  transaction: Transaction,
  all: readonly FarWork[],
  fire: Fire,
): Promise<void> {
  const { asked } = transaction.reports;
  // Runs have always admitted any call, so they keep their turns.
  let needsOrder = all.some(({ order }) => order?.inRuns);
  let turns = 0;
  for (const portion of Map.groupBy(all, ({ order }) => order?.dealt?.portion).values()) {
    const byShard = Map.groupBy(portion, ({ from }) => from);
    const queues = [...byShard.values()].flatMap((works) => queueFrom(works.reverse()));
    const ranks = [...byShard.keys()];
    const rankOf = ({ work }: Queue): number => ranks.indexOf(work.from);
    while (queues.length > 0) {
      needsOrder ||= transaction.reports.asked > asked || transaction.marks.has("sets");
      // The copies of a reference table must all have the same rest.
      const isEven = queues.every(({ work, row }) => work.copies === undefined || row === queues[0]?.row);
      if (!needsOrder && turns >= maxQuietTurns && queues.length > 1 && isEven) {
        queues.sort((one, other) => rankOf(one) - rankOf(other));
        await fireRests(context, transaction, queues.splice(0), fire);
        break;
      }
      queues.sort((one, other) => placeIn(one) - placeIn(other) || rankOf(one) - rankOf(other));
      const [own, next] = queues as [Queue, Queue?];
      const { work, row, lastRow } = own;
      const upTo = next ? lastBefore(work.order?.dealt?.numbers, placeIn(next), row, lastRow) : allRows;
      await runErrandsFor(context, work.from);
      const { left, hasNoticed } = await fire(work, upTo);
      needsOrder ||= hasNoticed;
      if (left.length === 0) {
        queues.splice(0, 1, ...queueFrom(own.later));
      } else {
        [own.row = row, own.lastRow = lastRow] = left;
        turns++;
      }
    }
    // What the triggers of a load send is limited for each portion, and not for all of them together.
    if (portion[0]?.order?.dealt?.portion !== undefined) {
      await runErrands(context);
    }
  }
}
