/** quorate backup list | now | verify */

import path from "node:path";
import { readReport } from "@quorate/backup/backup-report.ts";
import { type BackupWork, runVerify } from "@quorate/backup/backup-work.ts";
import { type LocalServer, nameTimeline } from "@quorate/backup/local-sql.ts";
import type { RemotePostgres } from "@quorate/backup/pgbackrest-conf.ts";
import { placeOf } from "@quorate/backup/place.ts";
import { allBackups } from "@quorate/backup/repository-info.ts";
import { codeOf, messageOf, QuorateError, sleep } from "@quorate/common";
import type { BackupType } from "@quorate/config/backup-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { findNode, isLocal, type LocalShard, type Shard } from "../deployment/deployment.ts";
import { anyNode, grpcAddress, takeAwakePicture, takeSightings } from "../deployment/observe.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { paths } from "../providers/local/files.ts";
import { warn } from "../report.ts";
import { recordEvent } from "../status/events.ts";
import { type BackupAccess, type BackupNodes, backupNodes } from "./backup-nodes.ts";
import { type BackupSource, withBackupSource } from "./backup-source.ts";

type Outcome = ReplyOf<"backUp">;

/** Failures after which the backup is there. */
const madeDespite: readonly unknown[] = ["backup_damaged", "verify_failed", "expiry_failed"];
const lockPatienceMs = 120_000;
const lockRetryMs = 3_000;

/** As long as a timer can run. The node ends work that makes no progress. */
const workTimeoutMs = 24 * 86_400_000;

/** A local cluster's backups can be read while it is stopped. */
export async function backupsOf(cluster: Shard): Promise<Readonly<ReplyOf<"listBackups">>> {
  if (!isLocal(cluster)) {
    return manage(grpcAddress(await anyNode(cluster)), "listBackups", {});
  }
  const info = await withBackupSource(cluster, ({ pgbackrest }) => pgbackrest.info());
  return allBackups(info);
}

function workOf(source: BackupSource): BackupWork {
  return {
    pgbackrest: source.pgbackrest,
    config: source.config,
    stanza: source.stanza,
    paths: source.paths,
    nodePaths: nodePaths(source.config.dir),
    owner: source.owner,
    signal: new AbortController().signal,
    onPercent: () => undefined,
  };
}

/** Into the audit trail of every node in reach: an operator's backup counts like one of the schedule. */
async function tell(
  cluster: Shard,
  row: "backup" | "verify",
  work: () => Promise<Outcome>,
): Promise<Outcome> {
  const startedMs = performance.now();
  const outcome = await work();
  const { run, problem } = outcome;
  await recordEvent(cluster, {
    by: "operator",
    kind: "backup",
    row,
    reason: "requested by an operator",
    outcome: run.message,
    ok: run.ok,
    durationMs: Math.round(performance.now() - startedMs),
    ...(problem === null ? {} : { code: problem.code }),
  });
  return outcome;
}

function runOf({ run, problem }: Outcome): Outcome["run"] {
  if (problem !== null) {
    throw new QuorateError(problem.code, `${run.what}: ${problem.message}; ${problem.todo}`);
  }
  return run;
}

export async function verifyBackups(cluster: Shard): Promise<Outcome["run"]> {
  const verify = async (): Promise<Outcome> =>
    !isLocal(cluster)
      ? manage(grpcAddress(await anyNode(cluster)), "verifyBackups", {}, workTimeoutMs)
      : withBackupSource(cluster, (source) => runVerify(workOf(source)));
  return runOf(await tell(cluster, "verify", verify));
}

/** The schedule's backups, their expiry and their checks take pgBackRest's lock, too. */
async function whenFree(make: () => Promise<Outcome>, patienceMs: number): Promise<Outcome> {
  const untilMs = performance.now() + patienceMs;
  let outcome = await make();
  if (outcome.problem?.code === "backup_running") {
    warn("waiting for another backup to end");
  }
  while (outcome.problem?.code === "backup_running" && performance.now() < untilMs) {
    await sleep(lockRetryMs);
    outcome = await make();
  }
  return outcome;
}

/** By the node that has the repository, if only one has. A node may stop meanwhile, or cease to lead: then others try once. */
export async function makeBackup(
  cluster: Shard,
  type: BackupType = "incr",
  patienceMs = lockPatienceMs,
): Promise<Outcome["run"]> {
  const choose = async (): Promise<BackupNodes> => {
    const picture = await takeAwakePicture(cluster);
    return backupNodes(picture, accessOf(await statusesOf(cluster)));
  };
  const first = await choose();
  try {
    return await makeBackupWith(cluster, first, type, patienceMs);
  } catch (error) {
    const second = madeDespite.includes(codeOf(error)) ? first : await choose().catch(() => first);
    if (second.term === first.term && second.from === first.from) {
      throw error;
    }
    warn(`The backup from ${first.from} has failed (${messageOf(error)}). Trying ${second.from}.`);
    return makeBackupWith(cluster, second, type, patienceMs);
  }
}

async function makeBackupWith(
  cluster: Shard,
  { leader, term, maker, other, from }: BackupNodes,
  type: BackupType,
  patienceMs: number,
): Promise<Outcome["run"]> {
  await withSocketOf(findNode(cluster, leader), (server) => nameTimeline(server, term));
  const place = other === undefined ? null : placeIn(await statusesOf(cluster), maker, other);
  if (other !== undefined && place === null) {
    throw cliErrors.error(
      "no_backups",
      `the data of ${other} can't be read: its sidecar doesn't answer or makes no backups, or the node is on another machine ` +
        "and has no backup.tls (docs/backup.md)",
    );
  }
  const request = { type, other: place, from, fromLeader: maker !== leader && from === leader };
  warn(`${maker} makes the backup`);
  const make = () => manage(grpcAddress(findNode(cluster, maker)), "backUp", request, workTimeoutMs);
  return runOf(await tell(cluster, "backup", () => whenFree(make, patienceMs)));
}

export function localServer(cluster: LocalShard, id: string): LocalServer {
  return {
    socketDirectory: path.join(paths.node(cluster.dir, id), "run"),
    port: findNode(cluster, id).ports.postgres,
  };
}

const statusesOf = async (cluster: Shard): Promise<NodeStatus[]> =>
  (await takeSightings(cluster)).flatMap(({ status }) => status ?? []);

function placeIn(statuses: readonly NodeStatus[], reader: string, owner: string): RemotePostgres | null {
  const [own, other] = [reader, owner].map((id) => statuses.find(({ node }) => node === id));
  return own === undefined || other === undefined ? null : placeOf(other, { host: own.host, tls: true });
}

function accessOf(statuses: readonly NodeStatus[]): BackupAccess {
  const nodesWith = (backsUp: boolean): string[] =>
    statuses.filter(({ backup }) => readReport(backup)?.place.backsUp === backsUp).map(({ node }) => node);
  return {
    canRead: (reader, owner) => placeIn(statuses, reader, owner) !== null,
    holders: nodesWith(false).length > 0 ? nodesWith(true) : undefined,
  };
}
