/**
 * Statements that need rows of several shards. Each shard cuts the client's text into the same pieces, and runs them in one
 * snapshot (S4). Their rows go to the client, or are staged where the rest of the statement then runs. The gateway only
 * passes chunks of rows on.
 */
import type { Gathering, ShardName } from "@quorate/sharding";
import { commandComplete, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import type { Node } from "libpg-query";
import type { Route } from "../../transport/transport.ts";
import { nowUs } from "../connections/clock.ts";
import {
  bind,
  describe,
  execute,
  Failure,
  failure,
  noTypes,
  parse,
  unsupported,
  valuesOf,
} from "../connections/messages.ts";
import { rollBack } from "../connections/roll-back.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import { as, kindOf, type Planned, planned, writesInWith } from "../routing/statements.ts";
import { allOf, holdForWrite, holdSnapshot, Repeats } from "../transactions/snapshots.ts";
import { commentFor, marksParts, withNumber } from "../transactions/waiting-triggers.ts";
import { callAlone, expectsNoRest, isDeadlock, needsBlockOnShards, noteOutcome } from "./alone.ts";
import type { End } from "./context.ts";
import { keepingCursorLocks, lateLocksMark } from "./cursor-locks.ts";
import { onFollowersFirst } from "./follower-reads.ts";
import { withLockedRows } from "./locks.ts";
import { orLostRead } from "./lost-reads.ts";
import { answerFrom } from "./merge.ts";
import {
  call,
  kindAt,
  needsNoRest,
  type Outcome,
  piecesCall,
  type Question,
  Round,
  stageCall,
  whenOthersAreFree,
} from "./pieces.ts";
import type { Reply } from "./reply.ts";
import { totalOf } from "./reply.ts";
import { ReturnedRows } from "./returned-rows.ts";
import { finishInRuns, markForRuns, writeKeptRows } from "./runs.ts";
import type { Routed } from "./spread.ts";
import { whenToSpread } from "./spread-portals.ts";
import { stageLater, stageNow } from "./staging.ts";

const batchBytes = 512 * 1024;

/** A shard can't take rows while it sends its own, so the gateway holds those that all shards get. */
const maxHeldBytes = 32 * 1024 * 1024;

const tooMuchToShare = failure({
  code: "53400",
  message:
    "a write or lock on several shards can give each of them at most 32 MB of the rows that it reads or returns",
  hint: "Filter the tables that it reads, join them on their keys, or write in several statements.",
});

/** In the form that `stand_ins_for` in extension/src/sharding/executor/pieces.c reads. */
const temporarySql =
  "SELECT pg_catalog.array_agg(ARRAY[c.relname, a.attname, a.atttypid, a.atttypmod, " +
  "a.attcollation::pg_catalog.regcollation]::pg_catalog.text[] ORDER BY c.oid, a.attnum) " +
  "FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON a.attrelid OPERATOR(pg_catalog.=) c.oid " +
  "WHERE c.relnamespace OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema() AND a.attnum OPERATOR(pg_catalog.>) 0 AND NOT a.attisdropped";

const [begin, commit] = [call("BEGIN"), call("COMMIT")];
const unheard = (): void => {};

/** With any value of the option it may run. */
export const onlyExplains = (node: Node): boolean =>
  as(node, "ExplainStmt")?.options?.every((each) => as(each, "DefElem")?.defname !== "analyze") ??
  kindOf(node) === "ExplainStmt";

/** The query that CREATE TABLE AS or EXPLAIN ANALYZE runs, or else the statement itself. */
function queryOf(node: Node): Node {
  const inner = (as(node, "CreateTableAsStmt") ?? as(node, "ExplainStmt"))?.query;
  return inner === undefined || onlyExplains(node) ? node : queryOf(inner);
}

/** Always the same one, or rows without ORDER BY would come in another order each time. */
export const gathererOf = ({ rest, shards }: Gathering, { scope }: Pick<Routed, "scope">): ShardName =>
  inOrder(scope.map, rest ?? shards)[0] as ShardName;

export const gathererFirst = (
  gatherer: ShardName,
  { shards }: Gathering,
  { scope }: Pick<Routed, "scope">,
): ShardName[] => [...new Set([gatherer, ...inOrder(scope.map, shards)])];

/** A pool keeps a plan for each text. So the text says which pieces it has, about how large they are, and for which definitions. */
const restOf = (text: string, { shape }: Outcome, bytes: number, { scope }: Routed): string =>
  `${text}\n/* quorate: the rest ${shape} ${(32 - Math.clz32(bytes)) >> 1} ${scope.map.version} */`;

const stageOn = (
  reply: Reply,
  shardSessions: readonly ShardSession[],
  rows: readonly Buffer[],
): Promise<End[]> =>
  whenOthersAreFree(reply.context, () =>
    allOf(
      shardSessions.map((shardSession) =>
        reply.run(shardSession, Buffer.concat([stageCall(rows), syncBytes]), unheard),
      ),
    ),
  );

type Rows = AsyncIterable<readonly Buffer[]> | Iterable<readonly Buffer[]>;

/** Returns the rows that are still to be staged. `bytes`: of all. */
async function stageMost(
  reply: Reply,
  shardSessions: readonly ShardSession[],
  all: Rows,
): Promise<{ left: Buffer[]; bytes: number }> {
  const left: Buffer[] = [];
  let [bytes, staged] = [0, 0];
  for await (const rows of all) {
    for (const row of rows) {
      left.push(row);
      bytes += row.length;
      if (bytes - staged >= batchBytes) {
        await stageOn(reply, shardSessions, left.splice(0));
        staged = bytes;
      }
    }
  }
  return { left, bytes };
}

/** Of a plain read. The last rows and the rest go in one request, and so does the COMMIT if the read is its own transaction. */
async function finishRead(
  reply: Reply,
  shardSession: ShardSession,
  left: readonly Buffer[],
  text: string,
): Promise<End> {
  const { binding } = reply.work;
  let count = left.length > 0 ? -1 : 0; // quorate.stage() has a row, too
  const request = Buffer.concat([
    ...(left.length > 0 ? [stageCall(left)] : []),
    parse(text, binding?.prepared.types ?? noTypes),
    bind("", binding?.values ?? valuesOf([], [])),
    describe("P", ""),
    execute("", 0),
    ...(reply.context.transactions.current === undefined ? [commit] : []),
    syncBytes,
  ]);
  const hear = (message: Buffer): void => {
    if (count >= 0) {
      reply.hear(message);
    }
    count += Number(message[0] === be.dataRow);
  };
  await reply.run(shardSession, request, hear);
  return commandComplete(`SELECT ${count}`);
}

/** The client has got nothing yet, so the statement can give up its locks and begin again. */
function unlessDeadlock(error: unknown): undefined {
  if (!isDeadlock(error)) {
    throw error;
  }
}

function unlessSerializable(error: unknown): undefined {
  if (!needsBlockOnShards(error)) {
    throw error;
  }
}

/**
 * Each attempt waits for its connections anew, so on a busy gateway the shards may get it at quite different moments, and
 * commits keep overtaking it. A transaction has its connections before it asks for the snapshot.
 */
const maxTriesAlone = 8;

/** A SELECT that is its own transaction. Only the gatherer needs a block, and only if there is a rest. Undefined: it needs more. */
async function readAlone(
  reply: Reply,
  way: Gathering,
  routed: Routed,
  plan: Planned,
  route: Route,
): Promise<End> {
  const { context, work } = reply;
  const { parameters = [], results: formats = [] } = routed.values ?? {};
  const shardSessions: ShardSession[] = [];
  for (const shard of gathererFirst(gathererOf(way, routed), way, routed)) {
    shardSessions.push(await context.transactions.outside(shard, routed.guards));
  }
  const gatherer = shardSessions[0] as ShardSession;
  const question = { text: work.text, parameters, formats, gatherer: gatherer.shard };
  const [now, repeats] = [nowUs(), new Repeats(shardSessions.length, context)];
  const merges = true;
  for (let tries = 0; tries < maxTriesAlone; tries++) {
    context.checkCancel();
    const ask = callAlone(context, { ...question, merges }, now, tries);
    const opens = !expectsNoRest(plan, context.meter.running);
    const round = new Round(
      reply,
      shardSessions,
      (shardSession) => (opens && shardSession === gatherer ? Buffer.concat([begin, ask]) : ask),
      false,
      { route },
    );
    try {
      const outcome = await round.outcome().catch(unlessDeadlock);
      if (outcome === undefined) {
        continue;
      }
      if (outcome.kind === "late") {
        gatherer.whole.wasLate();
        continue;
      }
      noteOutcome(plan, context.meter.running, outcome.kind);
      if (outcome.kind === "transaction") {
        return undefined;
      }
      if (repeats.needsAnother(round.repeats)) {
        gatherer.whole.wasLate();
        tries--; // it needs no margin
        continue;
      }
      if (needsNoRest(outcome.kind)) {
        return await answerFrom(reply, round, outcome, formats);
      }
      if (opens) {
        const { left, bytes } = await stageMost(reply, [gatherer], round.rows());
        return await finishRead(reply, gatherer, left, restOf(work.text, outcome, bytes, routed));
      }
    } finally {
      context.transactions.readsAloneAs(undefined);
      await round.end();
      await rollBack(gatherer);
    }
  }
  return undefined;
}

const sharedKind = "A".charCodeAt(0);

/** Returns the gatherer's rows, and puts those for all shards aside. */
async function* gathererRows(all: Rows, shared: Buffer[]): AsyncGenerator<readonly Buffer[]> {
  let bytes = 0;
  for await (const rows of all) {
    for (const row of rows.filter((each) => each[kindAt] === sharedKind)) {
      bytes += row.length;
      shared.push(row);
    }
    if (bytes > maxHeldBytes) {
      throw tooMuchToShare;
    }
    yield rows.filter((each) => each[kindAt] !== sharedKind);
  }
}

/** `beforeRuns` is called when all shards have answered. */
async function* withRuns(
  reply: Reply,
  round: Round,
  routed: Routed,
  beforeRuns: () => void,
): AsyncGenerator<readonly Buffer[]> {
  yield* round.rows();
  beforeRuns();
  for await (const { chunks } of writeKeptRows(reply, routed)) {
    yield chunks;
  }
}

async function stageAll(reply: Reply, shardSessions: readonly ShardSession[], all: Rows): Promise<number> {
  const { left, bytes } = await stageMost(reply, shardSessions, all);
  await (left.length > 0 && stageLater(reply, shardSessions, left));
  return bytes;
}

type Asked = {
  readonly text: string;
  /** The first one gathers. */
  readonly shards: readonly ShardName[];
  /** Those that run the rest, if not the gatherer. */
  readonly writers?: readonly ShardName[];
  readonly formats?: number[];
  /** Each shard may run the statement itself, if no rest needs the rows of all. */
  readonly mayStayWhole?: boolean;
  /** It calls no code of the user, and runs to its end. So its rest can go with its last rows, and keep its plan. */
  readonly isPlainRead?: boolean;
  /** Its rest may become a cursor or a portal. */
  readonly isFetched?: boolean;
  /** See `Question`. */
  readonly merges?: boolean;
};

/** WHOLE_MARK in extension/src/sharding/executor/pieces.c. */
const wholeMark = "\n/* quorate: may stay whole */";
/** TURNS_MARK in executor.h beside it. */
const turnsMark = "\n/* quorate: in turn */";

export type Gathered =
  /** Without an end: it is an INSERT that each shard can't do by itself. */
  | { readonly kind: "answered"; readonly end: End }
  /** The rows are staged, except those that a plain read has `left`. The shards that run the rest await this text. */
  | {
      readonly kind: "staged";
      readonly shard: ShardName;
      readonly text: string;
      readonly left?: readonly Buffer[];
    }
  /** Each of them awaits this text, and has its own rows of the answer. */
  | { readonly kind: "whole"; readonly shardSessions: readonly ShardSession[]; readonly text: string };

let inserts = 0;

/**
 * Numbers a statement that may have ON CONFLICT DO NOTHING, so that the shards can tell its new rows from those of earlier
 * statements. See extension/src/sharding/relays/row_order.c.
 */
function insertGuards({ effect, onEach }: Gathering, text: string): Guards {
  if (!(onEach || effect === "locks") || !/\bnothing\b/i.test(text)) {
    return {};
  }
  inserts = (inserts % 2 ** 30) + 1;
  return { "quorate_sharding.insert": String(inserts) };
}

/** In the session's transaction. */
function runRounds(reply: Reply, way: Gathering, routed: Routed, asked: Asked): Promise<Gathered> {
  const run = () => runEachRound(reply, way, routed, asked);
  return writesInWith(queryOf(reply.work.statement.node)) ? reply.context.transactions.inParts(run) : run();
}

async function runEachRound(reply: Reply, way: Gathering, routed: Routed, asked: Asked): Promise<Gathered> {
  const { context } = reply;
  const [{ effect, temporary: usesTemporary }, { guards, values }] = [way, routed];
  const { shards, writers, formats, mayStayWhole = false, isPlainRead = false, merges = false } = asked;
  const transaction = await context.transactions.ensure();
  await context.transactions.awaitLeaders(shards);
  const hold = effect === "locks" ? holdForWrite : holdSnapshot;
  const shardSessions = await hold(context, shards, { ...guards, ...insertGuards(way, asked.text) });
  const mayBeFetched = effect === "locks" && formats === undefined && writers === undefined;
  const node = queryOf(reply.work.statement.node);
  const waits = writesInWith(node);
  const locksLate = mayBeFetched && asked.isFetched === true;
  const forLocks = locksLate ? lateLocksMark : "";
  const forRuns = waits || writers !== undefined ? await markForRuns(reply, node, shardSessions, routed) : "";
  const comment = commentFor(
    withNumber(reply.work, planned(reply.work.statement, routed.scope).mayMoveSecuredRows),
  );
  const marked = `${asked.text}${forLocks}${forRuns}${waits ? `\n${comment}` : ""}`;
  const gatherer = shardSessions[0] as ShardSession;
  const runners = writers ? shardSessions.filter(({ shard }) => writers.includes(shard)) : [gatherer];
  const restWaits = waits ? kindOf(node) !== "SelectStmt" : marksParts(reply.work, runners);
  const temporary = (usesTemporary && (await gatherer.ask(temporarySql))[0]?.[0]) || undefined;
  const question: Omit<Question, "text"> = {
    parameters: values?.parameters ?? [],
    gatherer: gatherer.shard,
    formats,
    temporary,
  };
  let bytes = 0;
  let takesTurns = false;
  for (let number = 0; ; number++) {
    const text: string = `${marked}${takesTurns ? turnsMark : ""}${mayStayWhole ? wholeMark : ""}`;
    const ask = piecesCall({ ...question, text, merges: merges && number === 0 }, number);
    // The triggers of an earlier round may have changed settings.
    await context.transactions.shareSettings(transaction);
    const round = new Round(reply, shardSessions, () => ask, effect === "locks" || takesTurns);
    // The shard that has run last passes its settings on, and that may be the one of a run.
    const unnoted = [...shardSessions];
    const noteRound = (): void => unnoted.splice(0).forEach((each) => void transaction.ranOn(each));
    try {
      const outcome = await round.outcome();
      if (mayStayWhole && !round.agrees) {
        await round.end(() => true);
        return await runRounds(reply, way, routed, { ...asked, mayStayWhole: false });
      }
      // The other shards couldn't take this snapshot when the function asks them later.
      const all = [...new Set([...shards, ...inOrder(routed.scope.map)])];
      const onlyReads = effect !== "locks" && outcome.kind === "staged" && writers === undefined;
      if (
        ((outcome.isWide && onlyReads) || (outcome.kind === "turns" && writers === undefined)) &&
        all.length > shards.length &&
        !onlyExplains(node)
      ) {
        await round.end(() => true);
        return await runRounds(reply, way, routed, { ...asked, shards: all });
      }
      if (outcome.kind === "turns") {
        await stageAll(reply, [], round.rows()); // it has none, but each shard must have answered
        [takesTurns, number] = [true, number - 1];
        continue;
      }
      if (outcome.kind === "whole" && !mayStayWhole) {
        throw unsupported("this comment", "Remove the statement's last line. Only a gateway writes it.");
      }
      if (needsNoRest(outcome.kind)) {
        return { kind: "answered", end: await answerFrom(reply, round, outcome, formats ?? []) };
      }
      const [shared, isLast]: [Buffer[], boolean] = [[], number === outcome.rounds - 1];
      const rows = withLockedRows(
        reply,
        shardSessions,
        keepingCursorLocks(reply, shardSessions, withRuns(reply, round, routed, noteRound)),
      );
      const most = await stageMost(reply, [gatherer], gathererRows(rows, shared));
      const left = isLast && isPlainRead ? most.left.splice(0) : [];
      await stageAll(reply, [gatherer], [most.left]);
      bytes += most.bytes;
      bytes += await stageAll(reply, isLast ? runners : shardSessions, [shared]);
      await (isLast &&
        stageNow(shardSessions.filter((each) => outcome.kind !== "staged" || !runners.includes(each))));
      if (outcome.kind === "apart") {
        return { kind: "answered", end: undefined };
      }
      if (outcome.kind === "whole") {
        return { kind: "whole", shardSessions, text: restOf(text, outcome, 0, routed) };
      }
      if (isLast) {
        // A shard recognizes a rest by its last line, so the mark joins that.
        const rest = `${restOf(text, outcome, bytes, routed)}${restWaits ? ` ${comment}` : ""}`;
        return { kind: "staged", shard: gatherer.shard, text: rest, left };
      }
    } finally {
      await round.end();
      noteRound();
    }
  }
}

/** Staged rows outlast the savepoint. After any other error the client's own rollback ends it. */
async function stageOrSpread(reply: Reply, way: Gathering, routed: Routed, asked: Asked): Promise<Gathered> {
  const { transactions } = reply.context;
  const transaction = await transactions.ensure();
  await transactions.awaitLeaders(asked.shards);
  const members = await transactions.enterAll(asked.shards, routed.guards);
  const onAll = (sql: string) => allOf(members.map((member) => member.ask(sql, true)));
  await onAll("SAVEPOINT quorate_staging");
  try {
    const found = await runRounds(reply, way, routed, asked);
    await stageNow(members);
    await onAll("RELEASE quorate_staging");
    return found;
  } catch (error) {
    if (!(error instanceof Failure && error.code === "53400")) {
      throw error;
    }
  }
  members.forEach((member) => void member.dropPutOff());
  await onAll("ROLLBACK TO quorate_staging; RELEASE quorate_staging");
  transaction.forgetGuards(asked.shards);
  return runRounds(reply, way, routed, { ...asked, mayStayWhole: true });
}

/** For a query of the gateway's own, with the client's parameters. Returns the text that the gatherer is to get. */
export async function stageFor(
  reply: Reply,
  way: Gathering,
  gatherer: ShardName,
  text: string,
  routed: Routed,
): Promise<string> {
  const found = await runRounds(reply, way, routed, { text, shards: gathererFirst(gatherer, way, routed) });
  return (found as Extract<Gathered, { kind: "staged" }>).text;
}

/** For a statement whose rest runs on one shard. */
export async function gather(reply: Reply, way: Gathering, routed: Routed, plan: Planned): Promise<Gathered> {
  const { context, work } = reply;
  const { text, statement, binding } = work;
  const shard = gathererOf(way, routed);
  // With INTO it has a table to fill.
  const isWhole =
    kindOf(statement.node) === "SelectStmt" &&
    (binding === undefined || binding.limit === 0) &&
    (way.effect === "reads" || !/\binto\b/i.test(text));
  const isAlone = isWhole && way.effect === "reads" && context.transactions.current === undefined;
  const end =
    isAlone && plan.outcome !== "transaction"
      ? await orLostRead(context, way.shards, () =>
          onFollowersFirst(reply, (route) => readAlone(reply, way, routed, plan, route)),
        ).catch(unlessSerializable)
      : undefined;
  if (end !== undefined) {
    return { kind: "answered", end };
  }
  const shards = onlyExplains(statement.node) ? [shard] : gathererFirst(shard, way, routed);
  if (isWhole) {
    const { transactions } = context;
    // All definitions of a transaction have one version, so the text of a rest wouldn't tell them apart.
    const isPlainRead =
      way.effect === "reads" && !transactions.isInCall && transactions.current?.marks.has("defines") !== true;
    const found = await runRounds(reply, way, routed, {
      text,
      shards,
      formats: routed.values?.results ?? [],
      isPlainRead,
      merges: isPlainRead,
    });
    if (found.kind !== "staged" || !isPlainRead) {
      return found;
    }
    const gatherer = await transactions.enter(found.shard, routed.guards);
    return { kind: "answered", end: await finishRead(reply, gatherer, found.left ?? [], found.text) };
  }
  const when = whenToSpread(reply, way);
  return when === "if too large"
    ? stageOrSpread(reply, way, routed, { text, shards })
    : runRounds(reply, way, routed, { text, shards, mayStayWhole: when === "at once", isFetched: true });
}

/** Each shard of a sharded table gets all rows, and writes its own. Undefined: it is an INSERT that can't be done so. */
export async function writeGathered(reply: Reply, way: Gathering, routed: Routed): Promise<End> {
  const { work } = reply;
  const explains = onlyExplains(work.statement.node);
  const shards = inOrder(routed.scope.map, way.shards).slice(0, explains ? 1 : undefined);
  const writers = explains ? shards : inOrder(routed.scope.map, way.rest);
  const { transactions } = reply.context;
  const stage = () => runRounds(reply, way, routed, { text: work.text, shards, writers });
  // If the pieces only read and one shard writes, no call finds the statement half done.
  return writers.length === 1 && way.effect !== "locks"
    ? writeRest(reply, await transactions.inParts(stage), writers, routed)
    : transactions.inParts(async () => writeRest(reply, await stage(), writers, routed));
}

async function writeRest(
  reply: Reply,
  found: Gathered,
  writers: readonly ShardName[],
  routed: Routed,
): Promise<End> {
  if (found.kind !== "staged") {
    return undefined;
  }
  const { context, work } = reply;
  const { node } = work.statement;
  const ends: End[] = [];
  const returned = new ReturnedRows(reply, kindOf(node) === "InsertStmt" && writesInWith(node));
  for (const shard of writers) {
    const shardSession = await context.transactions.enter(shard, routed.guards);
    ends.push(await returned.run(shardSession, reply.request(false, { text: found.text })));
  }
  returned.send();
  return onlyExplains(node) ? ends[0] : finishInRuns(reply, routed, totalOf(ends));
}
