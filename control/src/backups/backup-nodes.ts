/** Which nodes take part in an operator's backup. Pure. */
import { cliErrors } from "../error-codes.ts";
import type { ClusterPicture } from "../status/cluster-status.ts";

export type BackupNodes = {
  readonly leader: string;
  readonly term: ClusterPicture["term"];
  /** Undefined: the leader's files are copied. */
  readonly follower: string | undefined;
  readonly isSound: (id: string) => boolean;
};

/** A follower that streams, else the leader. A node with damaged pages may be rebuilt at any moment, so it comes last. */
export function backupNodes({ leader, nodes, term, backup }: ClusterPicture, inFleet: boolean): BackupNodes {
  if (leader === null) {
    throw cliErrors.error("no_leader", 'a backup needs a leader: see "quorate status" for the reason');
  }
  const damaged = new Set([
    ...(backup?.alarms ?? []).filter(({ code }) => code === "backup_damaged").map(({ node }) => node),
    ...nodes.filter(({ pages }) => (pages?.bad.length ?? 0) > 0).map(({ id }) => id),
  ]);
  const isSound = (id: string): boolean => !damaged.has(id);
  // The hosts of a fleet don't serve their files to each other.
  const followers = inFleet ? [] : nodes.filter(({ id, streaming }) => id !== leader && streaming);
  const follower =
    followers.find(({ id }) => isSound(id))?.id ?? (isSound(leader) ? undefined : followers[0]?.id);
  return { leader, term, follower, isSound };
}
