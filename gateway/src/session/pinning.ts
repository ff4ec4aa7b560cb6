/** What ties a session to its server connection. */
import type { ProbeResult } from "../backend/probe.ts";
import type { Statement } from "../backend/statements.ts";
import { pins, probedPins } from "../facts/statement-facts.ts";

export class Pinning {
  #pins = 0;
  #identity = "";
  #doubt: "none" | "in this transaction" | "after a commit" = "none";
  #mayHaveMore = false;
  #notMade: Map<string, Statement> | undefined;
  #verbatim = false;

  get pins(): number {
    return this.#pins;
  }

  pin(reasons: number): void {
    this.#pins |= reasons;
  }

  unpin(reasons: number): void {
    this.#pins &= ~reasons;
  }

  found(result: ProbeResult): void {
    this.#pins = (this.#pins & ~probedPins) | result.pins;
    this.#identity = result.identity;
    this.#mayHaveMore = false;
  }

  /** The server has reported that a request may have left something behind, and nobody has looked since. */
  expectMore(): void {
    this.#mayHaveMore = true;
  }

  get onlyListens(): boolean {
    return this.#pins === pins.listen && !this.#verbatim && !this.#mayHaveMore;
  }

  /** The role that the session has taken. Empty if it has none. */
  get identity(): string {
    return (this.#pins & pins.role) === 0 ? "" : this.#identity;
  }

  /** Nothing does, as far as known. */
  get none(): boolean {
    return this.#pins === 0 && !this.#verbatim;
  }

  /** What the session has left on the server has to be looked at after the transaction. */
  get unsure(): boolean {
    return this.#doubt !== "none";
  }

  /** In a pipeline, the next transaction begins before anybody has looked at what the last one has left. */
  get mayHaveLeftState(): boolean {
    return this.#doubt === "after a commit";
  }

  doubt(): void {
    if (this.#doubt === "none") {
      this.#doubt = "in this transaction";
    }
  }

  noteCommit(): void {
    if (this.unsure) {
      this.#doubt = "after a commit";
    }
  }

  /** What would be found wasn't looked for while there was another reason to stay. */
  doubtIfPinned(): void {
    if ((this.#pins & probedPins) !== 0) {
      this.doubt();
    }
  }

  sure(): void {
    this.#doubt = "none";
  }

  /** Names of prepared statements are passed on as they are: SQL PREPARE and EXECUTE can see them. */
  get verbatim(): boolean {
    return this.#verbatim;
  }

  beVerbatim(): void {
    this.#verbatim = true;
    this.#pins |= pins.prepared;
  }

  /** The client's named statements that aren't on the server all the same: they could not be prepared there. */
  get notMade(): Map<string, Statement> | undefined {
    return this.#notMade;
  }

  couldNotMake(name: string, statement: Statement): void {
    this.#notMade ??= new Map();
    this.#notMade.set(name, statement);
  }

  /** None of its own names is on the server any more. */
  verbatimNoMore(): void {
    this.#verbatim = false;
    this.#notMade = undefined;
  }

  /** The session was cleaned. */
  clear(): void {
    this.#pins = 0;
    this.#doubt = "none";
    this.#mayHaveMore = false;
    this.verbatimNoMore();
  }
}
