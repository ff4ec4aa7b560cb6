/** The parameters and rows of a statement. Keys can't be read without the types that a server gives the parameters. */
import { beforeExecute, explainedByShards } from "@quorate/sharding";
import { rowDescription, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import {
  describe,
  failure,
  noData,
  otherRows,
  parse,
  unsupported,
  withoutPosition,
} from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { plannedSoon } from "../routing/large.ts";
import type { Prepared } from "../routing/statements.ts";
import {
  as,
  createdBy,
  type Description,
  executedBy,
  kindOf,
  type Parsed,
  type Planned,
} from "../routing/statements.ts";
import { type Context, portalOf } from "./context.ts";
import { holderOfCursor } from "./function-cursors.ts";

const queries = /^(Select|Insert|Update|Delete|Merge|Explain|DeclareCursor|Call|CreateTableAs)Stmt$/;
const maxDescriptions = 16;

/** It may have parameters and rows. */
export const isQuery = ({ node }: Parsed): boolean => queries.test(kindOf(node));

export const aimSetting = "quorate.shard";

export async function askDescription(
  shardSession: ShardSession,
  text: string,
  given: Buffer,
): Promise<Description> {
  let [types, rows] = [given, noData];
  const { error } = await shardSession.request(
    Buffer.concat([parse(text, given), describe("S", ""), syncBytes]),
    {
      hear(message) {
        if (message[0] === be.parameterDescription) {
          types = Buffer.from(message.subarray(5));
        } else if (message[0] === be.rowDescription) {
          rows = Buffer.from(message);
        }
      },
    },
  );
  if (error !== undefined) {
    throw error;
  }
  return { types, rows };
}

/** `fresh`: the client is told, so a server is asked even if the answer is known. */
export async function describeQuery(
  { transactions, shardSessions }: Pick<Context, "shardSessions" | "transactions">,
  { text, types }: Prepared,
  { plan, descriptions }: Planned,
  fresh = false,
): Promise<Description> {
  const key = types.toString("latin1");
  let known = fresh ? undefined : descriptions.get(key);
  if (known === undefined) {
    // Temporary tables are at home. A session that has some stays there even while home is down.
    const place = "refusal" in plan ? shardSessions.atHand : "at" in plan ? plan.at : undefined;
    known = await askDescription(await transactions.visit(place ?? transactions.atHand), text, types);
    if (descriptions.size >= maxDescriptions) {
      descriptions.clear();
    }
    descriptions.set(key, known).set(known.types.toString("latin1"), known);
  }
  return known;
}

export async function describeAny(context: Context, prepared: Prepared, fresh = false): Promise<Description> {
  const { transactions, names } = context;
  const { statement, text, types } = prepared;
  const execute = executedBy(statement?.node);
  if (statement !== undefined && execute !== undefined) {
    const named = context.prepared.get(cursorName(execute.name));
    const inner = named && (await executed(context, statement, named, fresh));
    return { types, rows: inner?.described.rows ?? noData };
  }
  if (statement !== undefined && isQuery(statement)) {
    transactions.noteQuery();
    return describeQuery(context, prepared, await plannedSoon(statement, await names.scope(true)), fresh);
  }
  const [show, fetch] = [as(statement?.node, "VariableShowStmt"), as(statement?.node, "FetchStmt")];
  if (show?.name === aimSetting) {
    return { types, rows: rowDescription([aimSetting]) };
  }
  if (!fresh || (show ?? fetch) === undefined) {
    return { types, rows: noData };
  }
  const cursor = fetch && portalOf(context, cursorName(fetch.portalname));
  const holder =
    cursor?.kind === "bound"
      ? cursor.shardSession
      : fetch && (await holderOfCursor(context, fetch.portalname ?? ""));
  const shard = holder?.shard ?? transactions.atHand;
  return askDescription(await transactions.visit(shard), text, types);
}

/** What EXECUTE runs: the prepared statement, or EXPLAIN or CREATE TABLE AS of it. `describes`: PostgreSQL then checks it again if it has rows. */
export async function executed(
  context: Context,
  execute: Parsed,
  named: Prepared,
  describes: boolean,
): Promise<Prepared & { described: Description }> {
  if (
    named.statement === undefined ||
    !/^(Select|Insert|Update|Delete|Merge)Stmt$/.test(kindOf(named.statement.node))
  ) {
    throw unsupported("EXECUTE of a statement that PREPARE wouldn't take", "Send the statement itself.");
  }
  named.described ??= await describeAny(context, named);
  if (kindOf(execute.node) === "ExecuteStmt") {
    if (describes && named.described.rows[0] !== be.noData) {
      const { rows } = await describeAny(context, named).catch(withoutPosition);
      if (rowShape(rows, 0, rows.length) !== (named.shape ?? rowShape(rows, 0, rows.length))) {
        throw otherRows;
      }
    }
    return { ...named, described: named.described };
  }
  const create = createdBy(execute.node);
  if (create !== undefined && kindOf(named.statement.node) !== "SelectStmt") {
    throw failure({ code: "42809", message: "prepared statement is not a SELECT" });
  }
  const end = create?.into?.skipData === true ? "\nWITH NO DATA" : "";
  const text = `${beforeExecute(execute.text)}${named.statement.text}${end}`;
  const [statement] = (await context.texts.statementsOf(text)) ?? [];
  const { types } = named.described;
  const described =
    explainedByShards(execute) === undefined
      ? await describeAny(context, { text, statement, types, shape: undefined })
      : { types, rows: rowDescription(["QUERY PLAN"]) };
  return { text, statement, types, shape: undefined, described };
}

/** Names of portals are kept as their bytes. */
export const cursorName = (name = ""): string => Buffer.from(name).toString("latin1");
