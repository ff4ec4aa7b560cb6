/**
 * The background process of a local cluster. It keeps one sidecar per node and one orchestrator per zone running. It
 * stops them all on SIGTERM, or when its lifeline (standard input) ends. If it is killed, its children continue, and
 * the next supervisor takes over. (A sidecar's death doesn't touch Postgres.)
 */
import { existsSync, mkdirSync, statSync } from "node:fs";
import { connect } from "node:net";
import { parseArgs } from "node:util";
import {
  asOwnerOf,
  ChildRunner,
  type ChildSpec,
  createLogger,
  hostPort,
  keepLogsBounded,
  killLeftover,
  type Logger,
  messageOf,
  poll,
  readJsonFile,
  sendSignal,
  takePidFile,
} from "@quorate/common";
import type { LocalShard } from "@quorate/control/deployment/deployment.ts";
import { openCluster, paths } from "@quorate/control/providers/local/files.ts";
import { commandLine, livePid } from "@quorate/control/providers/local/processes.ts";
import { gatewayMain, orchestratorMain, sidecarMain } from "@quorate/control/providers/local/programs.ts";
import { linesTo, reportByDefault } from "@quorate/control/report.ts";
import { connectSidecar } from "@quorate/proto";
import { watchGrowth } from "./growth-watch.ts";
import { watchJobs } from "./job-watch.ts";

reportByDefault(linesTo(console));

const sidecarStopTimeoutMs = 45_000;
const orchestratorStopTimeoutMs = 5_000;
const gatewayStopTimeoutMs = 10_000;
/** For transactions that are open when the cluster is stopped. */
const gatewayPatienceMs = 3_000;
const handoverTimeoutMs = 2_000;

async function leaderOf(cluster: LocalShard): Promise<string | undefined> {
  const answers = await Promise.all(
    cluster.file.nodes.map(async (node) => {
      const client = connectSidecar(hostPort(node.host, node.ports.grpc));
      try {
        return await client.getStatus({ deadlineMs: 1_000 });
      } catch {
        return undefined;
      } finally {
        client.close();
      }
    }),
  );
  const leaders = answers.filter((status) => status?.state === "leader");
  return leaders.sort((a, b) => (b?.term ?? 0) - (a?.term ?? 0))[0]?.node;
}

/** Whether a gateway answers there: to whoever connects it says at once what it has. */
function handsOver(socketFile: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(socketFile);
    const end = (answers: boolean): void => {
      socket.destroy();
      resolve(answers);
    };
    socket.setTimeout(handoverTimeoutMs, () => end(false));
    socket.once("data", () => end(true));
    socket.once("error", () => end(false));
    socket.once("end", () => end(false));
  });
}

class Supervisor {
  #cluster: LocalShard;
  readonly #log: Logger;
  readonly #sidecars = new Map<string, ChildRunner>();
  readonly #orchestrators = new Map<string, ChildRunner>();
  readonly #gateways = new Map<string, ChildRunner>();
  /** By gateway: the `upgrade` with which it was started. */
  readonly #upgrades = new Map<string, string | undefined>();
  #reloading: Promise<unknown> = Promise.resolve();
  #stopped: Promise<void> | undefined;

  constructor(cluster: LocalShard, log: Logger) {
    this.#cluster = cluster;
    this.#log = log;
  }

  async start(): Promise<void> {
    for (const { id } of this.#cluster.file.nodes) {
      await this.#startSidecar(id);
    }
    for (const { id } of this.#cluster.file.orchestrators) {
      await this.#startOrchestrator(id);
    }
    for (const { id } of this.#cluster.file.gateways) {
      await this.#startGateway(id);
    }
  }

  /** A sidecar rotates its own. */
  get logs(): string[] {
    const { dir, file } = this.#cluster;
    return [
      ...file.orchestrators.map(({ id }) => paths.orchestratorLog(dir, id)),
      ...file.gateways.map(({ id }) => paths.gatewayLog(dir, id)),
      paths.supervisorLog(dir),
    ];
  }

  /** cluster.json has changed: what is new is started, what is gone is stopped, orchestrators start with what they know now. */
  reload(): Promise<void> {
    const next = this.#reloading.then(() => this.#reload());
    this.#reloading = next.catch((error: unknown) => this.#log.error({ err: error }, "could not reload"));
    return next;
  }

  async #reload(): Promise<void> {
    if (this.#stopped !== undefined) {
      return;
    }
    this.#cluster = openCluster(this.#cluster.dir);
    const wanted = new Set<string>(this.#cluster.file.nodes.map(({ id }) => id));
    this.#log.info({ nodes: [...wanted] }, "cluster.json was read again");
    for (const [id, child] of this.#sidecars) {
      if (wanted.has(id)) {
        continue;
      }
      this.#sidecars.delete(id);
      await child.stop(sidecarStopTimeoutMs);
    }
    for (const id of wanted) {
      if (!this.#sidecars.has(id)) {
        await this.#startSidecar(id);
      }
    }
    // One after the other, so that at least one is always watching.
    for (const [id, child] of this.#orchestrators) {
      await child.stop(orchestratorStopTimeoutMs);
      await this.#startOrchestrator(id);
    }
    for (const [id, child] of this.#gateways) {
      if (this.#noteUpgrade(id)) {
        child.succeed();
        continue;
      }
      child.hangUp();
      const successor = this.#successorOf(child);
      if (successor !== undefined) {
        sendSignal(successor, "SIGHUP");
      }
    }
  }

  /** True if it has changed. Another cluster needs another process. */
  #noteUpgrade(id: string): boolean {
    const before = this.#upgrades.get(id);
    try {
      const { upgrade } = readJsonFile<{ upgrade?: object }>(paths.gatewayConfig(this.#cluster.dir, id));
      this.#upgrades.set(id, JSON.stringify(upgrade));
    } catch {
      // The gateway says what is wrong with its file.
    }
    return before !== this.#upgrades.get(id);
  }

  /** A gateway that somebody else has started. It serves as long as our own one relays clients with TLS to it. */
  #successorOf({ spec: { name }, pid }: ChildRunner): number | undefined {
    const file = paths.gatewayPid(this.#cluster.dir, name);
    // Its command line may have a relative path. An old file could name another cluster's gateway.
    const serving = livePid(file, "--take-over");
    const isFresh = (statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0) > performance.timeOrigin;
    return isFresh && serving !== pid ? serving : undefined;
  }

  async #startSidecar(id: string): Promise<void> {
    const { dir } = this.#cluster;
    const config = paths.sidecarConfig(dir, id);
    if (this.#cluster.file.joined === true) {
      if (!existsSync(config)) {
        return; // it hasn't joined yet
      }
      asOwnerOf(paths.node(dir, id), () => mkdirSync(`${paths.node(dir, id)}/log`, { recursive: true }));
    }
    await this.#removeLeftover(paths.sidecarPid(dir, id), config);
    const args = [sidecarMain, "--config", config];
    this.#start(this.#sidecars, {
      name: id,
      args,
      logFile: paths.sidecarLog(dir, id),
      logsBelow: paths.node(dir, id),
    });
  }

  async #startOrchestrator(id: string): Promise<void> {
    const { dir } = this.#cluster;
    const config = paths.orchestratorConfig(dir, id);
    await this.#removeLeftover(paths.orchestratorPid(dir, id), config);
    const args = [orchestratorMain, "--config", config];
    this.#start(this.#orchestrators, { name: id, args, logFile: paths.orchestratorLog(dir, id) });
  }

  async #startGateway(id: string): Promise<void> {
    const { dir } = this.#cluster;
    const config = paths.gatewayConfig(dir, id);
    // One that an earlier supervisor has left behind hands its clients over.
    if (!(await handsOver(paths.gatewaySocket(dir, id)))) {
      await this.#removeLeftover(paths.gatewayPid(dir, id), config);
    }
    this.#noteUpgrade(id);
    const args = [gatewayMain, "--config", config, "--take-over"];
    this.#start(this.#gateways, { name: id, args, logFile: paths.gatewayLog(dir, id) });
  }

  /** What a dead supervisor left behind; Postgres stays, the new sidecar adopts it. */
  #removeLeftover(pidFile: string, mark: string): Promise<void> {
    return killLeftover(pidFile, mark, (pid) =>
      this.#log.warn({ pid, mark }, "taking over from an earlier supervisor"),
    );
  }

  #start(children: Map<string, ChildRunner>, spec: ChildSpec): void {
    const child = new ChildRunner(spec, { log: this.#log, fatalCodes: new Set([2]) });
    children.set(spec.name, child);
    child.start();
  }

  stop(reason: string): Promise<void> {
    this.#stopped ??= this.#stopAll(reason);
    return this.#stopped;
  }

  /**
   * First the orchestrators, so that they don't react. Then the leader, because its shutdown checkpoint needs its
   * followers.
   */
  async #stopAll(reason: string): Promise<void> {
    this.#log.info({ reason }, "stopping the cluster");
    await Promise.all(
      [...this.#orchestrators.values()].map((child) => child.stop(orchestratorStopTimeoutMs)),
    );
    await Promise.all(
      [...this.#gateways.values()].flatMap((child) => [
        stopSuccessor(this.#successorOf(child)),
        stopGateway(child),
      ]),
    );
    const { dir, file } = this.#cluster;
    if (file.shards?.[0] === file.cluster) {
      // Its files may be gone, or be those of another release by now.
      await import("@quorate/control/providers/local/last-point.ts")
        .then(({ makeLastPoint }) => makeLastPoint(openCluster(dir), this.#log))
        .catch((error: unknown) => this.#log.warn({ err: error }, "could not make a restore point"));
    }
    // Nodes with their own orchestrators stop together. Otherwise they would elect another leader.
    const leader = this.#cluster.file.joined === true ? undefined : await leaderOf(this.#cluster);
    if (leader !== undefined) {
      await this.#sidecars.get(leader)?.stop(sidecarStopTimeoutMs, "SIGUSR2");
    }
    const rest = [...this.#sidecars].filter(([id]) => id !== leader);
    await Promise.all(rest.map(([, child]) => child.stop(sidecarStopTimeoutMs, "SIGUSR2")));
    this.#log.info("stopped");
  }
}

/** The second signal ends clients that are left, with a message. */
async function stopGateway(child: ChildRunner): Promise<void> {
  const again = setTimeout(() => {
    if (child.pid !== undefined) {
      sendSignal(child.pid, "SIGTERM");
    }
  }, gatewayPatienceMs);
  await child.stop(gatewayStopTimeoutMs);
  clearTimeout(again);
}

/** The same for a gateway that is not our child. */
async function stopSuccessor(pid: number | undefined): Promise<void> {
  if (pid === undefined) {
    return;
  }
  const isGone = () => !commandLine(pid).includes("--take-over");
  const steps = [
    ["SIGTERM", gatewayPatienceMs],
    ["SIGTERM", gatewayStopTimeoutMs - gatewayPatienceMs],
    ["SIGKILL", gatewayPatienceMs],
  ] as const;
  for (const [signal, timeoutMs] of steps) {
    if (!isGone()) {
      sendSignal(pid, signal);
      await poll(isGone, { what: "the gateway to end", timeoutMs }).catch(() => undefined);
    }
  }
}

async function main(): Promise<void> {
  const { values } = parseArgs({ options: { dir: { type: "string" }, lifeline: { type: "boolean" } } });
  if (values.dir === undefined) {
    throw new Error("supervisor-main.ts needs --dir");
  }
  const log = createLogger({ name: "supervisor", file: paths.supervisorLog(values.dir) });
  const release = takePidFile(paths.supervisorPid(values.dir));
  if (release === undefined) {
    throw new Error("another supervisor runs this cluster");
  }
  const supervisor = new Supervisor(openCluster(values.dir), log);

  const ending = new AbortController();
  const end = (reason: string): void => {
    ending.abort();
    supervisor
      .stop(reason)
      .then(() => {
        release();
        process.exit(0);
      })
      .catch((error: unknown) => {
        log.error({ err: error }, "could not stop everything");
        process.exit(1);
      });
  };
  process.on("SIGTERM", () => end("SIGTERM"));
  process.on("SIGINT", () => end("SIGINT"));
  process.on("SIGHUP", () => void supervisor.reload().catch(() => undefined));
  if (values.lifeline === true) {
    process.stdin.on("end", () => end("the process that started it has ended")).resume();
    process.stdin.on("error", () => end("the process that started it has ended"));
  }
  keepLogsBounded(
    () => supervisor.logs,
    (error) => log.warn({ err: error }, "a log can't be rotated"),
  );
  await supervisor.start();
  await Promise.all([watchJobs(values.dir, log, ending.signal), watchGrowth(values.dir, log, ending.signal)]);
}

main().catch((error: unknown) => {
  console.error(messageOf(error));
  process.exit(1);
});
