/**
 * What a server has answered, written down so that a sharded database can be compared with one server. It leaves out the
 * ids of objects and, unless a statement is `ordered`, the order of rows. The tests' judge and `shard replay` use it.
 */

/** The part of Node's Buffer that reading needs. */
interface Bytes {
  readonly length: number;
  indexOf(value: number, from: number): number;
  readUInt16BE(): number;
  readUInt32BE(at: number): number;
  toString(encoding?: "utf8" | "hex" | "latin1", start?: number, end?: number): string;
}

export type Message = { readonly type: string; readonly body: Bytes };

export type Answer = {
  /** For each statement that has succeeded, its messages. */
  readonly results: string[][];
  /** The messages behind the last of those, unless an error has come. */
  rest: string[];
  /** What a statement has sent before its error is left out. */
  error?: { readonly code: string; readonly message: string };
  readonly notices: string[];
  /** Of ReadyForQuery. */
  status: string;
  /** The settings that the server has changed since the login, as it has reported them. */
  reported: string;
};

export const newAnswer = (): Answer => ({ results: [], rest: [], notices: [], status: "", reported: "" });

/** A statement of a request. */
export type Sent = { readonly sql: string; readonly ordered: boolean };

/** The ids of the database's own types differ between the two. */
const typeAt = (body: Bytes, at: number): number => Math.min(body.readUInt32BE(at), 16_384);

/** All but the table and its column. */
function columnsOf(body: Bytes): string {
  const columns: string[] = [];
  for (let at = 2, end = 0; at < body.length; at = end + 19) {
    end = body.indexOf(0, at);
    columns.push(
      `${body.toString("utf8", at, end)}:${typeAt(body, end + 7)}:${body.toString("hex", end + 11, end + 19)}`,
    );
  }
  return columns.join();
}

const parametersOf = (body: Bytes): string =>
  Array.from({ length: body.readUInt16BE() }, (_, at) => typeAt(body, 2 + at * 4)).join();

const textOf = ({ type, body }: Message): string =>
  `${type} ${type === "T" ? columnsOf(body) : type === "t" ? parametersOf(body) : body.toString("latin1")}`;

const fieldOf = (body: Bytes, name: string): string =>
  body
    .toString()
    .split("\0")
    .find((field) => field.startsWith(name))
    ?.slice(1) ?? "";

function resultOf(messages: readonly Message[], command: Sent | undefined): string[] {
  const hasHeader = /BINARY|HEADER/.test(command?.sql ?? "");
  const rows = messages.filter(({ type }) => type === "D" || type === "d").map(textOf);
  // The binary header shares a message with some row, or has its own.
  const header = hasHeader ? (/^d (PGCOPY.{13}|.*\n)/s.exec(rows[0] ?? "")?.[0] ?? "") : "";
  const rest = rows
    .map((row, at) => (at === 0 && hasHeader ? `d ${row.slice(header.length)}` : row))
    .filter((row) => row !== "d ");
  return [
    messages
      .map(({ type }) => type)
      .join("")
      .replace(/d+/, "d"),
    ...messages.filter(({ type }) => "tTCGH".includes(type)).map(textOf),
    header,
    ...(command?.ordered === true ? rest : rest.sort()),
  ];
}

/** Writes down the messages of one session. */
export class AnswerWriter {
  readonly #atLogin: ReadonlyMap<string, string>;
  readonly #reported = new Map<string, string>();
  /** Of the statement that is being answered. */
  #messages: Message[] = [];

  constructor(atLogin: ReadonlyMap<string, string>) {
    this.#atLogin = atLogin;
  }

  /** `command`: the statement that is being answered. */
  note({ type, body }: Message, answer: Answer, command: Sent | undefined): void {
    this.#messages.push(...("NSZ".includes(type) ? [] : [{ type, body }]));
    if (type === "C" || type === "I") {
      answer.results.push(resultOf(this.#messages.splice(0), command));
    } else if (type === "E") {
      answer.error = {
        code: `${answer.error?.code ?? ""}${fieldOf(body, "C")}`,
        message: fieldOf(body, "M"),
      };
      this.#messages = [];
    } else if (type === "N") {
      answer.notices.push(`${fieldOf(body, "C")} ${fieldOf(body, "M")}`);
    } else if (type === "S") {
      const [name = "", value = ""] = body.toString().split("\0");
      this.#reported.set(name, value);
    } else if (type === "Z") {
      const changed = [...this.#reported].filter(([name, value]) => this.#atLogin.get(name) !== value);
      answer.rest = this.#messages.splice(0).map(textOf);
      answer.status = body.toString();
      answer.reported = changed.sort().join("\n");
    }
  }
}

/** The codes with which a sharded database says that it can't run a statement. */
export const isRefusalCode = (code: string | undefined): boolean => /^(0A000|QR011|QR012)$/.test(code ?? "");

export function areSame(one: Answer, other: Answer): boolean {
  const textOf = ({ results, rest, error, notices, status, reported }: Answer): string =>
    JSON.stringify([results, rest, error, notices, status, reported]);
  return textOf(one) === textOf(other);
}

/** What is known of a request that has failed on both sides. */
export type Failure = {
  /** The number of its statements, if it has used the extended protocol. */
  readonly executions: number | undefined;
  /** The statement that has failed may write several rows. */
  readonly writesSeveralRows: boolean;
};

/** Gives the plain answer as the sharded one may be, and the reason. Undefined: nothing allows them to differ. */
export function tolerateFailure(
  sharded: Answer,
  plain: Answer,
  { executions, writesSeveralRows }: Failure,
): [Answer, string] | undefined {
  if (sharded.error === undefined || plain.error === undefined) {
    return undefined;
  }
  // PostgreSQL answers Execute, and then commits at Sync. The gateway holds back that answer until the commit is done.
  if (plain.results.length === executions && sharded.results.length === executions - 1) {
    return [
      { ...plain, results: plain.results.slice(0, -1) },
      "no success is reported before a commit that fails",
    ];
  }
  // PostgreSQL reports the first faulty row that it meets. Shards meet the rows in another order.
  const codes = [sharded.error.code, plain.error.code];
  if (codes.every((code) => /^2[123]\w{3}$/.test(code)) && writesSeveralRows) {
    return [
      { ...plain, error: sharded.error },
      `another faulty row of the statement, ${codes.join(" for ")}`,
    ];
  }
  return undefined;
}
