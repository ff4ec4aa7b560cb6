/** quorate session cancel | end */
import { sleep } from "@quorate/common";
import { manage, type RequestOf } from "@quorate/proto/management.ts";
import { idIn, isStillMeant } from "@quorate/proto/session-target.ts";
import type { Shard } from "../deployment/deployment.ts";
import { cliErrors } from "../error-codes.ts";
import { type Joined, joinSessions, type Process, targetOfProcess, transactionId } from "./join-sessions.ts";
import type { Session, SignalResult } from "./live-types.ts";
import { canBeSignalled, remedyFor } from "./remedies.ts";
import { type Snapshot, takeSnapshot } from "./snapshot.ts";

type Request = RequestOf<"signalSession">;

export const signalTimeoutMs = 8_000;
/** A session that has been told to end gets this long. Then its server processes are terminated. */
const graceMs = 2_000;
const endMs = 15_000;

/** An id that was listed while a gateway didn't answer names a transaction, which is still found afterwards. */
function findAll(snapshot: Snapshot, ids: ReadonlySet<string>): Joined[] {
  return joinSessions(snapshot).filter(
    ({ session, processes }) => ids.has(session.id) || processes.some((each) => ids.has(transactionId(each))),
  );
}

const find = (snapshot: Snapshot, id: string): Joined | undefined => findAll(snapshot, new Set([id]))[0];

function aboutOf(
  { id, user, database, application, address, query }: Session,
  by?: string,
): Request["about"] {
  return { id, user, database, application, address, query, by: by ?? null };
}

function notFound({ gaps }: Snapshot, id: string): Error {
  const silent = gaps.map(({ kind, name, reason }) => `\n  ${kind} ${name}: ${reason}`).join("");
  return cliErrors.error(
    "no_session",
    gaps.length === 0
      ? `there is no session ${id} any more, and nothing was changed. "quorate sessions" lists the present ones`
      : `session ${id} wasn't found, and nothing was changed. Take its present id from "quorate sessions", because these couldn't be asked:${silent}`,
  );
}

function movedOn(action: Request["action"], id: string): Error {
  const work = action === "cancel" ? "statement" : "transaction";
  return cliErrors.error(
    "refused",
    `session ${id} is no longer at the ${work} that was shown, so nothing was changed. Look at it again. To ${action} whatever it runs now, run "quorate session ${action} ${id}"`,
  );
}

function signalProcess(
  request: Omit<Request, "at">,
  { server, backend }: Process,
  only: "statement" | "transaction" | "process",
) {
  const at = {
    pid: backend.pid,
    started: backend.started,
    since: only === "process" ? null : backend.since,
    ...(only === "statement" && { stateSince: backend.stateSince }),
  };
  return manage(server.address, "signalSession", { ...request, at }, signalTimeoutMs);
}

/**
 * A function can catch a cancel request, so the statement of a client that has been disconnected may run on. Returns
 * the ids of the sessions that are still there when the time is over.
 */
export async function untilGone(cluster: Shard, ids: readonly string[], by?: string): Promise<string[]> {
  const [wanted, beganMs] = [new Set(ids), performance.now()];
  for (let pauseMs = 100; ; pauseMs = Math.min(2 * pauseMs, 1_000)) {
    const left = findAll(await takeSnapshot(cluster), wanted);
    const waitedMs = performance.now() - beganMs;
    if (left.length === 0 || waitedMs > endMs) {
      return left.map(({ session }) => session.id);
    }
    // One session after the other, because each request takes one of the few connections that are reserved.
    for (const { session, processes } of waitedMs > graceMs ? left : []) {
      const request = { action: "end", about: aboutOf(session, by) } as const;
      await Promise.all(processes.map((each) => signalProcess(request, each, "transaction")));
    }
    await sleep(pauseMs);
  }
}

/** `shown`: a target or an id. `by`: for the log, if the caller acts for somebody else, as the web server does. */
export async function signalSession(
  cluster: Shard,
  action: Request["action"],
  { id: shown, by }: { readonly id: string; readonly by?: string },
): Promise<SignalResult> {
  const id = idIn(shown);
  const first = await takeSnapshot(cluster);
  // In an incident, a gateway or a node may only have been slow.
  const snapshot =
    first.gaps.length > 0 && find(first, id) === undefined ? await takeSnapshot(cluster) : first;
  const found = find(snapshot, id);
  if (found === undefined) {
    throw notFound(snapshot, id);
  }
  const { session, gateway, processes } = found;
  if (!canBeSignalled(session)) {
    const { advice, command } = remedyFor(found);
    throw cliErrors.error("refused", `${id} has no client that could be ended. ${advice}\n  ${command}`);
  }
  const ofTransaction = processes.find((each) => transactionId(each) === id);
  const present = ofTransaction === undefined ? session.target : targetOfProcess(id, ofTransaction);
  if (!isStillMeant(action, shown, present)) {
    throw movedOn(action, id);
  }
  if (action === "cancel" && (session.state === "idle" || session.state === "idle in transaction")) {
    const message = `session ${id} is ${session.state}, so it has no statement to cancel. To disconnect it, run "quorate session end ${session.target}"`;
    throw cliErrors.error("refused", message);
  }
  const request = { action, about: { ...aboutOf(session, by), id } };
  const [process] = processes as [Process];
  // The gateway or the node checks again, because the session may have gone on since the snapshot.
  const isAnyWork = shown === id && ofTransaction === undefined;
  const only = action === "cancel" && shown !== id ? "statement" : "transaction";
  const isDone =
    gateway === undefined
      ? await signalProcess(request, process, isAnyWork ? "process" : only)
      : await manage(
          gateway.through,
          "signalSession",
          { ...request, at: { gateway: gateway.name, id: isAnyWork ? id : session.target } },
          signalTimeoutMs,
        );
  if (!isDone) {
    throw isAnyWork ? notFound(snapshot, id) : movedOn(action, id);
  }
  if (action === "end" && (await untilGone(cluster, [session.id], by)).length > 0) {
    const message = `session ${id} was told to end, but still runs. It may wait for a disk or for the quorum: see "quorate status"`;
    throw cliErrors.error("refused", message);
  }
  return { done: action === "end" ? "ended" : "cancelled", session };
}
