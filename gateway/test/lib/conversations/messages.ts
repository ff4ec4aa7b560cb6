/** A client's messages, together with what they mean, and what their statements do to a transaction block. */
import { wire } from "../raw-client.ts";

export type Message = {
  /** The protocol's letter. */
  readonly type: "Q" | "P" | "B" | "D" | "E" | "C" | "S" | "H" | "d" | "c" | "f";
  readonly bytes: Buffer;
  /** For reports. */
  readonly text: string;
  readonly sql?: string;
  readonly statement?: string;
  readonly portal?: string;
  readonly values?: readonly string[];
};

const quoted = (name: string): string => `"${name}"`;

export const query = (sql: string): Message => ({
  type: "Q",
  bytes: wire.query(sql),
  text: `Query ${sql}`,
  sql,
});

export const parse = (statement: string, sql: string): Message => ({
  type: "P",
  bytes: wire.parse(statement, sql),
  text: `Parse ${quoted(statement)} ${sql}`,
  statement,
  sql,
});

export const bind = (portal: string, statement: string, values: readonly string[] = []): Message => ({
  type: "B",
  bytes: wire.bind(portal, statement, values),
  text: `Bind ${quoted(statement)} (${values.join(", ")}) as ${quoted(portal)}`,
  statement,
  portal,
  values,
});

export const execute = (portal: string, rows = 0): Message => ({
  type: "E",
  bytes: wire.execute(portal, rows),
  text: `Execute ${quoted(portal)}${rows > 0 ? `, ${rows} rows` : ""}`,
  portal,
});

export const describeStatement = (statement: string): Message => ({
  type: "D",
  bytes: wire.describe("S", statement),
  text: `Describe statement ${quoted(statement)}`,
  statement,
});

export const describePortal = (portal: string): Message => ({
  type: "D",
  bytes: wire.describe("P", portal),
  text: `Describe portal ${quoted(portal)}`,
  portal,
});

export const closeStatement = (statement: string): Message => ({
  type: "C",
  bytes: wire.closeStatement(statement),
  text: `Close statement ${quoted(statement)}`,
  statement,
});

export const closePortal = (portal: string): Message => ({
  type: "C",
  bytes: wire.closePortal(portal),
  text: `Close portal ${quoted(portal)}`,
  portal,
});

export const copyData = (text: string): Message => ({
  type: "d",
  bytes: wire.copyData(text),
  text: `CopyData ${JSON.stringify(text)}`,
});

export const sync: Message = { type: "S", bytes: wire.sync(), text: "Sync" };
export const flush: Message = { type: "H", bytes: wire.flush(), text: "Flush" };
export const copyDone: Message = { type: "c", bytes: wire.copyDone(), text: "CopyDone" };
export const copyFail: Message = { type: "f", bytes: wire.copyFail("no more"), text: "CopyFail" };

/** The server answers it with ReadyForQuery. */
export const endsRequest = ({ type }: Message): boolean => type === "Q" || type === "S";

/** The statements of a generated text. Only a DO block has a semicolon inside, and it is sent alone. */
export const statementsOf = (sql: string): string[] => (sql.startsWith("do ") ? [sql] : sql.split("; "));

export type Control = "begins" | "commits" | "rolls back" | "chains" | "recovers";

/** What a statement does to the transaction block, if it succeeds. */
export function controlOf(sql: string): Control | undefined {
  if (sql.startsWith("begin")) {
    return "begins";
  }
  if (sql.endsWith(" and chain")) {
    return "chains";
  }
  if (sql.startsWith("rollback to ")) {
    return "recovers";
  }
  if (sql === "rollback") {
    return "rolls back";
  }
  return sql === "commit" || sql.startsWith("prepare transaction ") ? "commits" : undefined;
}
