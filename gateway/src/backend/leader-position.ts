/**
 * How far the leader's commits reach. Like every read there, the question needs proof that the node still leads, so the
 * answer covers all that any leader had acknowledged before it was asked. A worker has one question under way: those who
 * come meanwhile share the next one.
 *
 * On a shard, a commit that a client has already seen elsewhere may still be only prepared (S8). A follower can't wait at
 * the rows of such a part. So a sharded session gets a position after the end of all parts that were prepared when it asked.
 */

import { Job } from "./job.ts";
import type { Pool } from "./pool.ts";
import { parseLsn } from "./position.ts";

/** Undefined: no leader has told it. */
type Told = (lsn: bigint | undefined) => void;

/** `parts`: for the transaction id of each prepared part, the milliseconds since its PREPARE. */
type Answered = (lsn: bigint | undefined, parts: ReadonlyMap<string, number>) => void;

/** Each with whether it is patient. */
type Askers = Map<Answered, boolean>;

/** A PostgreSQL without the extension has no such setting, and a server without a quorum leaves it empty. */
const positionSql = "SELECT pg_catalog.current_setting('quorate.leader_lsn', true)";

/** The position is read after the parts, so it includes the commit of a part that isn't listed. */
const withPartsSql = `${positionSql}, parts FROM (
  SELECT pg_catalog.string_agg(pg_catalog.format('%s %s', transaction,
    pg_catalog.date_part('epoch', pg_catalog.age(pg_catalog.now(), prepared))), ',')
  FROM pg_catalog.pg_prepared_xact() WHERE pg_catalog.starts_with(gid, 'quorate:')) prepared (parts)`;

/** As long as a reader on the leader waits for a part in doubt. */
const patienceMs = 30_000;
const longestPauseMs = 100;

function parseParts(text: string | null | undefined): Map<string, number> {
  const pairs = text?.split(",").map((part) => part.split(" ")) ?? [];
  return new Map(pairs.map(([id = "", seconds]) => [id, Number(seconds) * 1000]));
}

function tell(askers: Askers, lsn: bigint | undefined, alsoPatient: boolean, parts = parseParts(null)): void {
  for (const [told, isPatient] of askers) {
    if (alsoPatient || !isPatient) {
      askers.delete(told);
      told(lsn, parts);
    }
  }
}

class Questions {
  readonly #pool: Pool;
  readonly #sql: string;
  #asked: Askers | undefined;
  #next: Askers = new Map();
  #hasTimer = false;

  constructor(pool: Pool, sql: string) {
    this.#pool = pool;
    this.#sql = sql;
  }

  add(told: Answered, isPatient: boolean): void {
    this.#next.set(told, isPatient);
    this.#watch();
    this.#ask();
  }

  /** A question that stays unanswered from one look to the next holds up only the patient ones. */
  #watch(): void {
    if (this.#hasTimer) {
      return;
    }
    this.#hasTimer = true;
    const asked = this.#asked ?? this.#next;
    this.#pool.host.later(this.#pool.host.readWaitMs, () => {
      this.#hasTimer = false;
      if (this.#asked === asked) {
        const waiting = this.#next;
        this.#next = new Map([...waiting].filter(([, isPatient]) => isPatient));
        tell(asked, undefined, false);
        tell(waiting, undefined, false);
      } else if (this.#asked !== undefined) {
        this.#watch();
      }
    });
  }

  #ask(): void {
    if (this.#asked !== undefined || this.#next.size === 0) {
      return;
    }
    const askers = this.#next;
    this.#asked = askers;
    this.#next = new Map();
    new Job(this.#pool, this.#sql, ({ error, rows }) => {
      const lsn = error === undefined ? parseLsn(rows[0]?.[0] ?? "") : 0n;
      this.#asked = undefined;
      this.#ask();
      tell(askers, lsn === 0n ? undefined : lsn, true, parseParts(rows[0]?.[1]));
    });
  }
}

const questions = new WeakMap<Pool, Map<string, Questions>>();

function questionsOf(pool: Pool, sql: string): Questions {
  const all = questions.get(pool) ?? new Map<string, Questions>();
  const known = all.get(sql) ?? new Questions(pool, sql);
  questions.set(pool, all.set(sql, known));
  return known;
}

/** `told` is called later. Unless `isPatient`, a silent leader is given up after about `reads.waitMs`. */
export function askPosition(pool: Pool, isPatient: boolean, told: Told): void {
  questionsOf(pool, positionSql).add(told, isPatient);
}

/** The same on a shard. A part that stays prepared is given up like a silent leader. */
export function askPositionAfterParts(pool: Pool, isPatient: boolean, told: Told): void {
  const { host } = pool;
  const sinceMs = host.nowMs();
  const ask = (before?: readonly string[]): void =>
    questionsOf(pool, withPartsSql).add((lsn, parts) => {
      const awaited = (before ?? [...parts.keys()]).filter((id) => parts.has(id));
      const ageMs = Math.max(host.nowMs() - sinceMs, ...awaited.map((id) => parts.get(id) ?? 0));
      if (awaited.length === 0) {
        told(lsn);
      } else if (ageMs >= (isPatient ? patienceMs : host.readWaitMs)) {
        told(undefined);
      } else {
        host.later(Math.min(Math.ceil(ageMs / 4), longestPauseMs), () => ask(awaited));
      }
    }, isPatient);
  ask();
}
