/** A gateway process besides the cluster's own. It is started again when it is needed after its death. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { paths, writeJson } from "@quorate/cli/cluster/files.ts";
import { freePort } from "@quorate/common";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import pg from "pg";

const main = fileURLToPath(import.meta.resolve("@quorate/gateway/main.ts"));
const detour = import.meta.resolve("./detour.ts");
/** It lives for a second, so it would compile and collect on other threads in vain. */
const shortLived = [
  "--single-threaded",
  "--no-opt",
  "--no-maglev",
  "--no-sparkplug",
  "--liftoff-only",
  "--min-semi-space-size=16",
];

export class Gateway {
  readonly #dir: string;
  readonly #url: string;
  readonly #detours: string;
  #running: { readonly child: ChildProcess; readonly listens: Promise<void> } | undefined;

  private constructor(dir: string, url: string, detours: string) {
    this.#dir = dir;
    this.#url = url;
    this.#detours = detours;
  }

  /** It leases no connections: the leases of its earlier lives would use them all up. */
  static async prepare(cluster: ShardedCluster, id: string, detours: object): Promise<Gateway> {
    const port = await freePort();
    const { metrics: _, ...model } = JSON.parse(readFileSync(paths.gatewayConfig(cluster.dir, "g1"), "utf8"));
    const dir = paths.gateway(cluster.dir, id);
    mkdirSync(dir);
    writeJson(path.join(dir, "gateway.json"), { ...model, listen: { port }, budget: { lease: false } });
    const url = Object.assign(new URL(cluster.url), { port: String(port) });
    return new Gateway(dir, url.href, JSON.stringify(detours));
  }

  #start() {
    const config = path.join(this.#dir, "gateway.json");
    const child = spawn(process.execPath, [...shortLived, "--import", detour, main, "--config", config], {
      env: { ...process.env, QUORATE_DETOURS: this.#detours },
    });
    const listens = new Promise<void>((resolve, reject) => {
      let last = "";
      for (const stream of [child.stdout, child.stderr]) {
        createInterface(stream).on("line", (line) => {
          last = line;
          if (line.includes('"listening"')) {
            resolve();
          } else if (!line.includes('"level":"info"')) {
            appendFileSync(path.join(this.#dir, "gateway.log"), `${line}\n`);
          }
        });
      }
      child.on("close", () => reject(new Error(`the gateway has ended: ${last}`)));
    });
    return { child, listens };
  }

  /** Throws if it doesn't start, or has ended by itself. */
  async run(): Promise<void> {
    this.#running ??= this.#start();
    const { child, listens } = this.#running;
    await listens;
    if ((child.exitCode ?? child.signalCode) !== null) {
      throw new Error(`a gateway has ended by itself: see ${this.#dir}`);
    }
  }

  async connect(): Promise<pg.Client> {
    const client = new pg.Client(this.#url);
    client.on("error", () => undefined);
    await client.connect();
    return client;
  }

  /** The signal is sent before this returns. */
  async kill(): Promise<void> {
    const child = this.#running?.child;
    this.#running = undefined;
    if (child?.kill("SIGKILL") === true) {
      await once(child, "exit");
    }
  }
}
