/** The verbs about a fleet and its machines. fleet.json is written first, and all other files follow from it. */

import { spawn } from "node:child_process";
import { randomBytes, X509Certificate } from "node:crypto";
import { closeSync, existsSync, mkdirSync, openSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import {
  asOwnerOf,
  certify,
  codeOf,
  hostPort,
  livePid,
  makeDirectoryDurable,
  messageOf,
  needLinux,
  newAuthority,
  newKey,
  operatorCredential,
  poll,
  usualHost,
  writeAsOwnerOf,
  writeDurable,
} from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import { monitoringToken } from "@quorate/config/fleet-map.ts";
import {
  type FleetHost,
  fleetHostSchema,
  type HostConfig,
  hostPaths,
  loadHostConfig,
  registerClusterName,
  slotPorts,
} from "@quorate/config/host-config.ts";
import { unnamedMajor } from "@quorate/config/majors.ts";
import { chosenMajor } from "@quorate/config/programs/postgres/release.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { betweenSteps } from "@quorate/control/interrupt.ts";
import { checkReachable } from "@quorate/control/providers/local/files.ts";
import { sidecarMain } from "@quorate/control/providers/local/programs.ts";
import { counted, done, say, shellWord } from "@quorate/control/report.ts";
import { formatTable } from "@quorate/control/status/cluster-status.ts";
import {
  checkPostgresUser,
  pgbackrestProgram,
  postgresPrograms,
} from "@quorate/control/upgrades/installation.ts";
import { type Backups, backupsIn, withNewKeys } from "./backup-places.ts";
import { Batch } from "./batch.ts";
import { found, wake } from "./clusters.ts";
import {
  authorityFile,
  changeFleet,
  clusterIn,
  type Fleet,
  type FleetOption,
  fleetDir,
  fleetFile,
  gatewaysKey,
  hostDir,
  lockFleetFile,
  openFleet,
  operatorTls,
  registerClusterOf,
  saveFleet,
  secretsOf,
} from "./fleet-file.ts";
import { parseImportSources } from "./import-sources.ts";
import { followsFrom, nextVersion, outOfDateAdvice } from "./lineage.ts";
import { callHosts, checkUpgradeWindow, complaintsOf, greetHosts, type Hindrance, order } from "./orders.ts";
import { place } from "./placement.ts";
import { withRegister } from "./register.ts";
import { stopHost } from "./stop-host.ts";

export type InitOptions = FleetOption & {
  readonly host?: readonly string[];
  readonly basePort?: number;
  readonly slots?: number;
  readonly backup?: string | false;
  readonly names?: string[];
  readonly importFrom?: string;
  readonly major?: number;
};

const days = 365;
const renewWithinMs = 180 * 86_400_000;
const warnWithinDays = 90;
const defaults = { basePort: 7000, slots: 300 };
const agentCommand = (dir: string): string[] => [
  path.join(path.dirname(sidecarMain), "keep.sh"),
  process.execPath,
  fileURLToPath(new URL("./agent-main.ts", import.meta.url)),
  dir,
];

const endPort = (host: FleetHost): number => slotPorts(host, host.slots).postgres;
const localHosts = ({ hosts }: Fleet): FleetHost[] => hosts.filter(({ address }) => isLoopback(address));

/** Pure. Hosts with one address get their ports one behind the other. A host that is known already stays. */
export function withHosts(
  known: readonly FleetHost[],
  texts: readonly string[],
  options: InitOptions,
): FleetHost[] {
  const { basePort, slots } = { ...defaults, ...options };
  const hosts = [...known];
  for (const text of texts) {
    const [, id, given = "", zone] = /^(.+)=(.+)\/(.+)$/.exec(text) ?? [];
    const address = usualHost(given);
    const before = hosts.findLast((each) => each.address === address);
    const port = before === undefined ? basePort : endPort(before);
    const host = fleetHostSchema.safeParse({ id, zone, address, port, slots }).data;
    if (host === undefined || endPort(host) > 65_536) {
      throw bad(`${text}: write a host as NAME=ADDRESS/ZONE, like h1=10.0.1.5/a, with ports below 65536`);
    }
    const same = hosts.find((each) => each.id === id);
    if (same === undefined) {
      hosts.push(host);
    } else if (same.address !== address || same.zone !== zone) {
      throw bad(`the host ${id} is ${same.address}/${same.zone} already: choose another name`);
    }
  }
  if (new Set(hosts.map(({ address }) => isLoopback(address))).size > 1) {
    throw bad("other machines can't reach a loopback address: give each host its address in the network");
  }
  return hosts;
}

const differs = (given: unknown, kept: unknown): boolean => JSON.stringify(given) !== JSON.stringify(kept);

/** Pure. The bucket's keys may always change, its place only before the first backup, or by "fleet backup". */
export const mayBecome = (known: Backups & Pick<Fleet, "isFounded">, { backup }: Backups): boolean =>
  !differs(backup, known.backup) || (!known.isFounded && backup !== undefined && known.backup !== undefined);

async function planFleet(dir: string, options: InitOptions): Promise<Fleet> {
  const hosts = withHosts(
    [],
    options.host ?? ["h1=127.0.0.1/a", "h2=127.0.0.1/b", "h3=127.0.0.1/c"],
    options,
  );
  const isLocal = hosts.every(({ address }) => isLoopback(address));
  if (!isLocal && options.backup === undefined) {
    throw bad(
      "say where backups go: --backup s3://bucket/path, a directory that all machines share, or --no-backup",
    );
  }
  if (isLocal) {
    checkPostgresUser();
    checkReachable(dir);
  }
  const keeper = place(hosts, new Map(), { nodes: hosts.length < 3 ? 1 : 3 });
  if (typeof keeper === "string") {
    throw bad(`${keeper}: spread the hosts evenly over the zones`);
  }
  return {
    dir,
    version: 0,
    earlier: {},
    nodes: keeper.length,
    major: chosenMajor(),
    isFounded: false,
    draining: [],
    former: [],
    keeperRepository: registerClusterName,
    hosts,
    keeper,
    ...backupsIn(options.backup ?? path.join(dir, "backup")),
    names: options.names ?? [],
    authority: await newAuthority("quorate-fleet"),
    secret: randomBytes(32).toString("base64url"),
  };
}

const configOf = (
  { version, hosts, keeper, keeperRepository, major, backup, formerBackups, names }: Fleet,
  id: FleetHost["id"],
): HostConfig => ({
  id,
  domain: names
    .find((name) => name.startsWith("*."))
    ?.slice(2)
    .toLowerCase(),
  version,
  keeperRepository,
  hosts,
  keeper,
  major,
  backup,
  formerBackups,
});

const isDue = (file: string): boolean =>
  !existsSync(file) ||
  new X509Certificate(readFileSync(file)).validToDate.getTime() < Date.now() + renewWithinMs;

/** Writes what is missing. The directory of a host is all that its machine needs. */
async function writeFiles(fleet: Fleet): Promise<void> {
  const { authority } = fleet;
  await writeDurable(authorityFile(fleet), authority.cert, { mode: 0o644 });
  await writeDurable(path.join(fleet.dir, "monitoring.token"), monitoringToken(gatewaysKey(fleet)));
  if (isDue(operatorTls(fleet).cert)) {
    await writeDurable(operatorTls(fleet).cert, await operatorCredential(authority, "operator", days));
  }
  for (const { id, address } of fleet.hosts) {
    const dir = hostDir(fleet, id);
    const { tls, config, fleetKey, mapPassword } = hostPaths(dir);
    await makeDirectoryDurable(dir, 0o755);
    const files = {
      ...fleet.files,
      [tls.ca]: authority.cert,
      [tls.key]: newKey(),
      [fleetKey]: gatewaysKey(fleet),
      [mapPassword]: secretsOf(fleet, registerClusterName).gateway,
      [config]: JSON.stringify(configOf(fleet, id), undefined, 2),
    };
    for (const [name, text] of Object.entries(files)) {
      const file = path.resolve(dir, name);
      if (!existsSync(file)) {
        writeAsOwnerOf(dir, file, text, name.endsWith("ca.pem") ? 0o644 : 0o600);
      }
    }
    if (isDue(tls.cert)) {
      const subject = { name: id, unit: "node", hosts: [address, ...fleet.names], days } as const;
      const key = asOwnerOf(dir, () => readFileSync(tls.key, "utf8"));
      writeAsOwnerOf(dir, tls.cert, await certify(subject, key, authority));
    }
    betweenSteps();
  }
}

/** Makes the fleet, or adds hosts to it. */
export async function prepare(options: InitOptions): Promise<Fleet> {
  needLinux("making or starting a fleet");
  const dir = fleetDir(options);
  const planned = existsSync(fleetFile(dir)) ? undefined : await planFleet(dir, options);
  process.umask(0o022); // Postgres's user must reach the nodes
  await makeDirectoryDurable(dir, 0o755);
  const unlock = await lockFleetFile(dir);
  try {
    const known = planned === undefined || existsSync(fleetFile(dir)) ? openFleet(options) : planned;
    const given = options.backup === undefined ? known : withNewKeys(known, options.backup);
    const { backup } = given;
    const files = known.formerBackups === undefined ? given.files : { ...known.files, ...given.files };
    if (!mayBecome(known, { backup, files }) || differs(options.names ?? known.names, known.names)) {
      throw bad(
        `the fleet in ${dir} was made with other backups or names: leave these options out. "quorate fleet backup" moves backups`,
      );
    }
    const hosts = withHosts(known.hosts, options.host ?? [], options);
    const reused = hosts.find(({ id }) => known.former.includes(id));
    if (reused !== undefined) {
      throw bad(
        `the host ${reused.id} was removed: erase that machine's directory, and give it another name`,
      );
    }
    const hasNewBackups = differs([backup, files], [known.backup, known.files]);
    const hasChanged = hasNewBackups || hosts.length > known.hosts.length;
    const importFrom =
      options.importFrom === undefined ? known.importFrom : parseImportSources(options.importFrom);
    const major = options.major ?? known.major;
    const fleet = {
      ...known,
      hosts,
      backup,
      files,
      importFrom,
      major,
      ...(hasChanged && nextVersion(known)),
    };
    await saveFleet(fleet);
    if (hasNewBackups) {
      say("fleet.json has the new keys or place of the backups: renew your safe copy.");
    }
    betweenSteps();
    await writeFiles(fleet);
    return fleet;
  } finally {
    unlock();
  }
}

export async function init(options: InitOptions) {
  const fleet = await prepare(options);
  say(`Keep a safe copy of ${fleetFile(fleet.dir)}: the backups can't be read without it.`);
  say(`Copy ${hostDir(fleet, "NAME")} to /var/lib/quorate/host on each new machine, and run there:`);
  say("  chown -R postgres: /var/lib/quorate/host && systemctl enable --now quorate-host");
  say("  or, without systemd: quorate fleet run DIRECTORY");
  say(`Then run here: quorate fleet up --dir ${shellWord(fleet.dir)}`);
  if (fleet.isFounded) {
    say("If it replaces a dead host, run this instead: quorate fleet remove DEAD_HOST");
  }
  return { hosts: fleet.hosts.map((host) => ({ ...host, dir: hostDir(fleet, host.id) })) };
}

/** Never returns. */
export function runHost(directory: string): void {
  const dir = path.resolve(directory);
  checkPostgresUser();
  loadHostConfig(dir);
  checkReachable(dir);
  process.chdir("/");
  process.removeAllListeners("warning"); // Node calls execve experimental
  process.execve?.("/bin/sh", ["/bin/sh", ...agentCommand(dir)], process.env);
}

/** Returns the hosts that it has started. */
async function startLocal(fleet: Fleet): Promise<string[]> {
  const started: string[] = [];
  if (localHosts(fleet).length > 0) {
    // It may be a mount that hangs, so nothing waits for this.
    const script = 'mkdir -p -m 700 -- "$0" && [ "$(id -u)" = 0 ] && chown postgres: -- "$0"';
    spawn("/bin/sh", ["-c", script, path.join(fleet.dir, "backup")], { stdio: "ignore" }).unref();
    if (fleet.major !== undefined) {
      await postgresPrograms(fleet.major); // an agent builds it only when it starts
    }
  }
  for (const { id } of localHosts(fleet)) {
    const paths = hostPaths(hostDir(fleet, id));
    if (livePid(paths.pidFile("agent")) === undefined) {
      // A first build takes longer than an agent is waited for.
      await Promise.all([postgresPrograms(unnamedMajor), fleet.backup && pgbackrestProgram()]);
      const log = asOwnerOf(hostDir(fleet, id), () => {
        mkdirSync(path.dirname(paths.log("agent")), { recursive: true });
        return openSync(paths.log("agent"), "a");
      });
      spawn("/bin/sh", agentCommand(hostDir(fleet, id)), {
        detached: true,
        cwd: "/",
        stdio: ["ignore", log, log],
      }).unref();
      closeSync(log);
      started.push(id);
    }
  }
  return started;
}

/** Only the founding needs every host. Later, a host gets a moment, because its service may just have been started. */
async function waitForHosts(fleet: Fleet, started: readonly string[]): Promise<void> {
  const wait = async (id: string) =>
    poll(async () => (await callHosts(fleet, [id])).greetings.has(id), {
      what: id,
      timeoutMs: !fleet.isFounded || started.includes(id) ? 60_000 : 5_000,
    });
  await Promise.allSettled(
    fleet.hosts.filter(({ id }) => !fleet.draining.includes(id)).map(({ id }) => wait(id)),
  );
}

/** As Node words a failed call of the file system. Any other refusal is about fleet.json, and ends the command. */
const diskError = /\b(ENOSPC|EDQUOT|EFBIG|EROFS|EIO|EACCES|EPERM): [^,]*|Unknown system error -122/;

/** Gives each host the list of hosts and its newest certificate. Returns those that didn't get them. */
export async function configureHosts(fleet: Fleet): Promise<Hindrance[]> {
  const { greetings, hindrances } = await callHosts(fleet);
  checkUpgradeWindow(greetings);
  // Before any host is told: one that was away would accept an old copy.
  for (const [id, { edition, served }] of greetings) {
    if (!followsFrom(fleet, edition, served.length === 0)) {
      throw cliErrors.error("refused", `${id}: ${outOfDateAdvice}`);
    }
  }
  for (const { id } of fleet.hosts.filter((each) => greetings.has(each.id))) {
    const { tls } = hostPaths(hostDir(fleet, id));
    await order(fleet, id, "configure", {
      config: configOf(fleet, id),
      earlier: fleet.earlier,
      ...asOwnerOf(hostDir(fleet, id), () => ({
        cert: readFileSync(tls.cert, "utf8"),
        key: readFileSync(tls.key, "utf8"),
      })),
    }).catch((error: unknown) => {
      if (codeOf(error) === "node_unreachable") {
        const text = `${id} answered, but didn't store its configuration: check whether its disk hangs`;
        hindrances.push({ id, kind: "no_greeting", text });
        return;
      }
      const [why] = diskError.exec(messageOf(error)) ?? [];
      if (why === undefined) {
        throw error;
      }
      const text = `${id} can't write (${why}): free or repair its disk, then run "quorate fleet tend"`;
      hindrances.push({ id, kind: "cannot_write", text });
    });
  }
  return hindrances;
}

/** After `configureHosts`, which refuses an old fleet.json. A host keeps its keys if the new ones don't work. */
export async function giveBucket(fleet: Fleet, hindrances: readonly Hindrance[]): Promise<void> {
  const away = hindrances.map(({ id }) => id);
  const { files, isFounded, hosts, backup } = fleet;
  const { cipherKey } = secretsOf(fleet, registerClusterName);
  for (const { id } of hosts.filter((each) => backup !== undefined && !away.includes(each.id))) {
    await order(fleet, id, "bucket", { files, cipherKey, isFounded }).catch((error: unknown) => {
      if (codeOf(error) === "node_unreachable") {
        throw error;
      }
      throw bad(
        `${messageOf(error).split(/:?; /)[0]}. Check the bucket, its variables, and that no other fleet uses this path. Then run "quorate fleet up --backup PLACE"`,
      );
    });
  }
}

/** Starts local hosts, gives every host the list of hosts and a fresh certificate, and founds the fleet's own cluster. */
export async function up(options: InitOptions) {
  const fleet = await prepare(options);
  await waitForHosts(fleet, await startLocal(fleet));
  const hindrances = await configureHosts(fleet);
  await giveBucket(fleet, hindrances);
  const batch = new Batch();
  batch.noteHosts(fleet, hindrances);
  // A safe copy of fleet.json may be from before the founding.
  const hasTenants = async () =>
    [...(await greetHosts(fleet)).values()].some(({ served }) =>
      served.some((cluster) => cluster !== registerClusterName),
    );
  if (fleet.isFounded || (await hasTenants())) {
    await wake(clusterIn(fleet, registerClusterOf(fleet))).catch((error: unknown) => {
      batch.note(`the fleet's own cluster: ${messageOf(error)}`);
      batch.finish();
    });
  } else if (hindrances.length > 0) {
    const reasons = hindrances.map(({ id, kind, text }) =>
      kind === "silent" ? `no answer from ${id}: start its service or read its log` : text,
    );
    throw cliErrors.error("node_unreachable", `${reasons.join("; ")}. Then run this command again`);
  } else {
    await found(fleet, registerClusterOf(fleet), { settings: {}, major: fleet.major });
  }
  await withRegister(fleet, (register) => register.createTables());
  if (!fleet.isFounded) {
    // The version stays, so a safe copy from before is still good.
    await changeFleet(fleet, ({ version, earlier }) => ({ isFounded: true, version, earlier }));
  }
  if (!fleet.isFounded && fleet.major !== undefined) {
    say(`Its databases get PostgreSQL ${fleet.major}, unless you choose another version with --major.`);
  }
  say(
    `The fleet is up, with ${counted(fleet.hosts.length - hindrances.length, "host")}. Make a database: quorate fleet create shop`,
  );
  batch.finish();
  return done();
}

export async function down(options: FleetOption) {
  needLinux("stopping a local fleet");
  const fleet = openFleet(options);
  if (localHosts(fleet).length === 0) {
    throw bad(
      'this fleet runs on machines: run "systemctl stop quorate-host" on each, or stop "quorate fleet run"',
    );
  }
  await Promise.all(fleet.hosts.map(({ id }) => stopHost(hostDir(fleet, id))));
  say("The fleet is stopped. Its data stays.");
  return done();
}

export async function listHosts(options: FleetOption) {
  const fleet = openFleet(options);
  const { greetings, hindrances } = await callHosts(fleet);
  const taken = await withRegister(fleet, (register) => register.taken()).catch(() => undefined);
  const hosts = fleet.hosts.map((host) => {
    const said = greetings.get(host.id);
    return {
      ...host,
      answers: said !== undefined,
      draining: fleet.draining.includes(host.id),
      nodes: taken === undefined ? null : (taken.get(host.id)?.size ?? 0),
      running: said?.running ?? null,
      installed: said?.installed ?? null,
      certificateDays:
        said === undefined ? null : Math.floor((said.certificateEndsAtMs - Date.now()) / 86_400_000),
    };
  });
  const rows = hosts.map((host) => [
    host.id,
    host.zone,
    hostPort(host.address, host.port),
    `${host.nodes ?? "?"}${host.draining ? ", draining" : ` of ${host.slots}`}`,
    host.answers ? "yes" : "no",
    host.running ?? "?",
    host.certificateDays === null ? "?" : counted(host.certificateDays, "day"),
  ]);
  const warnings = hosts.flatMap(({ id, running, installed, certificateDays }) => [
    ...(running === installed
      ? []
      : [`${id} has ${installed} installed: "quorate fleet upgrade" starts it.`]),
    ...((certificateDays ?? days) < warnWithinDays
      ? [`The certificate of ${id} expires soon: run "quorate fleet tend".`]
      : []),
  ]);
  warnings.push(...complaintsOf(hindrances));
  say(
    [
      ...formatTable([["HOST", "ZONE", "GATEWAY", "NODES", "ANSWERS", "RELEASE", "CERTIFICATE"], ...rows]),
      ...warnings,
    ].join("\n"),
  );
  return { hosts, warnings };
}
