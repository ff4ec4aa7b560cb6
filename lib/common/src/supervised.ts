/** One supervised child process: restarted at once when it ends, with a pause only when it ends again and again. */

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, constants, openSync } from "node:fs";
import { createInterface } from "node:readline";
import { asOwnerOf } from "./as-user.ts";
import { watchCheckpoint } from "./checkpoint-watch.ts";
import type { Logger } from "./logging.ts";

export type ChildSpec = {
  readonly name: string;
  readonly args: readonly string[];
  /** What the program is started through (nsenter, nice …); usually nothing. */
  readonly through?: readonly string[];
  /** Without it the child writes where its parent does. */
  readonly logFile?: string;
  /** The directory that the log lies below, if it may be another user's. Root opens the log as that user. */
  readonly logsBelow?: string;
  /** Gets the lines of the child's standard output. */
  readonly wrote?: (line: string) => void;
  /** What the child says on a channel to its parent, which ends with either of them. */
  readonly heard?: (message: unknown) => void;
};

export type SupervisedOptions = {
  readonly log: Logger;
  /** Exit codes by which a child says that something must be fixed first: a configuration, a volume, a port. */
  readonly fatalCodes: ReadonlySet<number>;
  /** Pause between attempts when the program says what to fix: there is no other way to start it afterwards. */
  readonly fatalPauseMs?: number;
};

/** A child that lived this long has earned an immediate restart. */
const healthyAfterMs = 2_000;
const maxPauseMs = 5_000;

/** Pure: how long to wait before restart number `quickDeaths` in a row (0 = it had been healthy). */
export function restartPauseMs(quickDeaths: number): number {
  return quickDeaths <= 1 ? 0 : Math.min(maxPauseMs, 50 * 2 ** Math.min(quickDeaths, 10));
}

export class Supervised {
  readonly spec: ChildSpec;
  readonly #options: SupervisedOptions;
  #child: ChildProcess | undefined;
  #startedAtMs = 0;
  #quickDeaths = 0;
  #stopping = false;
  #timer: NodeJS.Timeout | undefined;
  #gone: (() => void)[] = [];

  constructor(spec: ChildSpec, options: SupervisedOptions) {
    this.spec = spec;
    this.#options = options;
  }

  get pid(): number | undefined {
    return this.#child?.pid;
  }

  start(): void {
    const { through = [], args, logFile, heard, wrote } = this.spec;
    const opened = logFile === undefined ? undefined : this.#openLog(logFile);
    const output = logFile === undefined ? "inherit" : (opened ?? "ignore");
    this.#startedAtMs = performance.now();
    const [program = process.execPath, ...rest] = [...through, process.execPath, ...args];
    const child = spawn(program, rest, {
      stdio: [
        "ignore",
        wrote === undefined ? output : "pipe",
        output,
        ...(heard === undefined ? [] : ["ipc" as const]),
      ],
      detached: true, // its own session: a terminal's Ctrl-C must not reach it
      cwd: "/",
      env: { ...process.env, QUORATE_SUPERVISED: "yes" },
    });
    if (opened !== undefined) {
      closeSync(opened);
    }
    if (heard !== undefined) {
      child.on("message", heard);
    }
    if (wrote !== undefined && child.stdout !== null) {
      createInterface(child.stdout).on("line", wrote);
    }
    this.#child = child;
    child.once("error", (error) => this.#ended(`could not start: ${error.message}`, undefined));
    child.once("exit", (code, signal) => this.#ended(signal ?? `exit code ${code}`, code ?? undefined));
    this.#options.log.info({ child: this.spec.name, childPid: child.pid }, "started");
  }

  /** A disk that takes no log is no reason to leave a node alone. */
  #openLog(logFile: string): number | undefined {
    try {
      const { O_APPEND, O_CREAT, O_NONBLOCK, O_WRONLY } = constants; // a named pipe must not hold us up
      const open = (): number => openSync(logFile, O_WRONLY | O_APPEND | O_CREAT | O_NONBLOCK);
      return this.spec.logsBelow === undefined ? open() : asOwnerOf(this.spec.logsBelow, open);
    } catch (error) {
      this.#options.log.error(
        { child: this.spec.name, err: error },
        "its log can't be written, so it runs without one",
      );
      return undefined;
    }
  }

  /** Starts another one, which takes over. The present one ends by itself. */
  succeed(): void {
    if (this.#child !== undefined && !this.#stopping) {
      this.#child.removeAllListeners("exit").removeAllListeners("message");
      this.start();
    }
  }

  /** Through the channel; false if the child isn't connected. */
  say(message: object): boolean {
    const child = this.#child;
    if (child?.connected !== true) {
      return false;
    }
    child.send(message, () => undefined); // it may end meanwhile
    return true;
  }

  /** To read its configuration again. */
  hangUp(): void {
    this.#child?.kill("SIGHUP");
  }

  /** The signal, and SIGKILL when the time is over. Never restarted after this call. */
  async stop(timeoutMs: number, signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    this.#stopping = true;
    clearTimeout(this.#timer);
    const child = this.#child;
    if (child === undefined) {
      return;
    }
    const gone = new Promise<void>((resolve) => this.#gone.push(resolve));
    child.kill(signal);
    const advances = child.pid === undefined ? undefined : watchCheckpoint(child.pid);
    const force = setTimeout(() => {
      if (advances?.() === true) {
        force.refresh();
        return;
      }
      this.#options.log.warn({ child: this.spec.name, timeoutMs }, "did not stop in time and was killed");
      child.kill("SIGKILL");
    }, timeoutMs);
    await gone;
    clearTimeout(force);
  }

  #ended(how: string, code: number | undefined): void {
    if (this.#child === undefined) {
      return;
    }
    this.#child = undefined;
    const livedMs = Math.round(performance.now() - this.#startedAtMs);
    const { log, fatalCodes, fatalPauseMs = maxPauseMs } = this.#options;
    if (this.#stopping) {
      log.info({ child: this.spec.name, how }, "stopped");
      for (const resolve of this.#gone) {
        resolve();
      }
      return;
    }
    if (code !== undefined && fatalCodes.has(code)) {
      log.error(
        { child: this.spec.name, how, logFile: this.spec.logFile },
        "ended with a message that says what to fix; it is started again and again until that is done",
      );
      this.#timer = setTimeout(() => this.start(), fatalPauseMs);
      return;
    }
    this.#quickDeaths = livedMs < healthyAfterMs ? this.#quickDeaths + 1 : 0;
    const pauseMs = restartPauseMs(this.#quickDeaths);
    log.warn({ child: this.spec.name, how, livedMs, pauseMs }, "ended, and is started again");
    if (pauseMs === 0) {
      this.start();
    } else {
      this.#timer = setTimeout(() => this.start(), pauseMs);
    }
  }
}
