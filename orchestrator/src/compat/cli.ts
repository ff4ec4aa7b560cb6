/** The first release's modules below cli/. package.json leads their paths here. */

import { printOpinions, printPolicies, printSituations } from "../../../cli/src/compat/commands.ts";
import { answering, type JsonOption, printing } from "../../../cli/src/compat/output.ts";
import * as printed from "../../../cli/src/compat/printing.ts";
import { printJson } from "../../../cli/src/format/terminal.ts";
import * as connect from "../../../lib/control/src/access/connect.ts";
import type { Deployment, LocalShard } from "../../../lib/control/src/deployment/deployment.ts";
import type { NodeSpec } from "../../../lib/control/src/deployment/provider.ts";
import { findCluster } from "../../../lib/control/src/deployment/target.ts";
import * as leader from "../../../lib/control/src/leader/change-leader.ts";
import type * as cohort from "../../../lib/control/src/nodes/cohort.ts";
import * as members from "../../../lib/control/src/nodes/membership.ts";
import { nodeControl as control } from "../../../lib/control/src/nodes/node-control.ts";
import * as rolling from "../../../lib/control/src/nodes/rolling.ts";
import * as certs from "../../../lib/control/src/providers/local/certs.ts";
import { down as stop } from "../../../lib/control/src/providers/local/down.ts";
import { openCluster } from "../../../lib/control/src/providers/local/files.ts";
import { deployLocally } from "../../../lib/control/src/providers/local/provider.ts";
import { up as start } from "../../../lib/control/src/providers/local/up.ts";
import * as settings from "../../../lib/control/src/settings/settings.ts";
import * as explaining from "../../../lib/control/src/status/explain.ts";
import { type LogOptions as Logs, logs as logsOf } from "../../../lib/control/src/status/logs.ts";
import { upgrade } from "../../../lib/control/src/upgrades/upgrade.ts";
import type { Settings } from "./cluster.ts";

export { backupClient } from "@quorate/config/machine-files.ts";
export { addEvents, addOperations } from "../../../cli/src/commands/operations.ts";
export { jsonOption, positiveInteger, setting, verb } from "../../../cli/src/compat/commands.ts";
export { answer, answerDone, say, speakTo } from "../../../cli/src/compat/output.ts";
export {
  type EventsOptions,
  exitNotRunning,
  type JsonOption,
  type RestoreRequest,
  restore,
  watchUntilSignal,
} from "../../../cli/src/compat/printing.ts";
export type { TargetOptions } from "../../../lib/control/src/access/connect.ts";
export { targetOf } from "../../../lib/control/src/backups/restore.ts";
export {
  grpcAddress,
  leaderNode,
  sightingOf,
  takeLivePicture,
  takePicture,
  takeSightings,
} from "../../../lib/control/src/deployment/observe.ts";
export { betweenSteps } from "../../../lib/control/src/interrupt.ts";
export { handOver, type LeaderOptions } from "../../../lib/control/src/leader/change-leader.ts";
export {
  type LeaderPlanInput,
  leaderPlan,
  type PlannedStep,
} from "../../../lib/control/src/leader/leader-plan.ts";
export { type BroughtUp, bringUp, cohortNodes } from "../../../lib/control/src/nodes/bring-up.ts";
export { withSession } from "../../../lib/control/src/nodes/cohort.ts";
export type { OperatorAction } from "../../../lib/control/src/nodes/node-control.ts";
export {
  type BackupHolder,
  backupHolders,
  useBackupCertificates,
} from "../../../lib/control/src/providers/local/backup-certs.ts";
export { certsFor, defaultDays, hasCerts } from "../../../lib/control/src/providers/local/certs.ts";
export {
  type Progress,
  purge,
  stopCluster,
  supervisorPid,
} from "../../../lib/control/src/providers/local/down.ts";
export type { RestoredCluster } from "../../../lib/control/src/providers/local/restore.ts";
export type { UpRequest } from "../../../lib/control/src/providers/local/up.ts";
export { parseCohort } from "../../../lib/control/src/status/explain.ts";
export {
  formatStoryLine,
  mergeStories,
  readComponentLine,
  readPostgresLine,
  type StoryLine,
} from "../../../lib/control/src/status/log-lines.ts";
export { followPicture } from "../../../lib/control/src/status/watch.ts";

export type ChangeOptions = cohort.ChangeOptions & JsonOption;
export type LogOptions = Logs & JsonOption;
export type PolicyExplainOptions = explaining.PolicyExplainOptions & JsonOption;

/** Its last parameter has the options, and `json` prints the plan of a dry run. */
function planning<Before extends unknown[], Options>(
  verb: (...given: [...Before, Options]) => Promise<object | undefined>,
): (...given: [...Before, Options & JsonOption]) => Promise<void> {
  return (...given) => printing(given.at(-1) as JsonOption, () => verb(...given));
}

/** A verb that takes the cluster's directory. */
function inDirectory<Rest extends unknown[], Result>(
  verb: (cluster: Deployment & LocalShard, ...rest: Rest) => Promise<Result>,
): (dir: string, ...rest: Rest) => Promise<Result> {
  return async (dir, ...rest) => verb(deployLocally(openCluster(dir)), ...rest);
}

export const down = answering(stop);
export const up = answering(start);
export const backupList = inDirectory(printed.backupList);
export const backupNow = inDirectory(printed.backupNow);
export const backupVerify = inDirectory(printed.backupVerify);
export const changePolicy = inDirectory(planning<[Deployment, string], ChangeOptions>(members.changePolicy));
export const events = inDirectory(printed.events);
export const failover = inDirectory(answering(leader.failover));
export const logs = inDirectory(planning<[Deployment, string | undefined], LogOptions>(logsOf));
export const nodeControl = inDirectory(answering(control));
export const psql = inDirectory(connect.psql);
export const removeNode = inDirectory(
  planning<[Deployment, string], ChangeOptions & { purge?: boolean }>(members.removeNode),
);
export const replaceNode = inDirectory(planning<[Deployment, string], ChangeOptions>(members.replaceNode));
export const rollingRestart = inDirectory(
  planning<[Deployment, readonly string[]], ChangeOptions & leader.HandOverOptions>(rolling.rollingRestart),
);
export const switchover = inDirectory(answering(leader.switchover));
export const upgradePostgres = inDirectory(
  answering((cluster: Deployment, binDir: string | undefined, options: ChangeOptions) =>
    upgrade(cluster, binDir, options),
  ),
);

export const url = inDirectory((cluster, options: connect.TargetOptions & JsonOption & { all?: boolean }) =>
  printing(
    options,
    () => connect.url(cluster, options),
    (result) => console.log(result.url),
  ),
);

export const addNode = inDirectory((cluster, wish: NodeSpec, options: ChangeOptions) =>
  printing(options, () => members.addNode(cluster, { ...wish, ...options })),
);

export const changeSettings = inDirectory(
  answering((cluster: Deployment, value: Settings, options: ChangeOptions) =>
    settings.changeSettings(cluster, { value, unset: [] }, options),
  ),
);

export const certsInit = (dir: string, days = certs.defaultDays) => printed.certsInit(dir, { days });
export const certsRenew = (dir: string, days = certs.defaultDays) => printed.certsRenew(dir, { days });

export const explain = (dir: string, options: JsonOption & { table?: boolean }) =>
  options.table === true
    ? printing(options, async () => explaining.situations(), printSituations)
    : printing(options, async () => explaining.explain(await findCluster({ dir })), printOpinions);

export const policyList = ({ json }: JsonOption): void =>
  (json === true ? printJson : printPolicies)(explaining.policyList());

export const policyExplain = (dir: string, policy: string | undefined, options: PolicyExplainOptions) =>
  printing(options, () => explaining.policyExplain(policy, { ...options, dir }));

export const status = (dir: string, options: JsonOption & { watch?: boolean }) =>
  printed.status({ ...options, dir });

/** Of the output of `postgres --version`. */
export function readVersion(output: string): { major: string; text: string } | undefined {
  const [, text, major] = /\(PostgreSQL\) ((\d+)\S*)/.exec(output) ?? [];
  return text === undefined || major === undefined ? undefined : { major, text };
}
