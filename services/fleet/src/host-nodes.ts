/** On a host: makes and removes the directories of nodes. The shared sidecar serves a node only when it is complete. */
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { rm } from "node:fs/promises";
import path from "node:path";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import {
  codeOf,
  livePid,
  makeDirectoryDurable,
  messageOf,
  parseCheckedJson,
  poll,
  removeDurable,
  sendSignal,
  takePidFile,
  waitForExit,
  writeCheckedJson,
  writeDurable,
} from "@quorate/common";
import { absoluteBackupConfig, type BackupConfig } from "@quorate/config/backup-config.ts";
import { cachedBuild, findInstalledBuild } from "@quorate/config/builds.ts";
import { type BackupSection, repositoryName, sectionOf } from "@quorate/config/cluster-backup.ts";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { hostNamed, hostPaths, loadHostConfig, slotAt, slotPorts } from "@quorate/config/host-config.ts";
import { secretFiles } from "@quorate/config/machine-files.ts";
import { installedPrograms, majorOfNode } from "@quorate/config/majors.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import {
  loadSidecarConfig,
  type SidecarConfig,
  type SidecarConfigInput,
} from "@quorate/config/sidecar-config.ts";
import { type BackupSource, withRepository } from "@quorate/control/backups/backup-source.ts";
import { fillFirstNode } from "@quorate/control/backups/origin.ts";
import type { FirstNodeRestore } from "@quorate/control/backups/restore-node.ts";
import { isPortFree } from "@quorate/control/providers/local/processes.ts";
import type { WithMajor } from "@quorate/control/providers/machines/node-files.ts";
import { majorOfPrograms } from "@quorate/control/upgrades/installation.ts";
import { z } from "zod";
import { clusterSection } from "./backup-section.ts";
import { keepNode, keptData, putNodeAside } from "./host-kept.ts";
import { copyKept } from "./kept-copy.ts";
import type { Inventory, Order, Sleep } from "./orders.ts";

export type Host = { readonly dir: string; readonly binDir: string; readonly pgbackrest: string | undefined };

const timeoutMs = 120_000;

/** By bin directory. */
const knownMajors = new Map<string, number | undefined>();

/** With the programs of this major version. Default: those of new clusters. */
export async function hostWith(host: Host, major: number | undefined): Promise<Host> {
  if (major === undefined) {
    return host;
  }
  knownMajors.set(host.binDir, knownMajors.get(host.binDir) ?? (await majorOfPrograms(host.binDir)));
  if (major === knownMajors.get(host.binDir)) {
    return host;
  }
  const build = cachedBuild(host.binDir);
  const binDir =
    build === undefined ? installedPrograms(major) : await findInstalledBuild({ ...build, major });
  if (binDir === undefined) {
    throw new Error(
      `it lacks PostgreSQL ${major}: install a package that has it, or run "quorate prepare --major ${major}" there`,
    );
  }
  return { ...host, binDir };
}

function backupOf(
  { dir, pgbackrest }: Host,
  backup: BackupSection,
  cluster: string,
  cipherKeyFile: string,
): BackupConfig {
  const section = clusterSection(backup, cluster, { pgbackrest, cipherKeyFile });
  return absoluteBackupConfig(section, (name) => path.resolve(dir, name));
}

export function configOf(
  host: Host,
  { cluster, slot, settings, repository }: Omit<Order<"make">, "secrets">,
): SidecarConfigInput {
  const { id, hosts, backup } = loadHostConfig(host.dir);
  const [own, paths] = [hostNamed(hosts, id), hostPaths(host.dir)];
  return {
    cluster,
    node: { id, zone: own.zone },
    host: own.address,
    ports: slotPorts(own, slot),
    tls: paths.tls,
    postgres: { binDir: host.binDir, settings },
    app: { passwordFile: secretFiles.app },
    replication: { passwordFile: secretFiles.replication },
    monitor: { passwordFile: secretFiles.monitor },
    gateway: { passwordFile: secretFiles.gateway },
    backup:
      backup && backupOf(host, backup, repository, path.join(paths.node(cluster), secretFiles.cipherKey)),
  };
}

async function writeNodeFiles(host: Host, order: Order<"make">, directory: string): Promise<SidecarConfig> {
  const { secrets } = order;
  const paths = hostPaths(host.dir);
  const root = paths.node(directory);
  await makeDirectoryDurable(root, 0o755);
  await makeDirectoryDurable(path.join(root, "secrets"));
  const names = Object.keys(secrets) as (keyof typeof secrets)[];
  await Promise.all(
    names.map((name) => writeDurable(path.join(root, secretFiles[name]), `${secrets[name]}\n`)),
  );
  await writeDurable(paths.nodeConfig(directory), JSON.stringify(configOf(host, order), undefined, 2));
  return loadSidecarConfig(paths.nodeConfig(directory));
}

/** Only a whole restore reads every file and segment. It uses no port, and no sidecar serves it. */
export async function rehearse(host: Host, order: Order<"rehearse">): Promise<void> {
  const { cluster, repository, secrets, segment, onlyPlans } = order;
  const trial = { cluster: `${cluster}.trial` };
  await removeNode(host, trial);
  try {
    const withMajor: WithMajor = async (major) =>
      writeNodeFiles(await hostWith(host, major), { ...order, slot: 0, settings: {} }, trial.cluster);
    const into = await withMajor();
    const origin = { kind: "backup", cluster, repository, cipherKey: secrets.cipherKey } as const;
    const room = { what: "the trial restore", isOptional: true };
    await fromBackup(host, origin, into, withMajor, () => undefined, { room, segment, onlyPlans });
  } finally {
    await removeNode(host, trial);
  }
}

/** Returns lines for the operator. */
export async function makeNode(host: Host, order: Order<"make">): Promise<string> {
  const { cluster, origin } = order;
  const paths = hostPaths(host.dir);
  const [mark, node] = [path.join(paths.served, cluster), nodePaths(paths.node(cluster))];
  if (existsSync(mark)) {
    if (existsSync(paths.nodeConfig(cluster))) {
      return "";
    }
    await removeDurable(mark);
  }
  const withMajor: WithMajor = async (major) => writeNodeFiles(await hostWith(host, major), order, cluster);
  const into = await withMajor(order.major);
  for (const port of Object.values(into.ports)) {
    if (port !== undefined && !(await isPortFree(into.host, port))) {
      throw new Error(`port ${port} is used by another program: a host's ports must be free (docs/fleet.md)`);
    }
  }
  const lines: string[] = [];
  if (origin !== undefined) {
    const settings = await fill(host, origin, into, withMajor, (line) => lines.push(line));
    await writeCheckedJson(node.record, { ...emptyRecord, version: 1, settings });
  }
  await writeDurable(mark, "");
  return lines.filter((line) => !line.startsWith("restored ")).join("\n");
}

async function fill(
  host: Host,
  origin: NonNullable<Order<"make">["origin"]>,
  into: SidecarConfig,
  withMajor: WithMajor,
  say: (line: string) => void,
): Promise<Settings> {
  switch (origin.kind) {
    case "leader": {
      const from = loadSidecarConfig(hostPaths(host.dir).nodeConfig(origin.cluster));
      return (await fillFirstNode({ kind: "leader", from }, await withMajor(majorOfNode(from.dir)))).settings;
    }
    case "kept": {
      const data = keptData(host.dir, origin.cluster);
      const major =
        data === undefined ? undefined : Number(readFileSync(path.join(data, "PG_VERSION"), "utf8"));
      return copyKept(data, origin.lsn, await withMajor(major));
    }
    case "backup":
      return fromBackup(host, origin, into, withMajor, say);
  }
}

type Trial = Pick<Order<"rehearse">, "segment" | "onlyPlans"> & Pick<FirstNodeRestore, "room">;

async function fromBackup(
  host: Host,
  { cluster, repository, cipherKey, time, isBranch }: Order<"make">["origin"] & { kind: "backup" },
  into: SidecarConfig,
  withMajor: WithMajor,
  say: (line: string) => void,
  { room, segment = "", onlyPlans }: Trial = {},
): Promise<Settings> {
  const keyFile = path.join(into.dir, "secrets/original.key");
  const { backup: present, formerBackups = [] } = loadHostConfig(host.dir);
  if (present === undefined) {
    throw new Error("this fleet makes no backups: leave out --at");
  }
  const target = time === undefined ? ({ kind: "latest" } as const) : ({ kind: "time", time } as const);
  const inPlace = <T>(section: BackupSection, work: (source: BackupSource) => Promise<T>): Promise<T> =>
    withRepository({ ...into, cluster, backup: backupOf(host, section, repository, keyFile) }, work);
  const look = async (section: BackupSection) => ({
    section,
    found: await inPlace(section, ({ pgbackrest }) => lookForRestore(pgbackrest, target)),
  });
  /** The moment, or the database's drop, may be from before a move of the backups. */
  const lookInFormer = async (error: unknown) => {
    for (const section of codeOf(error) === "nothing_to_restore" ? formerBackups : []) {
      const former = "repository" in section ? await look(section).catch(() => undefined) : undefined;
      if (former !== undefined) {
        const until = new Date(former.found.plan.archivedUntilMs).toISOString();
        say(`This is from the former backups in ${repositoryName(section)}, which end at ${until}.`);
        return former;
      }
    }
    throw error;
  };
  const lookInSecond = async (error: unknown) => {
    const section = sectionOf(present, "second");
    const second = section && (await look(section).catch(() => undefined));
    if (second === undefined) {
      throw error;
    }
    const until = new Date(second.found.plan.archivedUntilMs).toISOString();
    say(
      `The first repository can't be used (${messageOf(error)}). This is from the second one, which reaches ${until}.`,
    );
    return second;
  };
  await writeDurable(keyFile, cipherKey);
  try {
    const { section, found } = await look(present).catch(lookInSecond).catch(lookInFormer);
    if (found.plan.lastSegment < segment) {
      throw new Error(`a restore would end with the segment ${found.plan.lastSegment}, before ${segment}`);
    }
    if (onlyPlans === true) {
      return {};
    }
    const origin = { kind: "backup", found, check: false, say, warn: say, room, isBranch } as const;
    const node = await withMajor(found.plan.backup.major);
    return (await inPlace(section, (source) => fillFirstNode({ ...origin, source }, node))).settings;
  } finally {
    await rm(keyFile);
  }
}

export async function removeNode(
  { dir }: Host,
  { cluster, keepsData, isDropped }: Order<"remove">,
): Promise<void> {
  const paths = hostPaths(dir);
  const node = nodePaths(paths.node(cluster));
  await removeDurable(path.join(paths.served, cluster));
  if (!existsSync(node.root)) {
    return;
  }
  const unlock = await poll(() => takePidFile(node.pidFile), {
    what: "the sidecar to leave the node",
    timeoutMs,
  });
  try {
    for (const data of [node.data, node.dataNew]) {
      const pid = livePid(path.join(data, "postmaster.pid"));
      if (pid !== undefined) {
        sendSignal(pid, "SIGQUIT");
        await waitForExit(pid, { timeoutMs });
      }
    }
    if (keepsData === true) {
      await (isDropped === true ? keepNode : putNodeAside)(dir, cluster);
    } else {
      await rm(node.root, { recursive: true, force: true, maxRetries: 5 });
    }
  } finally {
    unlock();
  }
}

/** A mark outlives its node if the nodes had a disk of their own. */
export function servedOn({ dir }: Host): string[] {
  const { served, nodeConfig } = hostPaths(dir);
  return readdirSync(served).filter((name) => existsSync(nodeConfig(name)));
}

const suspendedSchema = z.object({ sleep: z.object({ phase: z.literal("suspended") }) });

/** From the file that each sidecar keeps, so no node is asked. A node whose file can't be read is left out. */
export function sleepOn({ dir }: Host): Sleep {
  const { served, node } = hostPaths(dir);
  const known = readdirSync(served).flatMap((cluster) => {
    try {
      const read = parseCheckedJson(readFileSync(nodePaths(node(cluster)).memory, "utf8"));
      return read.kind === "ok" ? [[cluster, suspendedSchema.safeParse(read.value).success]] : [];
    } catch {
      return [];
    }
  });
  return Object.fromEntries(known);
}

export function inventoryOf(host: Host): Inventory {
  const { id, hosts } = loadHostConfig(host.dir);
  const { map, nodeConfig } = hostPaths(host.dir);
  return {
    nodes: servedOn(host).map((cluster) => ({
      cluster,
      slot: slotAt(hostNamed(hosts, id), loadSidecarConfig(nodeConfig(cluster)).ports.grpc),
    })),
    map: existsSync(map) ? { savedAtMs: statSync(map).mtimeMs, text: readFileSync(map, "utf8") } : null,
  };
}
