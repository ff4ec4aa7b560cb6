/** A session that sends requests as bare messages, and writes down the answers so that two servers' can be compared. */
import type { Duplex } from "node:stream";
import { type Answer, AnswerWriter, type Message, newAnswer } from "@quorate/sharding/replay/index.ts";
import { describeStatement, flushBytes, int32Bytes, message, query, syncBytes } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import pg from "pg";
import { type Command, hasNames, type Request } from "./random-requests.ts";

export type { Answer };

const answerTimeoutMs = 120_000;
const int16 = (value: number): Buffer => int32Bytes(value).subarray(2);
const counted = (items: readonly Buffer[]): Buffer => Buffer.concat([int16(items.length), ...items]);

const parse = (name: string, { sql, values }: Command): Buffer =>
  message(fe.parse, `${name}\0${sql}\0`, counted(values.map(({ typeOid }) => int32Bytes(typeOid))));

const execute = (portal: string, rows: number): Buffer =>
  message(fe.execute, `${portal}\0`, int32Bytes(rows));

type Execution = { readonly name?: string; readonly portal?: string; readonly rows?: number };

function bindAndExecute({ values }: Command, { style, binary }: Request, how: Execution = {}): Buffer[] {
  const { name = "", portal = "", rows = 0 } = how;
  const formats = counted(values.map((value) => int16(Number(value.binary))));
  const bytes = values.map((value) =>
    Buffer.concat([int32Bytes(value.bytes?.length ?? -1), value.bytes ?? Buffer.alloc(0)]),
  );
  return [
    message(fe.bind, `${portal}\0${name}\0`, formats, counted(bytes), counted([int16(Number(binary))])),
    ...(style === "cached" || style === "described" ? [] : [message(fe.describe, `P${portal}\0`)]),
    execute(portal, rows),
  ];
}

export class BareSession {
  readonly #socket: Duplex;
  readonly #names = new Map<string, string>();
  readonly #writer: AnswerWriter;
  readonly #timer = setTimeout(() => this.close(), answerTimeoutMs).unref();
  #buffer: Buffer = Buffer.alloc(0);
  #wake: (() => void) | undefined;

  private constructor(socket: Duplex, atLogin: ReadonlyMap<string, string>) {
    this.#socket = socket;
    this.#writer = new AnswerWriter(atLogin);
    socket.removeAllListeners("data").on("close", () => this.#wake?.());
    socket.on("data", (chunk: Buffer) => {
      this.#buffer = this.#buffer.length === 0 ? chunk : Buffer.concat([this.#buffer, chunk]);
      this.#wake?.();
    });
  }

  /** The library only logs in. */
  static async open(config: pg.ClientConfig): Promise<BareSession> {
    const [client, atLogin] = [new pg.Client(config), new Map<string, string>()];
    client.on("error", () => undefined);
    client.connection.on("parameterStatus", (each) => atLogin.set(each.parameterName, each.parameterValue));
    await client.connect();
    return new BareSession(client.connection.stream, atLogin);
  }

  close(): void {
    clearTimeout(this.#timer);
    this.#socket.destroy();
  }

  #send(...messages: Buffer[]): void {
    this.#timer.refresh();
    this.#socket.write(Buffer.concat(messages));
  }

  #take(): Message | undefined {
    if (this.#buffer.length < 5 || this.#buffer.length <= this.#buffer.readInt32BE(1)) {
      return undefined;
    }
    const whole = this.#buffer.subarray(0, 1 + this.#buffer.readInt32BE(1));
    this.#buffer = this.#buffer.subarray(whole.length);
    return { type: String.fromCharCode(whole[0] as number), body: whole.subarray(5) };
  }

  #note({ type, body }: Message, answer: Answer, { style, commands }: Request): void {
    this.#writer.note({ type, body }, answer, commands[answer.results.length]);
    if (type === "G") {
      const data = (commands.at(-1)?.data ?? []).map((bytes) => message(fe.copyData, bytes));
      const last = style === "simple" ? [] : [waits(style) ? flushBytes : syncBytes];
      this.#send(...data, message(fe.copyDone), ...last);
    } else if (type === "s") {
      this.#send(execute(style === "portal" ? "p" : "", 2), flushBytes);
    }
  }

  /** Reads up to a message of one of these types. */
  async #read(answer: Answer, request: Request, until: string): Promise<Answer> {
    for (;;) {
      const next = this.#take();
      if (next !== undefined) {
        this.#note(next, answer, request);
        if (until.includes(next.type)) {
          return answer;
        }
      } else if (this.#socket.destroyed) {
        return Object.assign(answer, { status: "closed, or no answer in time" });
      } else {
        await new Promise<void>((resolve) => {
          this.#wake = resolve;
        });
      }
    }
  }

  async #runWaiting(answer: Answer, request: Request, command: Command): Promise<void> {
    const inParts = command.sql.startsWith("SELECT") && request.style !== "described";
    const portal = inParts && request.style === "portal" ? "p" : "";
    const rest = [...bindAndExecute(command, request, { portal, rows: inParts ? 2 : 0 }), flushBytes];
    if (request.style === "described") {
      this.#send(parse("", command), describeStatement(""), flushBytes);
      await this.#read(answer, request, "TnE");
    }
    if (answer.error === undefined) {
      this.#send(...(request.style === "described" ? [] : [parse("", command)]), ...rest);
      await this.#read(answer, request, "CIE");
    }
    if (portal !== "") {
      this.#send(message(fe.close, `P${portal}\0`));
    }
  }

  #messagesOf(request: Request): Buffer[] {
    const messages = request.commands.flatMap((command) => {
      const name = hasNames(request.style) ? this.#names.get(keyOf(command)) : undefined;
      return name === undefined
        ? [parse("", command), ...bindAndExecute(command, request)]
        : bindAndExecute(command, request, { name });
    });
    return [...messages, syncBytes];
  }

  async run(request: Request): Promise<Answer> {
    const { style, commands } = request;
    const answer = newAnswer();
    if (style === "simple") {
      this.#send(query(commands.map(({ sql }) => sql).join("; ")));
    } else if (waits(style)) {
      for (const command of commands) {
        await (answer.error === undefined && this.#runWaiting(answer, request, command));
      }
      this.#send(syncBytes);
    } else {
      this.#send(...this.#messagesOf(request));
    }
    return this.#read(answer, request, "Z");
  }

  /** Sends them all at once. */
  async runAll(requests: readonly Request[]): Promise<Answer[]> {
    this.#send(...requests.flatMap((request) => this.#messagesOf(request)));
    const answers: Answer[] = [];
    for (const request of requests) {
      answers.push(await this.#read(newAnswer(), request, "Z"));
    }
    return answers;
  }

  isPrepared(command: Command): boolean {
    return this.#names.has(keyOf(command));
  }

  /** Parse and Describe, in a request of their own. */
  async prepare(command: Command): Promise<Answer> {
    const name = `s${this.#names.size}`;
    this.#send(parse(name, command), describeStatement(name), syncBytes);
    const answer = await this.#read(newAnswer(), { style: "named", binary: false, commands: [] }, "Z");
    if (answer.error === undefined) {
      this.#names.set(keyOf(command), name);
    }
    return answer;
  }
}

const waits = (style: Request["style"]): boolean =>
  style === "flushed" || style === "portal" || style === "described";

const keyOf = ({ sql, values }: Command): string => `${values.map(({ typeOid }) => typeOid)} ${sql}`;
