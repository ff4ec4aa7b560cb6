/** quorate node init: the files of a cluster's first node. Its sidecar founds the cluster when it starts. */

import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { connect } from "node:net";
import path from "node:path";
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { ofOtherKey } from "@quorate/backup/backup-failures.ts";
import { BackupError } from "@quorate/backup/pgbackrest.ts";
import {
  formats,
  isPassword,
  messageOf,
  newAuthority,
  passwordRule,
  poll,
  run,
  withoutRetryAdvice,
  writeCheckedJson,
} from "@quorate/common";
import { type BackupConfig, secondOf } from "@quorate/config/backup-config.ts";
import {
  type ClusterRecord,
  emptyRecord,
  recordedNodeSchema,
  settingsSchema,
} from "@quorate/config/cluster-record.ts";
import { labelSchema, parseConfigFile } from "@quorate/config/config-file.ts";
import {
  greetingSchema,
  handleOf,
  type JoinSpec,
  keyOf,
  machineOf,
  shortestToken,
  tokenLifeMs,
  type Welcome,
} from "@quorate/config/joining.ts";
import { checkLocale } from "@quorate/config/locale.ts";
import { type Secrets, type Shared, sharedSchema } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import {
  ignoredLimits,
  type Setting,
  type Settings,
  shardSettings,
  whyNotForAll,
} from "@quorate/config/postgres-settings.ts";
import { momentInName } from "@quorate/config/restore-points.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { firstTopology, withShard } from "@quorate/config/topology.ts";
import { withRepository } from "../../backups/backup-source.ts";
import { onlyFromArchive } from "../../backups/newest-commits.ts";
import { type RestoreRequest, targetOf } from "../../backups/restore.ts";
import { tryBucket } from "../../backups/try-bucket.ts";
import { parseAddresses, portsFrom } from "../../deployment/places.ts";
import { bad } from "../../error-codes.ts";
import { say, warn } from "../../report.ts";
import { type NodeOrigin, originOfNode, restoreOfOthers } from "../../shards/node-origin.ts";
import { choosePoint } from "../../shards/point-choice.ts";
import { backupsInSecret, readShardsSecret, type ShardsSecret, secretFile } from "../../shards/secret.ts";
import { postgresPrograms } from "../../upgrades/installation.ts";
import { answerJoins } from "./greeting.ts";
import {
  checkMachine,
  checkNoAdoption,
  inNewDirectory,
  type Machine,
  type WithMajor,
  writeNode,
} from "./node-files.ts";
import { restoreMachine } from "./restore-data.ts";

export type InitRequest = Pick<RestoreRequest, "toTime" | "toLsn" | "toName" | "backupSet" | "timeline"> & {
  readonly machine: Machine;
  readonly wish: JoinSpec;
  readonly cluster?: string | undefined;
  /** What isn't as usual. */
  readonly shared: Partial<Shared>;
  readonly settings: Settings;
  readonly tokens: readonly string[];
  /** The tokens were chosen in advance, so the same command may run again after a lost disk. */
  readonly awaitsOthers?: boolean;
  /** Machines that will join. If one of them already runs a node, the cluster exists. */
  readonly peers?: string | undefined;
  /** What `quorate secret backup` has printed. */
  readonly fromBackup?: string | undefined;
  /** From the operator: the names of all shards that are restored, and the way to their backups. */
  readonly ofShards?: { readonly names: readonly string[]; readonly secret: ShardsSecret } | undefined;
};

const peerTimeoutMs = 3_000;
const newSecret = (): string => randomBytes(24).toString("base64url");

const originOf = ({ fromBackup }: InitRequest): Shared | undefined =>
  fromBackup === undefined
    ? undefined
    : parseConfigFile(secretFile(fromBackup), sharedSchema, formats.backupSecrets);

const majorOf = (request: InitRequest): number | undefined =>
  request.shared.major ?? originOf(request)?.major;

const targetIn = (request: InitRequest): ReplayTarget =>
  targetOf((request.toTime ?? request.toLsn ?? request.toName) === undefined ? "latest" : undefined, request);

/** Shards keep their names, because the maps have them. */
async function defaultName(request: InitRequest): Promise<string> {
  if (request.fromBackup === undefined) {
    return "main";
  }
  const secret = readShardsSecret(request.fromBackup);
  const { isHomeOfShards } = await import("../local/restore-shards.ts");
  return (await isHomeOfShards(secret, targetIn(request))) ? secret.cluster : `${secret.cluster}-restored`;
}

export async function newSecrets(cluster: string): Promise<Secrets> {
  const { cert: authority, key: authorityKey } = await newAuthority(cluster);
  const names = ["app", "replication", "monitor", "gateway", "monitoring", "cipherKey"];
  return { ...Object.fromEntries(names.map((name) => [name, newSecret()])), authority, authorityKey };
}

/** Changes nothing. */
export async function planFirstNode(request: InitRequest): Promise<Welcome> {
  const { machine, wish, shared, settings } = request;
  const origin = originOf(request);
  const cluster = request.cluster ?? (await defaultName(request));
  if (!labelSchema.safeParse(cluster).success) {
    throw bad(`--cluster ${cluster}: use a short name of letters, digits, _, . and -`);
  }
  const { id = "n1", zone = id, region = "local" } = wish;
  const place = { host: machine.address, ports: portsFrom(machine.port), machine: machineOf(newSecret()) };
  const node = recordedNodeSchema.parse({ id, zone, region, ...place });
  const secrets = { ...(await newSecrets(cluster)), ...shared.secrets };
  const names = [...(machine.names ?? [])];
  const { retention, schedule, archive } = (origin?.backup ?? {}) as Partial<BackupConfig>;
  const inherited = { retention, schedule, archive: archive && { timeoutSeconds: archive.timeoutSeconds } };
  return {
    shared: {
      ...shared,
      ...(shared.backup && origin && { backup: { ...inherited, ...shared.backup } }),
      cluster,
      major: majorOf(request),
      resourceManagerId: origin === undefined ? shared.resourceManagerId : origin.resourceManagerId,
      locale: origin === undefined ? shared.locale : origin.locale,
      app: origin?.app ?? { user: "app", database: "app" },
      secrets,
    },
    node,
    record: { ...emptyRecord, version: 1, settings, nodes: [node], ...(names.length > 0 && { names }) },
  };
}

export async function checkSetting(name: string, value: Setting, major: number | undefined): Promise<void> {
  if (!settingsSchema.safeParse({ [name]: value }).success) {
    throw bad(`--set ${name}: this is not the name of a setting`);
  }
  const args = ["-C", name, "-D", "/", "-c", "config_file=/dev/null", "-c", `${name}=${value}`];
  const show = async (): Promise<string> => {
    const shown = await run(path.join(await postgresPrograms(major), "postgres"), args).catch(
      (error: unknown) => {
        throw bad(`--set ${name}: ${/FATAL: +(.+)/.exec(messageOf(error))?.[1] ?? messageOf(error)}`);
      },
    );
    return shown.stdout.trim();
  };
  const why = await whyNotForAll(name, show);
  if (why !== undefined) {
    throw bad(`--set: ${why}`);
  }
  await show();
}

export async function checkRequest(request: InitRequest): Promise<void> {
  const { settings, tokens, peers, shared, fromBackup, toTime, toLsn, toName, backupSet } = request;
  if (
    fromBackup === undefined &&
    (toTime ?? toLsn ?? toName ?? backupSet ?? request.timeline) !== undefined
  ) {
    throw bad("--to-time, --to-lsn, --to-name, --backup-set and --timeline need --from-backup");
  }
  if (fromBackup !== undefined && shared.resourceManagerId !== undefined) {
    throw bad("a restored cluster keeps the id that its WAL has: leave out --resource-manager-id");
  }
  if (
    fromBackup !== undefined &&
    shared.locale !== undefined &&
    shared.locale !== originOf(request)?.locale
  ) {
    throw bad("restored databases keep their locales: leave out --locale");
  }
  await checkLocale(shared.locale);
  if (tokens.some((token) => token.length < shortestToken) || new Set(tokens).size < tokens.length) {
    throw bad(
      `tokens must differ, and have at least ${shortestToken} characters: "openssl rand -hex 16" makes one`,
    );
  }
  if (shared.secrets?.app && !isPassword(shared.secrets.app)) {
    throw bad(`QUORATE_APP_PASSWORD ${passwordRule}`);
  }
  for (const [name, value] of Object.entries(settings)) {
    await checkSetting(name, value, majorOf(request));
  }
  for (const warning of fromBackup === undefined ? ignoredLimits(settings).values() : []) {
    warn(warning);
  }
  for (const { host, ports } of peers === undefined ? [] : parseAddresses(peers)) {
    const socket = connect(ports.grpc, host);
    const runs = await once(socket, "connect", { signal: AbortSignal.timeout(peerTimeoutMs) }).then(
      () => true,
      () => false,
    );
    socket.on("error", () => undefined).destroy();
    if (runs) {
      throw bad(
        `${host} already runs a node, so this would be a second cluster. If this machine has lost its disk, run "quorate node replace ID" there, and join with that token`,
      );
    }
  }
}

/** Only a machine without a node asks to join. So if all of them ask, there is no cluster yet. */
async function awaitOthers({ machine, tokens }: InitRequest, welcome: Welcome): Promise<void> {
  const missing = new Set(tokens.map((token) => handleOf(keyOf(token))));
  const close = await answerJoins(machine, welcome, (body) => {
    missing.delete(greetingSchema.safeParse(body).data?.handle ?? "");
    return [503, { problem: "it waits for all other machines" }];
  });
  say(`waiting until ${tokens.length} empty machines ask to join`);
  const what = `a machine for each token. If the cluster exists and this machine has lost its disk, use "quorate node replace"`;
  await poll(() => missing.size === 0, { what, timeoutMs: tokenLifeMs }).finally(close);
}

const placeTaken = (cluster: string): string =>
  `another cluster named ${cluster} has its backups in this place: choose another place or --cluster`;

/** A failure's own advice names settings of a running cluster, which a new one doesn't have yet. Pure. */
export function whyRefused(error: unknown, cluster: string, repositoryType: string): string {
  const failure = error instanceof BackupError ? error.failure : undefined;
  // Another cluster's files can't be read with our key. The same code also stands for a refused access key.
  if (failure?.code === "wrong_repository_key" && ofOtherKey.test(failure.message)) {
    return placeTaken(cluster);
  }
  if (failure?.code === "certificate_refused" && repositoryType !== "posix") {
    const variable = repositoryType === "s3" ? "AWS_CA_BUNDLE" : "STORAGE_CA_BUNDLE";
    return `${failure.message}. Check the storage's endpoint. If its certificate is from a private authority, name that authority's file in ${variable}`;
  }
  const advice =
    failure?.code === "version_mismatch"
      ? `. If another cluster named ${cluster} uses this place, choose another place or --cluster`
      : "";
  return `${withoutRetryAdvice(messageOf(error))}${advice}`;
}

/** A wrong key or bucket shows now, and not as an alarm tonight. */
export async function checkRepository({ backup, ...config }: SidecarConfig): Promise<void> {
  for (const section of [backup, backup && secondOf(backup)].filter((each) => each !== undefined)) {
    const what = section === backup ? "--backup" : "--backup, second repository";
    const refuse = (error: unknown): never => {
      throw bad(`${what}: ${whyRefused(error, config.cluster, section.repository.type)}`);
    };
    const place = { ...config, backup: section };
    const info = await withRepository(place, ({ pgbackrest }) => pgbackrest.info()).catch(refuse);
    if (info.kind !== "absent") {
      throw bad(`${what}: ${placeTaken(config.cluster)}`);
    }
    await tryBucket(place).catch(refuse);
  }
}

/** A secret from before the first shard leads to home only. By then, other shards may have had most rows. */
async function checkNotHome(
  { cluster }: InitRequest,
  secret: ShardsSecret,
  target: ReplayTarget,
  config: SidecarConfig,
): Promise<void> {
  const isPod = process.env["QUORATE_POD"] !== undefined;
  const { isHomeOfShards } = await import("../local/restore-shards.ts");
  // Without --cluster, `planFirstNode` has asked.
  if ((cluster === undefined && !isPod) || !(await isHomeOfShards(secret, target))) {
    return;
  }
  // Who names the cluster on a machine may want home's rows just because the others can't be restored.
  const point = await choosePoint(backupsInSecret(secret, config), target).catch((error: unknown) =>
    isPod ? Promise.reject(error) : undefined,
  );
  const count = point && Object.keys(point.backups).length;
  if (count === 1) {
    return;
  }
  const why = `${secret.cluster} had ${count ?? "other"} shards at that time, and this restores only the rows of its first one`;
  if (isPod) {
    throw bad(
      `${why}. Restore under another name, with "shards: ${count}", and "home: ${secret.cluster}" in restore`,
    );
  }
  warn(`Warning: ${why}. Without --cluster, all shards are restored.`);
}

/** Returns the node's first record. It has the settings that the cluster had at that moment. */
async function restoreFrom(
  request: InitRequest,
  { record: first, shared }: Welcome,
  config: SidecarConfig,
  withMajor: WithMajor,
): Promise<ClusterRecord> {
  const asked = { target: targetIn(request), backupSet: request.backupSet };
  const secret = request.ofShards?.secret ?? readShardsSecret(request.fromBackup ?? "");
  // `planFirstNode` has found a restore point of several shards.
  const isHome = request.cluster === undefined && config.cluster === secret.cluster;
  const isOfShards =
    secret.shards !== undefined || isHome || momentInName(request.toName ?? "") !== undefined;
  if (!isOfShards) {
    await checkNotHome(request, secret, asked.target, config);
  }
  const from: NodeOrigin = !isOfShards
    ? { origin: originOf(request) ?? secret, ...asked }
    : await originOfNode(secret, config, asked, request.ofShards?.names);
  const restored = await restoreMachine(from, config, withMajor);
  onlyFromArchive(asked.target);
  // On Kubernetes, the spec has the policy.
  const inheritedPolicy = process.env["QUORATE_POD"] === undefined ? restored.inheritedPolicy : undefined;
  const { gateway, names = [] } = restored.section;
  const record = {
    ...first,
    inheritedPolicy,
    gateway,
    names: [...new Set([...names, ...(first.names ?? [])])],
  };
  if (gateway?.["access"] !== undefined) {
    say('The new cluster has the access rules that its original had then: see "quorate cluster settings".');
  }
  if (inheritedPolicy !== undefined) {
    say(
      `The new cluster gets its original's policy ${inheritedPolicy.name} when it has ${inheritedPolicy.nodes} nodes that fit it. Until then it has the policy majority.`,
    );
  }
  const settings = { ...restored.settings, ...request.settings };
  const topology = firstTopology(config.cluster, record.nodes);
  if (restored.isOnlyShard) {
    return { ...record, settings, topology, shards: { names: [config.cluster], adding: [] } };
  }
  // The operator brings the other shards' nodes by itself.
  if (from.point === undefined || request.ofShards !== undefined || config.cluster !== secret.cluster) {
    return { ...record, settings };
  }
  const restore = restoreOfOthers(secret, from.point, shared.secrets.replication ?? "", from.cuts);
  if (restore.shards.length === 0) {
    return { ...record, settings };
  }
  say(
    `Home is restored to ${from.point.at}. When its other machines have joined, run "quorate shard add" to restore ${restore.shards.join(", ")}.`,
  );
  return {
    ...record,
    settings: shardSettings(settings),
    topology: restore.shards.reduce(withShard, topology),
    restore,
  };
}

export async function writeFirstNode(request: InitRequest, welcome: Welcome): Promise<void> {
  const { machine, tokens } = request;
  await checkRequest(request);
  if (request.awaitsOthers === true) {
    await awaitOthers(request, welcome);
  }
  await inNewDirectory(machine.dir, () =>
    writeNode(machine, welcome, async (config, withMajor) => {
      await checkRepository(config);
      const record =
        request.fromBackup === undefined
          ? { ...welcome.record, settings: request.settings }
          : await restoreFrom(request, welcome, config, withMajor);
      await writeCheckedJson(nodePaths(machine.dir).founding, tokens.map(keyOf));
      return record;
    }),
  );
}

export async function initNode(request: InitRequest): Promise<Welcome> {
  await checkMachine(request.machine);
  checkNoAdoption(request.machine.dir);
  const [planned, origin] = [await planFirstNode(request), originOf(request)];
  const { withSecondOf } = await import("./inherited-backups.ts");
  const welcome = origin
    ? { ...planned, shared: await withSecondOf(origin, planned.shared, checkRepository) }
    : planned;
  await writeFirstNode(request, welcome);
  return welcome;
}
