/**
 * A local cluster for the real operations. Its directory, its gRPC servers and its orchestrator are real, and its nodes
 * are in memory. So its whole state can be saved at any instant, and restored as often as a test likes.
 */
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { PassThrough } from "node:stream";
import { createLogger, freePortRange, poll } from "@quorate/common";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { rulesetFor } from "@quorate/config/internal/policy-text.ts";
import { coordinatorId, defaultDetectorOptions } from "@quorate/consensus";
import { FakeCluster } from "@quorate/lab/internal/fake-cluster.ts";
import { Orchestrator } from "@quorate/orchestrator/orchestrator.ts";
import { type SidecarHandlers, startSidecarServer } from "@quorate/proto";
import { addManagement } from "@quorate/proto/management.ts";
import type { ClusterNode, LocalShard } from "../../src/deployment/deployment.ts";
import { grpcAddress } from "../../src/deployment/observe.ts";
import { withSession } from "../../src/nodes/cohort.ts";
import { cohortNodeOf } from "../../src/nodes/member-goal.ts";
import { changePolicy } from "../../src/nodes/membership.ts";
import { openCluster, paths, writeCluster } from "../../src/providers/local/files.ts";
import { planCluster, type UpOptions } from "../../src/providers/local/plan.ts";
import { deployLocally } from "../../src/providers/local/provider.ts";
import { reportingTo } from "../../src/report.ts";
import { type Machine, operationsOf, type Shared, SimulatedNode } from "./simulated-node.ts";

const log = createLogger({ name: "test", level: "silent" });
const longMs = 120_000;
/** It repairs at once. It never takes a node for lost, however slow the host is. */
const detector = {
  ...defaultDetectorOptions,
  repairHoldMs: 0,
  staggerMs: 0,
  silentMs: longMs,
  noLeaderHoldMs: longMs,
  unheardLeaderMs: longMs,
  attemptMs: longMs,
  establishMs: longMs,
};
/** A restart takes long enough for the next runner to find the node down. */
const startMs = 60;
const newsMs = 20;
const binDir = "/old/bin";

function savedNode(node: SimulatedNode) {
  const { machine, promise, postgres, state, log, committed, following, grantTerm, rule, joint } = node;
  const { quiesced, wasLeader, operatorStopped, pid } = node;
  const fields = { promise, postgres, state, log, committed, following, grantTerm, rule, joint };
  return { machine, fields: { ...fields, quiesced, wasLeader, operatorStopped, pid } };
}

export type Saved = {
  /** By their paths in the directory. Null stands for a directory. */
  readonly files: Readonly<Record<string, string | null>>;
  readonly shared: Shared;
  /** The nodes whose sidecars run. */
  readonly nodes: readonly ReturnType<typeof savedNode>[];
};

export class SimulatedCluster {
  readonly dir = fs.mkdtempSync(path.join(tmpdir(), "quorate-simulated-"));
  shared: Shared = { record: emptyRecord, silentEpoch: undefined };
  /** Is called after each change that a command has asked of a node. */
  changed: () => void = () => undefined;
  /** The most nodes that were restarting at the same time, since the last `restore`. */
  maxRestarting = 0;
  #fake = new FakeCluster();
  #orchestrator: Orchestrator | undefined;
  #supervising: Promise<void> = Promise.resolve();
  #stopSupervisor: () => void = () => undefined;
  readonly #starts = new Set<NodeJS.Timeout>();

  static async start(options: UpOptions = {}): Promise<SimulatedCluster> {
    const cluster = new SimulatedCluster();
    const basePort = await freePortRange();
    const plan = planCluster({ ...options, cluster: "main", binDir, basePort, gateway: false });
    const shard = writeCluster(cluster.dir, plan);
    cluster.#startSupervisor();
    await cluster.#reload(plan.nodes);
    await withSession(shard, async (session) => {
      const first = plan.nodes.slice(0, 1).map(cohortNodeOf);
      await Promise.all(first.map(({ id }) => session.client(id)?.bootstrap({ cluster: "main" })));
      const newRuleset = rulesetFor("majority", first, 1);
      await session.changeLeader({ reason: "a new cluster", bootstrap: true, newRuleset }, longMs);
    });
    await reportingTo({ event: () => undefined }, () => changePolicy(deployLocally(shard), plan.policy, {}));
    await cluster.waitUntilWhole();
    return cluster;
  }

  get shard(): LocalShard {
    return openCluster(this.dir);
  }

  get nodes(): SimulatedNode[] {
    return [...this.#fake.nodes.values()].filter((node) => node instanceof SimulatedNode);
  }

  get leader(): SimulatedNode | undefined {
    return this.nodes.find((node) => node === this.#fake.leader());
  }

  /** Returns true if the write was acknowledged. */
  write(): boolean {
    return this.#fake.write();
  }

  /** The sidecars of cluster.json run, and no others. One node leads, and all others stream from it. */
  async waitUntilWhole(): Promise<void> {
    const isWhole = (): boolean => {
      const [listed, running] = [this.shard.file.nodes, this.nodes].map((nodes) => nodes.map(({ id }) => id));
      const isSupervised = String(listed?.sort()) === String(running?.sort());
      return isSupervised && this.leader?.followers().length === this.nodes.length - 1;
    };
    const seen = (): string => this.nodes.map((node) => `${node.id} ${node.postgres} ${node.state}`).join();
    await poll(isWhole, { what: "a whole cluster", timeoutMs: longMs, intervalMs: 10, seen });
  }

  save(): Saved {
    const files = this.#entries().map((entry) => {
      const name = path.join(entry.parentPath, entry.name);
      return [path.relative(this.dir, name), entry.isDirectory() ? null : fs.readFileSync(name, "utf8")];
    });
    const nodes = this.nodes.map(savedNode);
    return structuredClone({ files: Object.fromEntries(files), shared: this.shared, nodes });
  }

  /** The supervisor doesn't read cluster.json again, because nobody may have told it to. */
  async restore(saved: Saved): Promise<void> {
    const { files, shared, nodes } = structuredClone(saved);
    await this.#inTurn(async () => {
      await this.#stopNodes();
      for (const entry of this.#entries()) {
        const name = path.join(entry.parentPath, entry.name);
        if (!Object.hasOwn(files, path.relative(this.dir, name))) {
          fs.rmSync(name, { recursive: true, force: true });
        }
      }
      for (const [name, text] of Object.entries(files)) {
        const file = path.join(this.dir, name);
        if (text === null) {
          fs.mkdirSync(file, { recursive: true });
        } else {
          fs.writeFileSync(file, text, { mode: 0o600 });
        }
      }
      this.shared = shared;
      this.maxRestarting = 0;
      this.#fake = new FakeCluster();
      for (const { machine, fields } of nodes) {
        await this.#serve(Object.assign(new SimulatedNode(machine), fields));
      }
      for (const node of this.nodes.filter((each) => each.postgres === "stopped" && !each.operatorStopped)) {
        this.#startSoon(node);
      }
      this.#startOrchestrator();
    });
  }

  async stop(): Promise<void> {
    this.#stopSupervisor();
    await this.#inTurn(() => this.#stopNodes());
    fs.rmSync(this.dir, { recursive: true });
  }

  #entries(): fs.Dirent[] {
    return fs
      .readdirSync(this.dir, { recursive: true, withFileTypes: true })
      .filter(({ name }) => name !== path.basename(paths.supervisorPid(this.dir)));
  }

  #inTurn(work: () => Promise<void>): Promise<void> {
    this.#supervising = this.#supervising.then(work);
    return this.#supervising;
  }

  /**
   * Commands look for a process that holds the pid file, so there is one that does nothing else. Its signals are taken
   * here, at once. A real command waits for a removed sidecar to end, but these nodes have no process to wait for.
   */
  #startSupervisor(): void {
    const pidFile = fs.openSync(paths.supervisorPid(this.dir), "w");
    const child = spawn("sh", ["-c", "read line", this.dir], {
      stdio: ["pipe", "ignore", "ignore", pidFile],
    });
    fs.writeSync(pidFile, `${child.pid}\n`);
    fs.closeSync(pidFile);
    const { kill } = process;
    process.kill = (pid, signal) => {
      if (pid !== child.pid || signal !== "SIGHUP") {
        return kill(pid, signal);
      }
      const { nodes } = this.shard.file;
      void this.#inTurn(() => this.#reload(nodes));
      return true;
    };
    this.#stopSupervisor = () => {
      process.kill = kill;
      child.kill();
    };
  }

  /** Does what the supervisor does on SIGHUP. */
  async #reload(nodes: readonly ClusterNode[]): Promise<void> {
    const gone = this.nodes.filter((node) => !nodes.some(({ id }) => id === node.id));
    for (const node of gone) {
      this.#fake.nodes.delete(node.id);
      for (const watcher of node.watchers) {
        watcher.end();
      }
      await node.server?.stop();
    }
    const added = nodes.filter(({ id }) => !this.#fake.nodes.has(id));
    for (const listed of added) {
      await this.#serve(new SimulatedNode(this.#newMachine(listed)));
    }
    this.#startOrchestrator();
    if (gone.length + added.length > 0) {
      this.changed();
    }
  }

  /** A directory that nobody has purged keeps its disk's name, so a test sees that the old data is still there. */
  #newMachine(listed: ClusterNode): Machine {
    const file = path.join(paths.node(this.dir, listed.id), "disk");
    const disk = fs.existsSync(file) ? fs.readFileSync(file, "utf8") : randomUUID();
    fs.writeFileSync(file, disk);
    const started = { binDir, settings: this.shared.record.settings };
    return { listed, disk, restarts: 0, sidecarRestarts: 0, binDir, started };
  }

  #startOrchestrator(): void {
    this.#orchestrator?.stop();
    const addresses = this.nodes.map(({ machine }) => grpcAddress(machine.listed));
    const id = coordinatorId(`o1-${randomUUID().slice(0, 8)}`);
    this.#orchestrator = new Orchestrator({ id, zone: "a", addresses, log, detector, silenceMs: longMs });
    this.#orchestrator.start();
  }

  async #stopNodes(): Promise<void> {
    this.#orchestrator?.stop();
    this.#starts.forEach(clearTimeout);
    this.#starts.clear();
    await this.#fake.stop();
  }

  #startSoon(node: SimulatedNode): void {
    const timer = setTimeout(() => {
      this.#starts.delete(timer);
      node.machine.started = { binDir: node.machine.binDir, settings: this.shared.record.settings };
      this.#fake.restart(node.id);
    }, startMs);
    this.#starts.add(timer);
    this.maxRestarting = Math.max(this.maxRestarting, this.#starts.size);
  }

  async #serve(node: SimulatedNode): Promise<void> {
    this.#fake.add(node);
    const plain = this.#fake.handlers(node);
    const control: SidecarHandlers["control"] = async (request, context) => {
      if (request.action !== "restart") {
        return plain.control(request, context);
      }
      // A request for a postmaster that has ended does nothing.
      if (request.pid === undefined || request.pid === node.status().pid) {
        await plain.control({ action: "stop" }, context);
        node.operatorStopped = false;
        node.machine.restarts += 1;
        node.push();
        this.#startSoon(node);
        this.changed();
      }
      return { ok: true, status: node.status() };
    };
    // A command notes each step, and then waits for news. Real nodes send some all the time.
    const record: SidecarHandlers["record"] = (request, context) => {
      setTimeout(() => node.push(), newsMs);
      return plain.record(request, context);
    };
    const management = {
      handlers: operationsOf(node, this.shared, () => this.changed()),
      // There is no Postgres, so a superuser's session ends at once.
      openSocket: () => new PassThrough().destroy(),
      hasCertificates: false,
      asked: () => undefined,
    };
    node.server = await startSidecarServer(
      {
        host: "127.0.0.1",
        port: node.grpcPort,
        more: (server) => addManagement(server, management),
        onError(_method, error) {
          throw error;
        },
      },
      { ...plain, control, record },
    );
  }
}
