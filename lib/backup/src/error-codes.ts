/** Errors of backups and restores. */
import { defineErrors } from "@quorate/common";

export const backupErrors = defineErrors({
  archive_conflict: {
    means:
      "The cluster was recovered twice independently, and both resulting clusters have written into the same WAL archive. A restore can't tell which of them to follow.",
    todo: 'Stop the cluster that you give up, and move the backups of the other one with "quorate backup set PLACE". A restore from the old place needs --timeline.',
  },
  archive_failed: {
    means: "WAL could not be archived. Quorate doesn't recognize the error, and keeps trying.",
    todo: "Read pgBackRest's message. The log of the leader's Postgres has the complete text.",
  },
  archive_gap: {
    means: "The archive lacks WAL. You can't restore to a moment between the gap and the next backup.",
    todo: "Find out why archiving failed. A new backup is made automatically as soon as the repository works.",
  },
  archive_lagging: {
    means:
      "Archiving has fallen behind. If the waiting WAL nearly fills the disk, or exceeds backup.archive.limitBytes, some is dropped, which leaves a gap in point-in-time recovery.",
    todo: '"quorate status" shows the failure. Fix it, and archiving continues by itself.',
  },
  backup_check_failed: {
    means:
      "A node can't check the backups or the archive, so its report on them may be out of date. Backups are still made.",
    todo: "Read the message, and the sidecar's log. Quorate keeps trying.",
  },
  backup_damaged: {
    means:
      "A backup found pages with wrong checksums on a node. That backup doesn't count towards retention, so no good backup expires because of it.",
    todo: 'The message names the node and the table. Check that disk. The node is rebuilt automatically if the other nodes form a quorum without it. "Bad pages" in docs/recover.md says when you have to act.',
  },
  backup_failed: {
    means: "pgBackRest failed, and Quorate doesn't know the reason.",
    todo: "Read its message, and the logs in the node's backup/log directory.",
  },
  backup_running: {
    means: "Another backup or restore holds pgBackRest's lock.",
    todo: "Wait until it ends, then try again.",
  },
  backup_too_old: {
    means: "By the schedule, there should have been two backups since the newest one.",
    todo: '"quorate status" shows why the last backup failed. Until there is a new one, a restore has more WAL to replay.',
  },
  certificate_refused: {
    means: "A certificate was refused when pgBackRest connected to another node or to the storage.",
    todo: "Give both sides certificates of the same authority, and add the client's name to backup.tls.clients.",
  },
  no_cloud_identity: {
    means: "The repository has no key, and the cloud gives this pod or machine no credentials.",
    todo: "Give the pods a service account with a role, or the machine a role. Or give the repository a key.",
  },
  no_restore_point: {
    means: "A common restore point of all shards could not be made, or none could be found.",
    todo: '"quorate status" shows the newest point, and what prevents the next one.',
  },
  expiry_failed: {
    means: "A backup was made, but old ones could not be removed. The repository grows.",
    todo: "Read the message. Quorate tries again after the next backup.",
  },
  nothing_to_restore: {
    means: "No backup can be restored to this target.",
    todo: 'Choose a target in the range that "quorate status" shows as restorable.',
  },
  pgbackrest_version: {
    means:
      "Quorate doesn't know the output of this version of pgBackRest. Backups and archiving go on, but nothing expires.",
    todo: "Install a version that the message names, or upgrade Quorate.",
  },
  replay_failed: {
    means: "A restored backup could not replay the archive to the target.",
    todo: "Read the message, which comes from Postgres. Usually the target is beyond the end of the archive.",
  },
  repository_forbidden: {
    means: "The storage accepts the access key or identity, but denies it a permission.",
    todo: "Allow that key or identity to list the bucket, and to read, write and delete below the repository's path.",
  },
  repository_full: {
    means: "The disk or storage of the backup repository is full.",
    todo: "Free some space, or keep backups for fewer days (backup.retention.days). Archiving then continues by itself.",
  },
  repository_unreachable: {
    means: "The backup repository can't be reached or written.",
    todo: "Check its path, host or bucket, and the rights of the user that runs Postgres. Quorate keeps trying.",
  },
  restore_test_failed: {
    means: "The scheduled restore of the newest backup failed, or amcheck found damage in a restored backup.",
    todo: "Make a new full backup, and read the node's log. Older backups may be good: verify them.",
  },
  verify_failed: {
    means: "A file in the repository is missing or has a wrong checksum.",
    todo: "Make a new full backup, and check the repository's disk. The message names the affected backups.",
  },
  version_mismatch: {
    means: "The repository belongs to another cluster, or to another version of PostgreSQL or pgBackRest.",
    todo: "Give the cluster its own repository path or stanza.",
  },
  wrong_region: {
    means: "The bucket is in another region than the repository's settings say.",
    todo: "The message names the right region. Add ?region=… to the URL of the repository.",
  },
  wrong_repository_key: {
    means: "The repository was made with another encryption key, or the access key is refused.",
    todo: "Put the right key into the file that is named in backup.cipherKeyFile (for an access key: keyFile and keySecretFile).",
  },
});

export const errorTable = backupErrors.table;
export type BackupErrorCode = keyof typeof errorTable & string;
