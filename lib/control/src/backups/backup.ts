/** quorate backup list | now | verify */

import { readReport, statusFor } from "@quorate/backup/backup-report.ts";
import { nameTimeline } from "@quorate/backup/name-timeline.ts";
import type { RemotePostgres } from "@quorate/backup/pgbackrest-conf.ts";
import { placeOf } from "@quorate/backup/place.ts";
import { codeOf, messageOf, QuorateError, sleep } from "@quorate/common";
import type { BackupType } from "@quorate/config/backup-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { backupsAt } from "../deployment/backups.ts";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { grpcAddress, takeAwakePicture, takeSightings } from "../deployment/observe.ts";
import { withSocketIn } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { warn } from "../report.ts";
import { recordEvent } from "../status/events.ts";
import { type BackupAccess, type BackupNodes, backupNodes, workTimeoutMs } from "./backup-nodes.ts";
import { choiceInRequest, chosenRepository } from "./chosen-repository.ts";

type Outcome = ReplyOf<"backUp">;

/** Failures after which the backup is there. */
const madeDespite: readonly unknown[] = ["backup_damaged", "verify_failed", "expiry_failed"];
const lockPatienceMs = 120_000;
const lockRetryMs = 3_000;

export const backupsOf = (cluster: Shard): Promise<Readonly<ReplyOf<"listBackups">>> =>
  backupsAt(cluster).list();

/** Into the audit trail of every node in reach: an operator's backup counts like one of the schedule. */
async function tell(
  cluster: Shard,
  row: "backup" | "verify",
  work: () => Promise<Outcome>,
): Promise<Outcome> {
  const startedMs = performance.now();
  const outcome = await work();
  const { run, result, problem } = outcome;
  await recordEvent(cluster, {
    by: "operator",
    kind: "backup",
    row,
    reason: `requested by an operator${chosenRepository() === "second" ? ", in the second repository" : ""}`,
    outcome: result ?? run.message,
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
  return runOf(await tell(cluster, "verify", () => backupsAt(cluster).verify()));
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
  await withSocketIn(cluster, findNode(cluster, leader), (server) => nameTimeline(server, term));
  const place = other === undefined ? null : placeIn(await statusesOf(cluster), maker, other);
  if (other !== undefined && place === null) {
    throw cliErrors.error(
      "no_backups",
      `the data of ${other} can't be read: its sidecar doesn't answer or makes no backups, or the node is on another machine ` +
        "and has no backup.tls (docs/backup.md)",
    );
  }
  const request = {
    ...choiceInRequest(),
    type,
    other: place,
    from,
    fromLeader: maker !== leader && from === leader,
  };
  warn(`${maker} makes the backup`);
  const make = () => manage(grpcAddress(findNode(cluster, maker)), "backUp", request, workTimeoutMs);
  return runOf(await tell(cluster, "backup", () => whenFree(make, patienceMs)));
}

const statusesOf = async (cluster: Shard): Promise<NodeStatus[]> =>
  (await takeSightings(cluster)).flatMap(({ status }) =>
    status ? statusFor(chosenRepository(), status) : [],
  );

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
