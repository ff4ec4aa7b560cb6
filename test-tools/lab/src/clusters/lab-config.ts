/** How the files of a LabCluster differ from the defaults. */
import { readJsonFile } from "@quorate/common";
import type { BackupConfigInput } from "@quorate/config/backup-config.ts";
import { localBackup } from "@quorate/control/backups/backup-section.ts";
import { writeJson } from "@quorate/control/providers/local/files.ts";
import { ensurePgbackrest } from "../../../../scripts/pgbackrest.ts";

/** Small disks, small machine. */
export const labSettings = {
  shared_buffers: "32MB",
  max_wal_size: "96MB",
  min_wal_size: "32MB",
  wal_keep_size: "96MB",
  max_slot_wal_keep_size: "128MB",
} as const;

export const quickBackup = { archive: { limitBytes: 256 * 2 ** 20 }, takeoverSeconds: 5 };

export async function labBackup(): Promise<BackupConfigInput> {
  return { ...localBackup((await ensurePgbackrest()).command), ...quickBackup };
}

export const dampingOf = (damping: boolean): object => ({ dampFree: damping ? 2 : 1_000_000 });
export const strainOf = (heed: boolean): object => ({ mostStrainMs: heed ? undefined : 0 });

export function changeJson(name: string, changed: object): void {
  writeJson(name, { ...readJsonFile<object>(name), ...changed });
}
