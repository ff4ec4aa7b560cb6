/**
 * Does this Postgres still accept new sessions? Open sessions and replication can continue long after it has stopped
 * doing so. Only a login that works passes this check. A leader is replaced if the failure stops "serve", so that is
 * said only of a broken server, and never of one that is full, busy or still starting.
 */
import { Socket } from "node:net";
import { codeOf, messageOf, processFacts } from "@quorate/common";
import { strainOf } from "@quorate/consensus";
import pg from "pg";
import { ownGatewayLogin } from "./login-probes.ts";
import { explainRefusal } from "./overflowed-snapshot.ts";
import { type Facts, type Failure, Inconclusive, NotYet } from "./probe.ts";
import {
  fullMessageOf,
  isBreakage,
  isLockTableFull,
  isRefusal,
  openSession,
  reasonOf,
  superuserConfig,
} from "./sessions.ts";

/**
 * Describes how far one login got. `connected` means that the kernel has accepted it, and `answered` that a byte came
 * from the server.
 */
export type Login = { readonly error: unknown; readonly reached: "nothing" | "connected" | "answered" };

export type Circumstances = {
  readonly node: string;
  readonly leads: boolean;
  /** This run of Postgres has answered such a login before, so its address is right. */
  readonly hasWorked: boolean;
  readonly strainMs: number;
};

/** From this delay on, `quorate status` calls the host too busy, and silence proves nothing. */
const busyMs = 1_000;

/** These end with the server's processes. A shortage (class 53) does too, but the load would cause it again. */
const isCuredByRestart = (error: unknown): boolean =>
  !/^53/.test(codeOf(error) ?? "") &&
  /shared memory segment|dynamic shared|dsa_area|is shutting down/.test(messageOf(error));

const removedFiles = "Its files in /dev/shm were removed, for example by RemoveIPC of systemd-logind.";

/** A postmaster that can't fork sends an error that comes too early for the protocol, and closes the connection. */
const isTurnedAway = (error: unknown): boolean =>
  /^E(CONNREFUSED|CONNRESET|PIPE)$/.test(codeOf(error) ?? "") ||
  /terminated unexpectedly|error establishing an SSL connection/.test(messageOf(error));

function failure(reason: string, node: string, restarts: boolean): Failure {
  const restart = `"quorate node restart ${node}"`;
  return restarts
    ? {
        reason,
        mend: `The cluster restarts this Postgres by itself when it safely can. To do it now, run ${restart}.`,
        cure: "restart",
      }
    : {
        reason,
        mend: `Look for the cause in "quorate logs --postgres ${node}", fix it, and run ${restart}.`,
      };
}

/** The server works, but lets nobody in. Neither a failover nor a restart is known to help, so nothing is repaired. */
function refusal(error: pg.DatabaseError, { node, leads }: Circumstances): Failure {
  return {
    reason: `${leads ? "the leader" : "it"} refuses sessions: ${fullMessageOf(error)}`,
    mend: isLockTableFull(error)
      ? 'End the session that holds the most locks. "quorate status" names it in the line LOCK TABLE FULL.'
      : `Quorate knows no fix for this error. Look for its cause in "quorate logs --postgres ${node}".`,
    stops: leads ? [] : ["read"],
  };
}

/** Throws the login's error if that proves nothing about the server. */
export function judgeLogin({ error, reached }: Login, around: Circumstances): Failure | null {
  const { node, leads, hasWorked, strainMs } = around;
  // A restart that may not help is tried once, and not on a leader, whose open sessions still work.
  const isWorthTrying = hasWorked && !leads;
  if (isBreakage(error)) {
    const found = failure(reasonOf(error), node, isWorthTrying || isCuredByRestart(error));
    return found.reason.includes("could not open shared memory segment")
      ? { ...found, mend: `${removedFiles} ${found.mend}` }
      : found;
  }
  if (hasWorked && isTurnedAway(error)) {
    return failure(`new connections are turned away: ${messageOf(error)}`, node, isWorthTrying);
  }
  if (error === undefined) {
    return null;
  }
  // After these two, other roles may still get in. The checks gateway_login and connections report them with their fixes.
  const concernsThisRole: boolean = isRefusal(error) || codeOf(error) === "53300";
  if (error instanceof pg.DatabaseError && !concernsThisRole) {
    return refusal(error, around);
  }
  if (reached === "answered") {
    throw new Inconclusive(`the login of this check failed: ${reasonOf(error)}`);
  }
  // Before the connection is made, the silence may be the resolver's, or that of a full queue.
  if (hasWorked && reached === "connected" && strainMs < busyMs && /timeout expired/.test(messageOf(error))) {
    return failure("the postmaster doesn't answer new connections", node, isWorthTrying);
  }
  throw error;
}

/** Logs in as a gateway does. A node without the gateway's role can only use the superuser. */
async function logIn(facts: Facts): Promise<Login> {
  const socket = new Socket();
  const stream = (): Socket => socket;
  let reached: Login["reached"] = "nothing";
  socket.once("connect", () => {
    reached = "connected";
  });
  const asSuperuser = async (): Promise<undefined> => {
    const session = openSession({ ...superuserConfig(facts), stream });
    await session.sql("select").finally(session.end);
  };
  const { pid } = facts.status;
  const childFaults = (): number | undefined => (pid === null ? undefined : processFacts(pid)?.childFaults);
  const faultsBefore = childFaults();
  const { gateway } = facts.config;
  const login = gateway === undefined ? asSuperuser() : ownGatewayLogin(facts, gateway, { stream });
  const error = await login.catch((thrown: unknown) => thrown);
  // In a connection storm, a login waits in the kernel's queue while the postmaster serves those before it.
  const isQueued = childFaults() !== faultsBefore;
  return { error, reached: socket.bytesRead > 0 ? "answered" : isQueued ? "nothing" : reached };
}

/** A server that has just started, and has more than this to replay, refuses sessions for a normal reason. */
const catchingUpBytes = 16n << 20n;

const newMemory = (): { hasWorked: boolean } => ({ hasWorked: false });

export async function newSessions(facts: Facts): Promise<Failure | null> {
  const { node, pid, state, delays } = facts.status;
  if (pid !== null && processFacts(pid)?.state === "T") {
    const reason = `the postmaster (process ${pid}) was stopped by a signal, and accepts no connection`;
    return { ...failure(reason, node, true), isSure: true };
  }
  const memory = facts.kept(newMemory);
  const login = await logIn(facts);
  const { hasWorked } = memory;
  memory.hasWorked ||= login.error === undefined;
  const found = judgeLogin(login, { node, leads: state === "leader", hasWorked, strainMs: strainOf(delays) });
  const isStarting = codeOf(login.error) === "57P03" && found?.stops !== undefined && facts.status.inRecovery;
  if (!isStarting) {
    return found;
  }
  const { appliedLsn, commitLsn } = facts.status;
  if (!facts.isStalled && (commitLsn ?? 0n) - (appliedLsn ?? 0n) > catchingUpBytes) {
    facts.again();
    throw new NotYet("it is still replaying WAL, and accepts no session yet");
  }
  return await explainRefusal(facts, found);
}

/** An idle node uses this cheap test between its rounds. */
export async function acceptsLogin(facts: Facts): Promise<boolean> {
  return (await logIn(facts)).error === undefined;
}
