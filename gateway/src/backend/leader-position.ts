/**
 * How far the leader's commits reach. Like every read there, the question needs proof that the node still leads, so the
 * answer covers all that any leader had acknowledged before it was asked. A worker has one question under way: those who
 * come meanwhile share the next one.
 */

import { Job } from "./job.ts";
import type { Pool } from "./pool.ts";
import { parseLsn } from "./position.ts";

/** Undefined: no leader has told it. */
type Told = (lsn: bigint | undefined) => void;

/** Each with whether it is patient. */
type Askers = Map<Told, boolean>;

/** An older release has no such setting, and a server without a quorum leaves it empty. */
const positionSql = "SELECT pg_catalog.current_setting('quorate.leader_lsn', true)";

function tell(askers: Askers, lsn: bigint | undefined, alsoPatient: boolean): void {
  for (const [told, isPatient] of askers) {
    if (alsoPatient || !isPatient) {
      askers.delete(told);
      told(lsn);
    }
  }
}

class Questions {
  readonly #pool: Pool;
  #asked: Askers | undefined;
  #next: Askers = new Map();
  #hasTimer = false;

  constructor(pool: Pool) {
    this.#pool = pool;
  }

  add(told: Told, isPatient: boolean): void {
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
    new Job(this.#pool, positionSql, ({ error, rows }) => {
      const lsn = error === undefined ? parseLsn(rows[0]?.[0] ?? "") : 0n;
      this.#asked = undefined;
      this.#ask();
      tell(askers, lsn === 0n ? undefined : lsn, true);
    });
  }
}

const questions = new WeakMap<Pool, Questions>();

/** `told` is called later. Unless `isPatient`, a silent leader is given up after about `reads.waitMs`. */
export function askPosition(pool: Pool, isPatient: boolean, told: Told): void {
  const known = questions.get(pool) ?? new Questions(pool);
  questions.set(pool, known);
  known.add(told, isPatient);
}
