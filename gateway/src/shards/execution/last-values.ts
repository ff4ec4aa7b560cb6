/**
 * What currval() and lastval() give in one session. See extension/src/sharding/calls/last_values.c.
 *
 * A statement may draw in another order than on one server. A value that depends on that order is refused.
 */
import type { ShardName } from "@quorate/sharding";
import { unsupported } from "../connections/messages.ts";

/** A session that keeps making sequences must not fill the memory. The oldest go first. */
const maxSequences = 10_000;

/** The key of lastval(). The other keys are the names of sequences, in hex. */
const latest = "";

/** In the place of a value, or of the shard that has drawn it. */
const several = "*";

const drawnOnSeveral = unsupported(
  "currval() or lastval() after a statement that has drawn values on several shards",
  "Use INSERT ... RETURNING.",
);

const drawnApart = unsupported(
  "currval() or lastval() in an insert that draws its values in a separate step",
  "Fetch the value with a statement of its own, and pass it as a parameter.",
);

/** A client's statement, or one that a function has handed over. */
type Statement = {
  readonly outer: Statement | undefined;
  /** For each key, the shard that has drawn. */
  readonly drawers: Map<string, ShardName>;
  asked: Set<string> | undefined;
  /** The gateway computes its rows or their ids before it inserts them. */
  isInSteps: boolean;
};

const newStatement = (outer?: Statement): Statement => ({
  outer,
  drawers: new Map(),
  asked: undefined,
  isInSteps: false,
});

export class LastValues {
  /** `latest` has the key of a sequence as its value. */
  readonly #values = new Map<string, string>();
  /** The values from before the client's statement, for the keys that it has changed. */
  #before: Map<string, string | undefined> | undefined;
  /** Undefined while it has had nothing to do with sequences. */
  #statement: Statement | undefined;

  statementBegins(): void {
    this.#before = undefined;
    this.#statement = undefined;
  }

  /** The client's statement runs again, and must not see what its first attempt has drawn. */
  takeBack(): void {
    for (const [key, value] of this.#before ?? []) {
      void (value === undefined ? this.#values.delete(key) : this.#values.set(key, value));
    }
    this.statementBegins();
  }

  /** The statement's function waits meanwhile, so the order of the draws is known. */
  async inCall<Result>(run: () => Promise<Result>): Promise<Result> {
    const outer = this.#statement;
    this.#statement = newStatement(outer);
    try {
      return await run();
    } finally {
      this.#statement = outer;
    }
  }

  #present(): Statement {
    this.#statement ??= newStatement();
    return this.#statement;
  }

  runsInSteps(): void {
    this.#present().isInSteps = true;
  }

  /** Throws if an earlier step has asked for a value that a later one has replaced. */
  checkSteps(): void {
    const { asked = [], drawers } = this.#present();
    if ([...asked].some((key) => drawers.has(key))) {
      throw drawnApart;
    }
  }

  /** `told`: "VALUE NAME", or "VALUE set NAME" after setval(). It is empty if the shard has drawn values that it can't tell. */
  hear(from: ShardName, told: string): void {
    const [value = "", second, third] = told.split(" ");
    if (value === "" || second === undefined) {
      this.forget();
      return;
    }
    this.#set(from, third ?? second, value);
    if (third === undefined) {
      this.#set(from, latest, second);
    }
  }

  #set(from: ShardName, key: string, value: string): void {
    const { drawers } = this.#present();
    const drawer = (drawers.get(key) ?? from) === from ? from : several;
    drawers.set(key, drawer);
    this.#before ??= new Map();
    if (!this.#before.has(key)) {
      this.#before.set(key, this.#values.get(key));
    }
    this.#values.set(key, drawer === several ? several : value);
    if (this.#values.size > maxSequences) {
      this.#values.delete(this.#values.keys().next().value as string);
    }
  }

  /** An empty name asks for lastval(). */
  answer(name: string): string {
    const asked = Buffer.from(name).toString("hex");
    for (let each: Statement | undefined = this.#present(); each !== undefined; each = each.outer) {
      if (each.isInSteps && each.drawers.has(asked)) {
        throw drawnApart;
      }
      each.asked = (each.asked ?? new Set<string>()).add(asked);
    }
    const key = asked === latest ? this.#values.get(latest) : asked;
    const value = key === undefined ? undefined : this.#values.get(key);
    if (key === several || value === several) {
      throw drawnOnSeveral;
    }
    return value === undefined ? "none" : `${value} ${key}`;
  }

  forget(): void {
    this.#values.clear();
  }
}
