/** The first release's modules below cli/. package.json leads their paths here. */
import * as backup from "../../cli/src/backup.ts";
import * as certs from "../../cli/src/certs.ts";
import * as leader from "../../cli/src/change-leader.ts";
import { type OpenCluster, openCluster } from "../../cli/src/cluster/files.ts";
import type { NewNode } from "../../cli/src/cluster/membership.ts";
import * as cohort from "../../cli/src/cohort.ts";
import * as connect from "../../cli/src/connect.ts";
import { events as eventsOf } from "../../cli/src/events.ts";
import * as explaining from "../../cli/src/explain.ts";
import { logs as logsOf } from "../../cli/src/logs.ts";
import { nodeControl as control } from "../../cli/src/node-control.ts";
import * as rolling from "../../cli/src/rolling.ts";
import * as settings from "../../cli/src/settings.ts";
import { status as statusOf } from "../../cli/src/status.ts";
import { upgrade } from "../../cli/src/upgrade.ts";
import type { Settings } from "./cluster.ts";

export { backupClient } from "@quorate/config/machine-files.ts";
export type { JsonOption } from "../../cli/src/backup.ts";
export { type BackupHolder, backupHolders, useBackupCertificates } from "../../cli/src/backup-certs.ts";
export { certsFor, defaultDays, hasCerts } from "../../cli/src/certs.ts";
export { handOver, type LeaderOptions } from "../../cli/src/change-leader.ts";
export { type ChangeOptions, withSession } from "../../cli/src/cohort.ts";
export type { TargetOptions } from "../../cli/src/connect.ts";
export type { EventsOptions } from "../../cli/src/events.ts";
export { type PolicyExplainOptions, parseCohort, policyList } from "../../cli/src/explain.ts";
export type { LogOptions } from "../../cli/src/logs.ts";
export type { OperatorAction } from "../../cli/src/node-control.ts";
export { exitNotRunning, followPicture, watchUntilSignal } from "../../cli/src/status.ts";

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
