/** A gateway with wrong clocks (skewed.ts) besides the cluster's own. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { createInterface } from "node:readline";
import { freePort, poll } from "@quorate/common";
import { paths, writeJson } from "@quorate/control/providers/local/files.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { patiently } from "../kills/watch.ts";

/** `gain`: 0.1 means that it runs 10 % fast. */
export type Skew = { readonly aheadMs: number; readonly gain: number };

export class SkewedGateway {
  readonly url: string;
  readonly #config: string;
  readonly #skew: Skew;
  #process: ChildProcess | undefined;
  #late = 0;

  private constructor(url: string, config: string, skew: Skew) {
    this.url = url;
    this.#config = config;
    this.#skew = skew;
  }

  /** It leases no connections: the leases of its earlier lives would use them all up. */
  static async prepare(cluster: ShardedCluster, id: string, skew: Skew): Promise<SkewedGateway> {
    const port = await freePort();
    const { metrics: _, ...model } = JSON.parse(readFileSync(paths.gatewayConfig(cluster.dir, "g1"), "utf8"));
    const config = path.join(paths.gateway(cluster.dir, id), "gateway.json");
    mkdirSync(path.dirname(config));
    writeJson(config, { ...model, workers: 1, listen: { port }, budget: { lease: false } });
    return new SkewedGateway(Object.assign(new URL(cluster.url), { port: String(port) }).href, config, skew);
  }

  /** Attempts at a snapshot that were late, in all of its lives. */
  get late(): number {
    return this.#late;
  }

  async start(): Promise<void> {
    const { aheadMs, gain } = this.#skew;
    const program = path.join(import.meta.dirname, "skewed.ts");
    const child = spawn(process.execPath, [program, this.#config, String(aheadMs), String(gain)]);
    const log = path.join(path.dirname(this.#config), "gateway.log");
    let listens = false;
    this.#process = child;
    for (const stream of [child.stdout, child.stderr]) {
      createInterface(stream).on("line", (line) => {
        listens ||= line === "listening";
        if (line === "late") {
          this.#late++;
        } else {
          appendFileSync(log, `${line}\n`);
        }
      });
    }
    await poll(() => listens || child.exitCode !== null, { what: "a gateway", ...patiently });
    if (!listens) {
      throw new Error(`a gateway has ended by itself:\n${readFileSync(log, "utf8")}`);
    }
  }

  signal(name: NodeJS.Signals): void {
    this.#process?.kill(name);
  }

  async kill(): Promise<void> {
    const child = this.#process;
    await (child?.kill("SIGKILL") === true && once(child, "exit"));
  }
}
