/**
 * The messages of a sharded session, one statement at a time. The gateway keeps prepared statements and the names of
 * portals itself: which shard a statement needs is known only at its Bind.
 */

import { isAscii, isUtf8 } from "node:buffer";
import {
  closeCompleteBytes,
  commandComplete,
  message,
  parseCompleteBytes,
  syncBytes,
} from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import { type FrontendMessage, FrontendReader, target } from "@quorate/wire/frontend.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import {
  aborted,
  bindComplete,
  emptyQuery,
  Failure,
  failure,
  noData,
  noTypes,
  readValues,
  truncated,
  withFormats,
} from "./connections/messages.ts";
import { backslash, otherEncoding } from "./connections/reading.ts";
import type { ShardSession } from "./connections/shard-session.ts";
import { endsTransaction, isCommand } from "./execution/commands.ts";
import type { Handler } from "./execution/context.ts";
import { type Binding, type Context, type Portal, portalOf } from "./execution/context.ts";
import { askDescription, describeAny } from "./execution/descriptions.ts";
import { passOn } from "./execution/reply.ts";
import { fetchHeldRows } from "./execution/unfetched-rows.ts";
import type { Prepared } from "./routing/statements.ts";
import { as, type Description, kindOf, type Parsed } from "./routing/statements.ts";
import { runStatement } from "./run.ts";
import { guardsFor, notEverywhere } from "./transactions/transactions.ts";

type Text = { readonly text: string; readonly statements: readonly Parsed[] };

export const ignore: Handler = async () => {};

/**
 * The gateway's own requests for another portal may replace the client's unnamed one on its shard. It is forgotten then,
 * because its next Execute would find no rows instead of the rest.
 */
const watchingUnnamed =
  (handle: Handler): Handler =>
  (context, bytes, request) => {
    const portal = context.portals.get("");
    if (portal?.kind !== "bound" || portal.spread !== undefined) {
      return handle(context, bytes, request);
    }
    const before = portal.shardSession.unnamedBinds;
    return handle(context, bytes, request).finally(() => {
      if (context.portals.get("") === portal && portal.shardSession.unnamedBinds !== before) {
        context.portals.delete("");
      }
    });
  };

/** By type. They get only complete messages that are readable. */
export const handlers: ReadonlyMap<number, Handler> = new Map<number, Handler>([
  [fe.query, handleQuery],
  [fe.functionCall, handleFunctionCall],
  [fe.parse, handleParse],
  [fe.bind, watchingUnnamed(handleBind)],
  [fe.describe, handleDescribe],
  [fe.execute, watchingUnnamed(handleExecute)],
  [fe.close, watchingUnnamed(handleClose)],
  [fe.sync, ignore],
  [fe.flush, async ({ client }) => client.flush()],
  // The rest of a COPY that has failed.
  [fe.copyData, ignore],
  [fe.copyDone, ignore],
  [fe.copyFail, ignore],
]);

/** As PostgreSQL says it. */
export const malformed = failure({ code: "08P01", message: "invalid message format" });

function present<Value>(value: Value | undefined): Value {
  if (value === undefined) {
    throw truncated;
  }
  return value;
}

/** Each is parsed, and its tree takes a hundred times as much memory. */
const longestText = 4 * 1024 * 1024;

/** The gateway must read a text, and the keys that come with it, as the shards will. */
function checkReading(
  { shardSessions }: Pick<Context, "shardSessions">,
  text: Buffer | string,
  statements: readonly Parsed[] = [],
): void {
  const { told } = shardSessions.last.session.settings;
  const utf8 = /^(UTF8|SQL_ASCII)$/.test(told.get("client_encoding") ?? "");
  if (!utf8 && !(isAscii(Buffer.from(text)) && statements.every(({ node }) => isCommand(node)))) {
    throw otherEncoding;
  }
  if (told.get("standard_conforming_strings") === "off" && text.includes("\\")) {
    throw backslash;
  }
}

async function read(
  context: Pick<Context, "shardSessions" | "transactions" | "texts">,
  bytes: Buffer,
): Promise<Text> {
  const { texts, transactions } = context;
  if (bytes.length > longestText) {
    const message = `a statement of a sharded database may have ${longestText / 1024 / 1024} MB at most`;
    throw failure({
      code: "54000",
      message,
      hint: "Pass large values as parameters, and many rows by COPY.",
    });
  }
  checkReading(context, bytes);
  if (!isUtf8(bytes)) {
    throw failure({ code: "22021", message: 'invalid byte sequence for encoding "UTF8"' });
  }
  const text = bytes.toString();
  const statements = await texts.statementsOf(text);
  if (statements === undefined) {
    // A server says what is wrong with it, and runs nothing.
    const { current, atHand } = transactions;
    await askDescription(await transactions.visit(atHand), text, noTypes).catch((error: unknown) => {
      const lost = current?.phase === "failed" && error instanceof Failure && error.code !== "42601";
      throw lost ? aborted : error;
    });
    throw failure({
      code: "54001",
      message: "this statement is too complex to find its shard",
      hint: "Split it into several statements.",
    });
  }
  return { text, statements };
}

async function handleQuery(context: Context, bytes: Buffer, request: FrontendMessage): Promise<void> {
  context.prepared.delete("");
  context.portals.delete("");
  const textEnd = request.textEnd(bytes);
  if (textEnd !== request.next - 1) {
    throw malformed;
  }
  const { text, statements } = await read(context, bytes.subarray(request.rest, textEnd));
  if (statements.length === 0) {
    context.client.send(emptyQuery);
  }
  const alone = statements.length === 1;
  for (const statement of statements) {
    const last = statement === statements.at(-1);
    try {
      checkReading(context, statement.text, [statement]); // those before it may have changed the settings
      await runStatement(context, {
        statement,
        text: alone ? text : statement.text,
        binding: undefined,
        amongOthers: !alone,
        last,
      });
    } catch (error) {
      const position = !alone && error instanceof Failure ? error.field("P") : undefined;
      throw position === undefined
        ? error
        : (error as Failure).with({ P: String(Number(position) + statement.offset) });
    }
  }
}

function refuseIfFailed(
  { transactions }: Pick<Context, "transactions">,
  statement: Parsed | undefined,
): void {
  if (transactions.current?.phase === "failed" && !endsTransaction(statement?.node)) {
    throw aborted;
  }
}

const shown = (name: string): string => Buffer.from(name, "latin1").toString();

async function handleParse(context: Context, bytes: Buffer, request: FrontendMessage): Promise<void> {
  const [name, body] = [request.statement(bytes), bytes.subarray(request.rest, request.textEnd(bytes))];
  const types = Buffer.from(present(request.parameterTypes(bytes)));
  if (name === "") {
    context.prepared.delete("");
  }
  const { text, statements } = await read(context, body);
  const [statement, second] = statements;
  if (second !== undefined) {
    throw failure({ code: "42601", message: "cannot insert multiple commands into a prepared statement" });
  }
  if (statement !== undefined) {
    refuseIfFailed(context, statement);
  }
  const prepared: Prepared = { text, statement, types, shape: undefined };
  prepared.described = await describeAny(context, prepared);
  if (context.prepared.has(name)) {
    throw failure({ code: "42P05", message: `prepared statement "${shown(name)}" already exists` });
  }
  context.prepared.set(name, prepared);
  context.client.send(parseCompleteBytes);
}

async function preparedOf(context: Pick<Context, "texts" | "prepared">, name: string): Promise<Prepared> {
  const prepared = context.prepared.get(name);
  if (prepared === undefined) {
    const what = name === "" ? "unnamed prepared statement" : `prepared statement "${shown(name)}"`;
    throw failure({ code: "26000", message: `${what} does not exist` });
  }
  // What the fast path has made isn't parsed yet, and the parser may be away.
  await (prepared.statement === undefined && context.texts.statementsOf(prepared.text));
  return prepared;
}

/** Whether this is a Describe or an Execute of that portal. */
function isAbout(bytes: Buffer, type: number, portal: string): boolean {
  ahead.read(bytes, 0, bytes.length);
  const ofPortal = type === fe.execute || ahead.target === target.portal;
  return ahead.is(type) && ofPortal && ahead.portal(bytes) === portal;
}
const ahead = new FrontendReader();

/** Bind, with the Describe and the Execute that follow it at once: they go to their shard together. */
async function handleBind(context: Context, bytes: Buffer, request: FrontendMessage): Promise<void> {
  const { client } = context;
  const [portal, name] = [request.portal(bytes), request.statement(bytes)];
  const prepared = await preparedOf(context, name);
  refuseIfFailed(context, prepared.statement);
  if (portal === "") {
    context.portals.delete("");
  } else if (portalOf(context, portal)?.kind === "kept") {
    throw failure({ code: "42P03", message: `cursor "${shown(portal)}" already exists` });
  }
  const describes = isAbout(await client.peek(), fe.describe, portal);
  if (describes) {
    client.drop();
  }
  const following = await client.peek();
  let limit: number | undefined;
  if (isAbout(following, fe.execute, portal)) {
    client.drop();
    limit = present(ahead.maxRows(following));
  }
  const values = bytes.subarray(request.rest);
  await runBinding(context, { prepared, name, portal, values, binds: true, describes, limit });
}

async function runBinding(context: Context, binding: Binding): Promise<void> {
  const { client, portals, transactions } = context;
  const { statement, text } = binding.prepared;
  const executes = binding.limit !== undefined;
  if (statement === undefined) {
    const owed = [binding.binds && bindComplete, binding.describes && noData, executes && emptyQuery];
    for (const each of owed.filter((bytes) => bytes !== false)) {
      client.send(each);
    }
    portals.set(binding.portal, { kind: "kept", binding, transaction: transactions.current });
    return;
  }
  checkReading(context, text, [statement]);
  // A Sync behind COPY FROM doesn't count, and its client may send none before it is answered.
  const last = executes && kindOf(statement.node) !== "CopyStmt" && (await client.peek())[0] === fe.sync;
  await runStatement(context, { statement, text, binding, last });
}

function existing(context: Pick<Context, "transactions" | "portals">, name: string): Portal {
  const portal = portalOf(context, name);
  if (portal === undefined) {
    throw failure({ code: "34000", message: `portal "${shown(name)}" does not exist` });
  }
  return portal;
}

async function answerBy(
  context: Pick<Context, "client" | "shardSessions" | "transactions" | "checkCancel">,
  shardSession: ShardSession,
  bytes: Buffer,
): Promise<void> {
  const end = await passOn(context, shardSession, bytes);
  if (end !== undefined) {
    context.client.send(end);
  }
}

/** The shard session of a portal, as a part of the transaction that is open now. */
async function shardSessionOf(
  context: Pick<Context, "transactions" | "names">,
  { shardSession, transaction }: Extract<Portal, { kind: "bound" }>,
): Promise<ShardSession> {
  const { transactions, names } = context;
  refuseIfFailed(context, undefined);
  if (transaction === undefined) {
    return transactions.enter(shardSession.shard, guardsFor(names.map.version));
  }
  // After a statement for all shards, the portal could make no calls.
  const isEverywhere = transaction.members.get(shardSession)?.guards["quorate.everywhere"] === "on";
  return isEverywhere ? transactions.join(transaction, shardSession.shard, notEverywhere) : shardSession;
}

async function handleExecute(context: Context, bytes: Buffer, request: FrontendMessage): Promise<void> {
  const [name, limit] = [request.portal(bytes), present(request.maxRows(bytes))];
  const portal = existing(context, name);
  if (portal.kind === "bound" && portal.spread !== undefined) {
    refuseIfFailed(context, undefined);
    context.client.send(await portal.spread.execute(context, limit));
  } else if (portal.kind === "bound") {
    await answerBy(context, await shardSessionOf(context, portal), bytes);
  } else if (portal.kind === "held") {
    refuseIfFailed(context, undefined);
    fetchHeldRows(context, portal, limit);
  } else if (portal.kind === "kept") {
    await runBinding(context, { ...portal.binding, binds: false, describes: false, limit });
  } else if (as(portal.binding.prepared.statement?.node, "SelectStmt") !== undefined) {
    refuseIfFailed(context, undefined);
    context.client.send(commandComplete("SELECT 0"));
  } else {
    throw failure({ code: "55000", message: `portal "${shown(name)}" cannot be run` });
  }
}

function isOfStatement({ target: given }: FrontendMessage, verb: string): boolean {
  if (given !== target.statement && given !== target.portal) {
    throw failure({ code: "08P01", message: `invalid ${verb} message subtype ${given}` });
  }
  return given === target.statement;
}

/** In a failed transaction PostgreSQL still describes a statement that has no rows. */
async function describeForClient(context: Context, prepared: Prepared): Promise<Description> {
  if (context.transactions.current?.phase !== "failed") {
    return describeAny(context, prepared, true);
  }
  const { statement, described } = prepared;
  const shows = /^(VariableShow|Fetch)Stmt$/.test(statement === undefined ? "" : kindOf(statement.node));
  if (described?.rows[0] !== be.noData || (shows && as(statement?.node, "FetchStmt")?.ismove !== true)) {
    throw aborted;
  }
  return described;
}

async function handleDescribe(context: Context, bytes: Buffer, request: FrontendMessage): Promise<void> {
  const { client } = context;
  const [ofStatement, name] = [isOfStatement(request, "DESCRIBE"), request.statement(bytes)];
  if (ofStatement) {
    const prepared = await preparedOf(context, name);
    const { types, rows } = await describeForClient(context, prepared);
    prepared.types = types;
    prepared.shape = rowShape(rows, 0, rows.length);
    client.send(message(be.parameterDescription, types));
    client.send(rows);
    return;
  }
  const portal = existing(context, name);
  if (portal.kind === "bound") {
    await answerBy(context, await shardSessionOf(context, portal), bytes);
    return;
  }
  if (portal.kind === "held") {
    refuseIfFailed(context, undefined);
    client.send(portal.description);
    return;
  }
  const { prepared, values } = portal.binding;
  const { rows, types } = await describeForClient(context, prepared);
  client.send(withFormats(rows, readValues(values, types).results));
}

async function handleClose(
  context: Pick<Context, "client" | "transactions" | "prepared" | "portals">,
  bytes: Buffer,
  request: FrontendMessage,
): Promise<void> {
  const [ofStatement, name] = [isOfStatement(request, "CLOSE"), request.statement(bytes)];
  const portal = ofStatement ? undefined : portalOf(context, name);
  (ofStatement ? context.prepared : context.portals).delete(name);
  if (portal?.kind === "bound" && name !== "") {
    for (const shardSession of portal.spread?.shardSessions ?? [portal.shardSession]) {
      const { error } = await shardSession.request(Buffer.concat([bytes, syncBytes]), { firm: true });
      if (error !== undefined) {
        throw error;
      }
    }
  }
  context.client.send(closeCompleteBytes);
}

/** Large objects are at home. */
async function handleFunctionCall(context: Context, bytes: Buffer): Promise<void> {
  const { transactions, shardSessions, names } = context;
  refuseIfFailed(context, undefined);
  const guards = guardsFor(names.map.version, names.aim === undefined ? "refuse" : "allow");
  await answerBy(context, await transactions.enter(names.aim ?? shardSessions.home, guards), bytes);
}
