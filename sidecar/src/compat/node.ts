/** Exports of release 0.2 that belonged to the modules around `SidecarNode`. package.json leads their paths here. */

import type { SidecarNodeOptions } from "../node-options.ts";
import type { Suspension } from "../part.ts";
import { PostgresFiles } from "../postgres-files.ts";
import type { Supervisor } from "../supervisor.ts";

export { Ticker } from "@quorate/common/internal/ticker.ts";
export type { Pending, SubmitOptions } from "../core-runner.ts";
export { freshConfig, type SidecarNodeOptions } from "../node-options.ts";
export type { SidecarEvent } from "../part.ts";
export { keepFormerData, pageWatchOf } from "../sidecar-node.ts";

export function keepFiles(
  options: SidecarNodeOptions,
  supervisor: Supervisor,
  sleep: Suspension,
): (() => void)[] {
  const files = new PostgresFiles(options, supervisor);
  files.start();
  sleep.subscribe((isSuspended) => files.suspend(isSuspended));
  return [() => files.end()];
}
