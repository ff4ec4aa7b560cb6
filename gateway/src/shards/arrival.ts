/** A client that has logged in, while home is asked whether its database is sharded. */
import type { LinkOwner, ServerSideLink, Transport } from "../transport/transport.ts";
import { asFailure } from "./connections/messages.ts";

export class Arrival implements LinkOwner {
  readonly #link: ServerSideLink;
  readonly #transport: Transport;
  readonly #kept: Buffer[] = [];
  readonly #leaves: () => void;
  #over = false;

  /** `leaves`: gives up its place among the clients. */
  constructor(link: ServerSideLink, transport: Transport, leaves: () => void) {
    this.#leaves = leaves;
    this.#link = link;
    this.#transport = transport;
  }

  #once(action: () => void): void {
    if (!this.#over) {
      this.#over = true;
      this.#transport.turn(action);
      this.#leaves();
    }
  }

  becomes(make: () => LinkOwner): void {
    this.#once(() => {
      const owner = make();
      this.#link.giveTo(owner);
      if (this.#kept.length > 0) {
        const bytes = Buffer.concat(this.#kept);
        this.#link.resume();
        owner.data(bytes, 0, bytes.length);
      }
    });
  }

  refuse(error: unknown): void {
    this.#once(() => {
      const bytes = asFailure(error).asFatal;
      this.#link.send(bytes, 0, bytes.length);
      this.#link.close();
    });
  }

  data(bytes: Buffer, start: number, end: number): void {
    this.#kept.push(Buffer.from(bytes.subarray(start, end)));
    this.#link.pause();
  }

  drained(): void {}

  closed(): void {
    this.#once(() => {});
  }
}
