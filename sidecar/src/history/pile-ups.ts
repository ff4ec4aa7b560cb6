/** Finds the sessions at the head of the queues for locks. It is pure. */
import type { SampledBlocker } from "@quorate/proto/history-operations.ts";
import { withoutConstants } from "@quorate/wire/fingerprint.ts";
import type { LockSession } from "./activity.ts";

export type PileUp = {
  /** This session waits for nobody. It has the process id 0 if it is a prepared transaction. */
  readonly head: LockSession;
  /** The sessions that wait for it, directly or not, with the longest wait first. */
  readonly waiters: readonly LockSession[];
};

export const waitSecondsOf = ({ wait }: LockSession): number => wait?.seconds ?? 0;

/** Stands for a prepared transaction, or for a session that has ended in the meantime. */
const unknownSession = (pid: number): LockSession => ({
  pid,
  user: "",
  database: "",
  application: "",
  state: pid === 0 ? "prepared" : "ended",
  beganMs: null,
  query: "",
  isClient: false,
  wait: null,
  blockedBy: null,
});

/** The largest comes first. A deadlock has no head, and PostgreSQL ends it by itself. */
export function pileUpsOf(sessions: readonly LockSession[]): PileUp[] {
  const byPid = new Map(sessions.map((session) => [session.pid, session]));
  const edges = sessions.flatMap((waiter) => (waiter.blockedBy ?? []).map((pid) => ({ pid, waiter })));
  const behind = Map.groupBy(edges, ({ pid }) => pid);
  const heads = [...behind.keys()].filter((pid) => !byPid.get(pid)?.blockedBy?.length);
  const pileUps = heads.map((pid) => {
    const head = byPid.get(pid) ?? unknownSession(pid);
    const found = new Set([head]);
    for (const session of found) {
      for (const { waiter } of behind.get(session.pid) ?? []) {
        found.add(waiter);
      }
    }
    return { head, waiters: [...found].slice(1).sort((a, b) => waitSecondsOf(b) - waitSecondsOf(a)) };
  });
  // Of several readers that block one ALTER TABLE, the oldest is the likely cause.
  const beganMs = ({ head }: PileUp): number => head.beganMs ?? 0;
  return pileUps.sort((a, b) => b.waiters.length - a.waiters.length || beganMs(a) - beganMs(b));
}

function normalised({ query }: LockSession): string {
  const bytes = Buffer.from(query);
  return withoutConstants(bytes, 0, bytes.length).slice(0, 300);
}

export function blockerOf({ head, waiters }: PileUp): SampledBlocker {
  const { pid, user, database, application, state } = head;
  const [first = head] = waiters;
  const [query, waitingQuery] = [normalised(head), normalised(first)];
  const waitSeconds = Math.round(waitSecondsOf(first));
  return {
    pid,
    user,
    database,
    application,
    state,
    query,
    waitingQuery,
    waiting: waiters.length,
    waitSeconds,
  };
}
