/**
 * Finishes the prepared transactions that their gateway has left behind (S3). It lives as long as its node leads one term.
 * The rules are in lib/sharding/src/resolve.ts.
 */
import { codeOf, type Logger, messageOf } from "@quorate/common";
import type { Asker, Doubt } from "@quorate/proto/shards.ts";
import {
  type InDoubt,
  parseName,
  type Question,
  questionFor,
  settleAfterMs,
  stampSuffix,
} from "@quorate/sharding/resolve.ts";
import type { Shards } from "./other-shards.ts";
import type { Sql } from "./sessions.ts";

export type ResolverParts = {
  readonly self: Asker;
  readonly sql: Sql;
  readonly shards: Shards;
  readonly nowMs: () => number;
  readonly resolved: (outcome: "committed" | "aborted") => void;
  readonly logger: Pick<Logger, "info" | "error">;
};

type Prepared = { readonly name: string; readonly database: string; readonly ageMs: number };

type Case = Prepared & {
  readonly doubt: InDoubt;
  /** This is the time of its PREPARE, but not before this leader's first poll. */
  readonly sinceMs: number;
  /** Shared by all looks at this transaction. */
  readonly progress: { why: string; state: "waiting" | "asking" | "given up"; askedMs: number };
};

const preparedSql = `select gid as name, database::text,
  greatest(0, round(extract(epoch from clock_timestamp() - prepared) * 1000))::float8 as "ageMs"
  from pg_prepared_xacts where gid like 'quorate:%'`;

/** Every distributed transaction is prepared for a moment. That is no news. */
const doubtAfterMs = 1_000;
/** The limit applies to each decider, so that a silent one holds up no other. */
const maxAsked = 50;
/** These errors mean that the gateway has come back, and has finished the transaction or is doing so. */
const finishedByOthers: readonly (string | undefined)[] = ["42704", "55000"];

const whys = {
  undecided: "its gateway may still decide",
  unknown: "its decider no longer knows the outcome, so a person must decide",
  copied: "the original of this restored cluster prepared it, so a person must decide",
} as const;

export class Resolver {
  readonly #parts: ResolverParts;
  #cases = new Map<string, Case>();
  /** Maps a decider's system identifier to the name of its shard. */
  readonly #deciders = new Map<string, string>();
  #firstLookMs: number | undefined;
  #looks: Promise<unknown> = Promise.resolve();

  constructor(parts: ResolverParts) {
    this.#parts = parts;
  }

  /** Returns the transactions in doubt as of the last poll. */
  get doubts(): Doubt[] {
    return [...this.#cases.values()]
      .filter(({ ageMs }) => ageMs >= doubtAfterMs)
      .map(({ name, database, ageMs, progress: { why } }) => ({ name, database, ageMs, why }));
  }

  /** Returns the oldest start among the transactions that a decision could still help, or Infinity. */
  get oldestBegunMs(): number {
    return [...this.#cases.values()]
      .filter(({ progress }) => progress.state !== "given up")
      .reduce((oldest, { doubt }) => Math.min(oldest, doubt.begunMs), Infinity);
  }

  /** Returns the time until the next transaction is old enough to be aborted, or Infinity if none is younger. */
  get nextDueInMs(): number {
    const nowMs = this.#parts.nowMs();
    const leftMs = [...this.#cases.values()].map(({ sinceMs }) => sinceMs + settleAfterMs - nowMs);
    return leftMs.reduce((least, each) => (each > 0 ? Math.min(least, each) : least), Infinity);
  }

  /**
   * Lists the prepared transactions, and asks their deciders without waiting for them. If it is `urgent`, it also
   * asks about those that it sees for the first time.
   */
  look(urgent: boolean): Promise<void> {
    const look = this.#looks.then(() => this.#poll(urgent));
    this.#looks = look.catch(() => undefined);
    return look;
  }

  async #poll(urgent: boolean): Promise<void> {
    this.#firstLookMs ??= this.#parts.nowMs(); // a new leader's first connection may take seconds
    const rows = await this.#parts.sql<Prepared>("postgres", preparedSql);
    const nowMs = this.#parts.nowMs();
    const before = this.#cases;
    this.#cases = new Map();
    for (const row of rows) {
      const doubt = parseName(row.name);
      if (doubt !== undefined) {
        const progress = { why: whys.undecided, state: "waiting", askedMs: -1 } as const;
        const first = { sinceMs: Math.max(nowMs - row.ageMs, this.#firstLookMs), progress };
        this.#cases.set(row.name, { ...(before.get(row.name) ?? first), ...row, doubt });
      }
    }
    for (const cases of Map.groupBy(this.#cases.values(), ({ doubt }) => doubt.decider).values()) {
      let room = maxAsked - cases.filter(({ progress }) => progress.state === "asking").length;
      // They take turns, so that those that always fail don't use up the limit.
      const waiting = cases.filter(({ progress }) => progress.state === "waiting");
      for (const each of waiting.sort((a, b) => a.progress.askedMs - b.progress.askedMs)) {
        const question = questionFor(nowMs - each.sinceMs, urgent || before.has(each.name));
        if (each.doubt.participant !== this.#parts.self.identifier) {
          this.#needsPerson(each, whys.copied);
        } else if (question !== undefined && room-- > 0) {
          void this.#pursue(each, question);
        }
      }
    }
  }

  async #pursue(each: Case, question: Question): Promise<void> {
    const { self: asker, shards } = this.#parts;
    const { name, database, doubt, progress } = each;
    const known = this.#deciders.get(doubt.decider);
    const candidates = known === undefined ? shards.all().map((shard) => shard.name) : [known];
    progress.state = "asking";
    progress.askedMs = this.#parts.nowMs();
    try {
      const { outcome, clock, shard } = await shards.ask(candidates, "outcome", {
        asker,
        database,
        name,
        question,
      });
      this.#deciders.set(doubt.decider, shard);
      if (outcome === "unknown") {
        this.#needsPerson(each, whys.unknown);
        return;
      }
      if (outcome === "undecided") {
        progress.why = whys.undecided;
      } else {
        await this.#finish(each, outcome, BigInt(clock));
      }
    } catch (error) {
      progress.why = finishedByOthers.includes(codeOf(error))
        ? "its gateway is finishing it"
        : messageOf(error);
    }
    progress.state = "waiting";
  }

  async #finish(
    { name, database, ageMs }: Case,
    outcome: "committed" | "aborted",
    clock: bigint,
  ): Promise<void> {
    const { sql, resolved, logger } = this.#parts;
    // parseName has accepted the name, so it has no quote.
    await sql(
      database,
      outcome === "committed"
        ? `commit prepared '${name}${stampSuffix("by", clock)}'`
        : `rollback prepared '${name}'`,
    );
    this.#cases.delete(name);
    resolved(outcome);
    logger.info({ transaction: name, database, ageMs, outcome }, "finished a transaction that was in doubt");
  }

  #needsPerson({ name, database, progress }: Case, why: string): void {
    progress.state = "given up";
    progress.why = why;
    this.#parts.logger.error({ transaction: name, database }, `a transaction stays in doubt: ${why}`);
  }
}
