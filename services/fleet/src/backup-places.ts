/** From a place that an operator names to the fleet's `backup` section, and the files that each host gets for it. */
import { isDeepStrictEqual } from "node:util";
import { type Secrets, secretFiles } from "@quorate/config/machine-files.ts";
import { backupOption, isSectionFile, secondOption } from "@quorate/control/backups/backup-option.ts";
import { bad } from "@quorate/control/error-codes.ts";
import type { Fleet } from "./fleet-file.ts";

export type Backups = Pick<Fleet, "backup" | "files">;
type Known = Backups & Pick<Fleet, "formerBackups">;

/** `moves`: how often the fleet's backups have changed. The keys of each place have their own directory on a host. */
function onHosts(backup: object | undefined, secrets: Secrets, moves: number): Backups {
  const named = Object.entries(secrets).map(
    ([name, text]) => [secretFiles[name as keyof typeof secretFiles], text] as const,
  );
  const at = (file: string): string => (moves === 0 ? file : `backups-${moves}/${file}`);
  const renamed = (_: string, value: unknown): unknown =>
    named.some(([file]) => file === value) ? at(String(value)) : value;
  return {
    backup: backup && JSON.parse(JSON.stringify(backup, renamed)),
    files: Object.fromEntries(named.map(([file, text]) => [at(file), text])),
  };
}

export function backupsIn(where: string | false, moves = 0): Backups {
  const { backup, secrets } = where === false ? { secrets: {} } : backupOption(where, process.env);
  return onHosts(backup, secrets, moves);
}

/** The section after one repository has got this place. The other one stays. */
export function changed(known: Known, where: string | false, isSecond: boolean, moves: number): Backups {
  const { second: kept, ...first } = known.backup ?? {};
  if (!isSecond || where === false) {
    const { backup, files } = backupsIn(where, moves);
    return {
      backup: backup && kept !== undefined && !("second" in backup) ? { ...backup, second: kept } : backup,
      files,
    };
  }
  if (known.backup === undefined) {
    throw bad("the fleet makes no backups yet: leave out --second");
  }
  const { second, secrets } = secondOption(where, process.env);
  const { backup, files } = onHosts(second === null ? {} : { second }, secrets, moves);
  return { backup: { ...first, ...backup }, files };
}

/** Undefined: that isn't the present place. Its keys are in the directory of the change that has brought it. */
export function atPresentPlace(known: Known, where: string | false, isSecond: boolean): Backups | undefined {
  for (let moves = known.formerBackups?.length ?? 0; moves >= 0; moves--) {
    const given = changed(known, where, isSecond, moves);
    if (isDeepStrictEqual(given.backup, known.backup)) {
      return { backup: known.backup, files: given.files };
    }
  }
  return undefined;
}

/** For "fleet up --backup", which takes new keys for either repository. */
export function withNewKeys(known: Known, where: string | false): Backups {
  const mayBeSecond = known.backup?.["second"] !== undefined && where !== false && !isSectionFile(where);
  const present =
    atPresentPlace(known, where, false) ?? (mayBeSecond ? atPresentPlace(known, where, true) : undefined);
  return present === undefined
    ? backupsIn(where, known.formerBackups?.length)
    : { ...present, files: { ...known.files, ...present.files } };
}
