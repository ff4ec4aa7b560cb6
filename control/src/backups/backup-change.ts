/** What `quorate backup set` is asked for, and the settings that follow from it. */
import { readJsonFile } from "@quorate/common";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import {
  type BackupAccess,
  type ClusterBackups,
  namedSecrets,
  repositoryPlace,
} from "@quorate/config/cluster-backup.ts";
import { secretFiles } from "@quorate/config/machine-files.ts";
import { bad } from "../error-codes.ts";
import { backupOption } from "./backup-option.ts";

/** Only the fields that change, and the contents of the files that they name. */
export type BackupChange = BackupAccess;

export const noChange: BackupChange = { settings: {}, secrets: {} };

/** `text`: as for `--backup`. The files that it names are read on this machine. */
export function readChange(text: string, env: NodeJS.ProcessEnv): BackupChange {
  const { backup = {}, secrets } = backupOption(text, env, "/");
  const isFile = URL.parse(text)?.protocol !== "s3:" && text.endsWith(".json");
  const names = isFile ? Object.keys(readJsonFile<object>(text)) : ["repository"];
  const ofMachine = names.find((name) => name === "pgbackrest" || name === "tls");
  if (ofMachine !== undefined) {
    throw bad(`${text}: ${ofMachine} differs between machines, so it belongs into each node's sidecar.json`);
  }
  const settings = Object.fromEntries(names.map((name) => [name, backup[name]]));
  return JSON.parse(JSON.stringify({ settings, secrets: namedSecrets(settings, { ...secrets }) }));
}

export type BackupPlan = {
  readonly access: BackupAccess;
  readonly kind: "add" | "move" | "keep";
};

/** A new repository gets the present key, and one that the cluster has used before its own. Pure. */
export function planBackups(
  cluster: string,
  { present, former, firstKey }: ClusterBackups,
  change: BackupChange,
): BackupPlan {
  const asked = { ...present?.settings, ...change.settings };
  if (asked["repository"] === undefined) {
    throw bad(`${cluster} makes no backups yet: name a place, like "quorate backup set s3://bucket/path"`);
  }
  const isThere = ({ settings }: BackupAccess): boolean =>
    repositoryPlace(settings, cluster) === repositoryPlace(asked, cluster);
  const keyed = (present !== null && isThere(present) ? present : former.find(isThere)) ?? present;
  const given = {
    ...asked,
    cipherKeyFile: keyed === null ? secretFiles.cipherKey : keyed.settings["cipherKeyFile"],
    ...change.settings,
  };
  // A node checks that it has certificates.
  const tls = { port: 1, certFile: "/", keyFile: "/", caFile: "/", clients: ["any"] };
  const parsed = backupConfigSchema.safeParse({ ...given, pgbackrest: "/", tls });
  if (!parsed.success) {
    throw bad(parsed.error.issues.map(({ path, message }) => `${path.join(".")}: ${message}`).join("; "));
  }
  const { pgbackrest: _program, tls: _tls, ...settings } = parsed.data;
  // pgBackRest's configuration has a line for each value.
  if (Object.values(settings.repository).some((value) => /\p{Cc}/u.test(String(value)))) {
    throw bad("the place of the backups has a control character in it");
  }
  const cipherKey = keyed === null ? firstKey : keyed.secrets["cipherKey"];
  const known = { ...present?.secrets, ...(cipherKey !== undefined && { cipherKey }), ...change.secrets };
  return {
    access: JSON.parse(JSON.stringify({ settings, secrets: namedSecrets(settings, known) })),
    kind: present === null ? "add" : isThere(present) ? "keep" : "move",
  };
}
