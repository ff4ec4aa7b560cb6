/**
 * The general path of a sharded statement. `runStatement` and `attempt` show its whole way, and gateway/tour.md
 * follows an example along it.
 *
 * Whatever a statement for one shard needs beside being passed on must be a duty of its plan (routing/duties.ts).
 * Otherwise the fast path, which does not come through here, would miss it.
 */

import { setTimeout as sleep } from "node:timers/promises";
import {
  errorOf,
  explainedByShards,
  explainRows,
  type Gathering,
  type LoadedMap,
  namedKeyOf,
  type Parameter,
  type Route,
  type ShardName,
} from "@quorate/sharding";
import { commandComplete, dataRow, rowDescription } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { errorBytes } from "@quorate/wire/errors.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import type { Node } from "libpg-query";
import {
  aborted,
  Failure,
  failure,
  noTypes,
  oidsOf,
  otherRows,
  readValues,
  unsupported,
  withFormats,
  withoutPosition,
} from "./connections/messages.ts";
import { copyIn, copyLines, copyOut, copyReferences, joinCopies } from "./copy/copy.ts";
import { copyFilled } from "./copy/filled-copy.ts";
import { runBlock } from "./ddl/blocks.ts";
import { runEverywhere } from "./ddl/definitions.ts";
import { runFilled } from "./ddl/filled.ts";
import { runStepsWithIds } from "./ddl/id-indexes.ts";
import { checkLoadedLinks } from "./ddl/orphans.ts";
import { relocate } from "./ddl/relocation.ts";
import {
  noteTemporaryRoutine,
  shareBeforeOtherWork,
  shareTemporaryRoutines,
  staysAtHome,
} from "./ddl/temporary-routines.ts";
import { runById } from "./execution/by-id.ts";
import {
  endsTransaction,
  isCommand,
  needsBlock,
  runCommand,
  runSetConfig,
  warnWithoutBlock,
} from "./execution/commands.ts";
import { runComputed } from "./execution/computed.ts";
import { runWithConstants } from "./execution/constants.ts";
import type { Binding, Context, End, Work } from "./execution/context.ts";
import { endClosedCursors, noteCursorOpened } from "./execution/cursor-locks.ts";
import { describeAny, describeQuery, isQuery } from "./execution/descriptions.ts";
import { mayDraw } from "./execution/fetched-ids.ts";
import { gather, onlyExplains, writeGathered } from "./execution/gather.ts";
import { maintainOnAll, namedIndex, onlyOneShard } from "./execution/index-upkeep.ts";
import { cannotRepeat, isHolder, needsBlockInAdvance } from "./execution/lock-holders.ts";
import { repeatsLostRead } from "./execution/lost-reads.ts";
import { runInParts } from "./execution/parts.ts";
import { isGatewaysCall } from "./execution/pieces.ts";
import { createsEmptyTable, workToExecute } from "./execution/prepared.ts";
import { writeComputed, writeReferences } from "./execution/references.ts";
import { Reply } from "./execution/reply.ts";
import { runOne, withHold } from "./execution/run-one.ts";
import { signalledShard } from "./execution/signals.ts";
import { type Routed, runEach, runRows } from "./execution/spread.ts";
import { openSpread } from "./execution/spread-portals.ts";
import { runTried } from "./execution/tries.ts";
import { keepUnfetchedRows } from "./execution/unfetched-rows.ts";
import { existingKeys, runWithExistingParents } from "./execution/upserts.ts";
import { plannedSoon, routeOf } from "./routing/large.ts";
import {
  as,
  type Description,
  executedBy,
  kindOf,
  mayCommit,
  type Parsed,
  type Planned,
  subjectOf,
  writesInWith,
} from "./routing/statements.ts";
import { routeWithoutHome } from "./routing/without-home.ts";
import { commit } from "./transactions/commit.ts";
import { type Retry, retryFor } from "./transactions/decisions.ts";
import { checkTriggers, probePostponed, runErrands } from "./transactions/errands.ts";
import { causeOf, PlannerRefusal } from "./transactions/failure-causes.ts";
import { settleFarKeys } from "./transactions/far-keys.ts";
import type { Transaction } from "./transactions/transaction.ts";
import { everywhere, guardsFor } from "./transactions/transactions.ts";

const noRetries: readonly Retry[] = [];
const inTransaction: readonly Retry[] = ["repeat-in-transaction"];

/** Shards differ in their maps while a change of definitions commits. The pauses between attempts grow to this. */
const longestPauseMs = 200;

/** Runs a client's statement, unless an operator has banned it, and counts it once, whatever its shards run for it. */
export async function runStatement(context: Context, work: Work): Promise<void> {
  const { client, meter, transactions, pool } = context;
  const { statement, binding } = work;
  const fingerprint = meter.begins(statement);
  const ban = isCommand(statement.node) ? undefined : pool.host.queries.bans.refusal(fingerprint);
  if (ban !== undefined) {
    meter.settle();
    throw new Failure(errorBytes(ban));
  }
  if (transactions.current === undefined) {
    meter.forgetTenant();
  } else if (endsTransaction(statement.node)) {
    meter.keepKey();
  }
  const executes = binding === undefined || binding.limit !== undefined;
  if (executes && ("VariableSetStmt" in statement.node || /set_config/i.test(statement.text))) {
    meter.maySet(statement, binding?.values);
  }
  try {
    await runToEnd(context, work);
  } catch (error) {
    meter.ends(client.takeResultSize(), true);
    throw error;
  }
  if (executes) {
    meter.ends(client.takeResultSize(), false);
    if (as(statement.node, "TransactionStmt")?.chain === true) {
      meter.forgetTenant();
    }
  } else {
    meter.settle();
  }
}

/** Attempts a statement until it works or may not be retried, does what its shards have left to the gateway, and answers. */
async function runToEnd(context: Context, work: Work): Promise<void> {
  const { client, transactions, catalog, pool } = context;
  if (transactions.current?.phase === "failed" && !endsTransaction(work.statement.node)) {
    throw aborted;
  }
  const sinceMs = pool.host.nowMs();
  transactions.noteStatement(
    { text: work.statement.text, mayCommit: mayCommit(work.statement.node) },
    client.mark,
    work.text,
  );
  context.lastValues.statementBegins();
  const isKnownToRelay = catalog.relaying.size > 0 && catalog.relaying.has(subjectOf(work.statement.node));
  // The fast path hands over a statement that has needed a transaction.
  let retries = isKnownToRelay || client.isRepeating ? inTransaction : noRetries;
  retries = repeatsLostRead(client) ? [...retries, "repeat"] : retries;
  let end: End;
  for (let tries = 0; ; tries++) {
    const [mark, before, { map }] = [client.mark, transactions.current, catalog];
    const { lastingEffects } = client;
    client.takeResultSize(); // earlier rows belong to another statement, or have been taken back
    before?.touched.clear();
    before?.reports.statementBegins();
    try {
      context.checkCancel();
      await (retries.includes("repeat-in-transaction") && transactions.ensure());
      end = await attempt(new Reply(context, work));
      const staysOpen = end?.[0] === be.portalSuspended && (!work.last || transactions.current?.explicit);
      await (staysOpen && work.binding?.portal === "" && keepUnfetchedRows(context, work.statement.node));
      await (transactions.current?.reports.relocating.length && relocate(context));
      await (transactions.current?.reports.postponed.size && probePostponed(context));
      await (transactions.current?.hasFarWork && settleFarKeys(context));
      break;
    } catch (error) {
      if (
        before === undefined &&
        client.lastingEffects !== lastingEffects &&
        transactions.hasMissedSnapshot(error)
      ) {
        throw cannotRepeat;
      }
      retries = [
        ...retries,
        await prepareRetry(context, work, error, { mark, before, map, sinceMs, tries, retries }),
      ];
      context.lastValues.takeBack();
    }
  }
  checkTriggers(transactions.current);
  if (transactions.current !== undefined && transactions.current.reports.loadedLinks.length > 0) {
    await checkLoadedLinks(context);
  }
  if (work.last && transactions.current?.explicit === false) {
    await (transactions.current.reports.hasRelays && runErrands(context));
    await commit(context);
  } else if (transactions.current?.hasErrands === true) {
    await runErrands(context);
    await settleFarKeys(context);
  }
  if (end !== undefined) {
    client.send(end);
  }
}

/** A statement that a function has handed over, or a part of one. Only the client's whole statement can be retried. */
export async function runCalled(context: Context, work: Work): Promise<End> {
  const transaction = context.transactions.current as Transaction;
  context.checkCancel();
  transaction.reports.forgetRows();
  const end = await attempt(new Reply(context, work));
  await (transaction.reports.relocating.length > 0 && relocate(context));
  await probePostponed(context);
  checkTriggers(transaction);
  await (transaction.reports.loadedLinks.length > 0 && checkLoadedLinks(context));
  await (transaction.hasErrands && runErrands(context));
  return end;
}

/** One attempt: a command about the session is run at once. Every other statement is planned, routed and executed. */
async function attempt(reply: Reply): Promise<End> {
  const { context, work } = reply;
  const { transactions } = context;
  const { statement, binding } = work;
  const { node } = statement;
  const executes = binding === undefined || binding.limit !== undefined;
  if (isQuery(statement) || executedBy(node) !== undefined) {
    transactions.noteQuery(); // also if it fails before a shard hears of it
  }
  await endClosedCursors(reply);
  if (executedBy(node) !== undefined) {
    return executes ? attemptExecute(reply) : keep(reply, binding);
  }
  if (transactions.current?.marks.has("routines") === true) {
    await shareBeforeOtherWork(context, statement);
  }
  if (isCommand(node)) {
    if (!executes) {
      return keep(reply, binding);
    }
    if (binding !== undefined && !work.last && transactions.current === undefined) {
      warnWithoutBlock(reply);
    }
    const discardsAll = binding !== undefined && as(node, "DiscardStmt")?.target === "DISCARD_ALL";
    await (kindOf(node) !== "TransactionStmt" && !discardsAll && beginUnlessLast(reply));
    return finished(reply, await runCommand(reply));
  }
  if (executes && transactions.current === undefined && work.amongOthers !== true) {
    refuseWithoutBlock(reply, node);
  }
  const routing = await planAndRoute(context, work);
  noteTenant(context, routing);
  if (executes && transactions.current === undefined && isHolder(context)) {
    await beginForHolder(reply, routing);
  }
  const { way } = routing;
  const shard = way.kind === "any" ? transactions.atHand : way.kind === "place" ? way.at : undefined;
  if (transactions.current !== undefined && shard !== context.shardSessions.home) {
    await shareTemporaryRoutines(context, work.text);
  }
  const isUnderPolicies = routing.plan.policies !== undefined && routing.aim === undefined;
  return (isUnderPolicies ? executeByPolicies : execute)(reply, routing);
}

/** Code on another shard unlocks by a call, which asks for a transaction block before it does anything. */
async function beginForHolder({ context, work }: Reply, { plan, way }: Routing): Promise<void> {
  const mayRunAtHome = way.kind === "place" ? way.at === context.shardSessions.home : way.kind !== "steps";
  if (mayRunAtHome && (await needsBlockInAdvance(context, work.statement, plan.runsCode))) {
    await context.transactions.begin();
  }
}

/** On the shard of the key to which row-level security confines the statement, or else by its usual route. */
async function executeByPolicies(reply: Reply, usual: Routing): Promise<End> {
  const { context, work } = reply;
  const { statement, binding } = work;
  const { scope, values } = usual.routed;
  // These duties replace the text, which would lose the comment that makes the shard check the route.
  const keepsText = !usual.plan.duties.some(
    (duty) => duty === "export snapshot" || duty === "leave our objects out",
  );
  const given = {
    ...work,
    scope,
    plan: usual.plan,
    values: values && binding?.values,
    parameters: values?.parameters ?? [],
  };
  const route = keepsText ? await context.policyKeys.route(context, given) : undefined;
  if (route === undefined) {
    return execute(reply, usual);
  }
  const { plan, found, text } = route;
  noteTenant(context, { ...usual, plan, way: found }, route.key);
  const routed = {
    ...usual.routed,
    guards: { ...usual.routed.guards, ...guardsFor(scope.map.version, plan.readers) },
  };
  return execute(new Reply(context, { ...work, text }), {
    plan,
    found,
    way: found,
    aim: undefined,
    routed,
  }).catch((error: unknown) =>
    Promise.reject(context.policyKeys.failed(context, statement, usual.plan, error)),
  );
}

/** A statement that a function has handed over belongs to the tenant of the calling one. `text`: of the policies' key. */
function noteTenant({ meter, transactions }: Context, { plan, way, routed }: Routing, text?: string): void {
  if (transactions.isInCall || (way.kind !== "place" && plan.plan.byId === undefined)) {
    return;
  }
  const key = namedKeyOf(plan.plan, routed.values?.parameters ?? []);
  if (key !== undefined) {
    meter.keyToSet().set(key.hash, key.shard, key.text ?? text ?? null);
  }
}

type Routing = {
  readonly plan: Planned;
  /** Where the plan and the statement's values lead. */
  readonly found: Route;
  /** Where it runs. That differs from `found` if the client has chosen a shard, or if one shard is enough after all. */
  readonly way: Route;
  /** The shard that the client has chosen with SET quorate.shard. */
  readonly aim: ShardName | undefined;
  readonly routed: Routed;
};

/** A plan depends on the text and the map, and is cached. The route also depends on the values of the parameters. */
async function planAndRoute(
  context: Pick<Context, "shardSessions" | "transactions" | "names" | "askShard" | "checkCancel">,
  work: Work,
): Promise<Routing> {
  const { names, transactions } = context;
  const { statement, binding } = work;
  let scope = await names.scope(
    isQuery(statement) || /^(Copy|RefreshMatView)Stmt$/.test(kindOf(statement.node)),
  );
  const marks = kindOf(statement.node) === "CopyStmt" ? transactions.current?.marks : undefined;
  if (marks?.has("defines") || marks?.has("truncates")) {
    scope = { ...scope, withoutBlocks: true };
  }
  let plan = await plannedSoon(statement, scope);
  if (
    plan.duties.includes("confirm names") ||
    (plan.rivals.length > 0 && transactions.current?.marks.has("sets") === true)
  ) {
    scope = await names.confirm(scope);
    plan = await plannedSoon(statement, scope);
  }
  const description =
    binding && isQuery(statement) ? await describeQuery(context, binding.prepared, plan) : undefined;
  const values = binding && description && valuesFor(binding, description);
  const { aim } = names;
  let found = await routeOf(statement, scope, plan, values && binding?.values, values?.parameters ?? []);
  if (aim === undefined && plan.duties.includes("route without home")) {
    ({ plan, found } = (await routeWithoutHome(context, work, scope, found, values?.parameters)) ?? {
      plan,
      found,
    });
  }
  const way =
    aim === undefined || found.kind === "session"
      ? narrow(context, statement, found)
      : ({ kind: "place", at: aim } as const);
  const isAtHome = way.kind === "place" && way.at === scope.map.home && plan.plan.byId === undefined;
  const guards = {
    ...guardsFor(scope.map.version, aim === undefined ? plan.readers : "allow"),
    ...(!isAtHome && names.hiddenTables()),
    ...names.seed(),
  };
  return { plan, found, way, aim, routed: { scope, guards, values } };
}

/** Chooses the executor for the route. `runWide` chooses among those for several shards. */
async function execute(reply: Reply, { plan, found, way, aim, routed }: Routing): Promise<End> {
  const { context, work } = reply;
  const { transactions } = context;
  const { statement, binding } = work;
  const { node } = statement;
  const { guards, values, scope } = routed;
  const executes = binding === undefined || binding.limit !== undefined;
  const explains = explainedByShards(statement) !== undefined;
  const byId = explains || aim !== undefined ? undefined : plan.plan.byId;
  if (way.kind === "refused" && !explains && byId === undefined) {
    // A missing table is planned as one at home. Its own error says more than the refusal. Bind has asked already.
    if (binding === undefined && isQuery(statement)) {
      await describeQuery(context, { text: work.text, statement, types: noTypes, shape: undefined }, plan);
    }
    throw new PlannerRefusal(failure(errorOf(way.refusal)).bytes);
  }
  void (plan.plan.startsAway && transactions.current?.expectsHome());
  if (isGatewaysCall(work.text)) {
    throw unsupported("this call", "Only a gateway makes it.");
  }
  await (context.fetchedIds.areOwed && mayDraw(statement, plan) && context.fetchedIds.settle(context, way));
  if (plan.duties.includes("note fetched ids")) {
    context.fetchedIds.note(context, statement, values?.parameters ?? []);
  }
  if (plan.duties.includes("maintain index") && aim === undefined && !explains) {
    const index = namedIndex(reply);
    if (index !== undefined) {
      return executes ? finished(reply, await maintainOnAll(reply, index, routed)) : keep(reply, binding);
    }
    reply.hear(onlyOneShard);
  }
  if ((byId !== undefined || (plan.plan.tried !== undefined && !explains && aim === undefined)) && executes) {
    await beginUnlessLast(reply);
    return runForUnnamedKey(reply, way, routed, plan);
  }
  if (!explains && way.kind === "gather" && !way.onEach && (executes || mayBeBound(node))) {
    await beginUnlessLast(reply);
    return runGathered(reply, way, routed, plan);
  }
  if (!explains && (way.kind === "place" || way.kind === "any") && kindOf(node) !== "CopyStmt") {
    await beginUnlessLast(reply);
    const alsoElsewhere = found.kind === "everywhere" && aim === undefined; // it is only explained, or is temporary
    const signals = aim === undefined && plan.duties.includes("route signal");
    const signalled = signals ? signalledShard(reply, values?.parameters) : undefined;
    const shard = signalled ?? (way.kind === "any" ? transactions.atHand : way.at);
    const end = await runOne(
      reply,
      plan,
      shard,
      alsoElsewhere ? { ...routed, guards: { ...guards, ...everywhere } } : routed,
      undefined,
      way.kind === "any" && signalled === undefined,
    );
    if (plan.runsCode) {
      transactions.current?.ranCode(context.shardSessions.last);
    }
    if (alsoElsewhere && executes) {
      noteTemporaryRoutine(statement, transactions.current);
    }
    return end;
  }
  if (!executes) {
    return keep(reply, binding);
  }
  if (explains) {
    reply.opens(withFormats(rowDescription(["QUERY PLAN"]), values?.results ?? []));
    const lines =
      aim === undefined ? explainRows(plan.plan, found, scope.map) : [`at ${aim}, by quorate.shard`];
    for (const line of lines) {
      reply.hear(dataRow([line]));
    }
    return finished(reply, commandComplete("EXPLAIN"));
  }
  await (!(way.kind === "steps" && binding !== undefined) && beginUnlessLast(reply));
  const end = await runWide(reply, way, routed);
  // PostgreSQL has begun another transaction by then, which lasts until Sync.
  await (way.kind === "steps" && !/^(Createdb|Dropdb)Stmt$/.test(kindOf(node)) && beginUnlessLast(reply));
  return finished(reply, end);
}

/** The state at the start of an attempt. */
type Start = {
  /** Marks what the client had been given. */
  readonly mark: number;
  readonly before: Transaction | undefined;
  readonly map: LoadedMap | undefined;
  /** When the first attempt began. */
  readonly sinceMs: number;
  readonly tries: number;
  readonly retries: readonly Retry[];
};

/** Carries out what `retryFor` decides, up to the next attempt. It throws the error if there is to be none. */
async function prepareRetry(
  context: Pick<Context, "client" | "transactions" | "catalog" | "pool">,
  work: Work,
  error: unknown,
  start: Start,
): Promise<Retry> {
  const { client, transactions, catalog, pool } = context;
  const { mark, before, tries } = start;
  const cause = transactions.hasMissedSnapshot(error) ? "missed snapshot" : causeOf(error);
  const decide = (mapHasChanged: boolean | undefined): Retry =>
    retryFor({
      cause,
      mapHasChanged,
      homeHasLeader: pool.endpoint !== undefined,
      isPartlyAnswered:
        client.hasSentSince(mark) && !(cause === "needs transaction" && client.canRepeat(mark)),
      transaction: before === undefined ? "none" : before === transactions.current ? "open" : "ended",
      isInTime: pool.host.nowMs() - start.sinceMs < pool.limits.waitMs,
      isFirst: tries === 0,
      earlier: start.retries,
    });
  let retry = decide(undefined);
  if (retry === "check-map") {
    // If the map is known to be outdated, failing to read it is the error. Otherwise the statement's own says more.
    await (cause === "shards changed"
      ? catalog.refreshInTransaction(pool)
      : catalog.refresh(pool).catch(() => {}));
    retry = decide(catalog.map !== start.map);
  }
  if (cause === "needs transaction") {
    catalog.noteRelaying(subjectOf(work.statement.node));
  }
  if (retry === "fail") {
    throw start.retries.includes("repeat-in-transaction") ? explainFailedCommit(error) : error;
  }
  if (retry !== "plan-again") {
    client.repeatFrom(mark);
  }
  if (retry === "repeat-in-transaction") {
    await transactions.end();
  } else if (retry === "undo-and-repeat" && !(await transactions.undoStatement())) {
    throw error;
  } else if (retry === "undo-and-repeat-with-new-map") {
    if (!(await transactions.undoStatement())) {
      throw error;
    }
    await (before === undefined && transactions.end());
    await (tries > 0 && sleep(Math.min(2 ** tries, longestPauseMs)));
    await catalog.refresh(pool);
  }
  return retry;
}

/** The client has begun no transaction, so PostgreSQL's own message would be a riddle. */
const explainFailedCommit = (error: unknown): unknown =>
  error instanceof Failure && error.code === "2D000"
    ? error.with({
        D: "A procedure or DO block that writes rows of other shards runs as one transaction.",
        H: "Leave out COMMIT, or let the client run one batch at a time.",
      })
    : error;

async function attemptExecute(reply: Reply): Promise<End> {
  const work = await workToExecute(reply);
  const createsEmpty = await createsEmptyTable(reply);
  // A position would be one in the prepared text.
  const end = await attempt(new Reply(reply.context, work)).catch(withoutPosition);
  return createsEmpty ? commandComplete("SELECT 0") : end;
}

/** A shard wouldn't notice: it may get them in a block of the gateway's own. */
function refuseWithoutBlock(reply: Reply, node: Node): void {
  const cursor = as(node, "DeclareCursorStmt");
  if (cursor !== undefined && ((cursor.options ?? 0) & withHold) === 0) {
    reply.opens();
    throw needsBlock("DECLARE CURSOR");
  }
  if (kindOf(node) === "LockStmt") {
    reply.opens();
    throw needsBlock("LOCK TABLE");
  }
}

/** Statements of one request are one transaction. */
async function beginUnlessLast({ context: { transactions }, work }: Reply): Promise<void> {
  if (transactions.current === undefined && (!work.last || work.amongOthers === true)) {
    await transactions.begin();
  }
}

function valuesFor(
  { prepared, name, values, describes }: Binding,
  { types, rows }: Description,
): Routed["values"] {
  const read = readValues(values, types);
  const [given, wanted]: [Parameter[], number] = [read.parameters, oidsOf(types).length];
  if (given.length !== wanted) {
    const message = `bind message supplies ${given.length} parameters, but prepared statement "${name}" requires ${wanted}`;
    throw failure({ code: "08P01", message });
  }
  const shape = rowShape(rows, 0, rows.length);
  if (describes && prepared.fixed !== true) {
    prepared.shape = shape;
  } else if ((prepared.shape ?? shape) !== shape) {
    throw otherRows;
  }
  return read;
}

/** What can run unchanged on one shard after all. */
function narrow(
  context: Pick<Context, "shardSessions" | "transactions">,
  statement: Parsed,
  way: Route,
): Route {
  const { node } = statement;
  if (way.kind === "everywhere" && staysAtHome(node, context.transactions.current)) {
    return { kind: "place", at: context.shardSessions.home };
  }
  const [first] = way.kind === "rows" || way.kind === "each" ? way.shards : [];
  if (way.kind === "rows" && typeof first === "string" && way.shards.every((each) => each === first)) {
    return { kind: "place", at: first };
  }
  const explain = as(node, "ExplainStmt");
  if (way.kind === "gather" && way.onEach && explainedByShards(statement) === undefined) {
    refuseWrapped(node);
  }
  const wraps = (explain ?? as(node, "CopyStmt")?.query) !== undefined;
  const spreads =
    way.kind === "each" || way.kind === "rows" || way.kind === "everywhere" || way.kind === "session";
  if (!wraps || !spreads || explainedByShards(statement) !== undefined) {
    return way;
  }
  refuseWrapped(node);
  return { kind: "place", at: typeof first === "string" ? first : context.shardSessions.home };
}

/** Of a write on several shards. */
function refuseWrapped(node: Node): void {
  const explain = as(node, "ExplainStmt");
  if (explain === undefined ? kindOf(node) === "CopyStmt" : !onlyExplains(node)) {
    const what = explain === undefined ? "COPY of a write" : "EXPLAIN ANALYZE of a write";
    throw unsupported(`${what} on several shards`, "Name one key, or choose a shard with SET quorate.shard.");
  }
}

/** COPY must not run for a Bind alone, nor a write in WITH, which is a piece. */
const mayBeBound = (node: Node): boolean => !writesInWith(node) && kindOf(node) !== "CopyStmt";

/** Its rest is a statement for one shard, so it can be a cursor or a portal like any other. */
async function runGathered(reply: Reply, way: Gathering, routed: Routed, plan: Planned): Promise<End> {
  const { context, work } = reply;
  const { node } = work.statement;
  const found = await gather(reply, way, routed, plan);
  if (found.kind === "answered") {
    return finished(reply, found.end);
  }
  const shards = found.kind === "whole" ? found.shardSessions.map(({ shard }) => shard) : [found.shard];
  let end: End;
  if (kindOf(node) === "CopyStmt") {
    end = await joinCopies(reply, shards, routed.guards, found.text);
  } else if (found.kind === "whole") {
    end = await openSpread(reply, found.shardSessions, found.text);
  } else {
    end = await runOne(reply, plan, found.shard, routed, { text: found.text });
    noteCursorOpened(reply);
  }
  if (plan.runsCode) {
    context.transactions.current?.ranCode(context.shardSessions.last);
  }
  return end;
}

/** A statement that needs the rows of one key, whose shard must first be found. */
function runForUnnamedKey(reply: Reply, way: Route, routed: Routed, plan: Planned): Promise<End> {
  const { byId } = plan.plan;
  const everywhere = () => runUnnamed(reply, way, routed, plan);
  if (byId === undefined) {
    return runTried(reply, plan, routed, everywhere);
  }
  return runById(reply, plan, byId, routed, everywhere, way.kind !== "refused", (shards) =>
    runTried(reply, plan, routed, () =>
      reply.context.transactions.inParts(() => runEach(reply, shards, routed)),
    ),
  );
}

/** The same statement, as if it could need any key. */
async function runUnnamed(reply: Reply, way: Route, routed: Routed, plan: Planned): Promise<End> {
  if (way.kind === "place") {
    return runOne(reply, plan, way.at, routed);
  }
  return way.kind === "gather" && !way.onEach
    ? runGathered(reply, way, routed, plan)
    : finished(reply, await runWide(reply, way, routed));
}

async function runWide(reply: Reply, way: Route, routed: Routed): Promise<End> {
  const { transactions } = reply.context;
  const copy = as(reply.work.statement.node, "CopyStmt");
  switch (way.kind) {
    case "place":
    case "any": {
      const shards = [way.kind === "any" ? transactions.atHand : way.at];
      return copy?.is_from === true
        ? copyIn(reply, shards, routed.guards)
        : copyOut(reply, shards, routed.guards);
    }
    case "session":
      return runSetConfig(reply);
    case "gather":
      return (await writeGathered(reply, way, routed)) ?? runWide(reply, way.otherwise as Route, routed);
    case "each":
      return transactions.inParts(() => runEach(reply, way.shards, routed));
    case "rows": {
      const existing = await existingKeys(reply, routed, runCalled);
      return transactions.inParts(() => runRows(reply, way.shards, routed, existing));
    }
    case "computed":
      if (way.form === "parts") {
        return runInParts(reply, way, routed, runCalled);
      }
      if (way.form === "constants") {
        return runWithConstants(reply, way, routed, runCalled);
      }
      return way.form === "changes"
        ? writeComputed(reply, way, routed)
        : runWithExistingParents(reply, routed, runCalled, () => runComputed(reply, way, routed));
    case "filled":
      return runFilled(reply, way, routed);
    case "filled lines":
      return transactions.inParts(() => copyFilled(reply, way, routed));
    case "everywhere":
      if (way.block !== undefined) {
        return runBlock(reply, way.block, routed);
      }
      if (way.changes !== "rows") {
        return runEverywhere(reply, routed);
      }
      return (copy === undefined ? writeReferences : copyReferences)(reply, routed);
    case "steps":
      return runStepsWithIds(reply, routed);
    case "lines":
    case "all lines":
      return transactions.inParts(() => copyLines(reply, way, routed));
    case "refused":
      throw failure(errorOf(way.refusal));
    default:
      return way satisfies never;
  }
}

/** It runs when its Execute comes. */
async function keep(reply: Reply, binding: Binding): Promise<End> {
  const { context } = reply;
  const rows = binding.describes ? (await describeAny(context, binding.prepared, true)).rows : undefined;
  reply.opens(rows && withFormats(rows, readValues(binding.values, binding.prepared.types).results));
  context.portals.set(binding.portal, { kind: "kept", binding, transaction: context.transactions.current });
  return undefined;
}

function finished(reply: Reply, end: End): End {
  const { context, work } = reply;
  reply.checkLimit();
  if (work.binding !== undefined) {
    const { binding } = work;
    context.portals.set(binding.portal, { kind: "done", binding, transaction: context.transactions.current });
  }
  return end;
}
