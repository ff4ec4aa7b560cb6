/**
 * Runs the sidecars of the nodes that share one process. Each node has a `NodeRun`, which stands for the process that
 * it would have alone: a failure ends that run and no other. The node's next run begins only when the last one has
 * released everything.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { type Logger, restartPauseMs, sleep } from "@quorate/common";
import type { ProcessHost, WakeTurn } from "../process-host.ts";
import { WakeTurns } from "./wake-turns.ts";

const current = new AsyncLocalStorage<NodeRun>();
const healthyAfterMs = 10_000;

class NodeRun implements ProcessHost {
  readonly isShared = true;
  /** Hundreds of busy backends must not starve the one thread that all nodes need, nor the gateway. */
  readonly postgresNiceness = 7;
  readonly wakeTurn: WakeTurn;
  readonly #log: Logger;
  readonly #releases: (() => unknown)[] = [];
  readonly #exit = Promise.withResolvers<void>();
  readonly #end = Promise.withResolvers<(why: string) => void>();

  constructor(log: Logger, wakeTurn: WakeTurn) {
    this.wakeTurn = wakeTurn;
    this.#log = log;
  }

  atEnd(release: () => unknown): void {
    this.#releases.push(release);
  }

  serves(end: (why: string) => void): void {
    this.#end.resolve(AsyncLocalStorage.bind(end));
  }

  exit(): void {
    this.#exit.resolve();
  }

  stop(why: string): void {
    void this.#end.promise.then((end) => end(why));
  }

  fail(error: unknown): void {
    this.#log.error({ err: error }, "this node's sidecar ends; its Postgres and the other nodes continue");
    this.exit();
  }

  /** If a disk hangs, this waits, and the node stays locked. */
  async run(serve: () => Promise<void>): Promise<void> {
    await current.run(this, async () => {
      await serve().catch((error: unknown) => this.fail(error));
      await this.#exit.promise;
      const [unlock, ...others] = this.#releases;
      await Promise.all(others.map(async (release) => release()));
      unlock?.();
    });
  }
}

/**
 * Ends the run of the node that has caused an uncaught exception. Returns false if no node has, and then the process
 * must end.
 */
export function blameNode(error: unknown): boolean {
  const nodeRun = current.getStore();
  nodeRun?.fail(error);
  return nodeRun !== undefined;
}

export class SharedNodes {
  readonly #serve: (cluster: string, processHost: ProcessHost) => Promise<void>;
  readonly #log: Logger;
  readonly #runs = new Map<string, NodeRun>();
  readonly #keeping = new Map<string, Promise<void>>();
  readonly #turns = new WakeTurns();
  #wanted: ReadonlySet<string> = new Set();

  constructor(serve: (cluster: string, processHost: ProcessHost) => Promise<void>, log: Logger) {
    this.#serve = serve;
    this.#log = log;
  }

  /** Serves the nodes of these clusters. The sidecars of other nodes end, and their Postgres continues. */
  want(clusters: readonly string[]): void {
    this.#wanted = new Set(clusters);
    for (const [cluster, nodeRun] of this.#runs) {
      if (!this.#wanted.has(cluster)) {
        nodeRun.exit();
      }
    }
    for (const cluster of clusters.filter((each) => !this.#keeping.has(each))) {
      this.#keeping.set(cluster, this.#keep(cluster));
    }
  }

  /** Stops all nodes, as if each one's own process had got this signal. */
  async stop(why: string): Promise<void> {
    this.#wanted = new Set();
    for (const nodeRun of this.#runs.values()) {
      nodeRun.stop(why);
    }
    await Promise.all(this.#keeping.values());
  }

  async #keep(cluster: string): Promise<void> {
    const log = this.#log.child({ cluster });
    let quickEnds = 0;
    while (this.#wanted.has(cluster)) {
      const turn: WakeTurn = {
        take: () =>
          this.#runs.get(cluster) === nodeRun && this.#turns.take(turn, this.#wanted.size, performance.now()),
        changed: (isSuspended) => this.#turns.changed(turn, isSuspended),
      };
      const [nodeRun, startedMs] = [new NodeRun(log, turn), performance.now()];
      this.#runs.set(cluster, nodeRun);
      try {
        await nodeRun.run(() => this.#serve(cluster, nodeRun));
      } catch (error) {
        return log.error(
          { err: error },
          "this node can't be released: it is served when the process starts again",
        );
      } finally {
        this.#runs.delete(cluster);
        this.#turns.changed(turn, true);
      }
      quickEnds = performance.now() - startedMs < healthyAfterMs ? quickEnds + 1 : 0;
      await sleep(restartPauseMs(quickEnds));
    }
    this.#keeping.delete(cluster);
  }
}
