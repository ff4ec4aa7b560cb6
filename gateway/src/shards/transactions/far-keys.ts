/**
 * Foreign keys whose rows may be on different shards. A shard queues what it can't do alone, and the gateway has that done
 * when the statement has run on all its shards, or earlier if the shard says that it is due. The AFTER triggers that wait
 * are batches of the same queue. extension/src/sharding/far/steps.c describes the steps.
 */
import type { ShardName } from "@quorate/sharding";
import { ownLockKeys } from "@quorate/sharding/advisory-locks.ts";
import { referenceLockSql } from "@quorate/sharding/map.ts";
import { query } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { Failure, failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { TransactionContext } from "./context.ts";
import { probePostponed, runErrands, runErrandsFor } from "./errands.ts";
import type { FarWork } from "./reports.ts";
import type { Transaction } from "./transaction.ts";
import { everywhere, guardsFor } from "./transactions.ts";
import { Transitions } from "./transitions.ts";
import { allRows, type Fire, fireInOrder } from "./waiting-triggers.ts";

type Context = Pick<TransactionContext, "client" | "transactions" | "names" | "shardSessions"> & {
  readonly checkCancel?: () => void;
};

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

/** The batches that a shard needs now, see extension/src/sharding/far/moment.c. */
export type Due = {
  /** The number of its statement's first batch. */
  readonly first: number;
  readonly batches: readonly number[];
  /** They need the shards that have keys, and those of these single tables. */
  readonly needsKeys: boolean;
  readonly places: readonly ShardName[];
};

type Step = "take" | "parents" | "children" | "act" | "write" | "fire" | "rows" | "join" | "convert";

/** The triggers of an action may cause further actions without end. */
const maxRounds = 100_000;

const lastWrite = Number.MAX_SAFE_INTEGER;

const isAction = ({ duty }: FarWork): boolean => "dur".includes(duty);
const hasTriggers = ({ duty }: FarWork): boolean => "ate".includes(duty);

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
  code: "0A000",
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
  noticed?: () => void,
): Promise<string> {
  const { transactions, names, client } = context;
  const guards = { ...guardsFor(names.map.version), ...(isEverywhere && everywhere) };
  const member = await transactions.enter(shard, guards, step === "convert" || duty === "v");
  let answer: string | null | undefined;
  const hear = (message: Buffer): void => {
    answer = message[0] === be.dataRow ? readRow(message, 0)[0] : answer;
    if (message[0] === be.notice) {
      client.send(message);
      noticed?.();
    }
  };
  // Inside a call, a request that began with SET would lack the role and the settings of the calling function.
  const sql = `/* far */ SET LOCAL quorate.deciding = 'far'; SELECT quorate.far_step('${step}', '${subject}', '${rows}')\n/* quorate: a part */`;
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
async function act(
  context: Context,
  transaction: Transaction,
  batch: Batch,
  step: "act" | "write",
): Promise<void> {
  const { transactions, names } = context;
  const writesCopies = batch.children.kind === "reference";
  const others = shardsOf(context, batch.children).filter((shard) => shard !== batch.from);
  for (const shard of writesCopies ? inOrder(names.map) : []) {
    const member = await transactions.enter(shard, { ...guardsFor(names.map.version), ...everywhere });
    transaction.marks.add("copies");
    transaction.reports.copiesBegin();
    await member.ask(referenceLockSql.replace("lock(", "lock_shared("));
  }
  for (const shard of writesCopies ? inOrder(names.map) : others) {
    await runErrandsFor(context, shard);
    const subject =
      step === "write" ? transaction.reports.starts.subjectFor(shard, batch.subject) : batch.subject;
    await ask(context, shard, batch.duty === "r" ? "children" : step, { ...batch, subject }, writesCopies);
    transaction.ranCode(transaction.memberAt(shard) as ShardSession);
  }
}

/**
 * A check of a far key is due only for a statement's own rows, because one server orders the later levels by their causes.
 * NO ACTION also must not depend on which shard comes first.
 */
function firing(
  context: Context,
  transaction: Transaction,
  level: readonly FarWork[],
  transitions: Transitions,
): Fire {
  const ofOwnRows = level.filter(({ duty }) => duty === "a");
  const isAlone = ofOwnRows.every(({ from }) => from === ofOwnRows[0]?.from);
  return async ({ from, number, duty, once }, upTo) => {
    const member = transaction.memberAt(from);
    let hasNoticed = false;
    if (member === undefined) {
      return { left: [], hasNoticed };
    }
    context.checkCancel?.();
    const checks = duty !== "a" ? "" : isAlone ? "crn" : "cr";
    const fireOn = (): Promise<string> =>
      ask(
        context,
        from,
        "fire",
        { duty, subject: `${number} ${upTo}`, rows: [checks, ...once].join() },
        false,
        () => {
          hasNoticed = true;
        },
      );
    let left = await fireOn();
    for (; /^[a-z]/.test(left); left = await fireOn()) {
      if (left === "again") {
        continue;
      }
      const waiting = [...level, ...transaction.reports.farWork].filter(hasTriggers).map((work) => work.from);
      const shards = inOrder(context.names.map, [...new Set(waiting)]);
      await transitions.supply(
        left,
        shards.filter((shard) => transaction.memberAt(shard) !== undefined),
      );
    }
    context.shardSessions.used(member);
    transaction.ranOn(member);
    return { left: left === "" ? [] : left.split(" ").map(Number), hasNoticed };
  };
}

/**
 * Each shard has handed its parents' new values to its own children. If such a value is the old one of a parent elsewhere,
 * those children would be changed again. `seen` has the shard on which each value was met.
 */
export function checkNotReused(
  seen: Map<string, ShardName>,
  { subject, rows, from }: Pick<Batch, "subject" | "rows" | "from">,
): void {
  // The duty and the three names of the foreign key, without the trigger depth that may follow them.
  const key = subject.split("x", 4).join("x");
  for (const value of rows.includes("=") ? rows.split(/[,=]/).filter((each) => !each.includes("n")) : []) {
    if ((seen.get(key + value) ?? from) !== from) {
      throw reusesValue;
    }
    seen.set(key + value, from);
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

/** Whether the work can be done while its statement is running. A snapshot for the whole transaction can't be extended then. */
export async function canSettleDue(
  { client, transactions, names }: Context,
  transaction: Transaction,
  asker: ShardSession,
  { batches, needsKeys, places }: Due,
): Promise<boolean> {
  // Without far keys the fast path takes pipelines, whose later statements would overtake the triggers that wait.
  if (client.lent && names.map.hasFarKeys !== true) {
    return false;
  }
  const isDue = ({ from, number }: FarWork): boolean => from === asker.shard && batches.includes(number);
  const { farWork } = transaction.reports;
  // An action that was left in the queue may remove the children that a check would find.
  if (
    farWork.some((work) => "du".includes(work.duty) && !isDue(work)) &&
    farWork.some((work) => "crn".includes(work.duty) && isDue(work))
  ) {
    return false;
  }
  for (const shard of inOrder(names.map, [
    ...new Set([...places, ...(needsKeys ? names.map.keyShards : [])]),
  ])) {
    const member = transaction.memberAt(shard);
    if (asker.hasOneSnapshot && (member && transaction.members.get(member)?.snapshot) !== "shared") {
      return false;
    }
    await (member ?? transactions.join(transaction, shard));
  }
  return true;
}

/** The transaction's far work is only that which is due. What that causes is left for the end of the statement. */
export async function settleDue(
  context: Context,
  transaction: Transaction,
  from: ShardName,
  { first }: Due,
): Promise<void> {
  const { reports } = transaction;
  for (const work of reports.takeFarWork(() => true)) {
    const batch = await take(context, work);
    if (batch !== undefined) {
      checkNotReused(reports.parentValues, batch);
      await (isAction(batch) ? act(context, transaction, batch, "write") : check(context, batch));
    }
  }
  await probePostponed(context);
  await runErrands(context);
  reports.noteCause({ from, number: first });
}

/** The batches that take turns with each other. */
const groupOf = ({ copies, write }: FarWork): unknown => copies ?? write;

/** Writers of a reference table queue at home, and the triggers that fire only once do so on the last shard. */
const inOrderOfCopies = ({ names }: Context, level: readonly FarWork[]): FarWork[] =>
  inOrder(names.map).flatMap((shard) => level.filter(({ from, copies }) => copies && from === shard));

/** One level of triggers and actions, or else the checks. */
async function settleRound(
  context: Context,
  transaction: Transaction,
  level: readonly FarWork[],
  transitions: Transitions,
  hasPassed: boolean,
): Promise<void> {
  const ofOwnRows = level.filter(({ duty }) => duty === "a");
  const fire = firing(context, transaction, level, transitions);
  const unfired = Map.groupBy([...ofOwnRows, ...inOrderOfCopies(context, level)], groupOf);
  for (const work of level) {
    // A shard without rows may have reported its statement triggers before another one those of its rows.
    const ofItsWrite = hasTriggers(work) ? unfired.get(groupOf(work)) : undefined;
    if (ofItsWrite !== undefined) {
      unfired.delete(groupOf(work));
      await fireInOrder(context, transaction, ofItsWrite, fire);
    }
    if (work.duty === "t") {
      await runErrandsFor(context, work.from);
      await fire(work, allRows);
    }
    const batch = hasTriggers(work) ? undefined : await take(context, work);
    if (batch !== undefined) {
      checkNotReused(transaction.reports.parentValues, batch);
      try {
        await (isAction(batch) ? act(context, transaction, batch, "act") : check(context, batch));
        await (batch.crosses && convert(context, transaction, batch, hasPassed));
      } catch (error) {
        // Another first crossing row may have locked the tables. The application's order of locks is not at fault.
        const hasLostTurn = batch.crosses && error instanceof Failure && error.code === "40P01";
        throw hasLostTurn ? lostTurn.with({ C: "40001" }) : error;
      }
    }
  }
}

/**
 * Does all that the shards have queued. Each round has one level of triggers and actions. Checks come last, because those
 * or a relay may still bring or remove their rows.
 */
export async function settleFarKeys(context: Context, hasPassed = false): Promise<void> {
  const transaction = context.transactions.current;
  if (transaction === undefined) {
    return;
  }
  const { reports } = transaction;
  const transitions = new Transitions(
    (shard, step, subject, rows) => ask(context, shard, step, { duty: "t", subject, rows }),
    reports,
  );
  let depth = Number.POSITIVE_INFINITY;
  try {
    for (let round = 0; transaction.phase === "open" && transaction.hasFarWork; round++) {
      if (round === maxRounds) {
        throw endless;
      }
      await runErrands(context);
      const level = reports.takeFarWork((work) => isAction(work) || hasTriggers(work));
      // The shards report in turn, each for all writes of a round.
      level.sort((one, other) => (one.write ?? lastWrite) - (other.write ?? lastWrite));
      const works = level.length > 0 ? level : reports.takeFarWork(() => true);
      depth = works.reduce((least, work) => Math.min(least, reports.starts.depthOf(work.once)), depth);
      await settleRound(context, transaction, works, transitions, hasPassed);
      await probePostponed(context);
      await runErrands(context);
    }
    reports.parentValues.clear();
  } finally {
    // An EXCEPTION block may catch the error, and go on with other statements.
    reports.starts.forgetFrom(depth);
  }
}

/** The client hears that its statement is complete only if the foreign keys hold. */
export async function settleAfterFastPath(context: Context, { reports }: Transaction): Promise<void> {
  const { heldEnd, hasPassed } = reports.takeUnsettled() ?? {};
  await settleFarKeys(context, hasPassed);
  void (heldEnd && context.client.send(heldEnd));
}
