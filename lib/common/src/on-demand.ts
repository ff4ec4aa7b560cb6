/** A Node program that is started when it has work, ends by itself, and may outlive the process that started it. */
import { type ChildProcess, spawn } from "node:child_process";
import type { Logger } from "./logging.ts";

/** On a busy machine it may take this long until its work shows. */
const startupMs = 60_000;

export class OnDemand {
  readonly #name: string;
  readonly #log: Logger;
  #child: ChildProcess | undefined;
  #startedAtMs = Number.NEGATIVE_INFINITY;

  constructor(name: string, log: Logger) {
    this.#name = name;
    this.#log = log;
  }

  /** Call it while there is work that nobody does. A process that hangs is replaced. `pauseMs`: between two starts. */
  need(args: readonly string[], pauseMs: number): void {
    if (performance.now() - this.#startedAtMs < (this.#child === undefined ? pauseMs : startupMs)) {
      return;
    }
    this.stop();
    this.#startedAtMs = performance.now();
    const child = spawn(process.execPath, args, {
      detached: true,
      cwd: "/",
      stdio: ["ignore", "inherit", "inherit"],
    });
    this.#child = child;
    this.#log.info({ childPid: child.pid }, `${this.#name} runs`);
    child.on("error", (error) => this.#log.warn({ err: error }, `${this.#name} can't be started`));
    child.once("close", (code, signal) => {
      this.#log.info({ how: signal ?? `exit code ${code}` }, `${this.#name} has ended`);
      if (this.#child === child) {
        this.#child = undefined;
      }
    });
    child.unref();
  }

  stop(): void {
    this.#child?.kill("SIGKILL");
    this.#child = undefined;
  }
}
