/** quorate vacuum */
import type { Shard } from "../deployment/deployment.ts";
import { type Joined, joinSessions } from "./join-sessions.ts";
import type { VacuumHolder, VacuumResult } from "./live-types.ts";
import { type Relations, readRelations } from "./relations.ts";
import { psqlCommand, type Remedy, remedyFor, sqlText } from "./remedies.ts";
import { type Server, type Snapshot, takeSnapshot } from "./snapshot.ts";

/** Every statement holds vacuum back while it runs. */
const minAgeMs = 1_000;
const maxHolders = 100;
const maxTables = 10;

const placeOf = ({ shard, node, inRecovery }: Server) => ({ shard, node, onFollower: inRecovery });

/** Without hot_standby_feedback, the leader doesn't know of a follower's snapshots. */
const reachesLeader = ({ inRecovery, sendsFeedback }: Server): boolean => !inRecovery || sendsFeedback;

const remedyForWaiter: Remedy = {
  advice: "It waits for a lock, so look for the session that holds that lock.",
  command: "quorate locks",
};

function sessionHolders(joined: Joined): VacuumHolder[] {
  const { session, processes, prepared } = joined;
  const remedy = session.blockedBy.length > 0 ? remedyForWaiter : remedyFor(joined);
  const common = { session, catalogsOnly: false, ...remedy };
  if (prepared !== undefined) {
    const { server, xidAge } = prepared;
    const name = session.application;
    return [{ ...common, ...placeOf(server), kind: "prepared", name, xidAge, ageMs: session.stateMs }];
  }
  return processes.flatMap(({ server, backend: { xidAge, database, transactionMs, stateMs } }) =>
    xidAge === null || database === null || !reachesLeader(server)
      ? []
      : [
          {
            ...common,
            ...placeOf(server),
            kind: "session",
            name: session.id,
            xidAge,
            ageMs: transactionMs ?? stateMs,
          },
        ],
  );
}

function slotHolders(server: Server): VacuumHolder[] {
  const { shard, node } = server;
  return (reachesLeader(server) ? server.slots : []).map(({ name, xidAge, catalogsOnly }) => ({
    ...placeOf(server),
    kind: "slot",
    name,
    session: null,
    xidAge,
    ageMs: null,
    catalogsOnly,
    advice:
      "Let its consumer catch up. Drop the slot only if that is gone, because it would have to be set up again.",
    command: psqlCommand({ shard, node }, `SELECT pg_drop_replication_slot(${sqlText(name)})`),
  }));
}

/** A node that has answered has named its own sessions, which is more useful. */
function replicaHolders(server: Server, servers: readonly Server[]): VacuumHolder[] {
  const answered = new Set(servers.filter(({ shard }) => shard === server.shard).map(({ node }) => node));
  return server.backends.flatMap(({ type, database, application, xidAge }): VacuumHolder[] =>
    type !== "walsender" || database !== null || xidAge === null || answered.has(application)
      ? []
      : [
          {
            ...placeOf(server),
            kind: "replica",
            name: application,
            session: null,
            xidAge,
            ageMs: null,
            catalogsOnly: false,
            advice: "End the oldest transaction on that replica, whose sessions can't be seen from here.",
            command: "quorate status",
          },
        ],
  );
}

/** Pure. */
export function vacuumOf(
  snapshot: Snapshot,
  all: readonly Joined[],
  relations: Relations,
  shard?: string,
): VacuumResult {
  const isWanted = (each: { readonly shard: string | null }): boolean =>
    shard === undefined || each.shard === null || each.shard === shard;
  const servers = snapshot.servers.filter(isWanted);
  const holders = [
    ...all.flatMap(sessionHolders),
    ...servers.flatMap((server) => [...slotHolders(server), ...replicaHolders(server, servers)]),
  ].filter((each) => isWanted(each) && each.xidAge > 0 && (each.ageMs ?? minAgeMs) >= minAgeMs);
  const [oldest] = servers
    .flatMap(({ shard, databases }) =>
      databases.map(({ name, ...ages }) => ({ shard, database: name, ...ages })),
    )
    .sort((a, b) => Math.max(b.xidAge, b.multixactAge) - Math.max(a.xidAge, a.multixactAge));
  return {
    gaps: [...new Set([...snapshot.gaps, ...relations.gaps])],
    suspended: snapshot.suspended,
    holders: holders
      .sort((a, b) => b.xidAge - a.xidAge || (b.ageMs ?? 0) - (a.ageMs ?? 0))
      .slice(0, maxHolders),
    running: servers.flatMap(({ shard, node, vacuums }) =>
      vacuums.map(({ relation, ...each }) => ({ shard, node, table: relation, ...each })),
    ),
    tables: relations.tables
      .filter(({ deadRows }) => deadRows > 0)
      .sort((a, b) => b.deadRows - a.deadRows)
      .slice(0, maxTables),
    oldest: oldest ?? null,
  };
}

export async function vacuum(
  cluster: Shard,
  { shard, hideLiterals }: { readonly shard?: string | undefined; readonly hideLiterals?: boolean },
): Promise<VacuumResult> {
  const snapshot = await takeSnapshot(cluster);
  const relations = await readRelations(snapshot, { shard });
  return vacuumOf(snapshot, joinSessions(snapshot, hideLiterals), relations, shard);
}
