/** A session that sends requests as bare messages, and writes down the answers so that two servers' can be compared. */
import { on } from "node:events";
import type { Duplex } from "node:stream";
import { describeStatement, flushBytes, int32Bytes, message, query, syncBytes } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import pg from "pg";
import type { Command, Request } from "./random-requests.ts";

type Message = { readonly type: string; readonly body: Buffer };

export type Answer = {
  /** For each statement that has succeeded, its messages. */
  readonly results: string[][];
  /** What a statement has sent before its error is left out. */
  error?: { readonly code: string; readonly message: string };
  /** Of ReadyForQuery. */
  status: string;
};

const answerTimeoutMs = 120_000;
const int16 = (value: number): Buffer => int32Bytes(value).subarray(2);
const counted = (items: readonly Buffer[]): Buffer => Buffer.concat([int16(items.length), ...items]);

const parse = (name: string, { sql, values }: Command): Buffer =>
  message(fe.parse, `${name}\0${sql}\0`, counted(values.map(({ typeOid }) => int32Bytes(typeOid))));

function execute(name: string, { values }: Command, binary: boolean, rows = 0): Buffer[] {
  const formats = counted(values.map((value) => int16(Number(value.binary))));
  const bytes = values.map((value) =>
    Buffer.concat([int32Bytes(value.bytes?.length ?? -1), value.bytes ?? Buffer.alloc(0)]),
  );
  return [
    message(fe.bind, `\0${name}\0`, formats, counted(bytes), counted([int16(Number(binary))])),
    message(fe.describe, "P\0"),
    message(fe.execute, "\0", int32Bytes(rows)),
  ];
}

/** The ids of tables and of the database's own types differ between the two. */
function columnsOf(body: Buffer): string {
  const columns: string[] = [];
  for (let at = 2, end = 0; at < body.length; at = end + 19) {
    end = body.indexOf(0, at);
    columns.push(
      `${body.toString("utf8", at, end)}:${Math.min(body.readUInt32BE(end + 7), 16_384)}:${body[end + 18]}`,
    );
  }
  return columns.join();
}

const fieldOf = (body: Buffer, name: string): string =>
  body
    .toString()
    .split("\0")
    .find((field) => field.startsWith(name))
    ?.slice(1) ?? "";

function resultOf(messages: readonly Message[], command: Command | undefined): string[] {
  const hasHeader = /BINARY|HEADER/.test(command?.sql ?? "");
  const textOf = ({ type, body }: Message): string =>
    `${type} ${type === "T" ? columnsOf(body) : body.toString("latin1")}`;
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
    ...messages.filter(({ type }) => "TCGH".includes(type)).map(textOf),
    header,
    ...(command?.ordered === true ? rest : rest.sort()),
  ];
}

export class BareSession {
  readonly #socket: Duplex;
  readonly #chunks: AsyncIterator<unknown[]>;
  readonly #names = new Map<string, string>();
  #buffer: Buffer = Buffer.alloc(0);

  private constructor(socket: Duplex) {
    this.#socket = socket;
    this.#chunks = on(socket.removeAllListeners("data"), "data", { close: ["close"] });
  }

  /** The library only logs in. */
  static async open(config: pg.ClientConfig): Promise<BareSession> {
    const client = new pg.Client(config);
    client.on("error", () => undefined);
    await client.connect();
    return new BareSession(client.connection.stream);
  }

  close(): void {
    this.#socket.destroy();
  }

  #send(...messages: Buffer[]): void {
    this.#socket.write(Buffer.concat(messages));
  }

  async #next(): Promise<Message | undefined> {
    while (this.#buffer.length < 5 || this.#buffer.length <= this.#buffer.readInt32BE(1)) {
      const timer = setTimeout(() => this.close(), answerTimeoutMs);
      const { done, value } = await this.#chunks.next().catch(() => ({ done: true, value: [] }));
      clearTimeout(timer);
      if (done === true) {
        return undefined;
      }
      this.#buffer = Buffer.concat([this.#buffer, value[0] as Buffer]);
    }
    const whole = this.#buffer.subarray(0, 1 + this.#buffer.readInt32BE(1));
    this.#buffer = this.#buffer.subarray(whole.length);
    return { type: whole.toString("latin1", 0, 1), body: whole.subarray(5) };
  }

  /** Reads up to a message of one of these types. Notices and reported settings aren't compared. */
  async #read(answer: Answer, { style, commands }: Request, until: string): Promise<void> {
    let messages: Message[] = [];
    for (let type = "?"; !until.includes(type); ) {
      const next = await this.#next();
      if (next === undefined) {
        answer.status = "closed, or no answer in time";
        return;
      }
      const command = commands[answer.results.length];
      type = next.type;
      messages.push(...("NSZ".includes(type) ? [] : [next]));
      if (type === "G") {
        const data = (commands.at(-1)?.data ?? []).map((bytes) => message(fe.copyData, bytes));
        const last = style === "simple" ? [] : [style === "flushed" ? flushBytes : syncBytes];
        this.#send(...data, message(fe.copyDone), ...last);
      } else if (type === "s") {
        this.#send(message(fe.execute, "\0", int32Bytes(2)), flushBytes);
      } else if (type === "C" || type === "I") {
        answer.results.push(resultOf(messages.splice(0), command));
      } else if (type === "E") {
        const code = `${answer.error?.code ?? ""}${fieldOf(next.body, "C")}`;
        answer.error = { code, message: fieldOf(next.body, "M") };
        messages = [];
      } else if (type === "Z") {
        answer.status = next.body.toString();
      }
    }
  }

  async run(request: Request): Promise<Answer> {
    const { style, commands, binary } = request;
    const answer: Answer = { results: [], status: "" };
    if (style === "simple") {
      this.#send(query(commands.map(({ sql }) => sql).join("; ")));
    } else if (style === "flushed") {
      for (const command of commands) {
        if (answer.error === undefined) {
          this.#send(
            parse("", command),
            ...execute("", command, binary, command.sql.startsWith("SELECT") ? 2 : 0),
            flushBytes,
          );
          await this.#read(answer, request, "CIE");
        }
      }
      this.#send(syncBytes);
    } else {
      const messages = commands.flatMap((command) => {
        const name = style === "named" ? this.#names.get(keyOf(command)) : undefined;
        return [...(name === undefined ? [parse("", command)] : []), ...execute(name ?? "", command, binary)];
      });
      this.#send(...messages, syncBytes);
    }
    await this.#read(answer, request, "Z");
    return answer;
  }

  isPrepared(command: Command): boolean {
    return this.#names.has(keyOf(command));
  }

  /** Parse and Describe, in a request of their own. */
  async prepare(command: Command): Promise<Answer> {
    const name = `s${this.#names.size}`;
    const answer: Answer = { results: [], status: "" };
    this.#send(parse(name, command), describeStatement(name), syncBytes);
    await this.#read(answer, { style: "named", binary: false, commands: [] }, "Z");
    if (answer.error === undefined) {
      this.#names.set(keyOf(command), name);
    }
    return answer;
  }
}

const keyOf = ({ sql, values }: Command): string => `${values.map(({ typeOid }) => typeOid)} ${sql}`;
