/** The connections of one server that have shown a certificate. They end when it is no longer trusted. */
import type { Socket } from "node:net";
import { type Distrust, distrustOf, parseTrust, type Trust, whyDistrusted } from "./trust.ts";

export class TrustedConnections {
  readonly #open = new Map<Socket, Buffer>();
  #trust: Trust;

  /** `authority`: the text of ca.pem. */
  constructor(authority: string) {
    this.#trust = parseTrust(authority);
  }

  /** Undefined: it is admitted. `certificate` is slow, and is called once for a connection that is. */
  refusalOf(socket: Socket, certificate: () => Buffer | undefined): Distrust | undefined {
    const der = this.#open.has(socket) ? undefined : certificate();
    if (der === undefined) {
      return undefined;
    }
    const distrust = distrustOf(this.#trust, der);
    if (distrust === undefined && !socket.destroyed) {
      this.#open.set(
        socket.once("close", () => this.#open.delete(socket)),
        der,
      );
    }
    return distrust;
  }

  whyRefused(socket: Socket, certificate: () => Buffer | undefined): string | undefined {
    return this.refusalOf(socket, certificate)?.why;
  }

  update(authority: string): void {
    this.#trust = parseTrust(authority);
    for (const [socket, der] of this.#open) {
      if (whyDistrusted(this.#trust, der) !== undefined) {
        this.#open.delete(socket.destroy());
      }
    }
  }
}
