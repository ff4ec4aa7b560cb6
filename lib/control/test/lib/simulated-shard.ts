/** One shard of a simulated cluster, while its supervisor runs. Its gRPC servers and its orchestrator are real. */
import { type ChildProcess, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import * as fs from "node:fs";
import path from "node:path";
import { PassThrough } from "node:stream";
import { createLogger, poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { coordinatorId, defaultDetectorOptions } from "@quorate/consensus";
import { FakeCluster } from "@quorate/lab/sidecars/fake-cluster.ts";
import { Orchestrator } from "@quorate/orchestrator/orchestrator.ts";
import { type SidecarHandlers, startSidecarServer } from "@quorate/proto";
import { addManagement } from "@quorate/proto/management.ts";
import type { ClusterNode, LocalShard } from "../../src/deployment/deployment.ts";
import { grpcAddress } from "../../src/deployment/observe.ts";
import { openCluster, paths } from "../../src/providers/local/files.ts";
import { bundleOperationsOf } from "./simulated-bundles.ts";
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
export const binDir = "/old/bin";

function savedNode(node: SimulatedNode) {
  const { machine, promise, postgres, state, log, committed, following, grantTerm, rule, joint } = node;
  const { quiesced, wasLeader, operatorStopped, pid } = node;
  const fields = { promise, postgres, state, log, committed, following, grantTerm, rule, joint };
  return { machine, fields: { ...fields, quiesced, wasLeader, operatorStopped, pid } };
}

export type SavedShard = {
  readonly dir: string;
  readonly shared: Shared;
  /** The nodes whose sidecars run. */
  readonly nodes: readonly ReturnType<typeof savedNode>[];
};

export class SimulatedShard {
  readonly dir: string;
  readonly shared: Shared;
  /** Commands look for a process that holds the pid file, so there is one that does nothing else. */
  readonly supervisor: ChildProcess;
  /** The most nodes that were restarting at the same time. */
  maxRestarting = 0;
  readonly #changed: () => void;
  readonly #fake = new FakeCluster();
  #orchestrator: Orchestrator | undefined;
  #supervising: Promise<void> = Promise.resolve();
  readonly #starts = new Set<NodeJS.Timeout>();

  /** It has no nodes until `reload` or `resume` is called. */
  constructor(dir: string, shared: Shared, changed: () => void) {
    this.dir = dir;
    this.shared = shared;
    this.#changed = changed;
    const pidFile = fs.openSync(paths.supervisorPid(dir), "w");
    this.supervisor = spawn("sh", ["-c", "read line", dir], { stdio: ["pipe", "ignore", "ignore", pidFile] });
    fs.writeSync(pidFile, `${this.supervisor.pid}\n`);
    fs.closeSync(pidFile);
  }

  get local(): LocalShard {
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
      const [listed, running] = [this.local.file.nodes, this.nodes].map((nodes) => nodes.map(({ id }) => id));
      const isSupervised = String(listed?.sort()) === String(running?.sort());
      return isSupervised && this.leader?.followers().length === this.nodes.length - 1;
    };
    const seen = (): string => this.nodes.map((node) => `${node.id} ${node.postgres} ${node.state}`).join();
    await poll(isWhole, { what: "a whole cluster", timeoutMs: longMs, intervalMs: 10, seen });
  }

  save(): SavedShard {
    return structuredClone({ dir: this.dir, shared: this.shared, nodes: this.nodes.map(savedNode) });
  }

  /** The supervisor doesn't read cluster.json, because nobody may have told it to. */
  resume(nodes: SavedShard["nodes"]): Promise<void> {
    return this.#inTurn(async () => {
      for (const { machine, fields } of nodes) {
        await this.#serve(Object.assign(new SimulatedNode(machine, this.shared), fields));
      }
      for (const node of this.nodes.filter((each) => each.postgres === "stopped" && !each.operatorStopped)) {
        this.#startSoon(node);
      }
      this.#startOrchestrator();
    });
  }

  /** A real command waits for a removed sidecar to end, but these nodes have no process to wait for. */
  reload(): Promise<void> {
    const { nodes } = this.local.file;
    return this.#inTurn(() => this.#reload(nodes));
  }

  async stop(): Promise<void> {
    await this.#inTurn(() => this.#stopNodes());
    this.supervisor.kill();
  }

  #inTurn(work: () => Promise<void>): Promise<void> {
    this.#supervising = this.#supervising.then(work);
    return this.#supervising;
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
      await this.#serve(new SimulatedNode(this.#newMachine(listed), this.shared));
    }
    this.#startOrchestrator();
    if (gone.length + added.length > 0) {
      this.#changed();
    }
  }

  #shardNames(): readonly string[] | undefined {
    return this.local.file.shards;
  }

  /** A directory that nobody has purged keeps its disk's name, so a test sees that the old data is still there. */
  #newMachine(listed: ClusterNode): Machine {
    const file = path.join(paths.node(this.dir, listed.id), "disk");
    const disk = fs.existsSync(file) ? fs.readFileSync(file, "utf8") : randomUUID();
    fs.writeFileSync(file, disk);
    // Commands look for both.
    fs.mkdirSync(nodePaths(path.dirname(file)).data, { recursive: true });
    fs.mkdirSync(path.join(path.dirname(file), "run"), { recursive: true });
    const started = { binDir, settings: this.shared.record.settings };
    return { listed, disk, restarts: 0, sidecarRestarts: 0, binDir, started, bundles: {} };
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
        this.#changed();
      }
      return { ok: true, status: node.status() };
    };
    // A command notes each step, and then waits for news. Real nodes send some all the time.
    const record: SidecarHandlers["record"] = (request, context) => {
      setTimeout(() => node.push(), newsMs);
      return plain.record(request, context);
    };
    const management = {
      handlers: {
        ...operationsOf(node, () => this.#shardNames(), this.#changed),
        ...bundleOperationsOf(node, () => this.nodes, this.#changed),
      },
      // Sessions don't come this way: simulated-postgres.ts takes them from the client.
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
