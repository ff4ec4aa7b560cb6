/** quorate session end-all */
import { parseDuration } from "@quorate/common";
import { manage, type RequestOf } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { bad } from "../error-codes.ts";
import { reasonOf } from "./gateways.ts";
import { type Joined, joinSessions, type Process, transactionId } from "./join-sessions.ts";
import type { EndAllResult, Gap, SessionState } from "./live-types.ts";
import { defaultLimit, groupsOf, matches, type SessionsInput } from "./sessions.ts";
import { signalTimeoutMs, untilGone } from "./signal.ts";
import { placeName, takeSnapshot } from "./snapshot.ts";

type Request = RequestOf<"endSessions">;
type Filter = Pick<SessionsInput, "state" | "user" | "database" | "application" | "address">;
export type EndAllInput = Filter & {
  readonly shard?: string | undefined;
  readonly idleFor?: string;
  readonly yes?: boolean;
};
/** What a session must still be like at the moment when it is ended. */
type Condition = { readonly state?: SessionState | undefined; readonly idleMs?: number | undefined };

/** So many sessions are ended by one request. */
const batchSize = 500;
const idleStates = ["idle", "idle in transaction"] as const;

const isIdle = (state: SessionState): boolean => idleStates.some((each) => each === state);

/** Gateways and servers don't know that a session is blocked, only that it is active. */
function statesOf({ state, idleMs }: Condition): Request["states"] {
  if (state === undefined) {
    return idleMs === undefined ? ["waiting", "active", ...idleStates] : [...idleStates];
  }
  return [state === "waiting for pool" ? "waiting" : (idleStates.find((each) => each === state) ?? "active")];
}

function idleMsOf({ idleFor, state }: EndAllInput): number | undefined {
  if (idleFor === undefined) {
    return undefined;
  }
  const ms = parseDuration(idleFor);
  if (ms === undefined) {
    throw bad(`--idle-for takes a duration such as 30s or 10min, not "${idleFor}"`);
  }
  if (state !== undefined && !isIdle(state)) {
    throw bad(`--idle-for can't match a session whose state is "${state}". Leave one of the two out`);
  }
  return Math.ceil(ms);
}

/** While a gateway doesn't answer, its pooled connections look like direct sessions, and have ids of transactions. */
function isOfClient({ session: { id, kind }, processes }: Joined): boolean {
  return kind === "client" || (kind === "direct" && processes.every((each) => transactionId(each) !== id));
}

function placeOf(batch: readonly Joined[]): { to: string; at: Request["at"]; gap: Omit<Gap, "reason"> } {
  const [{ gateway, processes }] = batch as [Joined];
  if (gateway !== undefined) {
    const at = { gateway: gateway.name, ids: batch.map(({ session }) => session.id) };
    return { to: gateway.through, at, gap: { kind: "gateway", name: gateway.label } };
  }
  const [{ server }] = processes as [Process];
  const all = batch.flatMap(({ session: { id }, processes }) =>
    processes.map(({ backend: { pid, started } }) => ({ id, pid, started })),
  );
  return { to: server.address, at: { processes: all }, gap: { kind: "node", name: placeName(server) } };
}

/** Each gateway and node checks the condition again, so that a session that has just begun to work is spared. */
export async function tellToEnd(
  found: readonly Joined[],
  condition: Condition,
  filter: Request["filter"] = {},
): Promise<{ told: string[]; gaps: Gap[] }> {
  const [told, gaps]: [string[], Gap[]] = [[], []];
  const request = { filter, states: statesOf(condition), forMs: condition.idleMs ?? 0 };
  const places = Map.groupBy(found, ({ gateway, processes }) =>
    gateway === undefined ? processes[0]?.server : `${gateway.through} ${gateway.name}`,
  );
  const endAt = async (own: readonly Joined[]): Promise<void> => {
    for (let from = 0; from < own.length; from += batchSize) {
      const { to, at, gap } = placeOf(own.slice(from, from + batchSize));
      try {
        told.push(...(await manage(to, "endSessions", { ...request, at }, signalTimeoutMs)));
      } catch (error) {
        gaps.push({ ...gap, reason: reasonOf(error) });
        return;
      }
    }
  };
  await Promise.all([...places.values()].map(endAt));
  return { told, gaps };
}

export async function endAll(cluster: Shard, input: EndAllInput): Promise<EndAllResult> {
  const { yes: confirmed = false, shard, ...filter } = input;
  if (Object.keys(filter).length === 0) {
    throw bad(
      "give at least one filter: --application, --user, --database, --address, --state or --idle-for. Nothing was changed",
    );
  }
  const idleMs = idleMsOf(input);
  const snapshot = await takeSnapshot(cluster);
  const wanted = { ...filter, shard: snapshot.home === null ? undefined : shard };
  const found = joinSessions(snapshot)
    .filter((each) => isOfClient(each) && matches(each.session, wanted))
    .filter(({ session }) => idleMs === undefined || (isIdle(session.state) && session.stateMs >= idleMs));
  const { told, gaps } = await tellToEnd(confirmed ? found : [], { state: filter.state, idleMs }, filter);
  const stillRunning = told.length === 0 ? [] : await untilGone(cluster, told);
  const ended = new Set(told.filter((id) => !stillRunning.includes(id)));
  const sessions = found
    .map(({ session }) => session)
    .filter(({ id }) => !confirmed || ended.has(id))
    .sort((a, b) => b.stateMs - a.stateMs);
  return {
    gaps: [...snapshot.gaps, ...gaps],
    suspended: snapshot.suspended,
    confirmed,
    matched: found.length,
    ended: ended.size,
    stillRunning,
    clients: groupsOf(sessions).slice(0, defaultLimit),
    sessions: sessions.slice(0, defaultLimit),
  };
}
