/** What `quorate backup set` is asked for, and the settings that follow from it. */

import { isDeepStrictEqual } from "node:util";
import { isJsonObject, readJsonFile } from "@quorate/common";
import {
  type BackupConfig,
  backupConfigSchema,
  neverRuns,
  type RepositoryChoice,
  repositoryChoices,
} from "@quorate/config/backup-config.ts";
import {
  type BackupAccess,
  type ClusterBackups,
  namedSecrets,
  repositoryPlace,
  sectionOf,
} from "@quorate/config/cluster-backup.ts";
import { secretFiles } from "@quorate/config/machine-files.ts";
import { bad } from "../error-codes.ts";
import { backupOption, isSectionFile, secondOption } from "./backup-option.ts";

/** Only the fields that change, and the contents of the files that they name. */
export type BackupChange = BackupAccess;

export const noChange: BackupChange = { settings: {}, secrets: {} };

/** The fields whose values can be changed one by one. */
const groupNames = ["schedule", "retention", "archive"] as const;

/**
 * Keeps the values that a change doesn't name, because a default can delete backups or drop WAL. An empty group asks
 * for the defaults. A retention by number and one by age exclude each other, so either replaces the whole retention.
 */
function changedGroup(name: (typeof groupNames)[number], before: unknown, change: unknown): unknown {
  if (!isJsonObject(before) || !isJsonObject(change)) {
    return change ?? before;
  }
  const isWhole =
    Object.keys(change).length === 0 || (name === "retention" && ("full" in change || "days" in change));
  return isWhole ? change : { ...before, ...change };
}

function changedSettings(
  before: BackupAccess["settings"],
  change: BackupAccess["settings"],
): BackupAccess["settings"] {
  const groups = groupNames.map((name) => [name, changedGroup(name, before[name], change[name])]);
  const settings = { ...before, ...change, ...Object.fromEntries(groups) };
  const { second } = change;
  if (!isJsonObject(second) || second["retention"] === undefined) {
    return settings;
  }
  const former = Object(before["second"]).retention ?? settings.retention;
  return {
    ...settings,
    second: { ...second, retention: changedGroup("retention", former, second["retention"]) },
  };
}

/** `text`: as for `--backup`. The files that it names are read on this machine. */
export function readChange(text: string, env: NodeJS.ProcessEnv): BackupChange {
  const { backup = {}, secrets } = backupOption(text, env, "/");
  const file = isSectionFile(text) ? readJsonFile<Record<string, unknown>>(text) : undefined;
  const names = file === undefined ? ["repository"] : Object.keys(file);
  const ofMachine = names.find((name) => name === "pgbackrest" || name === "tls");
  if (ofMachine !== undefined) {
    throw bad(`${text}: ${ofMachine} differs between machines, so it belongs in each node's sidecar.json`);
  }
  // The groups are taken as the file has them, because the parsed section has defaults in place of what is left out.
  const second = isJsonObject(backup["second"])
    ? { ...backup["second"], retention: Object(file?.["second"]).retention }
    : null;
  const groups = Object.fromEntries(groupNames.map((name) => [name, file?.[name]]));
  const values: Record<string, unknown> = { ...backup, ...groups, second };
  const settings = Object.fromEntries(names.map((name) => [name, values[name]]));
  return JSON.parse(JSON.stringify({ settings, secrets: namedSecrets(settings, { ...secrets }) }));
}

export function readSecondChange(text: string, env: NodeJS.ProcessEnv): BackupChange {
  const { second, secrets } = secondOption(text, env);
  return JSON.parse(JSON.stringify({ settings: { second }, secrets }));
}

export type BackupPlan = {
  readonly access: BackupAccess;
  readonly kind: "add" | "move" | "keep";
  /** Absent: there is no second repository, before or after. */
  readonly second?: "add" | "keep" | "remove";
};

/** A new repository gets the present key, and one that the cluster has used before its own. Pure. */
export function planBackups(
  cluster: string,
  { present, former, firstKey }: ClusterBackups,
  change: BackupChange,
): BackupPlan {
  const asked = changedSettings(present?.settings ?? {}, change.settings);
  if (asked["repository"] === undefined) {
    throw bad(`${cluster} makes no backups yet: name a place, like "quorate backup set s3://bucket/path"`);
  }
  const isThere = ({ settings }: BackupAccess): boolean =>
    repositoryPlace(settings, cluster) === repositoryPlace(asked, cluster);
  const keyed = (present !== null && isThere(present) ? present : former.find(isThere)) ?? present;
  const cipherKeyFile = keyed === null ? secretFiles.cipherKey : keyed.settings["cipherKeyFile"];
  const given = "cipherKeyFile" in change.settings ? asked : { ...asked, cipherKeyFile };
  // A node checks that it has certificates.
  const tls = { port: 1, certFile: "/", keyFile: "/", caFile: "/", clients: ["any"] };
  const parsed = backupConfigSchema.safeParse({ ...given, pgbackrest: "/", tls });
  if (!parsed.success) {
    throw bad(parsed.error.issues.map(({ path, message }) => `${path.join(".")}: ${message}`).join("; "));
  }
  const { pgbackrest: _program, tls: _tls, second, ...first } = parsed.data;
  const [before, after] = [present?.settings ?? {}, parsed.data]
    .map((each) => sectionOf(each, "second"))
    .map((each) => each && repositoryPlace(each, cluster));
  // New keys for the same place leave its retention as it is.
  const kept = before === after && (present?.settings["second"] as object | undefined);
  const settings = { ...first, ...(second && { second: { ...kept, ...second } }) };
  const cipherKey = keyed === null ? firstKey : keyed.secrets["cipherKey"];
  if (before !== undefined && before === after && cipherKey !== present?.secrets["cipherKey"]) {
    throw bad("that place has another key than the second repository: remove the second one first");
  }
  const known = { ...present?.secrets, ...(cipherKey !== undefined && { cipherKey }), ...change.secrets };
  return {
    access: JSON.parse(JSON.stringify({ settings, secrets: namedSecrets(settings, known) })),
    kind: present === null ? "add" : isThere(present) ? "keep" : "move",
    ...((before ?? after) !== undefined && {
      second: after === undefined ? "remove" : before === after ? "keep" : "add",
    }),
  };
}

/** Returns a warning for each schedule of planned settings that never runs. Some people use one to switch a task off. */
export function scheduleWarnings({ settings }: BackupAccess): string[] {
  const { schedule, restoreTest, verify } = settings as Partial<BackupConfig>;
  const schedules = [
    ["schedule.full", schedule?.full, "full backup"],
    ["schedule.diff", schedule?.diff, "differential backup"],
    ["schedule.incr", schedule?.incr, "incremental backup"],
    ["restoreTest", restoreTest, "restore test"],
    ["verify", verify, "verification"],
  ] as const;
  return schedules.flatMap(([name, cron, what]) =>
    typeof cron === "string" && neverRuns(cron)
      ? `${name} is "${cron}", but no such day exists, so no ${what} is scheduled. The fields are minute, hour, day of the month, month and day of the week.`
      : [],
  );
}

function wayTo(choice: RepositoryChoice, access: BackupAccess | null): unknown {
  const { repository, stanza, cipherKeyFile } = sectionOf(access?.settings ?? {}, choice) ?? {};
  const way = { repository, stanza, cipherKeyFile };
  return { ...way, secrets: namedSecrets(way, access?.secrets ?? {}) };
}

/** Whether the repository gets another place or other keys. Pure. */
export const changesWay = (
  choice: RepositoryChoice,
  before: BackupAccess | null,
  after: BackupAccess,
): boolean => !isDeepStrictEqual(wayTo(choice, before), wayTo(choice, after));

/** The repositories that a change tries and waits for. One that it leaves as it is may be down. Pure. */
export function concerned(
  change: BackupChange,
  before: BackupAccess | null,
  after: BackupAccess,
): RepositoryChoice[] {
  const all = repositoryChoices.filter((choice) => sectionOf(after.settings, choice) !== undefined);
  const changed = all.filter((choice) => changesWay(choice, before, after));
  const names = Object.keys(change.settings).join();
  if (changed.length > 0 || names === "") {
    return changed.length > 0 ? changed : all;
  }
  return all.filter((choice) => choice === (names === "second" ? "second" : "first"));
}
