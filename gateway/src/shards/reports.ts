/** What the shards of a transaction have reported, until errands.ts acts on it. */
import type { ShardName } from "@quorate/sharding";
import { failure } from "./messages.ts";

export type Errand = { readonly kind: "set" | "lock"; readonly from: ShardName; readonly sql: string };

/** Of the errands of one statement. */
const maxCharacters = 32 * 1024 * 1024;

const locksTooMuch = failure({
  code: "54000",
  message: "this statement locks too many rows of a reference table",
  hint: "Lock the whole table with LOCK TABLE.",
});

export class Reports {
  /** For each reference table that a shard has changed: a digest, and its name. An older release tells none. */
  readonly copies = new Map<ShardName, string[]>();
  /** Those whose probes wait until the other members are free, see probes.ts. */
  readonly postponed = new Set<ShardName>();
  #errands: Errand[] = [];
  #characters = 0;
  readonly #triggers = new Set<string>();
  #repeatedTrigger: string | undefined;

  hear(from: ShardName, text: string): void {
    const [kind] = text.split(/[ \n]/, 1);
    const rest = text.slice((kind ?? "").length + 1);
    if (kind === "set" || kind === "lock") {
      this.#characters += rest.length;
      void (this.#characters <= maxCharacters && this.#errands.push({ kind, from, sql: rest }));
    } else if (kind === "copies") {
      this.copies.set(from, rest === "" ? [] : rest.split("\n"));
    } else if (kind === "trigger") {
      this.#repeatedTrigger ??= this.#triggers.has(rest) ? rest : undefined;
      this.#triggers.add(rest);
    }
  }

  get hasErrands(): boolean {
    return this.#characters > 0;
  }

  takeErrands(): Errand[] {
    const [errands, characters] = [this.#errands, this.#characters];
    this.dropErrands();
    if (characters > maxCharacters) {
      throw locksTooMuch;
    }
    return errands;
  }

  dropErrands(): void {
    this.#errands = [];
    this.#characters = 0;
  }

  /** One that the present statement has fired twice. */
  get repeatedTrigger(): string | undefined {
    return this.#repeatedTrigger;
  }

  statementBegins(): void {
    this.#triggers.clear();
    this.#repeatedTrigger = undefined;
  }
}
