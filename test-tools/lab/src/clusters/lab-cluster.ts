/**
 * A cluster whose nodes and orchestrators are machines of a NetLab, each node with a disk of its own (an ext4 file
 * system in a file), kept running the way a supervisor would, and broken in every way that a test asks for.
 */

import { execFile } from "node:child_process";
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statfsSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { promisify } from "node:util";
import {
  ChildRunner,
  createLogger,
  dropSharedMemory,
  guardedGet,
  isAlive,
  killTree,
  poll,
  readJsonFile,
  sendSignal,
  takePidFile,
} from "@quorate/common";
import type { BackupConfigInput } from "@quorate/config/backup-config.ts";
import { localBackup } from "@quorate/control/backups/backup-section.ts";
import { accessOf, findNode, type LocalShard } from "@quorate/control/deployment/deployment.ts";
import { takePicture } from "@quorate/control/deployment/observe.ts";
import { defaultPort, portsFrom } from "@quorate/control/deployment/places.ts";
import { bringUp } from "@quorate/control/nodes/bring-up.ts";
import { certsInit } from "@quorate/control/providers/local/certs.ts";
import {
  appUrl,
  openCluster,
  paths,
  updateBinDir,
  writeCluster,
  writeJson,
} from "@quorate/control/providers/local/files.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import { livePid } from "@quorate/control/providers/local/processes.ts";
import { orchestratorMain, sidecarMain } from "@quorate/control/providers/local/programs.ts";
import { type ClusterPicture, formatPicture, isWhole } from "@quorate/control/status/cluster-status.ts";
import { followPicture } from "@quorate/control/status/watch.ts";
import { processesIn } from "@quorate/sidecar/postgres-process.ts";
import type { ClientConfig } from "pg";
import { ensurePostgres } from "../../../../scripts/build-postgres.ts";
import { ensurePgbackrest } from "../../../../scripts/pgbackrest.ts";
import { mountImage } from "../servers/disk.ts";
import { startTrace, type Trace, wantedTrace } from "../servers/trace.ts";
import { machineClock, setClock, wrongClocksEnvironment } from "../servers/wrong-clocks.ts";
import { type Teardown, tellIfFailed } from "../told.ts";
import { quorate } from "./cluster.ts";
import { initAndJoin } from "./lab-machines.ts";
import { NetLab } from "./netlab.ts";

const runFile = promisify(execFile);
/** Each leader change leaves a segment until `wal_keep_size` of log has passed; a sparse file costs nothing. */
const diskBytes = 2_000 * 2 ** 20;
/** EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH: the file system is dead, and what was not synced never happened. */
const shutdownScript =
  'open(my $d, "<", $ARGV[0]) or die $!; my $flags = pack("L", 2); ioctl($d, 0x8004587d, $flags) or die $!;';

/** Small disks, small machine. */
const labSettings = {
  shared_buffers: "32MB",
  max_wal_size: "96MB",
  min_wal_size: "32MB",
  wal_keep_size: "96MB",
  max_slot_wal_keep_size: "128MB",
} as const;

const quickBackup = { archive: { limitBytes: 256 * 2 ** 20 }, takeoverSeconds: 5 };

async function labBackup(): Promise<BackupConfigInput> {
  return { ...localBackup((await ensurePgbackrest()).command), ...quickBackup };
}

const dampingOf = (damping: boolean): object => ({ dampFree: damping ? 2 : 1_000_000 });
const strainOf = (heed: boolean): object => ({ mostStrainMs: heed ? undefined : 0 });

const notRunning = (what: string): Error =>
  Object.assign(new Error(`${what} does not run`), { code: "ESRCH" });

function changeJson(name: string, changed: object): void {
  writeJson(name, { ...readJsonFile<object>(name), ...changed });
}

export type LabOptions = {
  readonly nodes?: number;
  readonly zones?: readonly string[];
  readonly regions?: readonly string[];
  /** So many of the nodes, the last ones. Only with `asMachines`. */
  readonly observers?: number;
  readonly policy?: string;
  /** Off by default: every fault is to be met without regard to those before. */
  readonly damping?: boolean;
  /** Patience follows the hosts' delays. Off by default, for the same reason: a frozen node is remembered as slow. */
  readonly strain?: boolean;
  /** As in production: `node init` and `node join` make the nodes, whose sidecars run orchestrators and gateways. */
  readonly asMachines?: boolean;
  /** Machines always have them. Without them the token alone, in the clear. */
  readonly certificates?: boolean;
  /** Into a directory that all nodes share. */
  readonly backup?: boolean;
  /** When full backups are made, as a cron expression. Only with `asMachines`. */
  readonly fullBackups?: string;
  /** Settings of PostgreSQL, besides those that make it small. */
  readonly settings?: Readonly<Record<string, string>>;
  /** Each machine gets a clock of its own, which a test can make wrong (`clockOf`). */
  readonly ownClocks?: boolean;
  /** The nodes' steps in the protocol are recorded (`trace`). */
  readonly traced?: boolean;
  /** The cluster stays in this directory. If it is there already, it is started as it was left. */
  readonly dir?: string;
};

/** What the directory of a cluster that is kept says about it. `isMade` is false until all nodes have joined. */
type Kept = { readonly net: number; readonly isMade: boolean };

const keptFile = (dir: string): string => path.join(dir, "lab.json");

async function thaw(disk: string): Promise<void> {
  await runFile("fsfreeze", ["--unfreeze", disk]).catch(() => undefined); // it may not be frozen
}

function temporaryDirectory(test: Teardown): string {
  const dir = mkdtempSync(path.join(tmpdir(), "qlab-"));
  chmodSync(dir, 0o755);
  test.teardown(() => {
    if (process.env["QUORATE_KEEP"] === undefined) {
      rmSync(dir, { recursive: true, force: true });
    }
  });
  return dir;
}

/** Locks the directory for this process. Returns undefined if it has no cluster yet. */
function takeDirectory(test: Teardown, dir: string): Kept | undefined {
  mkdirSync(dir, { recursive: true, mode: 0o755 });
  const kept = existsSync(keptFile(dir)) ? readJsonFile<Kept>(keptFile(dir)) : undefined;
  if (kept === undefined && readdirSync(dir).some((name) => name !== "lab.pid")) {
    throw new Error(`${dir} has other files than a lab's cluster: name an empty directory`);
  }
  const release = takePidFile(path.join(dir, "lab.pid"));
  if (release === undefined) {
    throw new Error(`${dir} is in use by the process that its file lab.pid names`);
  }
  test.teardown(release);
  return kept;
}

export class LabCluster {
  open: LocalShard;
  readonly net: NetLab;
  trace: Trace | undefined;
  readonly #children = new Map<string, ChildRunner>();
  readonly #ends: (() => Promise<void>)[] = [];
  readonly #log: ReturnType<typeof createLogger>;
  #clockLibrary: string | undefined;

  private constructor(open: LocalShard, net: NetLab) {
    this.open = open;
    this.net = net;
    this.#log = createLogger({ name: "lab", file: path.join(open.dir, "lab.log") });
  }

  static async start(test: Teardown, options: LabOptions = {}): Promise<LabCluster> {
    const { nodes = 3, zones = ["a", "b", "c"], policy = "majority", asMachines = false } = options;
    const dir = options.dir === undefined ? temporaryDirectory(test) : path.resolve(options.dir);
    const kept = options.dir === undefined ? undefined : takeDirectory(test, dir);
    const plan = planCluster({
      cluster: "lab",
      binDir: (await ensurePostgres()).bin,
      nodes,
      zones,
      ...(options.regions && { regions: options.regions }),
      policy,
      basePort: 5500,
      gateway: false, // no test would use it
      asMachines,
    });
    const zoneNumber = (zone: string): number =>
      [...new Set(plan.nodes.map((node) => node.zone))].indexOf(zone) + 1;
    const machines = [...plan.nodes, ...plan.orchestrators].map(({ id, zone }) => ({
      name: id,
      zone: zoneNumber(zone),
    }));
    // No process can be killed while it waits for a disk that an earlier run has left frozen.
    for (const { id } of kept === undefined ? [] : plan.nodes) {
      await thaw(paths.node(dir, id));
    }
    const net = await NetLab.create(test, machines, { owner: dir, net: kept?.net });
    const file = {
      ...plan,
      nodes: plan.nodes.map((node, at) => ({
        ...node,
        ...(at >= nodes - (options.observers ?? 0) && { observer: true as const }),
        host: net.address(node.id),
        ...(asMachines && { ports: portsFrom(defaultPort) }),
      })),
      orchestrators: plan.orchestrators.map((each) => ({ ...each, host: net.address(each.id) })),
    };
    const cluster = new LabCluster({ dir, file }, net);
    test.teardown(async () => {
      await tellIfFailed(test, () => cluster.story());
      await cluster.#clean();
    });
    if (options.ownClocks === true) {
      await cluster.#makeClocks();
    }
    const traceFile = wantedTrace() ?? (options.traced === true ? path.join(dir, "trace") : undefined);
    if (traceFile !== undefined) {
      cluster.trace = await startTrace(traceFile, dir, plan.binDir);
    }
    await (kept === undefined ? cluster.#make(options) : cluster.#resume(kept));
    await (options.observers === undefined ? cluster.waitUntilWhole() : undefined);
    return cluster;
  }

  async #make(options: LabOptions): Promise<void> {
    const note = (isMade: boolean): void =>
      writeJson(keptFile(this.open.dir), { net: this.net.number, isMade } satisfies Kept);
    note(false);
    for (const id of this.ids) {
      await this.#makeDisk(id);
    }
    await (options.asMachines ? this.#join(options) : this.#bringUp(options)).catch(
      async (error: unknown) => {
        throw new Error(`the lab's cluster did not come up: ${String(error)}\n${await this.story()}`);
      },
    );
    note(true);
  }

  /** The last process may have been killed in the middle of a fault, so whatever a fault leaves on a disk is undone. */
  async #resume({ isMade }: Kept): Promise<void> {
    const { dir } = this.open;
    if (!isMade) {
      throw new Error(`the cluster in ${dir} was never completed: remove that directory, and start again`);
    }
    await runFile("umount", ["--no-canonicalize", "--lazy", paths.repository(dir)]).catch(() => undefined);
    for (const id of this.ids) {
      const node = paths.node(dir, id);
      await runFile("umount", [node]).catch(() => undefined);
      await this.#mount(id);
      await runFile("chattr", ["-i", path.join(node, "state")]).catch(() => undefined);
      for (const left of [path.join(node, "ballast"), `${this.image(id)}.copy`, `${this.image(id)}.old`]) {
        rmSync(left, { force: true });
      }
      if (existsSync(path.join(node, "data.away"))) {
        rmSync(path.join(node, "data"), { recursive: true, force: true });
        renameSync(path.join(node, "data.away"), path.join(node, "data"));
      }
    }
    this.open = updateBinDir(openCluster(dir), this.open.file.binDir);
    await runFile("sync", ["--file-system", ...this.ids.map((id) => paths.node(dir, id))]);
    this.#startAll();
  }

  async #makeClocks(): Promise<void> {
    for (const id of this.ids) {
      mkdirSync(this.clockOf(id), { recursive: true, mode: 0o755 });
      setClock(this.clockOf(id), 0);
    }
    this.#clockLibrary = (await wrongClocksEnvironment(path.join(this.open.dir, "clocks")))["LD_PRELOAD"];
  }

  #startAll(): void {
    for (const id of this.ids) {
      this.startSidecar(id);
    }
    for (const id of this.orchestrators) {
      this.startOrchestrator(id);
    }
  }

  async #bringUp(options: LabOptions): Promise<void> {
    const { dir, file } = this.open;
    writeCluster(
      dir,
      file,
      { ...labSettings, ...options.settings },
      options.backup === true ? await labBackup() : undefined,
    );
    if (options.certificates === true) {
      await certsInit(dir);
      this.open = openCluster(dir);
    }
    this.#configure(options);
    await runFile("sync", ["--file-system", ...this.ids.map((id) => paths.node(dir, id))]);
    this.#startAll();
    await bringUp(this.open, () => undefined);
  }

  async #join(options: LabOptions): Promise<void> {
    const { backup = false, damping = false, strain = false, fullBackups } = options;
    const ownBackup = {
      ...quickBackup,
      ...(fullBackups !== undefined && { schedule: { full: fullBackups } }),
    };
    const { dir, file } = this.open;
    const start = async (id: string): Promise<void> => {
      const name = paths.sidecarConfig(dir, id);
      changeJson(name, {
        orchestrator: { policies: [file.policy], ...dampingOf(damping), ...strainOf(strain) },
        ...(backup && { backup: { ...readJsonFile<{ backup: object }>(name).backup, ...ownBackup } }),
      });
      await runFile("sync", ["--file-system", paths.node(dir, id)]);
      this.open = openCluster(dir);
      this.startSidecar(id);
    };
    await initAndJoin(this.open, this.net, {
      settings: { ...labSettings, ...options.settings },
      backup,
      start,
    });
    const allCount = async (): Promise<boolean> => {
      const { ruleset, nodes } = await this.picture();
      return file.nodes.every(({ id, observer }, at) =>
        observer ? nodes[at]?.streaming : ruleset?.cohort.includes(id),
      );
    };
    await poll(allCount, { what: "all nodes to count", timeoutMs: 300_000 });
  }

  // ---- what is where

  get ids(): string[] {
    return this.open.file.nodes.map(({ id }) => id);
  }

  get orchestrators(): string[] {
    return this.open.file.orchestrators.map(({ id }) => id);
  }

  zone(id: string): string {
    const { nodes, orchestrators } = this.open.file;
    return [...nodes, ...orchestrators].find((each) => each.id === id)?.zone ?? "";
  }

  /** Nodes and orchestrators of a zone. */
  inZone(zone: string): string[] {
    return [...this.ids, ...this.orchestrators].filter((id) => this.zone(id) === zone);
  }

  url(id: string): string {
    return appUrl(this.open, findNode(this.open, id));
  }

  /** Of each node's own gateway, by node. Only machines have one. */
  get gatewayUrls(): Map<string, string> {
    return new Map(
      this.open.file.nodes.flatMap(({ ports, ...node }) =>
        ports.pooler === undefined
          ? []
          : [[node.id, appUrl(this.open, { ...node, ports: { ...ports, postgres: ports.pooler } })]],
      ),
    );
  }

  /** What `setClock` and `driftClock` take, with `ownClocks`. */
  clockOf(id: string): string {
    return path.join(this.open.dir, "clocks", id);
  }

  postgresPort(id: string): number {
    return findNode(this.open, id).ports.postgres;
  }

  superuser(id: string, database = "app"): ClientConfig {
    const host = path.join(paths.node(this.open.dir, id), "run");
    return { host, port: this.postgresPort(id), user: "postgres", database };
  }

  // ---- what it is like

  picture(): Promise<ClusterPicture> {
    return takePicture(this.open);
  }

  /** Event by event, from the host; returns the function that ends it. */
  follow(show: (picture: ClusterPicture) => void, pauseMs = 0): () => void {
    return followPicture(this.open, show, pauseMs);
  }

  async leader(timeoutMs = 30_000): Promise<string> {
    return poll(async () => (await this.picture()).leader ?? undefined, { what: "a leader", timeoutMs });
  }

  async waitForLeader(id: string, timeoutMs = 30_000): Promise<void> {
    await poll(async () => (await this.picture()).leader === id, { what: `${id} to lead`, timeoutMs });
  }

  async waitUntilWhole(timeoutMs = 90_000): Promise<ClusterPicture> {
    let last: ClusterPicture | undefined;
    const seen = (): string => (last === undefined ? "nothing" : `\n${formatPicture(last)}`);
    return poll(
      async () => {
        last = await this.picture();
        return isWhole(last) && last;
      },
      { what: "the lab's cluster to be whole", timeoutMs, intervalMs: 50, seen },
    );
  }

  sidecarLog(id: string): string {
    const file = paths.sidecarLog(this.open.dir, id);
    return existsSync(file) ? readFileSync(file, "utf8") : "";
  }

  async story(lines = 300): Promise<string> {
    const run = await quorate("logs", "--dir", this.open.dir, "--lines", String(lines));
    return run.stdout;
  }

  // ---- processes

  startSidecar(id: string): void {
    this.#keep(
      id,
      [sidecarMain, "--config", paths.sidecarConfig(this.open.dir, id)],
      paths.sidecarLog(this.open.dir, id),
    );
  }

  /** They run, and hear every node that the host hears. */
  async waitForOrchestrators(ids: readonly string[] = this.orchestrators, timeoutMs = 30_000): Promise<void> {
    for (const { id, host, httpPort } of this.open.file.orchestrators.filter((each) =>
      ids.includes(each.id),
    )) {
      await poll(
        async () => {
          const { tls } = accessOf(this.open);
          const ask = { host, port: httpPort, path: "/health", serverName: id, tls, timeoutMs: 2_000 };
          return (await guardedGet(ask).catch(() => undefined))?.code === 200;
        },
        { what: `orchestrator ${id} to hear the nodes`, timeoutMs },
      );
    }
  }

  startOrchestrator(id: string): void {
    const { dir } = this.open;
    this.#keep(
      id,
      [orchestratorMain, "--config", paths.orchestratorConfig(dir, id)],
      paths.orchestratorLog(dir, id),
    );
  }

  #keep(id: string, args: readonly string[], logFile: string): void {
    const library = this.ids.includes(id) ? this.#clockLibrary : undefined;
    const clock = library === undefined ? [] : machineClock(library, this.clockOf(id));
    const traced = Object.entries(this.trace?.environmentOf(id, library) ?? {}).map((each) => each.join("="));
    const spec = { name: id, args, logFile, through: [...this.net.on(id), ...clock, "env", ...traced] };
    const child = new ChildRunner(spec, { log: this.#log, fatalCodes: new Set([2]) });
    this.#children.set(id, child);
    child.start();
  }

  /** Of a sidecar or an orchestrator. */
  pid(id: string): number {
    const pid = this.#children.get(id)?.pid;
    if (pid === undefined) {
      throw notRunning(id);
    }
    return pid;
  }

  /** Where the sidecar talks to its Postgres, for tests that go behind its back. */
  controlSocket(id: string): string {
    return path.join(paths.node(this.open.dir, id), "run", "control.sock");
  }

  postmaster(id: string): number {
    const pid = livePid(paths.postmasterPid(this.open.dir, id));
    if (pid === undefined) {
      throw notRunning(`Postgres of ${id}`);
    }
    return pid;
  }

  /** Every process of this node's Postgres. */
  postgresPids(id: string): number[] {
    return processesIn(path.join(paths.node(this.open.dir, id), "data"));
  }

  signal(pids: readonly number[], signal: NodeJS.Signals): void {
    for (const pid of pids) {
      sendSignal(pid, signal);
    }
  }

  /** It stays down, however it ends, until it is started again. */
  async halt(id: string): Promise<void> {
    const child = this.#children.get(id);
    if (child?.pid !== undefined) {
      sendSignal(child.pid, "SIGSTOP");
    }
    await child?.stop(0);
  }

  /** Every process of every node and orchestrator, as a last resort. */
  async restartAll(): Promise<void> {
    for (const id of [...this.orchestrators, ...this.ids]) {
      await this.halt(id);
    }
    for (const id of this.ids) {
      this.signal(this.postgresPids(id), "SIGKILL");
    }
    this.#startAll();
  }

  // ---- machines and their disks

  /** Everything unsynced is lost, and no connection is closed properly. */
  async powerOff(id: string): Promise<() => Promise<void>> {
    const reconnect = await this.net.block({ from: id, to: "*" }, { from: "*", to: id });
    const disk = paths.node(this.open.dir, id);
    // No process can react to the errors of the missing disk.
    this.signal(this.net.pids(id), "SIGSTOP");
    await runFile("perl", ["-e", shutdownScript, disk]);
    await this.halt(id);
    await this.net.killAll(id);
    await this.#unmount(id);
    return async () => {
      await this.#mount(id);
      mkdirSync(path.join(disk, "log"), { recursive: true });
      await reconnect();
      this.startSidecar(id);
    };
  }

  /** At once: Postgres may still write new files into it. */
  loseData(id: string): void {
    const node = paths.node(this.open.dir, id);
    const gone = path.join(node, "gone");
    renameSync(path.join(node, "data"), gone);
    rmSync(gone, { recursive: true, force: true, maxRetries: 50, retryDelay: 5 });
  }

  /** What Postgres can't start without. */
  damageData(id: string): void {
    rmSync(path.join(paths.node(this.open.dir, id), "data", "global", "pg_control"));
  }

  /** No write ends until it is thawed. */
  async freezeDisk(id: string): Promise<() => Promise<void>> {
    const disk = paths.node(this.open.dir, id);
    await runFile("fsfreeze", ["--freeze", disk]);
    return async () => {
      await runFile("fsfreeze", ["--unfreeze", disk]);
    };
  }

  async fillDisk(id: string): Promise<() => Promise<void>> {
    const ballast = path.join(paths.node(this.open.dir, id), "ballast");
    const { bavail, bsize } = statfsSync(paths.node(this.open.dir, id));
    await runFile("fallocate", ["-l", String(bavail * bsize), ballast]).catch(() => undefined);
    return async () => {
      rmSync(ballast, { force: true });
      // Or a loss of power brings it back.
      await runFile("sync", ["--file-system", paths.node(this.open.dir, id)]);
    };
  }

  /** Whether orchestrators lose patience with a leader that changes often; they read it when they start. */
  damp(damping: boolean): void {
    for (const id of this.orchestrators) {
      changeJson(paths.orchestratorConfig(this.open.dir, id), dampingOf(damping));
    }
  }

  /** The same for patience that follows the hosts' delays. */
  heedStrain(heed: boolean): void {
    for (const id of this.orchestrators) {
      changeJson(paths.orchestratorConfig(this.open.dir, id), strainOf(heed));
    }
  }

  /** Without certificates, because nothing else is on these networks. */
  #configure({ damping = false, certificates = false, strain = false }: LabOptions): void {
    const insecure = !certificates;
    for (const id of this.ids) {
      changeJson(paths.sidecarConfig(this.open.dir, id), { insecure });
    }
    for (const id of this.orchestrators) {
      changeJson(paths.orchestratorConfig(this.open.dir, id), { insecure });
    }
    this.damp(damping);
    this.heedStrain(strain);
  }

  /** The file that holds a node's disk; to be touched only while the node is without power. */
  image(id: string): string {
    return path.join(this.open.dir, `${id}.img`);
  }

  async #makeDisk(id: string): Promise<void> {
    await runFile("truncate", ["-s", String(diskBytes), this.image(id)]);
    await runFile("mkfs.ext4", ["-q", "-m", "0", this.image(id)]);
    mkdirSync(paths.node(this.open.dir, id), { recursive: true });
    await this.#mount(id);
  }

  async #mount(id: string): Promise<void> {
    await mountImage(this.image(id), paths.node(this.open.dir, id));
  }

  async #unmount(id: string): Promise<void> {
    await poll(
      () =>
        runFile("umount", [paths.node(this.open.dir, id)]).then(
          () => true,
          () => false,
        ),
      { what: `the disk of ${id} to be free`, timeoutMs: 20_000 },
    );
  }

  /** Runs first when the cluster is removed. */
  atEnd(end: () => Promise<void>): void {
    this.#ends.push(end);
  }

  async #clean(): Promise<void> {
    await Promise.all(this.#ends.map((end) => end()));
    for (const id of this.ids) {
      await thaw(paths.node(this.open.dir, id));
    }
    for (const id of [...this.orchestrators, ...this.ids]) {
      const pid = this.#children.get(id)?.pid;
      await this.halt(id);
      if (pid !== undefined && isAlive(pid)) {
        killTree(pid);
      }
    }
    for (const id of this.ids) {
      this.signal(this.net.pids(id), "SIGKILL");
      await dropSharedMemory(path.join(paths.node(this.open.dir, id), "data"));
      await runFile("umount", ["--lazy", paths.node(this.open.dir, id)]).catch(() => undefined);
    }
  }
}
