/** quorate sessions */
import type { Shard } from "../deployment/deployment.ts";
import { type Joined, joinSessions } from "./join-sessions.ts";
import {
  type ClientGroup,
  type Session,
  type SessionState,
  type SessionsResult,
  sessionStates,
} from "./live-types.ts";
import { coverageOf, type Snapshot, takeSnapshot } from "./snapshot.ts";

export type SessionsInput = {
  readonly shard?: string | undefined;
  readonly state?: SessionState;
  readonly user?: string;
  readonly database?: string;
  readonly application?: string;
  readonly address?: string;
  /** Includes the sessions of Quorate and PostgreSQL themselves. */
  readonly internal?: boolean;
  readonly limit?: number;
  readonly hideLiterals?: boolean;
};

export const defaultLimit = 1_000;

function countStates(sessions: readonly Session[]): SessionsResult["states"] {
  const byState = Map.groupBy(sessions, ({ state }) => state);
  return Object.fromEntries(
    sessionStates.flatMap((state) => (byState.has(state) ? [[state, byState.get(state)?.length]] : [])),
  );
}

export function groupsOf(sessions: readonly Session[]): ClientGroup[] {
  const connected = sessions.filter(({ kind }) => kind !== "prepared");
  const groups = Map.groupBy(connected, ({ address, user, database, application }) =>
    JSON.stringify([address, user, database, application]),
  );
  const all = [...groups.values()].map((members): ClientGroup => {
    const [{ address, user, database, application }] = members as [Session];
    const idle = members.filter(({ state }) => state === "idle" || state === "idle in transaction");
    const [commonest] = [...Map.groupBy(idle, ({ query }) => query)].sort(
      ([, a], [, b]) => b.length - a.length,
    );
    return {
      address,
      user,
      database,
      application,
      count: members.length,
      states: countStates(members),
      withServer: members.filter(({ backends }) => backends.length > 0).length,
      longestIdleMs: idle.reduce((longest, { stateMs }) => Math.max(longest, stateMs), 0),
      lastQuery: commonest?.[0] ?? null,
    };
  });
  return all.sort((a, b) => b.count - a.count);
}

export function matches(session: Session, input: SessionsInput): boolean {
  const fields = ["state", "user", "database", "application", "address"] as const;
  return (
    (input.internal === true || session.kind !== "internal" || session.state === "blocked") &&
    fields.every((field) => input[field] === undefined || input[field] === session[field]) &&
    (input.shard === undefined || session.backends.some(({ shard }) => shard === input.shard))
  );
}

/** Pure. */
export function sessionsOf(all: readonly Joined[], snapshot: Snapshot, input: SessionsInput): SessionsResult {
  const blockers = new Set(all.flatMap(({ session }) => session.blockedBy));
  // Whoever blocks others comes first, so that a thousand waiters don't push it off the list.
  const rank = ({ id, state }: Session): number =>
    blockers.has(id) && state !== "blocked" ? -1 : sessionStates.indexOf(state);
  const found = all
    .map(({ session }) => session)
    .filter((session) => matches(session, input))
    .sort((a, b) => rank(a) - rank(b) || b.stateMs - a.stateMs);
  const limit = input.limit ?? defaultLimit;
  return {
    ...coverageOf(snapshot),
    total: found.length,
    states: countStates(found),
    sessions: found.slice(0, limit),
    clients: groupsOf(found).slice(0, defaultLimit),
    nodes: snapshot.servers.map(({ shard, node, backends, maxConnections }) => ({
      shard,
      node,
      used: backends.filter(({ type }) => type === "client backend").length,
      max: maxConnections,
    })),
    gateways: snapshot.gateways.flatMap(({ label, rows }) => {
      const clients = new Set(rows.flatMap((row) => row["session"] ?? [])).size;
      return clients === 0 ? [] : [{ gateway: label, clients, max: Number(rows[0]?.["max_clients"]) }];
    }),
  };
}

export async function sessions(cluster: Shard, input: SessionsInput): Promise<SessionsResult> {
  const snapshot = await takeSnapshot(cluster);
  const shard = snapshot.home === null ? undefined : input.shard;
  return sessionsOf(joinSessions(snapshot, input.hideLiterals), snapshot, { ...input, shard });
}
