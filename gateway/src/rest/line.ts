/** An ordinary session at the gateway's own port, which takes several statements in one round trip. */

import { Socket } from "node:net";
import type { Rows, Statement } from "@quorate/rest";
import { cancelRequest, int32Bytes, message, syncBytes } from "@quorate/wire/build.ts";
import pg from "pg";
import { serialize } from "pg-protocol";
import { callerMessage, maxCallerLength } from "../backend/client-marks.ts";
import { isIn, readAddress, readNetwork } from "../config/address.ts";
import { leftoversName, restApplication } from "../session/leftovers.ts";
import type { Cancellation } from "./cancellation.ts";
import { refusals } from "./refusals.ts";
import type { Setup } from "./setup.ts";
import type { Caller } from "./tokens.ts";

/** How long the answer to a cancelled statement may take. */
const cancelMs = 2_000;

export const plain = (text: string): Statement => ({ text, values: [] });

const withExactNumbers = (_key: string, value: unknown, parsed?: { readonly source?: string }): unknown =>
  typeof value === "number" ? parsed?.source : value;

function socketFor({ proxyFrom }: Setup["gateway"]): Socket {
  const socket = new Socket();
  return socket.once("connect", () => {
    const own = readAddress(socket.localAddress ?? "");
    if (own !== undefined && proxyFrom.some((network) => isIn(own, readNetwork(network)))) {
      socket.write("PROXY UNKNOWN\r\n");
    }
  });
}

export class Line {
  readonly client: pg.Client;
  readonly #gateway: Setup["gateway"];
  #usable = true;
  #hasLeftovers = false;
  #inTransaction = false;
  /** An error comes before the end of its request. */
  #ready = Promise.withResolvers<void>();
  #heard: ((bytes: number) => void) | undefined;

  constructor({ config, gateway, password }: Setup, read: string) {
    this.#gateway = gateway;
    this.client = new pg.Client({
      host: gateway.host,
      port: gateway.port,
      stream: () => socketFor(gateway),
      // The other end is this process. Its certificate need not name this address.
      ssl: gateway.tls && { rejectUnauthorized: false },
      enableChannelBinding: true,
      user: config.user,
      database: config.database,
      password: () => password ?? "",
      application_name: restApplication,
      options: `-c quorate.read=${read} -c standard_conforming_strings=on`,
      connectionTimeoutMillis: Math.max(config.requestMs, 10_000),
    });
    this.client.on("error", () => this.close());
    this.client.connection.on("parameterStatus", ({ parameterName }) => {
      this.#hasLeftovers ||= parameterName === leftoversName;
    });
    this.client.connection.on("readyForQuery", ({ status }) => {
      this.#inTransaction = status !== "I";
      this.#ready.resolve();
    });
  }

  get usable(): boolean {
    return this.#usable;
  }

  async open(): Promise<this> {
    await this.client.connect().catch((error) => {
      this.close();
      throw error;
    });
    this.client.connection.stream.prependListener("data", (chunk: Buffer) => this.#heard?.(chunk.length));
    return this;
  }

  /** Tells the gateway for whom the next statements are, if it logs that (backend/client-marks.ts). */
  serve({ peer, role, claims }: Caller): void {
    if (this.#gateway.logClients === true) {
      const { sub } = JSON.parse(claims, withExactNumbers) as { readonly sub?: unknown };
      const text = `the REST client ${peer} ${JSON.stringify({ role, sub })}`;
      const ascii = text.replace(
        /[^ -~]/g,
        (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`,
      );
      this.client.connection.stream.write(
        message(callerMessage, Buffer.from(ascii.slice(0, maxCallerLength))),
      );
    }
  }

  /** Outside of a transaction the statements are one, and it is committed when this returns. */
  async run(
    statements: readonly Statement[],
    cancellation?: Cancellation,
    maxBytes = Number.POSITIVE_INFINITY,
  ): Promise<Rows[]> {
    let running = true;
    cancellation?.onEnd(() => running && this.#cancel());
    const { promise, resolve, reject } = Promise.withResolvers<Rows[]>();
    const messages = statements.flatMap(({ text, values }) => [
      serialize.parse({ text }),
      serialize.bind({ values }),
      serialize.execute(),
    ]);
    const results: Rows[] = [];
    const rows: Rows[number][] = [];
    this.#ready = Promise.withResolvers();
    let bytes = 0;
    this.#heard = (more) => {
      bytes += more;
      if (bytes > maxBytes) {
        reject(refusals.answer(maxBytes));
        this.#cancel();
        this.close();
      }
    };
    this.client.query({
      submit: ({ stream }: pg.Connection) => void stream.write(Buffer.concat([...messages, syncBytes])),
      handleDataRow: ({ fields }: { fields: Rows[number] }) => rows.push(fields),
      handleCommandComplete: () => results.push(rows.splice(0)),
      handleReadyForQuery: () => resolve(results),
      handleError: reject,
    });
    try {
      return await promise;
    } finally {
      running = false;
      this.#heard = undefined;
    }
  }

  /** The next request finds nothing of the last one. */
  async clean(): Promise<void> {
    await this.#ready.promise;
    if (this.#inTransaction) {
      await this.client.query("ROLLBACK");
    }
    if (this.#hasLeftovers && this.#gateway.logClients === true) {
      this.close(); // It may stay pinned to its server, which is told of a new caller only when it is handed over.
    } else if (this.#hasLeftovers) {
      this.#hasLeftovers = false;
      await this.client.query("DISCARD ALL");
      if (this.#hasLeftovers) {
        this.close(); // What is left, such as a connection of dblink, ends only with its server process.
      }
    }
  }

  /** It takes no further request, which a late cancel could hit. */
  #cancel(): void {
    this.#usable = false;
    const { processID, secretKey } = this.client as unknown as { processID: number; secretKey: number };
    const socket = socketFor(this.#gateway).on("error", () => this.close());
    socket.connect(this.#gateway.port, this.#gateway.host, () =>
      socket.write(cancelRequest(Buffer.concat([int32Bytes(processID), int32Bytes(secretKey)]))),
    );
    setTimeout(() => {
      socket.destroy();
      this.close();
    }, cancelMs);
  }

  close(): void {
    this.#usable = false;
    this.#ready.resolve();
    this.client.connection.stream.destroy();
  }
}
