/** A gateway process besides the cluster's own. After its death the next one starts (lives.ts). */
import { type ChildProcess, spawn } from "node:child_process";
import { appendFileSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { createInterface } from "node:readline";
import { freePort, poll, run, sendSignal } from "@quorate/common";
import { paths, writeJson } from "@quorate/control/providers/local/files.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import pg from "pg";
import { patiently } from "./watch.ts";

const lives = path.join(import.meta.dirname, "lives");
/** A copy of a process has only one thread. What is compiled before the copy needn't be compiled in each. */
const forCopies = [
  "--single-threaded",
  "--no-opt",
  "--no-maglev",
  "--no-sparkplug",
  "--liftoff-only",
  "--no-lazy",
  "--no-flush-bytecode",
  "--no-wasm-lazy-compilation",
  "--min-semi-space-size=16",
  "--expose-gc",
];

export class Gateway {
  readonly #dir: string;
  readonly #url: string;
  readonly #original: ChildProcess;
  /** Of the one that listens. */
  #pid: number | undefined;

  private constructor(dir: string, url: string, original: ChildProcess) {
    this.#dir = dir;
    this.#url = url;
    this.#original = original;
    for (const stream of [original.stdout, original.stderr]) {
      createInterface(stream as NodeJS.ReadableStream).on("line", (line) => {
        const pid = /^listening (\d+)$/.exec(line)?.[1];
        if (pid === undefined) {
          appendFileSync(path.join(dir, "gateway.log"), `${line}\n`);
        } else {
          this.#pid = Number(pid);
        }
      });
    }
  }

  /** It leases no connections: the leases of its earlier lives would use them all up. */
  static async start(cluster: ShardedCluster, id: string, detours: object): Promise<Gateway> {
    const port = await freePort();
    const { metrics: _, ...model } = JSON.parse(readFileSync(paths.gatewayConfig(cluster.dir, "g1"), "utf8"));
    const dir = paths.gateway(cluster.dir, id);
    const [config, addon] = [path.join(dir, "gateway.json"), path.join(dir, "lives.node")];
    mkdirSync(dir);
    writeJson(config, { ...model, listen: { port }, budget: { lease: false } });
    await run("cc", ["-Wall", "-shared", "-fPIC", "-o", addon, `${lives}.c`], { timeoutMs: 60_000 });
    const url = Object.assign(new URL(cluster.url), { port: String(port) });
    const args = [...forCopies, `${lives}.ts`, config, addon, JSON.stringify(detours)];
    return new Gateway(dir, url.href, spawn(process.execPath, args));
  }

  /** Throws if it doesn't start, or has ended by itself. */
  async untilListening(): Promise<void> {
    const hasEnded = () => (this.#original.exitCode ?? this.#original.signalCode) !== null;
    await poll(() => hasEnded() || this.#pid, { what: "a gateway", ...patiently, intervalMs: 10 });
    if (hasEnded()) {
      throw new Error(`a gateway has ended by itself: see ${this.#dir}`);
    }
  }

  async connect(): Promise<pg.Client> {
    const client = new pg.Client(this.#url);
    client.on("error", () => undefined);
    await client.connect();
    return client;
  }

  /** The signal is sent before this returns. It resolves when the process is gone, because the next one listens. */
  async kill(): Promise<void> {
    const pid = this.#pid as number;
    this.#pid = undefined;
    process.kill(pid, "SIGKILL");
    await this.untilListening();
  }

  stop(): void {
    sendSignal(this.#original.pid as number, "SIGKILL");
  }
}
