/**
 * The backup settings in the cluster's record. Their secrets are sealed with the password of replication: every node
 * has it, and no gateway.
 */
import { SecretFile } from "@quorate/common";
import {
  type BackupAccess,
  type ClusterBackups,
  clusterBackupsSchema,
  machineFields,
  namedSecrets,
  repositoryPlace,
  sectionOf,
} from "@quorate/config/cluster-backup.ts";
import type { RecordedBackup } from "@quorate/config/cluster-record.ts";
import { portableBackup } from "@quorate/config/machine-files.ts";
import { openWith, sealWith } from "@quorate/config/sealing.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { z } from "zod";

type Node = Pick<SidecarConfig, "cluster" | "replication" | "backup">;

const purpose = "backup";
const sealedSchema = clusterBackupsSchema
  .pick({ former: true, firstKey: true })
  .extend({ secrets: z.record(z.string(), z.string()) })
  .loose();
type Sealed = z.infer<typeof sealedSchema>;

const passwordOf = ({ replication }: Node): SecretFile => new SecretFile(replication.passwordFile);

/** Returns undefined if this node lacks the password. */
export function openSecrets(node: Node, recorded: RecordedBackup | undefined): Sealed | undefined {
  return (
    recorded && sealedSchema.safeParse(openWith(passwordOf(node).accepted, purpose, recorded.sealed)).data
  );
}

/** Seals the secrets again when the password of replication is rotated. */
export function resealed(node: Node, recorded: RecordedBackup, password: string): RecordedBackup {
  const open = openSecrets(node, recorded);
  return open === undefined ? recorded : { ...recorded, sealed: sealWith(password, purpose, open) };
}

function runningAccess({ backup }: Node): BackupAccess | null {
  if (backup === undefined) {
    return null;
  }
  const { backup: section = {}, secrets } = portableBackup(backup);
  const shared = Object.entries(section).filter(([name]) => !machineFields.includes(name));
  // The value goes through JSON, as everything does that is compared with it.
  return JSON.parse(JSON.stringify({ settings: Object.fromEntries(shared), secrets }));
}

/** What the record lacks, or this node can't open, is taken from the node's own configuration. */
export function clusterBackups(node: Node, recorded: RecordedBackup | undefined): ClusterBackups {
  const open = openSecrets(node, recorded);
  const settings = recorded?.settings;
  return {
    revision: recorded?.revision ?? null,
    present:
      settings === undefined || open === undefined
        ? runningAccess(node)
        : { settings, secrets: open.secrets },
    former: open?.former ?? [],
    firstKey: open?.firstKey,
  };
}

/** Stores a key for the first repository, which changes nothing for the nodes yet. */
export function withFirstKey(
  node: Node,
  recorded: RecordedBackup | undefined,
  firstKey: string,
): RecordedBackup {
  const secrets = { secrets: {}, former: [], firstKey, ...openSecrets(node, recorded) };
  return { ...recorded, sealed: sealWith(passwordOf(node).value, purpose, secrets) };
}

/** A repository that the cluster leaves keeps its settings and keys, so that it can still be restored. */
export function withSettings(
  node: Node,
  recorded: RecordedBackup | undefined,
  { settings, secrets }: BackupAccess,
  { revision, at }: { readonly revision: string; readonly at: string },
): RecordedBackup {
  const { present, former } = clusterBackups(node, recorded);
  const isElsewhere = (access: BackupAccess): boolean =>
    repositoryPlace(access.settings, node.cluster) !== repositoryPlace(settings, node.cluster);
  const left = present !== null && isElsewhere(present) ? [{ ...present, until: at }] : [];
  const [before, now] = [present?.settings ?? {}, settings].map((each) => sectionOf(each, "second"));
  const isKept =
    before === undefined ||
    (now !== undefined && repositoryPlace(before, node.cluster) === repositoryPlace(now, node.cluster));
  const second = isKept
    ? []
    : [{ settings: before, secrets: namedSecrets(before, present?.secrets ?? {}), until: at }];
  const sealed: Sealed = {
    ...openSecrets(node, recorded),
    secrets: namedSecrets(settings, secrets),
    former: [...left, ...second, ...former.filter(isElsewhere)],
  };
  return {
    ...recorded,
    revision,
    settings,
    ...((present === null || left.length > 0) && { repositoryId: revision }),
    ...(left.length > 0 && { movedAt: at }),
    sealed: sealWith(passwordOf(node).value, purpose, sealed),
  };
}
