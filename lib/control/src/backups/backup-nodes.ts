/** Which nodes take part in an operator's backup. Pure. */
import { cliErrors } from "../error-codes.ts";
import type { ClusterPicture } from "../status/cluster-status.ts";

/** As long as a timer can run. The node ends work that makes no progress. */
export const workTimeoutMs = 24 * 86_400_000;

export type BackupNodes = {
  readonly leader: string;
  readonly term: ClusterPicture["term"];
  /** It runs pgBackRest. */
  readonly maker: string;
  /** The second node that takes part: the leader, or a follower if the leader is the maker. */
  readonly other: string | undefined;
  /** Its files are copied. */
  readonly from: string;
};

export type BackupAccess = {
  /** Whether pgBackRest on the one node can read the files of the other. The hosts of a fleet can't. */
  readonly canRead: (reader: string, owner: string) => boolean;
  /** If the repository is on a disk that not all nodes have: those that have it, and answer. */
  readonly holders?: readonly string[] | undefined;
};

/** A follower that streams, else the leader. A node with damaged pages may be rebuilt at any moment, so it comes last. */
export function backupNodes(
  { leader, nodes, term, backup }: ClusterPicture,
  { canRead, holders }: BackupAccess,
): BackupNodes {
  if (leader === null) {
    throw cliErrors.error("no_leader", 'a backup needs a leader: see "quorate status" for the reason');
  }
  if (backup === null) {
    throw cliErrors.error(
      "no_backups",
      'this cluster makes no backups: add them with "quorate backup set PLACE"',
    );
  }
  const damaged = new Set([
    ...backup.alarms.filter(({ code }) => code === "backup_damaged").map(({ node }) => node),
    ...nodes.filter(({ pages }) => (pages?.bad.length ?? 0) > 0).map(({ id }) => id),
  ]);
  const isSound = (id: string): boolean => !damaged.has(id);
  const followers = nodes
    .filter(({ id, streaming, replayDelaySeconds }) => id !== leader && streaming && !replayDelaySeconds)
    .map(({ id }) => id);
  const best = (ids: readonly string[]): string | undefined =>
    ids.find(isSound) ?? (isSound(leader) ? undefined : ids[0]);
  if (holders === undefined) {
    const maker = best(followers.filter((id) => canRead(id, leader))) ?? leader;
    return { leader, term, maker, other: maker === leader ? undefined : leader, from: maker };
  }
  const maker = [...followers, leader].find((id) => holders.includes(id));
  if (maker === undefined) {
    throw cliErrors.error(
      "node_unreachable",
      'the node that has the repository neither leads nor streams: see "quorate status"',
    );
  }
  if (maker === leader) {
    const other = best(followers.filter((id) => canRead(leader, id)));
    return { leader, term, maker, other, from: other ?? leader };
  }
  return { leader, term, maker, other: leader, from: best([maker]) ?? leader };
}
