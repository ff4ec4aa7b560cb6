/**
 * Says for the audit trail how the cluster's record has changed. It knows no field in particular, so a new one is covered,
 * too. A value is left out if its name or its looks suggest a secret. Pure.
 */
import { isDeepStrictEqual } from "node:util";
import { redactText } from "@quorate/common/redaction.ts";
import type { ClusterRecord } from "./cluster-record.ts";

export type RecordChange = {
  /** The field of the record, such as "settings". */
  readonly field: string;
  readonly text: string;
};

/** The nodes keep these for themselves. */
const bookkeeping =
  /^(version|format|jobs|missed|previousSettings|formerIds|takenFromFiles|onMachines|growth\.memory|sleep\.sidecars|leadership\.(version|attempts)|backup\.revision)$/;
const secretName = /sealed|passw(or)?d|passphrase|secret(?!s$)|token|credential|keys?$|^(lines|headers)$/i;
/** A key, a sealed value or a file in PEM. */
const secretLooks = /[\w+/=]{32}|-----BEGIN/;
/** A command or a connection string may hold a password, and an application's own setting may hold anything. */
const secretSetting = /command$|conninfo$|^(?!(quorate\w*|pooler|pg_\w+|auto_explain|pgaudit|cron)\.).*\./;
const maxValueLength = 300;
const hidden = "…";

const isObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null && !Array.isArray(value);

function withoutSecrets(name: string, value: unknown): unknown {
  if (secretName.test(name)) {
    return hidden;
  }
  if (typeof value === "string") {
    return secretLooks.test(value) ? hidden : redactText(value);
  }
  if (Array.isArray(value)) {
    return value.map((each) => withoutSecrets("", each));
  }
  return isObject(value)
    ? Object.fromEntries(Object.entries(value).map(([key, each]) => [key, withoutSecrets(key, each)]))
    : value;
}

/** Returns "…" in place of a value that may be a secret. */
export const shownSetting = (name: string, value: unknown): string =>
  secretSetting.test(name.toLowerCase()) ? hidden : String(withoutSecrets(name, value));

function shown(path: readonly string[], value: unknown): string {
  const name = path.at(-1) ?? "";
  const safe =
    path.length === 2 && path[0] === "settings" ? shownSetting(name, value) : withoutSecrets(name, value);
  const text = safe === hidden ? "a hidden value" : JSON.stringify(safe);
  return text.length > maxValueLength ? `${text.slice(0, maxValueLength)}…` : text;
}

/** A list whose entries all have an id of their own, as that of the nodes, is compared entry by entry. */
function entriesOf(value: unknown): Record<string, unknown> | undefined {
  if (!Array.isArray(value)) {
    return isObject(value) ? value : value === undefined || value === null ? {} : undefined;
  }
  const byId = new Map(value.map((each) => [isObject(each) ? each["id"] : undefined, each]));
  return byId.size === value.length && !byId.has(undefined) ? Object.fromEntries(byId) : undefined;
}

function listChanges(
  path: readonly string[],
  before: readonly unknown[],
  after: readonly unknown[],
): string[] {
  const only = (list: readonly unknown[], other: readonly unknown[], verb: string): string[] =>
    list
      .filter((each) => !other.some((known) => isDeepStrictEqual(each, known)))
      .map((each) => `${path.join(".")}: ${verb} ${shown(path, each)}`);
  const changes = [...only(before, after, "removed"), ...only(after, before, "added")];
  return changes.length > 0 || before.length + after.length === 0
    ? changes
    : [`${path.join(".")}: reordered`];
}

function changesAt(path: readonly string[], before: unknown, after: unknown): string[] {
  const name = path.join(".");
  if (bookkeeping.test(name) || isDeepStrictEqual(before ?? null, after ?? null)) {
    return [];
  }
  const [old, now] = [entriesOf(before), entriesOf(after)];
  const isWhole = path[0] === "nodes" && path.length === 2 && (before === undefined || after === undefined);
  if (!secretName.test(path.at(-1) ?? "") && !isWhole) {
    if (old !== undefined && now !== undefined) {
      return Object.keys({ ...old, ...now }).flatMap((key) => changesAt([...path, key], old[key], now[key]));
    }
    const [from, to] = [before ?? [], after ?? []];
    if (Array.isArray(from) && Array.isArray(to)) {
      return listChanges(path, from, to);
    }
  }
  const [from, to] = [before, after].map((value) =>
    value === undefined || value === null ? "unset" : shown(path, value),
  );
  return [from === to ? `${name}: changed` : `${name}: from ${from} to ${to}`];
}

function jobChanges({ jobs: before = [] }: ClusterRecord, { jobs: after = [] }: ClusterRecord): string[] {
  const words = { running: "began", done: "finished", failed: "failed", cancelled: "cancelled" };
  return after
    .filter(({ id, state }) => before.find((each) => each.id === id)?.state !== state)
    .map(({ command, state }) => `${words[state]}: ${command}`);
}

export function recordChanges(before: ClusterRecord, after: ClusterRecord): RecordChange[] {
  // As it is stored, without undefined.
  const [old, now] = JSON.parse(JSON.stringify([before, after]));
  return [
    ...Object.keys({ ...old, ...now }).flatMap((field) =>
      changesAt([field], old[field], now[field]).map((text) => ({ field, text })),
    ),
    ...jobChanges(before, after).map((text) => ({ field: "job", text })),
  ];
}
