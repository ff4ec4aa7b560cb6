/** An orchestrator with its name, log and metrics: in its own process, or in a sidecar. */

import { randomBytes } from "node:crypto";
import type { Logger } from "@quorate/common";
import type { OrchestratorConfig } from "@quorate/config/orchestrator-config.ts";
import { knownPolicies } from "@quorate/config/policy-text.ts";
import { coordinatorId, defaultDetectorOptions } from "@quorate/consensus";
import { Metrics } from "./metrics.ts";
import { Orchestrator } from "./orchestrator.ts";

/** `turn` counts the orchestrators of its zone that act before it. */
export function makeOrchestrator(config: OrchestratorConfig, parentLog: Logger, turn = 0) {
  const { cluster, zone, silentMs, dampFree, mostStrainMs } = config;
  // A restart is a new coordinator: a promise that was made to the old one isn't ours.
  const id = coordinatorId(`${config.id}-${randomBytes(4).toString("hex")}`);
  const log = parentLog.child({ orchestrator: config.id, coordinator: id });
  const metrics = new Metrics({ cluster, orchestrator: config.id, zone });
  const orchestrator = new Orchestrator({
    id,
    name: config.id,
    zone,
    turn,
    addresses: config.nodes,
    log,
    listener: metrics,
    policies: knownPolicies(config.policies),
    detector: { ...defaultDetectorOptions, silentMs, dampFree, mostStrainMs },
  });
  return { id, log, metrics, orchestrator };
}
