/** What a pool knows of its database, and what its clients have made up there. */

import type { DatabaseTraits } from "./look-around.ts";
import type { Reported, Settings } from "./settings.ts";

const maxCustomNames = 1000;
/** Clients may put anything into application_name: a process id, a kilobyte. */
const maxGreetings = 200;
const functionsGoodForMs = 60_000;

/** A question whose answer others await, too; they are told whether the server has refused it. */
export type Asking = { readonly atMs: number; readonly waiting: ((refused: boolean) => void)[] };

/** What a server has reported to a new session, and the defaults that it had then. */
type Greeting = { readonly reported: Reported; readonly defaults: Settings | undefined };

export class Known {
  readonly #greetings = new Map<string, Greeting>();
  readonly #customNames = new Set<string>();
  /** When the bodies of functions were last read. */
  #functionsReadAtMs = Number.NEGATIVE_INFINITY;
  #writers: readonly string[] = [];
  #writersReadAtMs = Number.NEGATIVE_INFINITY;
  #asking: Asking | undefined;
  #found: DatabaseTraits = {
    hasExtension: false,
    listsSettings: false,
    loginTriggers: false,
    identity: undefined,
    isImport: false,
  };

  /** As it was when a connection was opened last. */
  get traits(): DatabaseTraits {
    return this.#found;
  }

  found(traits: DatabaseTraits): void {
    this.#found = traits;
  }

  /** What a server reports after login with these settings: a later client needs no server to be greeted. */
  get greetings(): ReadonlyMap<string, Greeting> {
    return this.#greetings;
  }

  noteGreeting(settings: string, reported: Reported, defaults?: Settings): void {
    if (this.#greetings.size >= maxGreetings) {
      this.#greetings.clear();
    }
    this.#greetings.set(settings, { reported, defaults });
  }

  forgetGreetings(): void {
    this.#greetings.clear();
  }

  /** Names of settings that clients made up, as far as seen. They aren't needed where the extension lists them. */
  get customNames(): ReadonlySet<string> {
    return this.#customNames;
  }

  noteCustomNames(names: readonly string[]): void {
    if (!this.#found.listsSettings && this.#customNames.size < maxCustomNames) {
      for (const name of names) {
        this.#customNames.add(name);
      }
    }
  }

  /** What a text may name and thereby write (session/writers.ts), if it was asked at this time or later. */
  writers(sinceMs: number): readonly string[] | undefined {
    return this.#writersReadAtMs >= sinceMs ? this.#writers : undefined;
  }

  /** True: somebody has asked at this time or later, and `then` follows the answer. */
  awaitWriters(sinceMs: number, then: Asking["waiting"][number]): boolean {
    const asking = this.#asking;
    if (asking === undefined || asking.atMs < sinceMs) {
      return false;
    }
    asking.waiting.push(then);
    return true;
  }

  asksWriters(nowMs: number): Asking {
    this.#asking = { atMs: nowMs, waiting: [] };
    return this.#asking;
  }

  /** To those who awaited this answer. */
  writersAnswered({ waiting }: Asking, refused: boolean): void {
    if (this.#asking?.waiting === waiting) {
      this.#asking = undefined;
    }
    for (const then of waiting) {
      then(refused);
    }
  }

  noteWriters(names: readonly string[], nowMs: number): void {
    this.#writers = names;
    this.#writersReadAtMs = nowMs;
  }

  /** Functions may have changed: the next look reads their bodies. */
  forgetFunctions(): void {
    this.#writersReadAtMs = Number.NEGATIVE_INFINITY;
    this.#functionsReadAtMs = Number.NEGATIVE_INFINITY;
  }

  /** Whether it is time to read the bodies of functions (again). */
  readFunctionsNow(nowMs: number): boolean {
    if (nowMs - this.#functionsReadAtMs < functionsGoodForMs) {
      return false;
    }
    this.#functionsReadAtMs = nowMs;
    return true;
  }
}
