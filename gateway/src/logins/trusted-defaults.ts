/**
 * A login without a password needs no look at the directory, and the gateway may have no account for one. So the client's
 * own pool is asked whether the defaults of its sessions have changed.
 */

import { Job } from "../backend/job.ts";
import { answerMs } from "../backend/lookups.ts";
import type { Pool } from "../backend/pool.ts";
import { ownDefaultsSql } from "../backend/probe.ts";

/** `done` gets the digest, or undefined if no server answers in time (session/login-defaults.ts). */
export function askDefaults(pool: Pool | undefined, done: (defaults: string | undefined) => void): void {
  const { takesStartup, loginTriggers } = pool?.known.traits ?? {};
  // With login triggers, each client gets a new connection anyway.
  if (pool?.endpoint === undefined || !pool.gate.open || takesStartup !== true || loginTriggers) {
    done(undefined);
    return;
  }
  let isAnswered = false;
  const answer = (defaults: string | undefined): void => {
    if (!isAnswered) {
      isAnswered = true;
      done(defaults);
    }
  };
  const job = new Job(pool, ownDefaultsSql, ({ rows }) => answer(rows[0]?.[0] ?? undefined));
  pool.host.later(answerMs, () => {
    if (!isAnswered) {
      pool.forget(job);
      answer(undefined);
    }
  });
}
