/** `quorate pod`: writes a node's files from what the operator has given its pod, and becomes the node. */

import { chmodSync, existsSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { flushCompileCache } from "node:module";
import path from "node:path";
import {
  diskRoom,
  formats,
  messageOf,
  parseTrust,
  readToEdit,
  removeDurable,
  writeDurable,
} from "@quorate/common";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import type { Welcome } from "@quorate/config/joining.ts";
import { machineFiles, type Shared, secretFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { momentInName } from "@quorate/config/restore-points.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import { withChoice } from "@quorate/control/backups/chosen-repository.ts";
import { type InitRequest, writeFirstNode } from "@quorate/control/providers/machines/init.ts";
import {
  checkEmpty,
  configText,
  inNewDirectory,
  type Machine,
  writeNode,
} from "@quorate/control/providers/machines/node-files.ts";
import { runInForeground } from "@quorate/control/providers/machines/service.ts";
import { linesTo, reportByDefault } from "@quorate/control/report.ts";
import { readShardsSecret } from "@quorate/control/shards/secret.ts";
import { bucketPart, isBucketKey, secondPart } from "./buckets.ts";
import { fullWords } from "./decide/sights.ts";
import { backupKey, mounts, ports } from "./names.ts";
import type { PodPlan } from "./objects/nodes.ts";
import { recorded } from "./roster.ts";

reportByDefault(linesTo(console));

const dir = path.join(mounts.data, "node");
const configFile = path.join(dir, machineFiles.config);
const shardsFile = path.join(mounts.addresses, "shards.json");

const bucketSecretNames = [
  "s3Key",
  "s3KeySecret",
  "s3Authority",
  "storageKey",
  "secondKey",
  "secondKeySecret",
  "secondAuthority",
] as const;

/** For the files that a sidecar writes at its start. */
const minBytes = 2 ** 20;

const textOf = (file: string): string | undefined =>
  existsSync(file) ? readFileSync(file, "utf8") : undefined;
const newAuthorityFile = path.join(mounts.authority, "newAuthority");
/** After a rotation, or a revocation. */
const newAuthority = existsSync(newAuthorityFile) && {
  authority: readFileSync(newAuthorityFile, "utf8"),
  authorityKey: readFileSync(`${newAuthorityFile}Key`, "utf8"),
};
const own = (name: keyof typeof secretFiles): string => path.join(dir, secretFiles[name]);

/** Undefined: the secret is mounted, but missing. */
function secretIn(mount: string): Record<string, string> | undefined {
  const names = existsSync(mount) ? readdirSync(mount).filter(isBucketKey) : undefined;
  return names?.length === 0
    ? undefined
    : Object.fromEntries((names ?? []).map((name) => [name, readFileSync(path.join(mount, name), "utf8")]));
}

const [firstSecret, secondSecret] = [secretIn(mounts.bucket), secretIn(mounts.secondBucket)];
const lacksBucket = firstSecret === undefined || secondSecret === undefined;

const shardOf = ({ shard, isHome, cluster }: PodPlan): string | undefined => (isHome ? cluster : shard);

function backupOf({ backup, cluster, shard }: PodPlan): Pick<Shared, "backup" | "secrets"> {
  if (backup === undefined) {
    return { secrets: {} };
  }
  const first =
    backup.url === undefined
      ? {
          repository: { type: "posix", path: path.join(mounts.claim(backup.claim ?? ""), cluster) },
          secrets: {},
        }
      : bucketPart(backup.url, firstSecret ?? {});
  const { second, secrets } =
    backup.second === undefined ? {} : secondPart(backup.second, secondSecret ?? {});
  const place = { repository: first.repository, cipherKeyFile: secretFiles.cipherKey, second };
  const stanza = shard === undefined ? cluster : `${cluster}-${shard}`;
  const test = backup.restoreTestSize === undefined ? {} : { restoreTestDirectory: mounts.restoreTest };
  return {
    backup: { ...backup.settings, ...test, ...place, stanza },
    secrets: { ...first.secrets, ...secrets },
  };
}

function welcomeOf(plan: PodPlan): Welcome {
  const cluster = plan.shard ?? plan.cluster;
  const keys = Object.keys(secretFiles).map((name) => [name, textOf(path.join(mounts.keys, name))]);
  const { backup, secrets } = backupOf(plan);
  const shards = readToEdit<{ name: string; sidecars: PodPlan["node"][] }[]>(formats.shardList, shardsFile);
  return {
    shared: {
      cluster,
      major: plan.major,
      locale: plan.founding?.restore === undefined ? plan.founding?.locale : undefined,
      app: { user: "app", database: "app" },
      backup,
      secrets: { ...Object.fromEntries(keys), ...newAuthority, ...secrets },
    },
    node: recorded(plan.node),
    // Version 0: only addresses, at which the node asks for the real record.
    record: {
      ...emptyRecord,
      nodes: shards.find(({ name }) => name === cluster)?.sidecars.map(recorded) ?? [],
    },
  };
}

/** A secret from before the first shard has home under the name of the whole cluster. */
function restoreFile(shard: string | undefined, home: string | undefined): string {
  const file = path.join(mounts.restore, backupKey(shard));
  return shard === home && !existsSync(file) ? path.join(mounts.restore, backupKey(undefined)) : file;
}

/**
 * Each shard finds the restore point in home's repository, and a moment between two points in all of them. The secret
 * may be older than a shard. `given`: the names, if they aren't home, s2 and so on.
 */
function ofShards(count = 0, home = "s1", given?: string[]): Pick<InitRequest, "fromBackup" | "ofShards"> {
  const names = given ?? Array.from({ length: count }, (_, at) => (at === 0 ? home : `s${at + 1}`));
  const fileOf = (shard: string): string => restoreFile(shard, home);
  const known = names.filter((name) => existsSync(fileOf(name)));
  const shards = Object.fromEntries(known.map((name) => [name, readShardsSecret(fileOf(name))]));
  return {
    fromBackup: fileOf(home),
    ofShards: { names, secret: { ...readShardsSecret(fileOf(home)), shards } },
  };
}

async function makeNode(machine: Machine, welcome: Welcome, plan: PodPlan): Promise<void> {
  const { founding, cluster } = plan;
  const shard = shardOf(plan);
  if (welcome.shared.secrets.authorityKey === undefined || lacksBucket) {
    throw new Error(
      `the secret ${lacksBucket ? "of the bucket" : `${cluster}-keys`} is missing, and this volume has no copy of it`,
    );
  }
  if (founding === undefined) {
    return inNewDirectory(dir, () => writeNode(machine, welcome, async () => welcome.record));
  }
  // Only what an earlier attempt has left may be removed.
  const attempt = path.join(mounts.data, "founding");
  if (existsSync(attempt)) {
    rmSync(dir, { recursive: true, force: true });
  }
  checkEmpty(dir);
  await writeDurable(attempt, "");
  const { settings, restore } = founding;
  const names = restore?.backupSets && Object.keys(restore.backupSets);
  const searches = names === undefined || momentInName(restore?.toName ?? "") !== undefined;
  const source = restore && {
    ...restore,
    backupSet: shard && restore.backupSets?.[shard],
    fromBackup: restoreFile(shard, restore.home),
    ...(shard && searches && ofShards(founding.shards, restore.home, names)),
  };
  await withChoice(restore?.repository, () =>
    writeFirstNode(
      { ...(source as object), machine, wish: {}, shared: welcome.shared, settings, tokens: [] },
      { ...welcome, record: { ...emptyRecord, version: 1, settings, nodes: [welcome.node] } },
    ),
  );
  await removeDurable(attempt);
}

async function refresh(machine: Machine, welcome: Welcome, plan: PodPlan): Promise<void> {
  const { secrets } = welcome.shared;
  const before = readToEdit<SidecarConfigInput>(formats.sidecarConfig, configFile);
  const [ours, theirs] = [parseTrust(textOf(own("authority")) ?? ""), parseTrust(secrets.authority ?? "")];
  // One step of a rotation keeps an authority. Without its secret, a rotated volume can't be checked.
  const isForeign =
    secrets.authority !== undefined &&
    (ours.version === 0 || newAuthority !== false) &&
    !ours.roots.some((root) => theirs.roots.includes(root));
  if (before.node.id !== welcome.node.id || isForeign) {
    throw new Error(
      `this volume has the data of another node, ${before.node.id} of ${before.cluster}: give this pod an empty one`,
    );
  }
  // An upgrade, or a person in an emergency, may have changed the section "postgres".
  const config = {
    ...JSON.parse(await configText(machine, welcome)),
    postgres: before.postgres,
    ...(lacksBucket && { backup: before.backup }),
    ...(shardOf(plan) && { shardsFile }),
  };
  const files = [
    // The section that stays must keep its keys.
    ...(lacksBucket ? [] : bucketSecretNames).map((name) => [own(name), secrets[name]] as const),
    [configFile, `${JSON.stringify(config, undefined, 2)}\n`] as const,
  ];
  for (const [file, text] of files) {
    if (text !== undefined && text !== textOf(file)) {
      await writeDurable(file, text);
    }
  }
  // A kubelet may have opened them to the group, which Postgres and pgBackRest refuse.
  chmodSync(path.join(dir, machineFiles.tls.key), 0o600);
  if (existsSync(nodePaths(dir).data)) {
    chmodSync(nodePaths(dir).data, 0o700);
  }
}

try {
  const text = process.env["QUORATE_POD"];
  if (text === undefined) {
    throw new Error("this program is for pods that the operator makes: see docs/kubernetes.md");
  }
  const plan = JSON.parse(text) as PodPlan;
  const { totalBytes, freeBytes } = await diskRoom(mounts.data);
  if (freeBytes < minBytes) {
    throw new Error(fullWords(totalBytes));
  }
  const welcome = welcomeOf(plan);
  const machine = { dir, address: welcome.node.host, port: ports.clients };
  if (!existsSync(configFile)) {
    await makeNode(machine, welcome, plan);
  }
  await refresh(machine, welcome, plan);
  if (plan.founding === undefined) {
    process.env["QUORATE_AUTHORITY_COPY"] = newAuthorityFile;
    flushCompileCache();
    await runInForeground(dir);
  }
} catch (error) {
  // One line: the last one becomes the cluster's status.
  console.error(messageOf(error).replaceAll(/\s*\n\s*/g, " "));
  process.exit(1);
}
