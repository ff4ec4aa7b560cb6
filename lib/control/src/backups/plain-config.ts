/** quorate backup config */
import { type PlainConf, plainConf } from "@quorate/backup/plain-conf.ts";
import type { RepositoryChoice } from "@quorate/config/backup-config.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import { backupsAt } from "../deployment/backups.ts";
import type { Shard } from "../deployment/deployment.ts";
import { cliErrors } from "../error-codes.ts";
import { originOfShard, readShardsSecret } from "../shards/secret.ts";
import { noSecondRepository } from "./chosen-repository.ts";

function confOf(origin: Pick<Shared, "cluster" | "backup" | "secrets">, choice: RepositoryChoice): PlainConf {
  const conf = plainConf(origin, choice, process.env);
  if (conf !== undefined) {
    return conf;
  }
  throw origin.backup === undefined
    ? cliErrors.error("no_backups", `nothing says where the backups of ${origin.cluster} are`)
    : noSecondRepository(origin.cluster);
}

export async function plainConfigOf(shard: Shard, choice: RepositoryChoice = "first"): Promise<PlainConf> {
  return confOf(await backupsAt(shard).access(), choice);
}

/** `file` has the output of `quorate secret backup`. */
export function plainConfigIn(file: string, shard?: string, choice: RepositoryChoice = "first"): PlainConf {
  const secret = readShardsSecret(file);
  const names = [secret.cluster, ...Object.keys(secret.shards ?? {})];
  if (shard === undefined ? names.length > 1 : !names.includes(shard)) {
    throw cliErrors.error(
      "wrong_shard",
      `each shard has backups of its own: add --shard with one of those in ${file}, which are ${names.join(", ")}`,
    );
  }
  return confOf(originOfShard(secret, shard ?? secret.cluster), choice);
}
