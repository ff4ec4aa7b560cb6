/**
 * A new cluster has pg_stat_statements in every database. It is created in single-user mode and in pg_catalog, so it
 * counts as built in: no dump has it, and the application's schemas stay empty. A cluster of an earlier release keeps
 * its own choice, so a file in the data directory says that the library is to be loaded. Copies and backups have it, too.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { neighboursOf } from "./tuning/neighbours.ts";

export const statisticsFile = "quorate-statistics.conf";
export const statisticsFileText = "# While this file exists, the sidecar preloads pg_stat_statements.\n";

export const statisticsSql =
  "SET allow_system_table_mods = on;\nCREATE EXTENSION pg_stat_statements SCHEMA pg_catalog;\n";
/** Nothing else freezes template0, and pg_upgrade relies on that. */
export const templateStatisticsSql = `${statisticsSql}VACUUM FREEZE;\n`;

export const hasStatistics = (dataDirectory: string): boolean =>
  existsSync(join(dataDirectory, statisticsFile));

/** Only such a cluster gets these. An operator's settings win over them. */
export function statisticsSettings(config: SidecarConfig): Settings {
  return {
    log_lock_waits: true,
    // The texts of utility statements may have passwords, and on shards each commit would add one.
    "pg_stat_statements.track_utility": false,
    // The default of 5,000 takes over 2 MB on each node, and a fleet's machine has hundreds of nodes.
    ...(neighboursOf(config, []).isTenant && { "pg_stat_statements.max": 200 }),
  };
}
