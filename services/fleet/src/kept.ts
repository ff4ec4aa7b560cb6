/** Pure: what is kept of a dropped database, what the operator is told, and where a restore takes its data from. */
import { z } from "zod";

export const keptMs = 7 * 86_400_000;

export const keptSchema = z.looseObject({
  /** They were told to keep their copy. The newest comes first. Empty: the copies are deleted. */
  hosts: z.array(z.string()),
  /** The first copy is known to have every acknowledged commit. */
  isWhole: z.boolean(),
  /** Its log reaches at least so far. */
  lsn: z.string().optional(),
  /** Only if the archive was seen to have all commits: their last segment. */
  segment: z.string().optional(),
  /** Why the archive may lack commits. */
  problem: z.string().optional(),
  /** From then on `tend` deletes the copies. Null: only `purge` does. */
  untilMs: z.number().nullable(),
});
export type Kept = z.infer<typeof keptSchema>;

export function keptText({ hosts, untilMs }: Kept): string {
  const until = untilMs === null ? "it is purged" : new Date(untilMs).toISOString();
  return hosts.length === 0 ? "no" : `on ${hosts.join(",")} until ${until}`;
}

export function dropLines(name: string, cluster: string, kept: Kept, hasBackups: boolean): string[] {
  return [
    hasBackups &&
      kept.segment !== undefined &&
      `Its backups have every commit. They stay in the repository, below ${cluster}/, until you remove them.`,
    hasBackups && kept.segment === undefined && `WARNING: its backups may lack commits: ${kept.problem}.`,
    !hasBackups && "This fleet makes no backups, so the data that is kept is the last copy.",
    !kept.isWhole && "WARNING: too few of its nodes answered to tell which of them has every commit.",
    `Its data is kept ${keptText(kept)}.`,
    `"quorate fleet restore ${name}" brings it back. "quorate fleet purge ${cluster} --yes" deletes the kept data now.`,
  ].filter((line) => line !== false);
}

/** `unusable`: it may have its copy, but can't take a node now. */
export type CopyState = "there" | "gone" | "unusable";

export type Source =
  | {
      readonly kind: "copy";
      readonly host: string;
      readonly lsn?: string | undefined;
      readonly warning?: string;
    }
  | { readonly kind: "backups"; readonly warning?: string }
  | { readonly kind: "refused"; readonly why: string };

/** No commit that may still exist is left behind unless the operator asks for the backups. */
export function sourceOf(kept: Kept, copies: ReadonlyMap<string, CopyState>, hasBackups: boolean): Source {
  const host = kept.hosts.find((each) => copies.get(each) !== "gone");
  const orBackups = hasBackups ? ' "--at now" restores from its backups instead' : "";
  if (host !== undefined && copies.get(host) === "there") {
    const isFirst = host === kept.hosts[0];
    const warning = `WARNING: the copy on ${host} may lack the newest commits.${orBackups}`;
    return {
      kind: "copy",
      host,
      lsn: isFirst ? kept.lsn : undefined,
      ...(!(isFirst && kept.isWhole) && { warning }),
    };
  }
  if (kept.segment !== undefined) {
    return { kind: "backups" };
  }
  if (host !== undefined) {
    const why = `its newest data is kept on ${host}, which doesn't answer or takes no nodes: start that host, or remove it for good.${orBackups}`;
    return { kind: "refused", why };
  }
  return hasBackups
    ? {
        kind: "backups",
        warning: `WARNING: no host has its data, and its backups may lack commits: ${kept.problem}.`,
      }
    : { kind: "refused", why: "no host has its data any more, and this fleet was made with --no-backup" };
}

/** For a restore from the backups to a moment behind the drop, which ends where the archive does. */
export function warningAtEnd({ segment, problem, hosts }: Kept): string | undefined {
  const instead = hosts.length === 0 ? "" : " Without --at, the data that is kept is used.";
  return segment === undefined ? `WARNING: its backups may lack commits: ${problem}.${instead}` : undefined;
}
