/**
 * Leaves a note in the old cluster's repositories, so that nobody restores them in place of the new ones. A repository
 * that is down must not hold the upgrade up, because there is no way back by then. So the old leader tries once, and
 * every new node remembers the old stanza, until it has written the note as the leader.
 */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { nodeRepository } from "@quorate/backup/node-repositories.ts";
import { markSuperseded } from "@quorate/backup/superseded.ts";
import { type Logger, removeDurable, writeDurable } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { repositoryChoices } from "@quorate/config/backup-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { twinDir } from "@quorate/config/twin.ts";

const timeoutMs = 20_000;
const firstTryMs = 1_000;
const retryMs = 60_000;

const stanzaFile = (dir: string): string => path.join(nodePaths(dir).state, "superseded-stanza");
const stanzaIn = ({ backup, cluster }: SidecarConfig): string => backup?.stanza ?? cluster;

/** Returns whether all repositories of `old` have the note. */
export async function supersedeBackups(old: SidecarConfig, by: string, logger: Logger): Promise<boolean> {
  const marking = repositoryChoices.map(async (choice) => {
    try {
      const repository = nodeRepository(old, choice, AbortSignal.timeout(timeoutMs));
      await (repository && markSuperseded(repository.pgbackrest, by));
      return true;
    } catch (error) {
      logger.warn({ err: error }, `could not mark the old cluster's backups in the ${choice} repository yet`);
      return false;
    }
  });
  return (await Promise.all(marking)).every(Boolean);
}

/** The twin's state becomes that of the node. */
export const rememberOldStanza = (old: SidecarConfig): Promise<void> =>
  writeDurable(stanzaFile(twinDir(old.dir)), stanzaIn(old));

/** On a node of the new cluster. It does nothing unless an upgrade has left that duty. */
export function keepSuperseding(
  dir: string,
  { config, leads, logger }: { config: () => SidecarConfig; leads: () => boolean; logger: Logger },
  periodMs = retryMs,
): void {
  const file = stanzaFile(dir);
  const attempt = async (): Promise<void> => {
    const now = config();
    const old = {
      ...now,
      ...(now.backup && { backup: { ...now.backup, stanza: readFileSync(file, "utf8") } }),
    };
    if (await supersedeBackups(old, stanzaIn(now), logger)) {
      await removeDurable(file);
      void ticker.stop();
    }
  };
  const failed = (error: unknown) =>
    logger.warn({ err: error }, "could not mark the old cluster's backups yet");
  const ticker = new Ticker(periodMs, () => leads() && attempt().catch(failed));
  if (existsSync(file)) {
    ticker.start(firstTryMs);
  }
}
