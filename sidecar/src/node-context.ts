/** The first step of a sidecar: it takes its node, finishes what a restart has interrupted, and opens the log. */
import type { Logger, PostgresOwner } from "@quorate/common";
import { loadNodeConfig } from "@quorate/config/cluster-backup.ts";
import { renewCertificates } from "@quorate/config/machine-files.ts";
import { type NodePaths, nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { useClientAccess } from "@quorate/proto";
import { refreshCopy } from "./backup/settings-copy.ts";
import { prepareEnvironment } from "./environment.ts";
import { settleUpgrade } from "./in-place/files.ts";
import { type NodeLog, openNodeLog, openOwnLog } from "./node-log.ts";
import type { ProcessHost } from "./process-host.ts";
import { type TakenNode, takeNode, tokenOf } from "./take-node.ts";
import { finishMove } from "./twin/twin-files.ts";
import { checkUpgradeWindow } from "./upgrade-window.ts";

/** What is fixed for as long as this sidecar serves the node. */
export type NodeContext = NodeLog &
  TakenNode & {
    /** The path of sidecar.json. `config` is what it said at the start. */
    readonly file: string;
    readonly config: SidecarConfig;
    readonly paths: NodePaths;
    readonly owner: PostgresOwner;
    readonly processHost: ProcessHost;
    readonly logger: Logger;
    readonly token: ReturnType<typeof tokenOf>;
    /** The node has certificates of its own, and lets other machines join. A twin uses those of its node instead. */
    readonly isMachine: boolean;
    /** The state of an upgrade in place, if the last sidecar has left one. */
    readonly upgrade: Awaited<ReturnType<typeof settleUpgrade>>;
  };

export async function openContext(file: string, processHost: ProcessHost): Promise<NodeContext> {
  const first = loadSidecarConfig(file);
  const paths = nodePaths(first.dir);
  const taken = await takeNode(first, processHost);
  // The process that serves a fleet's host has checked this once for all its nodes.
  if (!processHost.isShared) {
    await checkUpgradeWindow(file, first);
  }
  // Each of these three steps may rewrite the configuration, so it is read again after them.
  await finishMove(file, first.dir);
  await refreshCopy(file);
  const upgrade = await settleUpgrade(file, loadNodeConfig(file));
  const config = loadNodeConfig(file);
  const isMachine = config.machine !== undefined && config.isTwin !== true;
  if (isMachine) {
    // The machine may have been off for a year. A failure is reported when the next attempt fails, too.
    await renewCertificates(config, Date.now()).catch(() => undefined);
  }
  if (!processHost.isShared) {
    useClientAccess(config);
  }
  const token = tokenOf(config);
  const owner = prepareEnvironment(config, paths);
  const log = processHost.isShared ? openOwnLog(config, paths, processHost) : openNodeLog(config, paths);
  const logger = log.loggerOf("sidecar");
  return { ...log, ...taken, file, config, paths, owner, processHost, logger, token, isMachine, upgrade };
}
