/** A transaction of a sharded session: the legs that take part, and what one that joins late must do first. */
import type { ShardName } from "@quorate/sharding";
import type { Leg } from "./leg.ts";
import type { Guards } from "./legs.ts";

export type Entry =
  /** BEGIN, and SET TRANSACTION: they also count for a chained transaction. */
  | { readonly kind: "mode"; readonly sql: string }
  | { readonly kind: "savepoint"; readonly sql: string; readonly name: string }
  | { readonly kind: "set"; readonly sql: string }
  /** A query that calls set_config: its messages, and the rows that it must give on every shard. */
  | { readonly kind: "call"; readonly bytes: Buffer; readonly rows: Buffer }
  /** SET quorate.shard, which no server hears of. */
  | { readonly kind: "aim"; readonly shard: ShardName | undefined; readonly local: boolean };

export type Member = {
  /** False: it has only done what the log says, so it can leave and join again. */
  worked: boolean;
  /** As far as they are known to be in effect. */
  guards: Guards;
};

export type Mark =
  /** It has changed definitions, so it has a map of its own. */
  | "defines"
  /** It has changed the search path or the role. */
  | "names"
  | "notifies"
  /** The log lacks entries. */
  | "overflows";

/** What holds once it uses a second shard. `oneSnapshot`: REPEATABLE READ or SERIALIZABLE. */
export type Spread = { readonly oneSnapshot: boolean; readonly guards: Guards };

const mostEntries = 10_000;

export class Transaction {
  readonly members = new Map<Leg, Member>();
  /** The members that the present statement has worked on, and whether they had worked before it. */
  readonly touched = new Map<Leg, boolean>();
  /** Settings that were copied from one member to the others. */
  readonly shared = new Set<string>();
  readonly marks = new Set<Mark>();
  #log: Entry[];
  #explicit: boolean;
  #phase: "open" | "failed" | "ending" = "open";
  #spread: Spread | undefined;
  /** The member that ran code of the user last. `shared`: the others have what that has set. */
  #setter: { readonly leg: Leg; readonly shared: boolean } | undefined;

  /** Without `modes` it is implicit: it ends with its request. */
  constructor(modes?: readonly Entry[]) {
    this.#explicit = modes !== undefined;
    this.#log = [...(modes ?? [{ kind: "mode", sql: "BEGIN" }])];
  }

  get explicit(): boolean {
    return this.#explicit;
  }

  get phase(): "open" | "failed" | "ending" {
    return this.#phase;
  }

  to(phase: "open" | "failed" | "ending"): void {
    this.#phase = phase;
  }

  get log(): readonly Entry[] {
    return this.#log;
  }

  get spread(): Spread | undefined {
    return this.#spread;
  }

  spreads(spread: Spread): void {
    this.#spread = spread;
  }

  ranCode(leg: Leg): void {
    this.#setter = { leg, shared: false };
  }

  /** The member whose settings this shard may lack. The caller shares them. */
  takeSetter(shard: ShardName): Leg | undefined {
    const setter = this.#setter;
    if (setter === undefined || setter.shared || setter.leg.shard === shard) {
      return undefined;
    }
    this.#setter = { leg: setter.leg, shared: true };
    return setter.leg;
  }

  get workers(): Leg[] {
    return [...this.members].filter(([, { worked }]) => worked).map(([leg]) => leg);
  }

  memberAt(shard: ShardName): Leg | undefined {
    return [...this.members.keys()].find((leg) => leg.shard === shard);
  }

  /** BEGIN has come while it was implicit. */
  begins(sql: string): void {
    this.#explicit = true;
    this.#log[0] = { kind: "mode", sql };
  }

  add(entry: Entry): void {
    if (this.#log.length >= mostEntries && (entry.kind === "set" || entry.kind === "call")) {
      this.marks.add("overflows");
    } else {
      this.#log.push(entry);
    }
  }

  /** -1: there is none. */
  savepointAt(name?: string): number {
    return this.#log.findLastIndex((each) => each.kind === "savepoint" && (name ?? each.name) === each.name);
  }

  /** What was set since then stays. */
  release(at: number): void {
    this.#log = this.#log.filter((each, index) => index < at || each.kind !== "savepoint");
  }

  rollBackTo(at: number): void {
    this.#log.length = at + 1;
    this.#phase = "open";
    this.#setter &&= { ...this.#setter, shared: false }; // they may have been shared after the savepoint
    this.forgetGuards();
  }

  forgetGuards(): void {
    for (const member of this.members.values()) {
      member.guards = {};
    }
  }
}
