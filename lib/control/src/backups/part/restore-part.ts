/**
 * quorate restore --table and --database. The backup is restored on this machine, into a private server, and the table
 * or the database is copied from there to the leader.
 */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { commonErrors, type DiskRoom, lackOfRoom, messageOf, sleep } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { manage } from "@quorate/proto/management.ts";
import { backupsAt } from "../../deployment/backups.ts";
import { type Deployment, findNode, type Shard } from "../../deployment/deployment.ts";
import { grpcAddress, leaderNode } from "../../deployment/observe.ts";
import { withSocketIn } from "../../deployment/superuser.ts";
import type { Target } from "../../deployment/target.ts";
import { bad, cliErrors } from "../../error-codes.ts";
import { betweenSteps } from "../../interrupt.ts";
import { catchSignals, showing } from "../../long-work.ts";
import { note, say, warn } from "../../report.ts";
import { withOrigin } from "../backup-origin.ts";
import { acrossLeaderChanges, afterArchiveRepair, leadingIn } from "../newest-commits.ts";
import {
  abandonedNote,
  archiveNow,
  checkEnd,
  checkEra,
  describeTarget,
  type RestoreRequest,
  runningCluster,
  showPlan,
  targetOf,
} from "../restore.ts";
import { attemptsAt } from "./attempts.ts";
import { databasePart } from "./database-copy.ts";
import { type Part, type PastPart, withShards } from "./part.ts";
import { roomFor, startPastServer } from "./past-server.ts";
import { withScratch } from "./scratch.ts";
import { tablePart } from "./table-copy.ts";

export type PartRequest = RestoreRequest & {
  readonly word?: string;
  readonly table?: string;
  readonly database?: string;
};

const measureMs = 2_000;
const mebibyte = 2 ** 20;

/** Null if no database can be left out. pgBackRest selects only among those with a user's id, which the first one lacks. */
const otherBytesSql = `select sum(pg_database_size(oid))::float8 as bytes from pg_database
  where oid >= 16384 and datname <> $1 and datconnlimit <> -2
    and not exists (select from pg_database where datname = $1 and oid < 16384)`;

/** Repeats `work` if it fails and another node leads by then. */
function onLeader<T>(
  cluster: Shard,
  work: (leader: LocalServer) => Promise<T>,
  signal?: AbortSignal,
): Promise<T> {
  return acrossLeaderChanges(
    async () => (signal?.aborted === true ? undefined : leadingIn(cluster)),
    async (leading) =>
      withSocketIn(
        cluster,
        leading === undefined ? await leaderNode(cluster) : findNode(cluster, leading.id),
        work,
      ),
  );
}

/** Returns a function that measures the nodes' disks. Its later calls take a while. */
function disksOf({ file }: Shard, signal: AbortSignal): () => Promise<DiskRoom[]> {
  let calls = 0;
  return async () => {
    await sleep(calls++ === 0 ? 0 : measureMs, signal);
    const asked = file.nodes.map((node) =>
      manage(grpcAddress(node), "describe", {}, 5_000).catch(() => undefined),
    );
    return (await Promise.all(asked)).flatMap((described) => described?.disk ?? []);
  };
}

async function copyIn(cluster: Shard, part: Part, past: PastPart, comment: string, stop: AbortSignal) {
  say(`copying ${part.original} (${formatBytes(past.bytes)}) into the cluster`);
  let sentBytes = 0;
  const sent = (bytes: number): void => {
    // By then the copy has begun in the cluster, too.
    if (sentBytes < mebibyte && sentBytes + bytes >= mebibyte) {
      betweenSteps();
    }
    sentBytes += bytes;
  };
  const ended = new AbortController();
  const attempt = attemptsAt(part, past, disksOf(cluster, ended.signal));
  const copying = onLeader(cluster, (leader) => attempt({ leader, signal: stop, comment, sent }), stop);
  try {
    return await showing(() => `sent ${formatBytes(sentBytes)}`, copying);
  } catch (error) {
    const { cleanUp } = part;
    await (cleanUp && onLeader(cluster, cleanUp))?.catch((problem: unknown) =>
      warn(
        `A database quorate_restoring_… may be left, which the next restore of a database drops: ${messageOf(problem)}`,
      ),
    );
    throw error;
  } finally {
    ended.abort();
  }
}

/** `anyNode` is the configuration of any node, which pgBackRest needs even to read a repository. */
export async function restorePart(
  cluster: Deployment,
  request: PartRequest,
  where: Target,
  anyNode: SidecarConfig,
) {
  const { table, database = cluster.file.app.database, name, dryRun = false } = request;
  const target = targetOf(request.word, request);
  if ((request.into ?? request.nodes ?? request.basePort ?? request.check) !== undefined) {
    throw bad("--into, --nodes, --base-port and --check are for a new cluster: leave them out");
  }
  if (cluster.file.shards !== undefined) {
    throw withShards("this cluster has shards");
  }
  const { part, otherBytes } = await onLeader(cluster, async (leader) => ({
    part: await (table === undefined
      ? databasePart(leader, database, name)
      : tablePart(leader, database, table, name)),
    otherBytes: (await localQuery(leader, otherBytesSql, { values: [database], options: ownSession }))[0]?.[
      "bytes"
    ],
  }));
  const origin = await backupsAt(cluster).access();
  const closed = dryRun ? undefined : await archiveNow(cluster, target);
  const running = dryRun ? await runningCluster(cluster) : undefined;
  using caught = catchSignals(cliErrors.error("restore_interrupted", "the restore was interrupted"));
  const { signal } = caught;
  const restore = (dir: string) =>
    withOrigin(origin, anyNode, async (source) => {
      const found = await afterArchiveRepair(closed, () =>
        lookForRestore(source.pgbackrest, target, request.backupSet, running),
      );
      const { lastSegment, timeline } = found.plan;
      const last = found.isAbandoned === true || found.isFormer === true ? undefined : closed;
      checkEnd(target, lastSegment, last);
      checkEra(timeline, closed);
      const { into: _, ...shown } = showPlan(found, request);
      const plan = { ...shown, database, name: part.name };
      const canSkip = typeof otherBytes === "number";
      const wish = { source, found, dir, database, signal, otherBytes: canSkip ? otherBytes : undefined };
      if (dryRun) {
        const lack = await lackOfRoom(roomFor(wish));
        if (lack !== null) {
          throw commonErrors.error("no_room", lack);
        }
        note(`This would restore ${part.original} as ${part.name}. Nothing has been changed.`);
        return plan;
      }
      if (found.isAbandoned === true) {
        warn(abandonedNote(timeline));
      }
      const server = await startPastServer(wish);
      if (server.endedAt === "archive" && closed === undefined) {
        throw cliErrors.error(
          "refused",
          `the archive may end before that moment (its last commit: ${server.lastCommit ?? "unknown"}). Repair the archiving, or choose an earlier time`,
        );
      }
      // Without a later commit, only a complete archive shows that none is missing.
      checkEnd(server.endedAt === "archive" ? { kind: "latest" } : target, lastSegment, last);
      const moment = describeTarget(target);
      const comment = `A copy of ${part.original} at ${moment}, restored at ${new Date().toISOString()}`;
      const notes = await copyIn(cluster, part, await part.open(server), comment, signal);
      note(`Restored ${part.original} as ${part.name}, up to ${moment}.`);
      notes.forEach(note);
      return { ...plan, lastCommit: server.lastCommit ?? null, notes };
    });
  return await withScratch(where, restore).catch((error: unknown) =>
    Promise.reject(signal.aborted ? signal.reason : error),
  );
}
