/** The backups of a cluster that may be gone, by what `quorate secret backup` has printed. */
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { parseMoment } from "@quorate/common";
import { absoluteBackupConfig, backupConfigSchema } from "@quorate/config/backup-config.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import { writeSecrets } from "@quorate/config/machine-files.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { bad } from "../error-codes.ts";
import { pgbackrestProgram } from "../upgrades/installation.ts";
import { type BackupSource, withRepository } from "./backup-source.ts";
import { chosenIn } from "./chosen-repository.ts";

function asOfIn({ asOf }: Pick<Shared, "asOf">): { readonly asOf?: Date } {
  if (asOf === undefined) {
    return {};
  }
  const micros = parseMoment(asOf);
  if (micros === undefined) {
    throw bad(`--from-backup: "asOf" in the file is not a valid time: write it like 2026-11-21 13:05:31`);
  }
  return { asOf: new Date(Number(micros / 1_000n)) };
}

/** `config`: of the node that is made. The secrets are in a temporary directory while `work` runs. */
export async function withOrigin<T>(
  origin: Pick<Shared, "cluster" | "backup" | "secrets" | "asOf">,
  config: SidecarConfig,
  work: (source: BackupSource) => Promise<T>,
): Promise<T> {
  const scratch = mkdtempSync(path.join(tmpdir(), "quorate-restore-"));
  try {
    chmodSync(scratch, 0o755);
    await writeSecrets(scratch, origin.secrets);
    const section = backupConfigSchema.parse({ ...origin.backup, pgbackrest: await pgbackrestProgram() });
    const backup = absoluteBackupConfig(chosenIn(section, origin.cluster), (file) =>
      path.resolve(scratch, file),
    );
    return await withRepository(
      { ...config, cluster: origin.cluster, backup: { ...backup, ...asOfIn(origin) } },
      work,
    );
  } finally {
    rmSync(scratch, { recursive: true, force: true });
  }
}
