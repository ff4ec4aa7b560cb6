/**
 * Who may log in from where (`access` in gateway.json), by the rules of pg_hba.conf: the first that fits counts, and
 * without one nobody gets in. The server itself can't tell: it sees the gateway's address.
 */
import { networkInterfaces } from "node:os";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { readAddress, readNetwork } from "../config/address.ts";
import type { Config } from "../config/config.ts";
import { type FinderOptions, LineFinder } from "./line-finder.ts";
import { type Line, type Own, type Visitor, whoIs } from "./lines.ts";

/** `reason`: for the log. A stranger needn't know which rule it was. */
export type Refusal = WireError & { readonly reason?: string };

const tlsOf = { host: undefined, hostssl: true, hostnossl: false } as const;

export class AccessRules {
  readonly #rules: readonly Line[];
  readonly #finder: LineFinder<Line> | undefined;

  constructor(access: Config["access"], options: FinderOptions) {
    this.#rules = (access ?? []).map(({ type, database, user, address, action }) => ({
      tls: tlsOf[type],
      databases: [database].flat(),
      users: [user].flat(),
      places: [address].flat().map(readPlace),
      allows: action === "allow",
    }));
    this.#finder = access && new LineFinder(this.#rules, options);
  }

  /** `done` gets the refusal, if there is one. */
  judge(visitor: Visitor, done: (refusal: Refusal | undefined) => void): void {
    if (this.#finder === undefined) {
      done(undefined);
      return;
    }
    this.#finder.find(visitor, (rule, error) => done(error ?? this.#refusalBy(rule, visitor)));
  }

  #refusalBy(rule: Line | undefined, visitor: Visitor): Refusal | undefined {
    if (rule === undefined) {
      return wireError("FATAL", "28000", `no access rule of the gateway for ${whoIs(visitor)}`);
    }
    if (rule.allows) {
      return undefined;
    }
    const text = `the gateway's access rules reject connection for ${whoIs(visitor)}`;
    const number = this.#rules.indexOf(rule) + 1;
    return { ...wireError("FATAL", "28000", text), reason: `${text} (rule ${number} of access)` };
  }
}

function readPlace(text: string): Line["places"][number] {
  if (text === "all" || text === "samehost" || text === "samenet") {
    return text;
  }
  const isNumeric = readAddress(text.split("/", 1)[0] ?? "") !== undefined;
  return isNumeric ? readNetwork(text) : { name: text };
}

/** Interfaces may come and go. To ask for them at each login would cost too much. */
const ownForMs = 1_000;

export function ownNetworks(nowMs: () => number): () => Own {
  let own: Own = { samehost: [], samenet: [] };
  let untilMs = Number.NEGATIVE_INFINITY;
  return () => {
    if (nowMs() > untilMs) {
      const all = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
      own = {
        samehost: all.map(({ address }) => readNetwork(address)),
        samenet: all.flatMap(({ cidr }) => (cidr === null ? [] : [readNetwork(cidr)])),
      };
      untilMs = nowMs() + ownForMs;
    }
    return own;
  };
}
