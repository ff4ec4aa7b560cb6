/** Stands for the client of a called statement: it keeps the rows for the function, and passes notices on. */
import { be } from "@quorate/wire/codec.ts";
import type { Transport } from "../../transport/transport.ts";
import { Client } from "../connections/client.ts";
import { failure } from "../connections/messages.ts";

const maxBytes = 32 * 1024 * 1024;

const tooMuch = failure({
  code: "53400",
  message: "a statement in a function can get at most 32 MB from other shards",
  hint: "Filter or aggregate its rows, or send the statement by itself.",
});

export class Collector extends Client {
  readonly #client: Client;
  readonly #rows: Buffer[] = [];
  #bytes = 0;

  constructor(client: Client, transport: Transport) {
    super(client.link, transport);
    this.#client = client;
  }

  /** Throws if there were too many to keep. */
  get rows(): readonly Buffer[] {
    if (this.#bytes > maxBytes) {
      throw tooMuch;
    }
    return this.#rows;
  }

  override send(bytes: Buffer): void {
    if (bytes[0] === be.notice) {
      this.#client.send(bytes);
      this.#client.flush();
    } else if (bytes[0] === be.dataRow) {
      this.#bytes += bytes.length;
      void (this.#bytes <= maxBytes && this.#rows.push(bytes));
    }
  }

  override get mark(): number {
    return this.#rows.length;
  }

  override get lastingEffects(): number {
    return this.#client.lastingEffects;
  }

  override takeBack(mark: number): boolean {
    this.#rows.length = mark;
    return true;
  }
}
