/**
 * Keeps the last file descriptors of the process from clients. Connections to servers need some of them, and a client
 * can only be told why it is turned away while there is one for it: libuv drops it silently otherwise.
 */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Shared } from "../cluster/shared.ts";
import type { Login } from "../logins/login.ts";

const maxSpare = 512;
const warnEveryMs = 60_000;

export class SpareDescriptors {
  readonly #shared: Shared;
  readonly #limit: number;
  readonly #spare: number;
  readonly #error: WireError;
  /** Those who are turned away, until their startup packet has come and they can be told. */
  readonly #waiting = new Set<Login>();
  #warnedAtMs = Number.NEGATIVE_INFINITY;

  /** `limit`: as many descriptors as the process may have. */
  constructor(shared: Shared, limit: number) {
    this.#shared = shared;
    this.#limit = limit;
    this.#spare = Math.min(maxSpare, limit / 4);
    const text = `the gateway has too many connections for its limit of ${limit} open files`;
    this.#error = wireError("FATAL", "53300", text, {
      hint: "Raise that limit, or connect to another gateway.",
    });
  }

  /** Turns the login away if it has a spare descriptor. The kernel gives out the lowest free one, so no other was left. */
  check(login: Login, fd: number): void {
    if (fd < this.#limit - this.#spare) {
      return;
    }
    login.turnAway(this.#error);
    this.#waiting.add(login);
    for (const each of this.#waiting) {
      if (this.#waiting.size > this.#spare / 4 / this.#shared.config.workers) {
        each.failNow(this.#error);
      }
      if (each.over) {
        this.#waiting.delete(each);
      }
    }
    const nowMs = this.#shared.nowMs();
    if (nowMs - this.#warnedAtMs >= warnEveryMs) {
      this.#warnedAtMs = nowMs;
      const text =
        "too few file descriptors are left: turning new clients away; raise the limit of open files";
      this.#shared.log("warn", text, { limit: this.#limit });
    }
  }
}
