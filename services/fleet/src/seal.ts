/** Before a database's nodes stop: no more commits, and all earlier ones in an archive that has been checked. */

import { waitForArchiver } from "@quorate/backup/archiver-wait.ts";
import { messageOf, poll, sleep } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { canFulfil, comparePositions, parseRule, parseRuleset } from "@quorate/consensus";
import type { ClusterNode, Shard } from "@quorate/control/deployment/deployment.ts";
import { grpcAddress, leaderNode, takeSightings } from "@quorate/control/deployment/observe.ts";
import { withSocketOf } from "@quorate/control/deployment/superuser.ts";
import { say } from "@quorate/control/report.ts";
import { connectSidecar, type NodeStatus, type SidecarClient } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { clusterIn, type Fleet, type Seated, secretsOf } from "./fleet-file.ts";
import { type Kept, keptMs } from "./kept.ts";
import { order } from "./orders.ts";

/** It ends by itself, so it must outlast the archiving and the removal of the other nodes. */
const holdMs = 3_600_000;
const drainMs = 30_000;
const archiveMs = 60_000;
/** A new cluster makes its first backup by itself. */
const firstBackupMs = 20_000;
const backupMs = 86_400_000;

async function ask(
  server: LocalServer,
  sql: string,
  values: string[] = [],
): Promise<Record<string, unknown>> {
  const session = { applicationName: "quorate drop", options: `${ownSession} -c quorate.control=on` };
  const ended = new AbortController();
  // No timeout of Postgres ends a wait for the quorum.
  const late = sleep(archiveMs, ended.signal).then(() =>
    Promise.reject(new Error("its leader doesn't answer")),
  );
  const rows = await Promise.race([localQuery(server, sql, { ...session, values }), late]).finally(() =>
    ended.abort(),
  );
  return rows[0] ?? {};
}

async function withSidecar(
  node: ClusterNode,
  work: (client: SidecarClient) => Promise<{ ok: boolean }>,
): Promise<void> {
  const client = connectSidecar(grpcAddress(node));
  const reply = await work(client).finally(() => client.close());
  if (!reply.ok) {
    throw new Error(`${node.id} refuses to stop its writes`);
  }
}

const endTransactionsSql = `select count(pg_terminate_backend(pid)) from pg_stat_activity
  where backend_type = 'client backend' and xact_start is not null and pid <> pg_backend_pid()`;

/** Gateways learn of the map a moment later, or not at all if they are cut off. So the leader holds new transactions. */
async function stopWrites(leader: ClusterNode, { term }: NodeStatus, server: LocalServer): Promise<void> {
  let outcome: true | Error | undefined;
  const ended = new AbortController();
  void withSidecar(leader, (client) =>
    client.quiesce({ term, on: true, timeoutMs: holdMs }, { signal: ended.signal }),
  ).then(
    () => {
      outcome = true;
    },
    (error: Error) => {
      outcome = error;
    },
  );
  const drain = async () => outcome ?? void (await ask(server, endTransactionsSql));
  const done = await poll(drain, {
    what: "its transactions to end",
    timeoutMs: drainMs,
    intervalMs: 200,
  }).finally(() => ended.abort());
  if (done !== true) {
    throw done;
  }
}

async function needBackup(leader: ClusterNode): Promise<void> {
  const address = grpcAddress(leader);
  const hasOne = async (): Promise<boolean> => (await manage(address, "listBackups", {})).length > 0;
  if (await hasOne().catch(() => false)) {
    return;
  }
  say("waiting for its first backup");
  await poll(() => hasOne().catch(() => false), {
    what: "a backup",
    timeoutMs: firstBackupMs,
    intervalMs: 500,
  }).catch(() => manage(address, "backUp", { type: "full", other: null }, backupMs));
}

/** A switch right behind another one does nothing, so a record comes first. */
const closeSql = `select lsn::text, pg_walfile_name(lsn - 1) as segment, pg_switch_wal()
  from pg_create_restore_point('quorate drop') lsn`;

type End = Pick<Kept, "lsn" | "segment" | "problem">;

async function closeLog(
  fleet: Fleet,
  cluster: string,
  leader: ClusterNode,
  status: NodeStatus,
): Promise<End> {
  if (fleet.backup !== undefined) {
    await needBackup(leader).catch(() => undefined); // the check says what is missing
  }
  return await withSocketOf(leader, async (server) => {
    await stopWrites(leader, status, server);
    const row = await ask(server, closeSql);
    const [lsn, segment] = [String(row["lsn"]), String(row["segment"])];
    if (fleet.backup === undefined) {
      return { lsn };
    }
    try {
      await waitForArchiver(async (sql, values) => [await ask(server, sql, values)], segment, {
        what: `${segment} to be archived`,
        timeoutMs: archiveMs,
        signal: AbortSignal.timeout(holdMs / 10), // a backlog that makes progress must not outlast the hold
      });
      const secrets = secretsOf(fleet, cluster);
      await order(fleet, leader.id, "rehearse", {
        cluster,
        repository: cluster,
        secrets,
        segment,
        onlyPlans: true,
      });
      return { lsn, segment };
    } catch (error) {
      return { lsn, problem: messageOf(error) };
    }
  });
}

/**
 * Pure. The newest log comes first. Under the policy majority, most nodes have every acknowledged commit, and so has the
 * newest log among them. Under another one, a commit may be on few nodes.
 */
export function keptWithoutSeal(
  hosts: readonly string[],
  statuses: readonly { readonly node: string; readonly position: NodeStatus["position"] }[],
  problem: string,
  isMajority = true,
): Kept {
  const known = statuses
    .flatMap(({ node, position }) => (position === null ? [] : [{ node, position }]))
    .sort((a, b) => comparePositions(b.position, a.position));
  return {
    hosts: [...new Set([...known.map(({ node }) => node), ...hosts])],
    isWhole: hosts.length === 1 || known.length > (isMajority ? hosts.length / 2 : hosts.length - 1),
    problem,
    untilMs: null,
  };
}

const statusesOf = async (cluster: Shard): Promise<NodeStatus[]> =>
  (await takeSightings(cluster)).flatMap(({ status }) => status ?? []);

function hasOtherPolicy({ ruleset }: NodeStatus): boolean {
  const parsed = parseRuleset(ruleset?.text ?? "");
  return parsed.ok && parsed.ruleset.name !== "majority";
}

function hasQuorum({ node, rule, followers }: NodeStatus): boolean {
  const parsed = parseRule(rule ?? "");
  return parsed.ok && canFulfil(parsed.rule, new Set([node, ...followers.map((each) => each.node)]));
}

/** `before`: of an interrupted drop, which may have stopped nodes. It stands unless the cluster can still commit. */
export async function seal(fleet: Fleet, seated: Seated, before: Kept | undefined): Promise<Kept> {
  const cluster = clusterIn(fleet, seated);
  const hosts = seated.seats.map(({ host }) => host);
  try {
    const leader = await leaderNode(cluster);
    const canCommit = async () =>
      (await statusesOf(cluster)).find((each) => each.node === leader.id && hasQuorum(each));
    const status = await poll(canCommit, {
      what: "its leader to have a quorum",
      timeoutMs: 5_000,
      intervalMs: 250,
    });
    const end = await closeLog(fleet, seated.cluster, leader, status);
    return {
      ...end,
      // With a checked archive, the leader's copy is the second one.
      hosts: end.segment === undefined ? [...new Set([leader.id, ...hosts])] : [leader.id],
      isWhole: true,
      untilMs: end.problem === undefined ? Date.now() + keptMs : null,
    };
  } catch (error) {
    const statuses = before === undefined ? await statusesOf(cluster) : [];
    return before ?? keptWithoutSeal(hosts, statuses, messageOf(error), !statuses.some(hasOtherPolicy));
  }
}

/** Without its sidecar a leader admits transactions again. One with followers has lost its quorum by then. */
export async function stopSingleNode(fleet: Fleet, seated: Seated): Promise<void> {
  const [node, ...others] = clusterIn(fleet, seated).file.nodes;
  if (node !== undefined && others.length === 0) {
    await withSidecar(node, (client) => client.control({ action: "stop" })).catch(() => undefined);
  }
}
