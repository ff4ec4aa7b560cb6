/**
 * Runs a Node program as a child process. A service is restarted at once when it ends, and with a pause only when it
 * ends again and again. A program that runs on demand ends by itself when its work is done, and its owner restarts it.
 */

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, constants, openSync } from "node:fs";
import { createInterface } from "node:readline";
import { asOwnerOf } from "./as-user.ts";
import { watchCheckpoint } from "./checkpoint-watch.ts";
import type { Logger } from "./logging.ts";
import { handlesSignal } from "./processes.ts";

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

export type ChildExit = {
  /** For people: the signal, the exit code, or why the program couldn't be started. */
  readonly how: string;
  readonly code: number | null;
  readonly signal: NodeJS.Signals | null;
  /** How long to wait before the next start. It grows while the child keeps failing soon after its start. */
  readonly pauseMs: number;
};

export type ChildRunnerOptions = {
  readonly log: Logger;
  /** Exit codes by which a service says that something must be fixed first: a configuration, a volume, a port. */
  readonly fatalCodes?: ReadonlySet<number>;
  /** The pause after such an exit. The runner keeps trying, because nothing else would start the service afterwards. */
  readonly fatalPauseMs?: number;
  /** A child that has lived this long is restarted without a pause. */
  readonly healthyAfterMs?: number;
  /** The runner never restarts this child by itself. Without a channel, the child doesn't keep its parent alive. */
  readonly isOnDemand?: boolean;
  /** Is called when a child that runs on demand has ended, and all its messages have been heard. */
  readonly ended?: (exit: ChildExit) => void;
};

const defaultHealthyAfterMs = 2_000;
/** On a busy machine it may take this long until the work of a new child shows. */
const startupMs = 60_000;
const hangUpRetryMs = 50;
const maxPauseMs = 5_000;

/** Returns the pause after `quickDeaths` early exits in a row. Zero of them means that the child had been healthy. */
export function restartPauseMs(quickDeaths: number): number {
  return quickDeaths <= 1 ? 0 : Math.min(maxPauseMs, 50 * 2 ** Math.min(quickDeaths, 10));
}

export class ChildRunner {
  readonly spec: ChildSpec;
  readonly #options: ChildRunnerOptions;
  #child: ChildProcess | undefined;
  #startedAtMs = Number.NEGATIVE_INFINITY;
  #quickDeaths = 0;
  #stopping = false;
  #timer: NodeJS.Timeout | undefined;
  #gone: (() => void)[] = [];

  constructor(spec: ChildSpec, options: ChildRunnerOptions) {
    this.spec = spec;
    this.#options = options;
  }

  get pid(): number | undefined {
    return this.#child?.pid;
  }

  start(args = this.spec.args): void {
    const { through = [], name, logFile, heard, wrote } = this.spec;
    const { log, isOnDemand = false } = this.#options;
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
      // The variable tells a service that it may end in order to be restarted.
      env: isOnDemand ? process.env : { ...process.env, QUORATE_SUPERVISED: "yes" },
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
    child.on("error", (error) => this.#ended(child, `could not start: ${error.message}`, null, null));
    // "close" comes after the last message. A service can't wait for it, because its own children may hold its output.
    child.once(isOnDemand ? "close" : "exit", (code: number | null, signal: NodeJS.Signals | null) =>
      this.#ended(child, signal ?? `exit code ${code}`, code, signal),
    );
    if (isOnDemand && heard === undefined) {
      child.unref();
    }
    log.info({ child: name, childPid: child.pid }, isOnDemand ? `${name} runs` : "started");
  }

  /**
   * Call this for as long as there is work that nobody does. Starts are at least `pauseMs` apart, and a child that hasn't
   * taken up the work within a minute is replaced.
   */
  demand(args: readonly string[], pauseMs: number): void {
    const isRunning = this.#child !== undefined && !this.#child.killed;
    if (performance.now() - this.#startedAtMs >= (isRunning ? startupMs : pauseMs)) {
      this.kill();
      this.start(args);
    }
  }

  /** Kills the present child without waiting for it. Unlike `stop`, this allows later starts. */
  kill(): void {
    this.#child?.kill("SIGKILL");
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

  /** Starts a second child, which takes over from the present one. That one ends by itself. */
  succeed(): void {
    if (this.#child !== undefined && !this.#stopping) {
      this.#child.removeAllListeners("message");
      this.start();
    }
  }

  /** Sends a message through the channel. Returns false if the child isn't connected. */
  say(message: object): boolean {
    const child = this.#child;
    if (child?.connected !== true) {
      return false;
    }
    child.send(message, () => undefined); // it may end meanwhile
    return true;
  }

  /** Asks the child to read its configuration again. One that is still starting would die of the signal, so it gets it later. */
  hangUp(): void {
    const child = this.#child;
    const send = (): void => {
      if (child?.pid === undefined || child !== this.#child || this.#stopping) {
        return;
      }
      if (handlesSignal(child.pid, "SIGHUP") || performance.now() - this.#startedAtMs >= startupMs) {
        child.kill("SIGHUP");
      } else {
        setTimeout(send, hangUpRetryMs).unref();
      }
    };
    send();
  }

  /** Sends the signal, and SIGKILL when the time is over. The child is never restarted after this call. */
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

  #ended(child: ChildProcess, how: string, code: number | null, signal: NodeJS.Signals | null): void {
    // The end of a child that has been replaced says nothing about its successor.
    if (child !== this.#child) {
      return;
    }
    this.#child = undefined;
    const livedMs = Math.round(performance.now() - this.#startedAtMs);
    const {
      log,
      fatalCodes,
      fatalPauseMs = maxPauseMs,
      healthyAfterMs = defaultHealthyAfterMs,
    } = this.#options;
    const { isOnDemand = false, ended } = this.#options;
    if (this.#stopping) {
      log.info({ child: this.spec.name, how }, "stopped");
      for (const resolve of this.#gone) {
        resolve();
      }
      return;
    }
    if (code !== null && fatalCodes?.has(code) === true) {
      log.error(
        { child: this.spec.name, how, logFile: this.spec.logFile },
        "ended with a message that says what to fix; it is started again and again until that is done",
      );
      this.#timer = setTimeout(() => this.start(), fatalPauseMs);
      return;
    }
    const hasFinished = isOnDemand && code === 0;
    this.#quickDeaths = livedMs < healthyAfterMs && !hasFinished ? this.#quickDeaths + 1 : 0;
    const pauseMs = restartPauseMs(this.#quickDeaths);
    if (isOnDemand) {
      log.info({ child: this.spec.name, how }, `${this.spec.name} has ended`);
      ended?.({ how, code, signal, pauseMs });
      return;
    }
    log.warn({ child: this.spec.name, how, livedMs, pauseMs }, "ended, and is started again");
    if (pauseMs === 0) {
      this.start();
    } else {
      this.#timer = setTimeout(() => this.start(), pauseMs);
    }
  }
}
