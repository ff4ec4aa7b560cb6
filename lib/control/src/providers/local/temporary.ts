/** Branches of a cluster that exist for one command, in a directory of their own below $TMPDIR. */
import { chmodSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { commandLine, killTree, messageOf } from "@quorate/common";
import type { Target } from "../../deployment/target.ts";
import type { Call } from "../../operations/index.ts";
import type { CopyPlace, Workshop } from "../../replay/copies.ts";
import { warn } from "../../report.ts";
import { performInWorker, type Request } from "../../worker.ts";
import { stopCluster } from "./down.ts";
import { clusterExists, gatewayUrl, localServer, openCluster, shardsOf } from "./files.ts";

const stepTimeoutMs = 7 * 86_400_000;

export class TemporaryClusters implements Workshop {
  readonly dir = mkdtempSync(path.join(tmpdir(), "quorate-replay-"));
  readonly #original: Request["target"];
  readonly #signal: AbortSignal;
  readonly #names: string[] = [];
  #lastWords = "";

  constructor({ at, cert, dir }: Target, signal: AbortSignal) {
    this.#original = { ...(at && { at }), ...(cert && { cert }), ...(dir && { dir }) };
    this.#signal = signal;
    // User postgres must get through it.
    chmodSync(this.dir, 0o711);
  }

  get lastWords(): string {
    return this.#lastWords;
  }

  branch(name: string, from: string | undefined, moment: string | undefined): Promise<void> {
    this.#names.push(name);
    const input = { into: this.#dirOf(name), isTemporary: true, ...(moment !== undefined && { moment }) };
    const target = from === undefined ? this.#original : { dir: this.#dirOf(from) };
    return this.#perform({ name: "branch --into", input, target });
  }

  perform(name: string, call: Call, stdin?: string): Promise<void> {
    return this.#perform({ ...call, target: { dir: this.#dirOf(name) } }, stdin);
  }

  placeOf(name: string): CopyPlace {
    const home = openCluster(this.#dirOf(name));
    const shards = shardsOf(home).map((shard) => ({
      name: shard.file.cluster,
      server: localServer(shard, shard.file.nodes[0]?.id ?? ""),
    }));
    return { url: gatewayUrl(home), shards };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const stop = async (dir: string): Promise<void> => {
      for (const shard of clusterExists(dir) ? shardsOf(openCluster(dir)) : []) {
        await stopCluster(shard, () => undefined);
      }
    };
    // A copy may be half made. What an interrupted step has left running names the directory in its arguments.
    await Promise.allSettled(this.#names.map((name) => stop(this.#dirOf(name))));
    for (const pid of readdirSync("/proc").map(Number)) {
      if (pid > 1 && pid !== process.pid && commandLine(pid).includes(`${this.dir}/`)) {
        try {
          killTree(pid);
        } catch (error) {
          warn(`warning: process ${pid} still uses ${this.dir}: ${messageOf(error)}`);
        }
      }
    }
    rmSync(this.dir, { recursive: true, force: true, maxRetries: 5 });
  }

  #dirOf(name: string): string {
    return path.join(this.dir, name);
  }

  /** In a process of its own, because an operation can't be stopped halfway otherwise. */
  async #perform(request: Request, stdin = ""): Promise<void> {
    this.#signal.throwIfAborted();
    await performInWorker(request, {
      timeoutMs: stepTimeoutMs,
      signal: this.#signal,
      stdin,
      onEvent: (event) => {
        // A connection string has the copy's password.
        if ("text" in event && event.kind !== "warning" && !event.text.includes("://")) {
          this.#lastWords = event.text.trim();
        }
      },
    }).finally(() => {
      this.#lastWords = "";
    });
  }
}
