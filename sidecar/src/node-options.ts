/** The options of a SidecarNode, which it shares with its monitors, and the configuration that follows from them. */

import type { Logger, PostgresOwner } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { withoutPaused } from "@quorate/config/paused-libraries.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { Check, SlotReport } from "@quorate/consensus";
import type { JobReport } from "@quorate/consensus/node-status.ts";
import type { NodeWarning } from "@quorate/proto";
import type { NodeBackups } from "./backup/node-backups.ts";
import type { SettingsOnTrial } from "./cluster/cluster-settings.ts";
import type { SidecarEvent } from "./part.ts";
import type { WakeTurn } from "./process-host.ts";

export type SidecarNodeOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly sidecarVersion: string;
  /** Reads sidecar.json as it is now, and throws if it can't be used. */
  readonly reload?: () => SidecarConfig;
  /** The cluster's settings. */
  readonly settings?: SettingsOnTrial;
  /** The extensions that were added to the cluster. They give Postgres other programs and more settings. */
  readonly bundles?: {
    apply(config: SidecarConfig): SidecarConfig;
    beforeStart(): Promise<void>;
  };
  readonly logger: Logger;
  /** This is absent if the node makes no backups. */
  readonly backup?: NodeBackups;
  /** These four provide the fields of the same names in NodeStatus. */
  readonly slots?: () => readonly string[] | undefined;
  readonly allSlots?: () => readonly SlotReport[] | undefined;
  readonly checks?: () => readonly Check[] | undefined;
  readonly warnings?: () => readonly NodeWarning[] | undefined;
  readonly job?: () => JobReport | undefined;
  /** Returns why the node starts no Postgres and refuses coordinators, for example during an upgrade in place. */
  readonly hold?: () => string | undefined;
  /** Returns the place of the stock server for which `quorate leave` has stopped this node. */
  readonly leftFor?: () => string | undefined;
  readonly wakeTurn?: WakeTurn | undefined;
  readonly postgresNiceness?: number | undefined;
  /** Tells the sidecar's parts what has happened. */
  readonly onEvent: (event: SidecarEvent) => void;
};

/** Settings and programs of Postgres are read at each start of it, so a restart is enough after a change. */
export function freshConfig(options: SidecarNodeOptions, forNow: Settings = {}): SidecarConfig {
  const plain = configWithoutBundles(options, forNow);
  const config = options.bundles?.apply(plain) ?? plain;
  return { ...config, postgres: { ...config.postgres, settings: withoutPaused(config.postgres.settings) } };
}

export function configWithoutBundles(
  { config, reload, settings, logger }: SidecarNodeOptions,
  forNow: Settings = {},
): SidecarConfig {
  let own = config.postgres;
  try {
    own = reload?.().postgres ?? own;
  } catch (error) {
    logger.error({ err: error }, "sidecar.json can't be used: Postgres starts with the previous settings");
  }
  const postgres = {
    ...config.postgres,
    binDir: own.binDir,
    settings: { ...own.settings, ...settings?.current, ...own.overrides, ...forNow },
  };
  return { ...config, postgres };
}
