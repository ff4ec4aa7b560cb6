/** Queries that an operator has banned. Each worker has all bans; the main thread keeps them for workers that start later. */
import { parseDuration } from "@quorate/common";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { fingerprintName, readFingerprint } from "./query.ts";

export type Ban = {
  readonly fingerprint: number;
  /** The operator's name on the console. */
  readonly by: string;
  /** Times of day, which all threads have in common. */
  readonly sinceMs: number;
  /** Infinity: until somebody lifts it. */
  readonly untilMs: number;
  /** The query, for workers and processes that have never seen it. */
  readonly text?: string;
};

const maxBans = 1_000;
const usage = "BAN QUERY fingerprint, or BAN QUERY fingerprint FOR 10min (s, min, h, d)";

export class Bans {
  readonly #all = new Map<number, Ban>();
  readonly #refused = new Map<number, number>();

  /** Most of the time there is none, and nothing else has to be looked at. */
  get none(): boolean {
    return this.#all.size === 0;
  }

  has(fingerprint: number): boolean {
    const ban = this.#all.get(fingerprint);
    if (ban !== undefined && ban.untilMs <= Date.now()) {
      this.lift(fingerprint);
      return false;
    }
    return ban !== undefined;
  }

  values(): Ban[] {
    return [...this.#all.values()].filter(({ fingerprint }) => this.has(fingerprint));
  }

  add(ban: Ban): void {
    if (!this.has(ban.fingerprint) && this.values().length >= maxBans) {
      throw new Error(`there are ${maxBans} bans already: lift one first`);
    }
    this.#all.set(ban.fingerprint, { ...this.#all.get(ban.fingerprint), ...ban });
  }

  /** An empty text is unknown, and changes nothing. */
  noteText(fingerprint: number, text: string): void {
    const ban = this.#all.get(fingerprint);
    if (ban !== undefined && text !== "") {
      this.#all.set(fingerprint, { ...ban, text });
    }
  }

  /** As another worker or process has them. */
  restore(bans: readonly Ban[]): void {
    this.#all.clear();
    for (const ban of bans) {
      this.#all.set(ban.fingerprint, ban);
    }
  }

  lift(fingerprint: number): boolean {
    this.#refused.delete(fingerprint);
    return this.#all.delete(fingerprint);
  }

  /** How often a client was refused. */
  refused(fingerprint: number): number {
    return this.#refused.get(fingerprint) ?? 0;
  }

  /** What a client gets in the place of an answer; undefined: nobody has banned it. */
  refusal(fingerprint: number): WireError | undefined {
    const ban = this.has(fingerprint) ? this.#all.get(fingerprint) : undefined;
    if (ban === undefined) {
      return undefined;
    }
    this.#refused.set(fingerprint, this.refused(fingerprint) + 1);
    const name = fingerprintName(fingerprint);
    return wireError("ERROR", "57000", `this query is banned on the gateway (${name})`, {
      detail: `"${ban.by}" has banned it at ${inWords(ban.sinceMs)}${
        ban.untilMs === Number.POSITIVE_INFINITY ? "" : ` until ${inWords(ban.untilMs)}`
      }. It was not executed.`,
      hint: `Ask "${ban.by}" or another operator of the gateway. UNBAN QUERY ${name} on its console lifts the ban.`,
    });
  }
}

const inWords = (ms: number): string => `${new Date(ms).toISOString().slice(0, 19).replace("T", " ")} UTC`;

/** BAN as an operator gives it, checked, and complete: what workers are told. */
export function completeBan(words: readonly string[], by: string): string[] {
  const [, what = "", name = "", preposition, ...time] = words;
  if (what.toUpperCase() !== "QUERY") {
    throw new Error(usage);
  }
  const fingerprint = fingerprintName(readFingerprint(name));
  const nowMs = Date.now();
  if (preposition === undefined) {
    return ["BAN", "QUERY", fingerprint, by, String(nowMs), "Infinity"];
  }
  const ms = parseDuration(time.join(" ").replace(/^'|'$/g, ""));
  if (preposition.toUpperCase() !== "FOR" || ms === undefined) {
    throw new Error(usage);
  }
  const untilMs = nowMs + Math.round(ms);
  return ["BAN", "QUERY", fingerprint, by, String(nowMs), String(untilMs)];
}

/** Carries out a BAN that is complete, or an UNBAN. */
export function changeBans(bans: Bans, words: readonly string[]): void {
  const [verb = "", what = "", name = "", by = "", sinceMs, untilMs] = words;
  if (what.toUpperCase() !== "QUERY") {
    throw new Error("UNBAN QUERY fingerprint");
  }
  const fingerprint = readFingerprint(name);
  if (verb.toUpperCase() === "BAN") {
    bans.add({ fingerprint, by, sinceMs: Number(sinceMs), untilMs: Number(untilMs) });
  } else if (!bans.lift(fingerprint)) {
    throw new Error(`query ${name} is not banned`);
  }
}
