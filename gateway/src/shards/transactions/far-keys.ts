/**
 * Foreign keys whose rows may be on different shards. A shard queues what it can't do alone, and the gateway has that done
 * when the statement has run on all its shards. extension/src/sharding/far/steps.c describes the steps.
 */
import type { ShardName } from "@quorate/sharding";
import { ownLockKeys } from "@quorate/sharding/internal/advisory-locks.ts";
import { referenceLockSql } from "@quorate/sharding/map.ts";
import { query } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { Failure, failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { TransactionContext } from "./context.ts";
import { probePostponed, runErrands } from "./errands.ts";
import type { FarWork } from "./reports.ts";
import type { Transaction } from "./transaction.ts";
import { everywhere, guardsFor } from "./transactions.ts";

type Context = Pick<TransactionContext, "client" | "transactions" | "names">;

type Place = { readonly kind: "sharded" | "reference" | "single"; readonly shard: ShardName };

/** See extension/src/sharding/far/queue.c. Its texts have only letters, digits, "," and "=". */
type Batch = FarWork & {
  readonly subject: string;
  readonly rows: string;
  /** The foreign key is still near, and must become far if the parents exist. */
  readonly crosses: boolean;
  readonly children: Place;
  readonly parents: Place;
};

type Step = "take" | "parents" | "children" | "act" | "convert";

/** The triggers of an action may cause further actions without end. */
const maxRounds = 100_000;

const endless = failure({
  code: "54001",
  message: "the actions of far foreign keys keep causing each other",
});

const reusesValue = failure({
  code: "0A000",
  message:
    "a statement cannot give a parent the old value of one on another shard, if a far foreign key cascades it",
  hint: "Update these rows in separate statements.",
});

const passed = failure({
  code: "23503",
  message: "a pipeline cannot go on after the first row that refers to a row with another shard key",
  detail: "Its later statements were planned for rows that are on the shard of their parent.",
  hint: "Allow such rows first with quorate.far_foreign_key(), or write one with a statement of its own.",
});

const lostTurn = failure({
  code: "QR010",
  message: "a foreign key must become far for this row, but another transaction is changing the schema",
  hint: "Repeat the transaction.",
}).with({ d: "quorate:lost_race" });

/** The lock by which definitions take turns. Waiting for it would deadlock with another first crossing row. */
const turnSql = `SELECT pg_catalog.pg_try_advisory_xact_lock(${ownLockKeys.definitions})`;

function shardsOf({ names: { map } }: Context, { kind, shard }: Place): readonly ShardName[] {
  return kind === "single" ? [shard] : kind === "sharded" ? inOrder(map, map.keyShards) : [map.home];
}

/** `isEverywhere`: all shards get this step. */
async function ask(
  context: Context,
  shard: ShardName,
  step: Step,
  { duty, subject, rows }: Pick<Batch, "duty" | "subject" | "rows">,
  isEverywhere = false,
): Promise<string> {
  const { transactions, names, client } = context;
  const guards = { ...guardsFor(names.map.version), ...(isEverywhere && everywhere) };
  const member = await transactions.enter(shard, guards, step === "convert" || duty === "v");
  let answer: string | null | undefined;
  const hear = (message: Buffer): void => {
    answer = message[0] === be.dataRow ? readRow(message, 0)[0] : answer;
    void (message[0] === be.notice && client.send(message));
  };
  // Inside a call, a request that began with SET would lack the role and the settings of the calling function.
  const sql = `/* far */ SET LOCAL quorate.deciding = 'far'; SELECT quorate.far_step('${step}', '${subject}', '${rows}')`;
  const { error } = await member.request(query(sql), { hear });
  if (error !== undefined || typeof answer !== "string") {
    throw error ?? failure({ code: "XX000", message: `shard ${shard} has not answered for a foreign key` });
  }
  return answer;
}

async function take(context: Context, work: FarWork): Promise<Batch | undefined> {
  const isMember = context.transactions.current?.memberAt(work.from) !== undefined;
  const json = isMember
    ? await ask(context, work.from, "take", { ...work, subject: `${work.number}`, rows: "" })
    : "";
  return json === "" ? undefined : { ...work, ...(JSON.parse(json) as Omit<Batch, keyof FarWork>) };
}

/** A value violates the key if no shard has a parent with it, but one has a child. */
async function check(context: Context, batch: Batch): Promise<void> {
  const isOwn = (shard: ShardName): number => Number(shard === batch.from);
  const ownLast = shardsOf(context, batch.parents).toSorted((one, other) => isOwn(one) - isOwn(other));
  let rows = [...new Set(batch.rows.split(","))].join();
  // A parent that changes its key meanwhile may move to a shard that has been asked. A deleted one can't.
  for (const shard of batch.duty === "n" ? ownLast : [...ownLast, ...ownLast]) {
    rows = rows && (await ask(context, shard, "parents", { ...batch, rows }));
  }
  for (const shard of rows === "" ? [] : shardsOf(context, batch.children)) {
    await ask(context, shard, "children", { ...batch, rows });
  }
}

/** ON DELETE or ON UPDATE, also with RESTRICT. The parent's shard has done its own part, except in a reference table. */
async function act(context: Context, transaction: Transaction, batch: Batch): Promise<void> {
  const { transactions, names } = context;
  const writesCopies = batch.children.kind === "reference";
  const others = shardsOf(context, batch.children).filter((shard) => shard !== batch.from);
  for (const shard of writesCopies ? inOrder(names.map) : []) {
    const member = await transactions.enter(shard, { ...guardsFor(names.map.version), ...everywhere });
    transaction.marks.add("copies");
    transaction.reports.forgetCommonTime();
    await member.ask(referenceLockSql.replace("lock(", "lock_shared("));
  }
  for (const shard of writesCopies ? inOrder(names.map) : others) {
    await ask(context, shard, batch.duty === "r" ? "children" : "act", batch, writesCopies);
    transaction.ranCode(transaction.memberAt(shard) as ShardSession);
  }
}

/**
 * Each shard has handed its parents' new values to its own children. If such a value is the old one of a parent elsewhere,
 * those children would be changed again. `seen` has the shard on which each value was met.
 */
function checkNotReused(seen: Map<string, ShardName>, { subject, rows, from }: Batch): void {
  for (const value of rows.includes("=") ? rows.split(/[,=]/).filter((each) => !each.includes("n")) : []) {
    if ((seen.get(subject + value) ?? from) !== from) {
      throw reusesValue;
    }
    seen.set(subject + value, from);
  }
}

async function convert(
  context: Context,
  transaction: Transaction,
  batch: Batch,
  hasPassed: boolean,
): Promise<void> {
  const { transactions, names } = context;
  if (hasPassed && batch.rows !== "") {
    throw passed;
  }
  const home = await transactions.enter(names.map.home, guardsFor(names.map.version), true);
  if ((await home.ask(turnSql))[0]?.[0] !== "t") {
    throw lostTurn;
  }
  for (const shard of inOrder(names.map)) {
    await ask(context, shard, "convert", { ...batch, rows: "" }, true);
  }
  names.changed(transaction, "defines");
}

/** Does all that the shards have queued. Checks come last, because an action or a relay may still bring or remove their rows. */
export async function settleFarKeys(context: Context, hasPassed = false): Promise<void> {
  const transaction = context.transactions.current;
  const seen = new Map<string, ShardName>();
  const isAction = ({ duty }: FarWork): boolean => "dur".includes(duty);
  for (let round = 0; transaction?.phase === "open" && transaction.hasFarWork; round++) {
    if (round === maxRounds) {
      throw endless;
    }
    await runErrands(context);
    const actions = transaction.reports.takeFarWork(isAction);
    for (const work of actions.length > 0 ? actions : transaction.reports.takeFarWork(() => true)) {
      const batch = await take(context, work);
      if (batch !== undefined) {
        checkNotReused(seen, batch);
        try {
          await (isAction(batch) ? act(context, transaction, batch) : check(context, batch));
          await (batch.crosses && convert(context, transaction, batch, hasPassed));
        } catch (error) {
          // Another first crossing row may have locked the tables. The application's order of locks is not at fault.
          const hasLostTurn = batch.crosses && error instanceof Failure && error.code === "40P01";
          throw hasLostTurn ? lostTurn.with({ C: "40001" }) : error;
        }
      }
    }
    await probePostponed(context);
    await runErrands(context);
  }
}

/** The client hears that its statement is complete only if the foreign keys hold. */
export async function settleAfterFastPath(context: Context, { reports }: Transaction): Promise<void> {
  const { heldEnd, hasPassed } = reports.takeUnsettled() ?? {};
  await settleFarKeys(context, hasPassed);
  void (heldEnd && context.client.send(heldEnd));
}
