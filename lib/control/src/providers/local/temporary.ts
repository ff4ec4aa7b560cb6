/** Branches of a cluster that exist for one command, in a directory of their own below $TMPDIR. */
import { chmodSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { commandLine, killTree, messageOf, postgresUser } from "@quorate/common";
import type { Target } from "../../deployment/target.ts";
import type { CopyPlace, Workshop } from "../../replay/copies.ts";
import { warn } from "../../report.ts";
import { type Addressing, runWorker, type UncheckedCall } from "../../worker-process.ts";
import { stopCluster } from "./down.ts";
import { clusterExists, gatewayUrl, localServer, openCluster, shardsOf } from "./files.ts";

const stepTimeoutMs = 7 * 86_400_000;
/** Every process that a step starts inherits this variable, whose value is the directory of the copies. */
const markVariable = "QUORATE_TEMPORARY_DIR";

/** Its arguments alone don't tell, because the user may be reading a copy's log with another program. */
function belongsTo(dir: string, pid: number): boolean {
  try {
    return readFileSync(`/proc/${pid}/environ`, "utf8").split("\0").includes(`${markVariable}=${dir}`);
  } catch {
    // In a container, even root may be unable to read the environment of PostgreSQL's processes.
    const uid = statSync(`/proc/${pid}`, { throwIfNoEntry: false })?.uid;
    return commandLine(pid).includes(`${dir}/`) && uid !== undefined && uid === postgresUser()?.uid;
  }
}

export class TemporaryClusters implements Workshop {
  readonly dir = mkdtempSync(path.join(tmpdir(), "quorate-replay-"));
  readonly #original: Addressing["target"];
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

  perform(name: string, call: UncheckedCall, stdin?: string): Promise<void> {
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
    // A copy may be half made. An interrupted step may have left processes that have no pid file.
    await Promise.allSettled(this.#names.map((name) => stop(this.#dirOf(name))));
    for (const pid of readdirSync("/proc").map(Number)) {
      if (pid > 1 && pid !== process.pid && belongsTo(this.dir, pid)) {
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
  async #perform(request: UncheckedCall & Addressing, stdin = ""): Promise<void> {
    this.#signal.throwIfAborted();
    await runWorker(request, {
      timeoutMs: stepTimeoutMs,
      signal: this.#signal,
      stdin,
      env: { ...process.env, [markVariable]: this.dir },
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
