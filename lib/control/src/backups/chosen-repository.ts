/** `--repository`: which one an operation reads. It holds for all that the operation does, on every shard. */
import { AsyncLocalStorage } from "node:async_hooks";
import { type BackupConfig, type RepositoryChoice, secondOf } from "@quorate/config/backup-config.ts";
import { cliErrors } from "../error-codes.ts";

const chosen = new AsyncLocalStorage<RepositoryChoice>();

export const withChoice = <T>(choice: RepositoryChoice | undefined, work: () => T): T =>
  chosen.run(choice ?? "first", work);

export const chosenRepository = (): RepositoryChoice => chosen.getStore() ?? "first";

/** For a request to a node. */
export const choiceInRequest = (): { repository?: "second" } =>
  chosenRepository() === "second" ? { repository: "second" } : {};

/** For a command that is printed. */
export const choiceAsOption = (): string => (chosenRepository() === "second" ? " --repository second" : "");

export const noSecondRepository = (cluster: string): Error =>
  cliErrors.error("no_backups", `${cluster} has no second repository: leave out --repository`);

export function chosenIn(backup: BackupConfig, cluster: string): BackupConfig {
  const found = chosenRepository() === "first" ? backup : secondOf(backup);
  if (found === undefined) {
    throw noSecondRepository(cluster);
  }
  return found;
}
