/** Files of a running Postgres that need care: certificates that are renewed, a log that grows. */
import { keepLogsBounded } from "@quorate/common";
import { keepTlsFresh } from "./postgres-tls.ts";
import type { SidecarNodeOptions } from "./sidecar-node-types.ts";
import type { NodeSleep } from "./sleep/node-sleep.ts";
import type { Supervisor } from "./supervisor.ts";

/** Returns what ends that. */
export function keepFiles(
  options: SidecarNodeOptions,
  supervisor: Supervisor,
  sleep: NodeSleep,
): (() => void)[] {
  const { config, paths, owner, logger } = options;
  const { tls } = config;
  const reload = (): void => supervisor.reload();
  const ofTls = tls === undefined ? [] : [keepTlsFresh({ files: tls, paths, owner, logger, reload })];
  const failed = (error: unknown): void => logger.warn({ err: error }, "postgres.log can't be rotated");
  let endRotation: (() => void) | undefined;
  sleep.subscribe((isSuspended) => {
    endRotation?.();
    endRotation = isSuspended ? undefined : keepLogsBounded(() => [paths.postgresLog], failed);
  });
  return [...ofTls, () => endRotation?.()];
}
