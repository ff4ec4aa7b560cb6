/** Makes the clients of gateways wait during a switch, so that none meets a closed gate (gateway/README.md#imports). */
import { sleep } from "@quorate/common";
import {
  holdChannel,
  importLocks,
  meetingDatabase,
  processIdsIn,
} from "@quorate/proto/tables/import-route.ts";
import pg from "pg";
import type { SwitchOptions, Turn } from "../mover.ts";
import { connect, withSession } from "../server.ts";
import { cancelOld, type Holder, heldUp, isLockTimeout, outwait, patienceMs, watchLocks } from "./locks.ts";
import type { Import } from "./sides.ts";

/** The hold of a runner that hangs ends after this time. */
const silenceMs = 3_000;
const keepEveryMs = 1_000;
const lookAgainMs = 100;
/** A gateway asks twice a second. */
const silentGatewayMs = 2_000;

const locksOf = ({ spec }: Import) => importLocks(pg.escapeLiteral(spec.database));

/** Makes a function that lists the transactions that gateways name, and the gateways that are silent. */
function watchGateways(it: Import, meeting: pg.Client, serving: pg.Client): () => Promise<Holder[]> {
  // In a major upgrade the clients of PostgreSQL's own databases go with one of the imports.
  const guided = it.spec.upgradeOf === undefined ? "" : ", 'postgres', 'template1'";
  const transactionsOf = watchLocks(
    serving,
    `l.locktype = 'virtualxid' and l.pid = any($1) and a.datname in (current_database()${guided})`,
  );
  return async () => {
    const { rows } = await meeting.query<Holder & { name: string }>(
      `select application_name as name, 'gateway ' || pid as transaction, null as pid,
         concat('a gateway at ', coalesce(host(client_addr), 'the leader'), ' that is silent') as who,
         (extract(epoch from now() - state_change) * 1000)::float8 as "ageMs"
       from pg_locks join pg_stat_activity using (pid)
       where locktype = 'advisory' and mode = 'ShareLock' and objsubid = 3
         and (classid::int, objid::int) = (${locksOf(it).use})`,
    );
    return [
      ...(await transactionsOf(rows.flatMap(({ name }) => processIdsIn(name)))),
      ...rows.filter(({ ageMs }) => ageMs > silentGatewayMs),
    ];
  };
}

/** Before the pause. A hold also waits for transactions that have only read. `serving`: a session on that side. */
export const awaitGateways = (
  it: Import,
  serving: pg.Client,
  turn: Turn,
  options: SwitchOptions,
): Promise<void> =>
  withSession(it.own(meetingDatabase), turn.signal, (meeting) =>
    outwait(serving, watchGateways(it, meeting, serving), turn, options),
  );

/** It outlasts its turn, because the next one opens a side. It ends with its session, so also with the runner. */
export class Hold {
  readonly #over = new AbortController();

  /** When it returns, no client of a gateway has a transaction, or begins one. */
  async begin(it: Import, serving: pg.Client, turn: Turn, options: SwitchOptions): Promise<void> {
    turn.signal.throwIfAborted();
    const end = (): void => this.end();
    turn.signal.addEventListener("abort", end);
    try {
      const session = await connect(it.own(meetingDatabase), this.#over.signal);
      await session.query(
        `set idle_session_timeout = ${silenceMs}; set client_connection_check_interval = ${lookAgainMs};
         set lock_timeout = ${patienceMs}; select quorate.workflow_lock(${locksOf(it).hold});
         set lock_timeout = ${lookAgainMs}; notify ${holdChannel}`,
      );
      await this.#awaitQuiet(it, session, serving, options);
      // Without its session the gates still keep the sides apart.
      void this.#keep(session, turn).then(end, end);
    } catch (error) {
      end();
      throw error;
    } finally {
      turn.signal.removeEventListener("abort", end);
    }
  }

  end(): void {
    this.#over.abort(new Error("the hold has ended"));
  }

  async #awaitQuiet(
    it: Import,
    session: pg.Client,
    serving: pg.Client,
    options: SwitchOptions,
  ): Promise<void> {
    const holdersNow = watchGateways(it, session, serving);
    const deadlineMs = performance.now() + patienceMs;
    let holders: Holder[] = [];
    try {
      while (performance.now() < deadlineMs) {
        if (await tryLock(session, locksOf(it).use)) {
          return;
        }
        holders = await holdersNow();
        await cancelOld(serving, holders, options);
      }
    } catch (error) {
      if (!this.#over.signal.aborted || holders.length === 0) {
        throw error;
      }
    }
    throw heldUp("the switch", holders);
  }

  /** If no later turn opens a side in time, clients are better off with reads and errors. */
  async #keep(session: pg.Client, turn: Turn): Promise<void> {
    for (let lateMs = 0; lateMs < patienceMs; lateMs += turn.signal.aborted ? keepEveryMs : 0) {
      await sleep(keepEveryMs, this.#over.signal);
      await session.query("select");
    }
  }
}

/** Waits for as long as the session's lock_timeout allows. */
const tryLock = (session: pg.Client, lock: string): Promise<boolean> =>
  session.query(`select quorate.workflow_lock(${lock})`).then(
    () => true,
    (error: unknown) => (isLockTimeout(error) ? false : Promise.reject(error)),
  );
