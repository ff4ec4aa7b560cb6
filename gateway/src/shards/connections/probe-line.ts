/**
 * The connection on which a worker sends probes and their verdicts to one shard. Sessions that wait for a probe may hold
 * all other connections of the pool, so this one is beyond its size, and is kept while probes keep coming. No call on it waits for a lock. Those
 * that come meanwhile go together, and share one proof of the leader.
 */
import { int32Bytes, message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../../backend/connection.ts";
import type { InternalResult } from "../../backend/holder.ts";
import { OwnWaiter } from "../../backend/own-waiter.ts";
import type { Pool } from "../../backend/pool.ts";
import { literal } from "../../backend/settings.ts";
import { sameEndpoint } from "../../route/endpoint.ts";
import type { Transport } from "../../transport/transport.ts";
import { failure } from "./messages.ts";

/** In this order, because a probe waits for its quorum. */
const routines = ["answer_probes", "probe", "sizes", "statistics", "draws"] as const;

export type Routine = (typeof routines)[number];

type Call = {
  readonly routine: Routine;
  readonly text: string;
  /** Its query has failed, perhaps by another call's fault. */
  isAlone: boolean;
  readonly resolve: (line: string) => void;
  readonly reject: (error: unknown) => void;
};

const idleMs = 100;
/** Then the pool gets the connection back for a moment, and may replace it. */
const longestKeptMs = 5_000;
const maxCharacters = 512 * 1024;

/** A client can't make this setting. */
export const asGateway = (sql: string): string => `SET LOCAL quorate.deciding = 'probe'; ${sql}`;

/** It gives a line for each text. */
export const callSql = (routine: Routine, texts: readonly string[]): string =>
  asGateway(`SELECT quorate.${routine}(ARRAY[${texts.map(literal)}])`);

/** What `quorate.open_line()` has said on a connection, see extension/src/sharding/gateway/line.c. */
type LineKey = { readonly oid: number; readonly key: string };

const keys = new WeakMap<Connection, LineKey>();

type Group = readonly [Routine, readonly Call[]];

/** An insert waits for these, so a server is spared the parser and the planner. */
const takesKey = ([routine]: Group): boolean => routine === "probe" || routine === "answer_probes";

function functionCall({ oid, key }: LineKey, [routine, calls]: Group): Buffer {
  const texts = [key, routine, calls.map(({ text }) => text).join("\n")];
  const values = texts.flatMap((text) => [int32Bytes(Buffer.byteLength(text)), text]);
  // No formats, so all is text. Then the number of arguments, and after them the format of the result.
  return message(fe.functionCall, int32Bytes(oid), int32Bytes(texts.length), ...values, Buffer.alloc(2));
}

/** The server or its leadership is at fault, and no call. */
const isOfServer = (error: WireError | undefined): boolean => /^(08|57|QR)/.test(error?.code ?? "");

const lines = new WeakMap<Pool, ProbeLine>();

export function lineOf(pool: Pool, transport: Transport): ProbeLine {
  const line = lines.get(pool) ?? new ProbeLine(pool, transport);
  lines.set(pool, line);
  return line;
}

export class ProbeLine extends OwnWaiter {
  readonly #pool: Pool;
  readonly #transport: Transport;
  #calls: Call[] = [];
  #state:
    | { readonly kind: "none" | "waiting" }
    | { readonly kind: "idle" | "busy"; readonly server: Connection; readonly sinceMs: number } = {
    kind: "none",
  };
  #timer: NodeJS.Timeout | undefined;

  constructor(pool: Pool, transport: Transport) {
    super();
    this.#pool = pool;
    this.#transport = transport;
  }

  override get urgent(): boolean {
    return true;
  }

  /** Whoever asks has a server connection, which PAUSE waits for. */
  get passesPause(): true {
    return true;
  }

  call(routine: Routine, text: string): Promise<string> {
    return new Promise((resolve, reject) => {
      this.#calls.push({ routine, text, isAlone: false, resolve, reject });
      this.#transport.turn(() => this.#goOn());
    });
  }

  granted(server: Connection): void {
    this.#state = { kind: "idle", server, sinceMs: this.#pool.host.nowMs() };
    this.#send(server);
  }

  refused(error: WireError): void {
    this.#state = { kind: "none" };
    this.#pool.widen(false);
    this.#transport.began();
    for (const { reject } of this.#calls.splice(0)) {
      reject(failure(error));
    }
  }

  #goOn(): void {
    const [state, pool] = [this.#state, this.#pool];
    if (state.kind === "none" && this.#calls.length > 0) {
      this.#state = { kind: "waiting" };
      pool.widen(true);
      const server = pool.acquire(this);
      void (server && this.granted(server));
    } else if (state.kind === "idle") {
      const { server, sinceMs } = state;
      const isSound = server.phase !== "closed" && sameEndpoint(server.endpoint, pool.endpoint);
      if (isSound && pool.host.nowMs() - sinceMs < longestKeptMs) {
        this.#send(server);
      } else {
        this.#giveBack();
      }
    }
  }

  /** With calls left it stands in line first, so it gets the connection again. */
  #giveBack(): void {
    const state = this.#state;
    if (state.kind === "idle") {
      this.#state = { kind: "none" };
      this.#pool.widen(false);
      this.#goOn();
      void (state.server.phase !== "closed" && this.#pool.release(state.server));
    }
  }

  #take(): Call[] {
    let characters = 0;
    const end = this.#calls.findIndex(({ text, isAlone }, at) => {
      characters += text.length;
      return at > 0 && (isAlone || characters > maxCharacters || this.#calls[0]?.isAlone === true);
    });
    return this.#calls.splice(0, end < 0 ? this.#calls.length : end);
  }

  #send(server: Connection): void {
    const state = this.#state;
    const calls = this.#take();
    if (calls.length === 0 || state.kind !== "idle") {
      this.#timer ??= setTimeout(() => this.#transport.turn(() => this.#giveBack()), idleMs).unref();
      this.#timer.refresh();
      return;
    }
    this.#state = { ...state, kind: "busy" };
    const groups = [...Map.groupBy(calls, ({ routine }) => routine)].sort(
      ([one], [other]) => routines.indexOf(one) - routines.indexOf(other),
    );
    const key = keys.get(server);
    if (key !== undefined && groups.every(takesKey)) {
      for (const group of groups) {
        server.internalMessages(functionCall(key, group), (result) => {
          this.#transport.began();
          if (result.error === undefined || isOfServer(result.error)) {
            this.#settle(group[1], result);
          } else {
            keys.delete(server); // the extension may have been made again
            this.#calls.unshift(...group[1]);
          }
          if (group === groups.at(-1)) {
            this.#state = state;
            this.#goOn();
          }
        });
      }
      return;
    }
    const opens = key === undefined && groups.some(takesKey);
    const sql = groups.map(([routine, own]) =>
      callSql(
        routine,
        own.map(({ text }) => text),
      ),
    );
    const opening = opens ? `; ${asGateway("SELECT quorate.open_line()")}` : "";
    server.internal(sql.join("; ") + opening, ({ rows, error }) => {
      this.#state = state;
      this.#transport.began();
      const [oid, given] = rows[groups.length]?.[0]?.split(" ") ?? [];
      if (given !== undefined) {
        keys.set(server, { oid: Number(oid), key: given });
      }
      this.#settle(
        groups.flatMap(([, own]) => own),
        { rows: rows.slice(0, groups.length), error },
      );
      this.#goOn();
    });
  }

  #settle(calls: readonly Call[], { rows, error }: InternalResult): void {
    const answers = rows.flatMap(([text]) => (text ?? "").split("\n"));
    const open = calls.slice(answers.length);
    answers.forEach((answer, at) => void calls[at]?.resolve(answer));
    if (open.length > 1 && !isOfServer(error)) {
      this.#calls.unshift(...open.map((call) => ({ ...call, isAlone: true })));
      return;
    }
    for (const { reject } of open) {
      reject(failure(error ?? { code: "XX000", message: "a probe has got no answer" }));
    }
  }
}
