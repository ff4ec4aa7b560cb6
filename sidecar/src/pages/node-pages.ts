/** Connects the watch over pages with its node, and with the node's metrics. */
import { hasReplacedOldData, parseRuleset } from "@quorate/consensus";
import type { SidecarNode } from "../sidecar-node.ts";
import type { SidecarNodeOptions } from "../sidecar-node-types.ts";
import { PageWatch } from "./page-watch.ts";

function isComplete(node: SidecarNode): boolean {
  const status = node.status();
  const parsed = status.ruleset === null ? undefined : parseRuleset(status.ruleset.text);
  const ruleset = parsed?.ok === true ? parsed.ruleset : null;
  return hasReplacedOldData(status.node, { ...status, state: status.state ?? "", ruleset });
}

export function pageWatchOf(node: SidecarNode, { config, paths, logger }: SidecarNodeOptions): PageWatch {
  return new PageWatch({
    paths,
    postgres: { socketDirectory: paths.run, port: config.ports.postgres },
    incarnation: () => (["absent", "cloning"].includes(node.supervisor.phase) ? null : node.core.incarnation),
    isRunning: () => node.supervisor.phase === "running" && node.status().consistent,
    hasChecksums: () => node.data.hasChecksums(),
    hold: () => (node.hold === undefined ? undefined : "a major upgrade is under way"),
    isComplete: () => isComplete(node),
    removeAside: async (incarnation) => {
      // In turn, because an operator may be putting it back at this moment.
      await node.supervisor.exclusively(() => node.data.clearAside(incarnation));
      node.dataWatch.lookAside();
    },
    changed: () => node.watchers.publish(),
    logger,
  });
}
