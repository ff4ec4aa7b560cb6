/**
 * Every shard has all new rows of an INSERT with a write in WITH, and returns its own. The gateway holds them, to give them
 * the order of their source. See extension/src/sharding/relays/row_outcomes.c.
 */
import { be } from "@quorate/wire/codec.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { End } from "./context.ts";
import type { Reply } from "./reply.ts";

/** More than this is no error, but the client then gets the rows shard by shard. */
const maxHeldBytes = 32 * 1024 * 1024;

export class ReturnedRows {
  readonly #reply: Reply;
  readonly #held: { readonly row: Buffer; number: number }[] = [];
  #roomBytes: number;

  /** Without `hasOrder`, it passes all rows on at once. */
  constructor(reply: Reply, hasOrder: boolean) {
    this.#reply = reply;
    this.#roomBytes = hasOrder ? maxHeldBytes : 0;
  }

  async run(shardSession: ShardSession, request: Buffer): Promise<End> {
    const first = this.#held.length;
    const end = await this.#reply.run(shardSession, request, (message) => this.#hear(message));
    const numbers = this.#reply.context.transactions.current?.reports.takeReturned(shardSession.shard);
    for (const [at, own] of this.#held.slice(first).entries()) {
      own.number = numbers?.[at] ?? 0;
    }
    return end;
  }

  #hear(message: Buffer): void {
    if (message[0] !== be.dataRow) {
      this.#reply.hear(message);
      return;
    }
    this.#held.push({ row: message, number: 0 });
    this.#roomBytes -= message.length;
    void (this.#roomBytes < 0 && this.#pass());
  }

  #pass(): void {
    this.#held.splice(0).forEach(({ row }) => void this.#reply.hear(row));
  }

  /** After the last shard. Rows without a number are the first of the source, or have no order. */
  send(): void {
    this.#held.sort((one, other) => one.number - other.number);
    this.#pass();
  }
}
