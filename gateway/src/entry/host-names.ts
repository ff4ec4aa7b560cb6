/**
 * Names of clients' addresses, for lines of pg_hba.conf with a host name. As for PostgreSQL, the name of an address
 * counts only if it leads back to the address.
 */
import { lookup, lookupService } from "node:dns/promises";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { isIn, readAddress, readNetwork } from "../config/address.ts";
import type { Transport } from "../transport/transport.ts";

/** Both fail if there is nothing. */
export type Resolver = {
  nameOf(address: string): Promise<string>;
  addressesOf(name: string): Promise<readonly string[]>;
};

/** Asks what PostgreSQL asks: /etc/hosts, DNS and whatever else the system is configured for. */
const system: Resolver = {
  nameOf: async (address) => (await lookupService(address, 0)).hostname,
  addressesOf: async (name) => (await lookup(name, { all: true })).map(({ address }) => address),
};

type Answer = (name: string | undefined, error: WireError | undefined) => void;
type Known = { readonly name: string | undefined; readonly atMs: number };

const keptMs = 10_000;
const maxKept = 1_000;
/** Strangers may come from any number of addresses. */
const maxAsked = 100;

const busy = wireError("FATAL", "53300", "too many host names are being looked up", {
  hint: "Lines of pg_hba.conf name hosts. Try again, or look whether the name server answers.",
});

export class HostNames {
  readonly #transport: Pick<Transport, "began" | "turn" | "nowMs">;
  readonly #resolver: Resolver;
  readonly #known = new Map<string, Known>();
  readonly #asked = new Map<string, Answer[]>();

  constructor(transport: Pick<Transport, "began" | "turn" | "nowMs">, resolver: Resolver = system) {
    this.#transport = transport;
    this.#resolver = resolver;
  }

  /** `done` gets no name if the address has none. */
  find(address: string, done: Answer): void {
    const known = this.#known.get(address);
    if (known !== undefined && this.#transport.nowMs() - known.atMs < keptMs) {
      done(known.name, undefined);
      return;
    }
    const asked = this.#asked.get(address);
    if (asked !== undefined) {
      asked.push(done);
      return;
    }
    if (this.#asked.size >= maxAsked) {
      done(undefined, busy);
      return;
    }
    this.#asked.set(address, [done]);
    this.#transport.began();
    void this.#look(address).then((name) => this.#transport.turn(() => this.#found(address, name)));
  }

  async #look(address: string): Promise<string | undefined> {
    try {
      const name = await this.#resolver.nameOf(address);
      const own = readNetwork(address);
      const leadsBack = (await this.#resolver.addressesOf(name)).some((each) => {
        const found = readAddress(each);
        return found !== undefined && isIn(found, own);
      });
      return leadsBack ? name : undefined;
    } catch {
      return undefined;
    }
  }

  #found(address: string, name: string | undefined): void {
    this.#known.delete(address);
    if (this.#known.size >= maxKept) {
      this.#known.delete(this.#known.keys().next().value ?? "");
    }
    this.#known.set(address, { name, atMs: this.#transport.nowMs() });
    const asked = this.#asked.get(address) ?? [];
    this.#asked.delete(address);
    for (const done of asked) {
      done(name, undefined);
    }
  }
}

/** `.example.org` stands for all names that end so. */
export function isNamed(name: string, pattern: string): boolean {
  const [left, right] = [name.toLowerCase(), pattern.toLowerCase()];
  return right.startsWith(".") ? left.endsWith(right) : left === right;
}
