/** Cancel requests that may reach a connection's process: it must not be given to another client meanwhile. */
import type { WireError } from "@quorate/wire/errors.ts";

export class Cancels {
  #sent = 0;
  #reason: WireError | undefined;
  /** Why the request in flight is being cancelled, if no limit is the reason. */
  #purpose: "to repeat it" | "to end it" | undefined;
  /** "soon": it is barred if the request in flight ends before its cancel request arrives. */
  #bar: "none" | "soon" | "barred" = "none";
  #late = false;
  #isHeld = false;

  /** Some are on their way. */
  get pending(): boolean {
    return this.#sent > 0;
  }

  sent(): void {
    this.#sent++;
  }

  delivered(): void {
    this.#sent--;
  }

  /** One was delivered while the server couldn't be asked anything: it may still arrive. */
  beLate(): void {
    this.#late = true;
  }

  takeLate(): boolean {
    const late = this.#late;
    this.#late = false;
    return late;
  }

  /** The request in flight is being cancelled for this reason. */
  get reason(): WireError | undefined {
    return this.#reason;
  }

  because(reason: WireError): void {
    this.#reason = reason;
  }

  /** The cancel request that follows is meant only for the request in flight, although it keeps the server's error. */
  onlyForRequest(): void {
    this.#bar = this.barred ? "barred" : "soon";
  }

  /** Its client, or a limit, wants the request in flight to end. So it must not be repeated. */
  get isWanted(): boolean {
    return this.#purpose === "to end it" || this.#reason !== undefined;
  }

  /** The leader has said that it holds the request in flight, of which nothing has run. */
  get isHeld(): boolean {
    return this.#isHeld;
  }

  noteHeld(isHeld: boolean): void {
    this.#isHeld = isHeld;
  }

  /** The request in flight is being cancelled to be made again elsewhere. */
  get takesBack(): boolean {
    return this.#purpose === "to repeat it";
  }

  takeBack(): void {
    this.#purpose = "to repeat it";
    this.#bar = "barred";
  }

  /** The client cancels it. */
  takeBackNoMore(): void {
    this.#purpose = "to end it";
  }

  /** One of ours may still come: the server gets nothing that could be hit instead. */
  get barred(): boolean {
    return this.#bar === "barred";
  }

  unbar(): void {
    this.#bar = "none";
  }

  /** `last`: no other request is on its way. */
  requestDone(last: boolean): void {
    if (last && (this.#reason !== undefined || this.#bar === "soon") && this.#sent > 0) {
      this.#bar = "barred"; // ours may still come, and would hit the next request
    } else if (last && this.#bar === "soon") {
      this.#bar = "none";
    }
    this.#reason = undefined;
    this.#purpose = undefined;
    this.#isHeld = false;
  }
}
