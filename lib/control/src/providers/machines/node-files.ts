/** What `node init` and `node join` have in common: the checks of the machine, and the node's files. */

import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { chmodSync, chownSync, existsSync, lstatSync, readdirSync } from "node:fs";
import { rename } from "node:fs/promises";
import { connect, createServer, isIP, isIPv6 } from "node:net";
import path from "node:path";
import {
  hostPort,
  makeDirectoryDurable,
  messageOf,
  postgresUser,
  removeDurable,
  syncDirectory,
  takePidFile,
  writeCheckedJson,
  writeDurable,
} from "@quorate/common";
import { getNewerMinor, whyNotOpened } from "@quorate/common/postgres/newer-minor.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { isLoopback } from "@quorate/config/config-file.ts";
import type { Welcome } from "@quorate/config/joining.ts";
import { checkLocale } from "@quorate/config/locale.ts";
import {
  machineBackupTls,
  machineFiles,
  renewCertificates,
  secretFiles,
  writeSecrets,
} from "@quorate/config/machine-files.ts";
import { lifeFile, nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { budgetIn } from "@quorate/config/sizing.ts";
import { backupPortFrom, portsFrom } from "../../deployment/places.ts";
import { bad, cliErrors } from "../../error-codes.ts";
import {
  checkPostgresUser,
  isRoot,
  pgbackrestProgram,
  postgresPrograms,
  versionOfPrograms,
} from "../../upgrades/installation.ts";
import { checkReachable } from "../local/files.ts";
import { isPortFree } from "../local/processes.ts";

export type Machine = {
  readonly dir: string;
  readonly address: string;
  readonly port: number;
  readonly listen?: string | undefined;
  readonly names?: readonly string[] | undefined;
};

const reachTimeoutMs = 5_000;
const draftName = `${machineFiles.config}.new`;
/** A restore gives these directories to PostgreSQL's user, who replays in them. */
const ofReplay = ["data.new", "data.new.replay", "tablespaces"];
/** Of an attempt that has failed, and of a new file system. */
const harmless = new Set([
  "lost+found",
  "secrets",
  "tls",
  "state",
  "log",
  "sidecar.pid",
  "ca.pem",
  secretFiles.s3Authority,
  secretFiles.secondAuthority,
  ...ofReplay,
  "adoption",
  "bundles",
  draftName,
]);

export const listenOf = ({ address, listen }: Machine): string =>
  listen ?? (isLoopback(address) ? address : isIPv6(address) ? "::" : "0.0.0.0");

/** For a name that has only IPv6 addresses. `checkMachine` reports one that has none. */
export async function listenForName(address: string | undefined): Promise<string | undefined> {
  const isName = address !== undefined && isIP(address) === 0 && !isLoopback(address);
  const found = isName ? await lookup(address, { all: true }).catch(() => []) : [];
  return found.length > 0 && found.every(({ family }) => family === 6) ? "::" : undefined;
}

export function checkEmpty(dir: string): void {
  if (existsSync(path.join(dir, machineFiles.config))) {
    throw cliErrors.error(
      "directory_in_use",
      `${dir} already has a node. Start it with "quorate node run", or choose another --dir`,
    );
  }
  // An adoption was interrupted between its last two steps. No node has run on that data.
  const { adoption, data } = nodePaths(dir);
  const isAdopted = (name: string): boolean =>
    name === "data" && existsSync(adoption) && !existsSync(path.join(data, lifeFile));
  const names = existsSync(dir) ? readdirSync(dir) : [];
  const other = names.find((name) => !harmless.has(name) && !isAdopted(name));
  if (other !== undefined) {
    throw cliErrors.error(
      "directory_in_use",
      `${dir} is not empty (it has ${other}): choose an empty or new directory with --dir`,
    );
  }
}

export const hasAdoption = (dir: string): boolean => existsSync(nodePaths(dir).adoption);

/** For the commands that can't use the data of an adoption. */
export function checkNoAdoption(dir: string): void {
  if (hasAdoption(dir)) {
    throw cliErrors.error(
      "directory_in_use",
      `${dir} has the data of an unfinished adoption. Finish that with "quorate node init --adopt", or choose another --dir`,
    );
  }
}

/** The node's orchestrator and gateway reach it at its address, like those of the others. */
async function checkAddress(machine: Machine): Promise<void> {
  const { grpc: port } = portsFrom(machine.port);
  const server = createServer((socket) => socket.destroy());
  await once(server.listen(port, listenOf(machine)), "listening");
  const socket = connect(port, machine.address);
  try {
    const signal = AbortSignal.timeout(reachTimeoutMs);
    await Promise.all([once(server, "connection", { signal }), once(socket, "connect", { signal })]);
  } catch (error) {
    throw bad(
      `${hostPort(machine.address, port)} doesn't lead to this machine (${messageOf(error)}): a node needs an address of its own machine`,
    );
  } finally {
    socket.on("error", () => undefined).destroy();
    await once(server.close(), "close");
  }
}

export async function checkMachine(machine: Machine): Promise<void> {
  checkPostgresUser();
  budgetIn(process.env);
  checkEmpty(machine.dir);
  checkReachable(path.dirname(machine.dir));
  const [listen, last] = [listenOf(machine), backupPortFrom(machine.port)];
  for (let port = machine.port; port <= last; port++) {
    if (!(await isPortFree(listen, port))) {
      throw cliErrors.error(
        "port_taken",
        `can't listen on ${hostPort(listen, port)}. A node needs the ports ${machine.port} to ${last}: stop the program that has it, or use --port or --listen`,
      );
    }
  }
  await checkAddress(machine);
}

/** `others`: the versions of PostgreSQL on the nodes whose data this machine would get. */
export async function checkMinor(
  others: readonly (string | null | undefined)[],
  major: number | undefined,
): Promise<void> {
  const own = (await versionOfPrograms(await postgresPrograms(major))) ?? "";
  const [harm] = others.flatMap((other) => whyNotOpened(other ?? own, own) ?? []);
  if (harm !== undefined) {
    throw cliErrors.error("refused", `this machine can't join: ${harm}. ${getNewerMinor}`);
  }
}

/** The text of sidecar.json. */
export async function configText(machine: Machine, { shared, node, record }: Welcome): Promise<string> {
  const { tls } = machineFiles;
  const backupTls = machineBackupTls(backupPortFrom(machine.port));
  const own = Object.entries(shared.pooler ?? {}).filter(([key]) => record.gateway?.[key] === undefined);
  const config = {
    cluster: shared.cluster,
    node: { id: node.id, zone: node.zone, region: node.region },
    machine: {
      id: node.machine,
      names: machine.names?.filter((name) => !record.names?.includes(name)) ?? [],
    },
    host: node.host,
    listen: listenOf(machine),
    ports: node.ports,
    tls,
    tokenFile: secretFiles.monitoring,
    postgres: {
      binDir: await postgresPrograms(shared.major),
      settings: {},
      resourceManagerId: shared.resourceManagerId,
      locale: shared.locale,
    },
    app: { ...shared.app, passwordFile: secretFiles.app },
    replication: { passwordFile: secretFiles.replication },
    monitor: { passwordFile: secretFiles.monitor },
    gateway: { passwordFile: secretFiles.gateway },
    pooler: own.length > 0 ? Object.fromEntries(own) : undefined,
    orchestrator: shared.orchestrator ?? {},
    backup: shared.backup && { ...shared.backup, pgbackrest: await pgbackrestProgram(), tls: backupTls },
  };
  return `${JSON.stringify(config, undefined, 2)}\n`;
}

/** No other command makes a node there meanwhile. */
export async function inNewDirectory<T>(dir: string, work: () => Promise<T>): Promise<T> {
  process.umask(0o022); // Postgres's user must be able to enter
  await makeDirectoryDurable(dir, 0o755);
  // Another user may have prepared the directory, or an attempt has failed.
  if (isRoot()) {
    chownSync(dir, 0, 0);
  }
  chmodSync(dir, 0o755);
  for (const name of [...harmless].filter((each) => each !== "lost+found")) {
    const file = path.join(dir, name);
    const found = lstatSync(file, { throwIfNoEntry: false });
    const isOfReplay = ofReplay.includes(name) && found?.isDirectory() && found.uid === postgresUser()?.uid;
    if (found !== undefined && found.uid !== process.getuid?.() && !isOfReplay) {
      throw cliErrors.error("directory_in_use", `${file} belongs to another user: remove it`);
    }
  }
  const unlock = takePidFile(nodePaths(dir).pidFile);
  if (unlock === undefined) {
    throw cliErrors.error("directory_in_use", `another command is making a node in ${dir}`);
  }
  try {
    checkEmpty(dir);
    for (const name of ["state", "tls"]) {
      await makeDirectoryDurable(path.join(dir, name));
    }
    await removeDurable(nodePaths(dir).founding); // of a `node init` that was interrupted
    return await work();
  } finally {
    unlock();
  }
}

/** Gives the new node the programs of this major version. */
export type WithMajor = (major?: number) => Promise<SidecarConfig>;

/** sidecar.json appears last: without it, the directory has no node. `prepare` returns the node's first record. */
export async function writeNode(
  machine: Machine,
  welcome: Welcome,
  prepare: (config: SidecarConfig, withMajor: WithMajor) => Promise<ClusterRecord>,
): Promise<void> {
  const { dir } = machine;
  const draft = path.join(dir, draftName);
  await checkLocale(welcome.shared.locale);
  await writeSecrets(dir, welcome.shared.secrets);
  const withMajor: WithMajor = async (major = welcome.shared.major) => {
    const text = await configText(machine, { ...welcome, shared: { ...welcome.shared, major } });
    await writeDurable(draft, text, { mode: 0o644 });
    return loadSidecarConfig(draft);
  };
  const config = await withMajor();
  await renewCertificates(config, Number.POSITIVE_INFINITY, welcome.record);
  await writeCheckedJson(nodePaths(dir).record, await prepare(config, withMajor));
  await rename(draft, path.join(dir, machineFiles.config));
  await syncDirectory(dir);
}
