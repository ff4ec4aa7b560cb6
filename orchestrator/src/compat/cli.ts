/** The first release's modules below cli/. package.json leads their paths here. */

import * as connect from "../../../control/src/access/connect.ts";
import * as backup from "../../../control/src/backups/backup.ts";
import * as leader from "../../../control/src/leader/change-leader.ts";
import * as cohort from "../../../control/src/nodes/cohort.ts";
import { nodeControl as control } from "../../../control/src/nodes/node-control.ts";
import * as rolling from "../../../control/src/nodes/rolling.ts";
import * as certs from "../../../control/src/providers/local/certs.ts";
import { type OpenCluster, openCluster } from "../../../control/src/providers/local/files.ts";
import type { NewNode } from "../../../control/src/providers/local/membership.ts";
import * as settings from "../../../control/src/settings/settings.ts";
import { events as eventsOf } from "../../../control/src/status/events.ts";
import * as explaining from "../../../control/src/status/explain.ts";
import { logs as logsOf } from "../../../control/src/status/logs.ts";
import { status as statusOf } from "../../../control/src/status/status.ts";
import { upgrade } from "../../../control/src/upgrades/upgrade.ts";
import type { Settings } from "./cluster.ts";

export { backupClient } from "@quorate/config/machine-files.ts";
export type { TargetOptions } from "../../../control/src/access/connect.ts";
export type { JsonOption } from "../../../control/src/backups/backup.ts";
export {
  type RestoredCluster,
  type RestoreRequest,
  restore,
  targetOf,
} from "../../../control/src/backups/restore.ts";
export {
  grpcAddress,
  leaderNode,
  sightingOf,
  takeLivePicture,
  takePicture,
  takeSightings,
} from "../../../control/src/deployment/observe.ts";
export { betweenSteps } from "../../../control/src/interrupt.ts";
export { handOver, type LeaderOptions } from "../../../control/src/leader/change-leader.ts";
export {
  type LeaderPlanInput,
  leaderPlan,
  type PlannedStep,
} from "../../../control/src/leader/leader-plan.ts";
export { type BroughtUp, bringUp, cohortNodes } from "../../../control/src/nodes/bring-up.ts";
export { type ChangeOptions, withSession } from "../../../control/src/nodes/cohort.ts";
export type { OperatorAction } from "../../../control/src/nodes/node-control.ts";
export {
  type BackupHolder,
  backupHolders,
  useBackupCertificates,
} from "../../../control/src/providers/local/backup-certs.ts";
export { certsFor, defaultDays, hasCerts } from "../../../control/src/providers/local/certs.ts";
export {
  down,
  type Progress,
  purge,
  stopCluster,
  supervisorPid,
} from "../../../control/src/providers/local/down.ts";
export { type UpRequest, up } from "../../../control/src/providers/local/up.ts";
export { answer, answerDone, say, speakTo } from "../../../control/src/report.ts";
export type { EventsOptions } from "../../../control/src/status/events.ts";
export { type PolicyExplainOptions, parseCohort, policyList } from "../../../control/src/status/explain.ts";
export {
  formatStoryLine,
  mergeStories,
  readComponentLine,
  readPostgresLine,
  type StoryLine,
} from "../../../control/src/status/log-lines.ts";
export type { LogOptions } from "../../../control/src/status/logs.ts";
export { exitNotRunning, followPicture, watchUntilSignal } from "../../../control/src/status/status.ts";
export { addEvents, addOperations } from "../../cli/src/commands/operations.ts";
export { jsonOption, positiveInteger, setting, verb } from "../../cli/src/commands/parts.ts";

/** A verb that takes the cluster's directory. */
function inDirectory<Rest extends unknown[], Result>(
  verb: (cluster: OpenCluster, ...rest: Rest) => Promise<Result>,
): (dir: string, ...rest: Rest) => Promise<Result> {
  return async (dir, ...rest) => verb(openCluster(dir), ...rest);
}

export const backupList = inDirectory(backup.backupList);
export const backupNow = inDirectory(backup.backupNow);
export const backupVerify = inDirectory(backup.backupVerify);
export const changePolicy = inDirectory(cohort.changePolicy);
export const events = inDirectory(eventsOf);
export const failover = inDirectory(leader.failover);
export const logs = inDirectory(logsOf);
export const nodeControl = inDirectory(control);
export const psql = inDirectory(connect.psql);
export const removeNode = inDirectory(cohort.removeNode);
export const replaceNode = inDirectory(cohort.replaceNode);
export const rollingRestart = inDirectory(rolling.rollingRestart);
export const switchover = inDirectory(leader.switchover);
export const upgradePostgres = inDirectory(upgrade);
export const url = inDirectory(connect.url);

export const addNode = inDirectory((cluster, wish: NewNode, options: cohort.ChangeOptions) =>
  cohort.addNode(cluster, { ...wish, ...options }),
);

export const changeSettings = inDirectory((cluster, value: Settings, options: cohort.ChangeOptions) =>
  settings.changeSettings(cluster, { value, unset: [] }, options),
);

export const certsInit = (dir: string, days = certs.defaultDays) => certs.certsInit(dir, { days });
export const certsRenew = (dir: string, days = certs.defaultDays) => certs.certsRenew(dir, { days });

export const explain = (dir: string, options: { table?: boolean; json?: boolean }) =>
  explaining.explain({ ...options, dir });

export const policyExplain = (
  dir: string,
  policy: string | undefined,
  options: explaining.PolicyExplainOptions,
) => explaining.policyExplain(policy, { ...options, dir });

export const status = (dir: string, options: { json?: boolean; watch?: boolean }) =>
  statusOf({ ...options, dir });

/** Of the output of `postgres --version`. */
export function readVersion(output: string): { major: string; text: string } | undefined {
  const [, text, major] = /\(PostgreSQL\) ((\d+)\S*)/.exec(output) ?? [];
  return text === undefined || major === undefined ? undefined : { major, text };
}
