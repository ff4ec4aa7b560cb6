/** The old cluster's leader leaves a note in its repositories, so that nobody restores them in place of the new ones. */
import { nodeRepository } from "@quorate/backup/node-repositories.ts";
import { markSuperseded } from "@quorate/backup/superseded.ts";
import type { Logger } from "@quorate/common";
import { repositoryChoices } from "@quorate/config/backup-config.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { stanzaOf, type TwinPlan } from "@quorate/config/twin.ts";

const timeoutMs = 20_000;

/** A repository that is down must not hold the upgrade up, because there is no way back by now. */
export async function supersedeBackups(config: SidecarConfig, plan: TwinPlan, logger: Logger): Promise<void> {
  const marking = repositoryChoices.map(async (choice) => {
    const repository = nodeRepository(config, choice, AbortSignal.timeout(timeoutMs));
    if (repository !== undefined) {
      await markSuperseded(repository.pgbackrest, stanzaOf(config.cluster, plan)).catch((error: unknown) =>
        logger.error({ err: error }, `could not mark the old cluster's backups in the ${choice} repository`),
      );
    }
  });
  await Promise.all(marking);
}
