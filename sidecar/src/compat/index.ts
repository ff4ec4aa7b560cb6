/** What `@quorate/sidecar` exported in the first release. */
import type { errorTable } from "@quorate/backup/error-codes.ts";
import { takePidFile as take } from "@quorate/common";
import { ConfigError } from "@quorate/config/config-file.ts";

export { backupErrors as sidecarErrors, errorTable } from "@quorate/backup/error-codes.ts";
export type { PostgresOwner } from "@quorate/common";
export { type ClusterFile, clusterFileSchema, loadClusterFile } from "@quorate/config/cluster-file.ts";
export { ConfigError, isLoopback, readSecret, tlsSchema } from "@quorate/config/config-file.ts";
export { type NodePaths, nodePaths } from "@quorate/config/node-paths.ts";
export { poolerSettingsSchema } from "@quorate/config/pooler-settings.ts";
export { defaultSettings, protectedSettings } from "@quorate/config/postgres-settings.ts";
export {
  loadSidecarConfig,
  type SidecarConfig,
  type SidecarConfigInput,
  sidecarConfigSchema,
} from "@quorate/config/sidecar-config.ts";
export { scramVerifier } from "@quorate/wire/scram.ts";
export { prepareEnvironment } from "../environment.ts";
export {
  controlUser,
  copiesSlots,
  includeLine,
  leaderConfFile,
  pgHba,
  postgresArguments,
  quorateConf,
  safetySettings,
  withInclude,
} from "../settings.ts";
export type { SupervisorHandlers, SupervisorOptions } from "../supervisor.ts";
export { Supervisor } from "../supervisor.ts";

export type SidecarErrorCode = keyof typeof errorTable & string;

const taken = new Map<string, () => void>();

export function takePidFile(file: string): void {
  const release = taken.get(file) ?? take(file);
  if (release === undefined) {
    throw new ConfigError(`another sidecar (${file}) serves this node: stop it first`);
  }
  taken.set(file, release);
}

export function releasePidFile(file: string): void {
  taken.get(file)?.();
  taken.delete(file);
}
