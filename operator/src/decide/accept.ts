/** What the API server can't check of a spec. A cluster goes on with the last spec that was accepted. */
import { isDeepStrictEqual } from "node:util";
import { messageOf } from "@quorate/common";
import { settingsSchema } from "@quorate/config/cluster-record.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { shardSettings } from "@quorate/config/postgres-settings.ts";
import { isNumbered } from "@quorate/config/topology.ts";
import { type CohortNode, standbyOf } from "@quorate/consensus";
import { mistakeIn, mistakeText } from "@quorate/control/declared/schema.ts";
import { backupKey } from "../names.ts";
import { type Roster, recorded, regionOf } from "../roster.ts";
import type { ClusterSpec } from "../spec.ts";
import { whyNotLeader } from "./preference.ts";

/** The roster holds it, and all clusters share the operator's time and memory. */
const maxSpecLength = 65_536;

export function settingsOf({ postgres, shards }: ClusterSpec): Record<string, string> {
  const given = settingsSchema.parse(postgres.settings);
  const all = shards === undefined ? given : shardSettings(given);
  return Object.fromEntries(Object.entries(all).map(([name, value]) => [name, String(value)]));
}

export function whyNotPolicy(policy: string, nodes: readonly CohortNode[]): string | undefined {
  try {
    rulesetFor(policy, nodes, 1);
    return undefined;
  } catch (error) {
    return messageOf(error);
  }
}

/** In rising order. Those of removed shards are missing. */
export const restoredNumbers = ({ restore }: ClusterSpec): number[] =>
  Object.keys(restore?.backupSets ?? {})
    .filter((name) => name !== restore?.home)
    .map((name) => Number(/^s([1-9]\d*)$/.exec(name)?.[1]))
    .sort((a, b) => a - b);

/** Without backupSets, each pod finds the restore point in home's repository. */
export const findsPoint = ({ restore, shards }: ClusterSpec): boolean =>
  restore !== undefined && shards !== undefined && restore.backupSets === undefined;

function whyNotRestore(spec: ClusterSpec): string | undefined {
  const { restore, shards } = spec;
  const numbers = restoredNumbers(spec);
  const isPoint = restore?.toName !== undefined && restore.toTime === undefined;
  const hasHome = restore?.home !== undefined && Object.hasOwn(restore.backupSets ?? {}, restore.home);
  return restore === undefined ||
    shards === undefined ||
    findsPoint(spec) ||
    (isPoint && numbers.length + Number(hasHome) === shards && numbers.every(Number.isInteger))
    ? undefined
    : `restore: ${shards} shards need toName, and backupSets with a label for each. Take both from a Backup's status, or leave out backupSets`;
}

/** `has`: the keys of the secret. */
export function whyNotRestoreSecret(
  { restore, shards }: ClusterSpec,
  has: readonly string[],
): string | undefined {
  const needs = (
    shards === undefined ? [undefined] : Object.keys(restore?.backupSets ?? { [restore?.home ?? "s1"]: "" })
  ).map(backupKey);
  const hasGrown = shards !== undefined && restore?.home === undefined && has.includes(backupKey("s2"));
  const advice = hasGrown && !has.includes(backupKey("s1")) ? ". Name the first shard in restore.home" : "";
  // A copy from before the first shard has home under the name of the whole cluster.
  const isHome = (key: string): boolean => restore?.home !== undefined && key === backupKey(restore.home);
  return needs.every((key) => has.includes(key) || (isHome(key) && has.includes(backupKey(undefined))))
    ? undefined
    : `restore.secret: it must have ${needs.join(", ")}, but has ${has.toSorted().join(", ")}${advice}`;
}

/** The operator's own. */
const ownVariables = /^(QUORATE_(POD|GATEWAY|DIR|AUTHORITY_COPY|SUPERVISED)|NODE_COMPILE_CACHE|PATH)$/;

function whyNotVariables({ pods, gateways }: ClusterSpec): string | undefined {
  const names = [...(pods?.env ?? []), ...(gateways.pods?.env ?? [])].map(({ name }) => name);
  const own = names.find((name) => typeof name !== "string" || ownVariables.test(name));
  return names.includes(undefined)
    ? "env: each variable needs a name"
    : own === undefined
      ? undefined
      : `env: ${own} can't be set. Remove it`;
}

export const whyNotBackupClaim = (name: string, accessModes: readonly string[] = []): string | undefined =>
  accessModes.includes("ReadWriteMany")
    ? undefined
    : `backup.claim: there is no claim ${name} with ReadWriteMany`;

export const whyTooLarge = (spec: unknown): string | undefined =>
  JSON.stringify(spec).length > maxSpecLength
    ? `it has more than ${maxSpecLength} characters as JSON. Shorten it`
    : undefined;

function whyNoFirstShard({ isOpen, shards }: Roster, unable: readonly string[]): string | undefined {
  if (shards.some(({ name }) => isNumbered(name))) {
    return "this cluster's name is that of a shard. Restore it under another name";
  }
  if (!isOpen) {
    return "they come when the cluster is ready";
  }
  return unable.length === 0 ? undefined : `they come when ${unable.join(", ")} answer`;
}

/**
 * `shards` can't be taken out of a spec again. So while the cluster can't get them, the rest of the spec is used: it may
 * be the remedy. `unable`: nodes that aren't known to be able to become home.
 */
export function usablePart(
  given: Readonly<Record<string, unknown>>,
  before: Roster | undefined,
  unable: readonly string[],
): { readonly spec: object; readonly waits: readonly string[] } {
  const { shards, ...spec } = given;
  // Without its shards, a restore would bring back only home's rows.
  const isRestoring = before?.isOpen === false && given["restore"] !== undefined;
  const isFirst = shards !== undefined && before !== undefined && before.spec.shards === undefined;
  const why = isFirst && !isRestoring ? whyNoFirstShard(before, unable) : undefined;
  return why === undefined ? { spec: given, waits: [] } : { spec, waits: [`No shards yet: ${why}`] };
}

function whyNotAfter(spec: ClusterSpec, before: Roster): string | undefined {
  if (spec.shards === undefined && before.spec.shards !== undefined) {
    return "shards: the volumes of this name are of a cluster with shards. Choose another name";
  }
  if (spec.shards !== undefined && before.spec.shards === undefined && !before.isOpen) {
    return "shards: this restore began without them. Restore under another name";
  }
  if (before.shards.every(({ stage }) => stage === "founding")) {
    return undefined;
  }
  if (spec.restore !== undefined && !isDeepStrictEqual(spec.restore, before.spec.restore)) {
    return "restore: this cluster has data already. Restore under another name";
  }
  // The other shards would begin empty.
  if (spec.restore === undefined && before.spec.restore !== undefined && !before.isOpen) {
    return "restore: it is under way. Remove it when the cluster is ready";
  }
  const { major = before.major } = spec.postgres;
  if (major < before.major) {
    return `postgres.major: the data is of PostgreSQL ${before.major}`;
  }
  return major > before.major && spec.backup === undefined
    ? "postgres.major: an upgrade needs backups"
    : undefined;
}

export const lacksBackupChoice = ({ backup, noBackup }: ClusterSpec): boolean =>
  backup === undefined && noBackup !== true;

/** A cluster that already runs without that choice must stay changeable, so it only gets a warning. */
const whyNotWithoutBackups = (spec: ClusterSpec, before: Roster | undefined): string | undefined =>
  lacksBackupChoice(spec) && (before === undefined || before.spec.backup !== undefined)
    ? "backup: say where backups go. To do without them, set noBackup: true"
    : undefined;

function whyNotRegions(
  spec: ClusterSpec,
  zones: readonly string[],
  cohort: readonly CohortNode[],
): string | undefined {
  if (
    spec.regions !== undefined &&
    (spec.zones !== undefined || zones.length === 0 || new Set(zones).size < zones.length)
  ) {
    return "regions: name each zone in one region, and leave out zones";
  }
  return spec.shards !== undefined && standbyOf(rulesetFor(spec.policy, cohort, 1))?.sync === false
    ? `policy: shards need a synchronous standby region. Write ${spec.policy},sync`
    : undefined;
}

export function whyRefused(
  spec: ClusterSpec,
  zones: readonly string[],
  before: Roster | undefined,
): string | undefined {
  const mistake = mistakeIn(spec, {
    appUser: "app",
    rolesWithPassword: spec.roles.map(({ name }) => name),
    hasLdapPassword: spec.logins?.ldapPasswordSecret !== undefined,
  });
  if (mistake !== undefined) {
    return mistakeText(mistake);
  }
  const ofPods = ["host", "port"].find((name) => spec.rest?.settings?.[name] !== undefined);
  if (ofPods !== undefined) {
    return `rest.settings.${ofPods}: the operator decides that. Remove it`;
  }
  const nodes = Array.from({ length: spec.nodes }, (_, at) =>
    recorded({
      id: `n${at + 1}`,
      zone: zones[at % zones.length],
      region: regionOf(spec, zones[at % zones.length]),
    }),
  );
  const cohort = nodes.map(({ id, zone, region }) => ({ id, zone, region }));
  return (
    whyNotPolicy(spec.policy, cohort) ??
    whyNotRegions(spec, zones, cohort) ??
    whyNotLeader(spec, zones) ??
    whyNotVariables(spec) ??
    (before && whyNotAfter(spec, before)) ??
    (before?.isOpen ? undefined : whyNotRestore(spec)) ??
    whyNotWithoutBackups(spec, before)
  );
}
