/** A client's session on one copy. It sends a recorded statement as the client did, and writes down the answer. */
import { connect } from "node:net";
import type { Duplex } from "node:stream";
import { type Answer, AnswerWriter, newAnswer, type Step } from "@quorate/sharding/replay/index.ts";
import { cancelRequest, int32Bytes, message, query, syncBytes, terminateBytes } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import pg from "pg";

export type Statement = Pick<Step, "sql" | "parameters" | "data">;

/** A statement that has been sent. The answer and its time are there once `answered` has settled. */
export type Exchange = { readonly answered: Promise<void>; answer?: Answer; ms: number };

type Running = { readonly statement: Statement; readonly answer: Answer; readonly end: () => void };

const cancelWaitMs = 10_000;
/** The comparison decides later whether the order of rows counts. */
const inOrder = { sql: "", ordered: true };

const int16 = (value: number): Buffer => int32Bytes(value).subarray(2);

/** The log has every parameter as text, and doesn't have its type. */
function messagesOf({ sql, parameters }: Statement): Buffer {
  if (parameters === undefined) {
    return query(sql);
  }
  const values = parameters.map((value) =>
    value === null
      ? int32Bytes(-1)
      : Buffer.concat([int32Bytes(Buffer.byteLength(value)), Buffer.from(value)]),
  );
  return Buffer.concat([
    message(fe.parse, `\0${sql}\0`, int16(0)),
    message(fe.bind, "\0\0", int16(0), int16(values.length), Buffer.concat(values), int16(0)),
    message(fe.describe, "P\0"),
    message(fe.execute, "\0", int32Bytes(0)),
    syncBytes,
  ]);
}

export class ReplaySession {
  readonly #socket: Duplex;
  readonly #sendCancel: () => void;
  readonly #writer = new AnswerWriter(new Map());
  #buffer: Buffer = Buffer.alloc(0);
  #running: Running | undefined;
  #status = "I";

  private constructor(socket: Duplex, sendCancel: () => void) {
    this.#socket = socket;
    this.#sendCancel = sendCancel;
    socket.removeAllListeners("data").on("data", (chunk: Buffer) => this.#receive(chunk));
    socket.on("close", () => this.#end("closed"));
  }

  /** The driver only logs in. */
  static async open(config: pg.ClientConfig): Promise<ReplaySession> {
    const client = new pg.Client(config).on("error", () => undefined);
    let key = Buffer.alloc(0);
    client.connection.on("backendKeyData", ({ processID, secretKey }) => {
      key = Buffer.concat([int32Bytes(processID), int32Bytes(secretKey)]);
    });
    await client.connect();
    const sendCancel = (): void => {
      connect(client.port, client.host)
        .on("error", () => undefined)
        .end(cancelRequest(key))
        .resume();
    };
    return new ReplaySession(client.connection.stream, sendCancel);
  }

  /** Of the transaction, as in ReadyForQuery, or "closed". */
  get status(): string {
    return this.#status;
  }

  send(statement: Statement): Exchange {
    const { promise: answered, resolve } = Promise.withResolvers<void>();
    const exchange: Exchange = { answered, ms: 0 };
    const [answer, startMs] = [newAnswer(), performance.now()];
    const end = (): void => {
      // Reported settings aren't compared, because one difference would be repeated in every later answer.
      exchange.answer = { ...answer, status: this.#status, reported: "" };
      exchange.ms = performance.now() - startMs;
      resolve();
    };
    this.#running = { statement, answer, end };
    if (this.#socket.destroyed) {
      this.#end("closed");
    } else {
      this.#socket.write(messagesOf(statement));
    }
    return exchange;
  }

  /** Ends the running statement, if necessary together with the session. */
  cancel(): void {
    const running = this.#running;
    if (running !== undefined) {
      this.#sendCancel();
      setTimeout(() => this.#running === running && this.#socket.destroy(), cancelWaitMs).unref();
    }
  }

  close(): void {
    this.#socket.end(terminateBytes, () => this.#socket.destroy());
  }

  #end(status: string): void {
    const running = this.#running;
    this.#running = undefined;
    this.#status = status;
    running?.end();
  }

  #receive(chunk: Buffer): void {
    let rest = this.#buffer.length === 0 ? chunk : Buffer.concat([this.#buffer, chunk]);
    while (rest.length >= 5 && rest.length > rest.readInt32BE(1)) {
      const length = 1 + rest.readInt32BE(1);
      this.#take(String.fromCharCode(rest[0] as number), rest.subarray(5, length));
      rest = rest.subarray(length);
    }
    this.#buffer = rest;
  }

  #take(type: string, body: Buffer): void {
    // A notification belongs to no statement.
    if (this.#running === undefined || type === "A") {
      return;
    }
    const { statement, answer } = this.#running;
    this.#writer.note({ type, body }, answer, inOrder);
    if (type === "G") {
      this.#socket.write(Buffer.concat([message(fe.copyData, statement.data ?? ""), message(fe.copyDone)]));
    } else if (type === "Z") {
      this.#end(answer.status);
    }
  }
}
