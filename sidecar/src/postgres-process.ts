/**
 * One run of a postmaster: started by us, or found running (adopted after a crash of the sidecar).
 *
 * It is a child in its own session, so that it survives us. A child's death is its exit event. An adopted postmaster
 * is not our child, so `checkDeath` is called when the control socket ends (sidecar/control-socket.md).
 */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import {
  closeSync,
  existsSync,
  fstatSync,
  openSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  readSync,
  realpathSync,
  rmSync,
} from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import {
  asPostgres,
  cleanEnvironment,
  codeOf,
  isAlive,
  livePid,
  lowerPriority,
  type PostgresOwner,
  poll,
  processFacts,
  sendSignal,
  watchCheckpoint,
} from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { endHangingPrograms, isPostgres } from "./postgres-programs.ts";
import { limitedCommand, oomEnvironment } from "./process-limit.ts";

export type StartOptions = {
  readonly binDir: string;
  readonly arguments: readonly string[];
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly niceness?: number | undefined;
  /** Is called exactly once. */
  readonly onExit: (process: PostgresProcess, reason: string) => void;
};

const quitTimeoutMs = 5_000;
const programPatienceMs = 10_000;
const killTimeoutMs = 10_000;
const deathCheckMs = 10;

export class PostgresProcess {
  readonly pid: number;
  readonly adopted: boolean;
  readonly startedAtMs = performance.now();
  /** Fulfilled with the reason when the process has ended. */
  readonly ended: Promise<string>;
  readonly #startTicks: number | undefined;
  readonly #finish: (reason: string) => void;
  #reason: string | null = null;

  private constructor(pid: number, adopted: boolean, onExit: StartOptions["onExit"]) {
    this.pid = pid;
    this.adopted = adopted;
    this.#startTicks = processFacts(pid)?.startTicks;
    let settle: (reason: string) => void = () => {};
    this.ended = new Promise((resolve) => {
      settle = resolve;
    });
    this.#finish = (reason) => {
      if (this.#reason !== null) {
        return;
      }
      this.#reason = reason;
      onExit(this, reason);
      settle(reason);
    };
  }

  /** Rejects if the program can't even be started. */
  static start(options: StartOptions): Promise<PostgresProcess> {
    const { paths } = options;
    rmSync(paths.controlSocket, { force: true });
    const log = openSync(paths.postgresLog, "a", 0o640);
    const logStart = fstatSync(log).size;
    let child: ChildProcess;
    try {
      child = spawn(
        ...limitedCommand(join(options.binDir, "postgres"), options.arguments),
        asPostgres(
          {
            cwd: paths.data,
            detached: true,
            stdio: ["ignore", log, log],
            env: { ...cleanEnvironment(), ...oomEnvironment() },
          },
          options.owner?.name,
        ),
      );
      lowerPriority(child.pid, options.niceness);
    } finally {
      closeSync(log);
    }
    return new Promise((resolve, reject) => {
      child.once("error", reject);
      child.once("spawn", () => {
        const { pid } = child;
        if (pid === undefined) {
          throw new Error("a spawned process has a pid");
        }
        const postgres = new PostgresProcess(pid, false, options.onExit);
        child.removeListener("error", reject);
        child.once("exit", (code, signal) => {
          // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
          const how = signal === null ? `exit code ${code}` : `killed by ${signal}`;
          // Nothing that it has logged explains a SIGKILL, or an orderly end.
          const why = signal === "SIGKILL" || code === 0 ? null : lastWords(paths.postgresLog, logStart);
          postgres.#finish(why === null ? how : `${how}: ${why}`);
        });
        child.unref();
        resolve(postgres);
      });
    });
  }

  /** The postmaster that works on this data directory, if any. */
  static adopt(paths: NodePaths, onExit: StartOptions["onExit"]): PostgresProcess | null {
    const pid = livePid(join(paths.data, "postmaster.pid"));
    return pid === undefined ? null : new PostgresProcess(pid, true, onExit);
  }

  get running(): boolean {
    return this.#reason === null;
  }

  /**
   * Tells whether the process has ended. For an adopted process this also reports the end. A child's end is reported
   * by its exit event, a moment later.
   */
  checkDeath(): boolean {
    if (!this.running) {
      return true;
    }
    if (isAlive(this.pid, this.#startTicks)) {
      return false;
    }
    if (this.adopted) {
      this.#finish("ended (its exit status is unknown, because this sidecar didn't start it)");
    }
    return true;
  }

  signal(signal: NodeJS.Signals): void {
    if (this.running) {
      sendSignal(this.pid, signal);
    }
  }

  /**
   * A fast stop becomes an immediate one after a time without progress, and then a SIGKILL. Returns how the process
   * ended.
   */
  async stop(mode: "fast" | "immediate", timeoutMs: number): Promise<string> {
    if (mode === "fast") {
      this.signal("SIGINT");
      const advances = watchCheckpoint(this.pid);
      const patient = endHangingPrograms(this.pid, programPatienceMs);
      try {
        do {
          if (await this.endsWithin(timeoutMs)) {
            // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
            return "stopped (fast)";
          }
        } while (advances());
      } finally {
        patient();
      }
    }
    this.signal("SIGQUIT");
    // A postmaster that was stopped by a signal handles no other one until it continues.
    this.signal("SIGCONT");
    if (await this.endsWithin(quitTimeoutMs)) {
      // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
      return "stopped (immediate)";
    }
    this.signal("SIGKILL");
    if (await this.endsWithin(killTimeoutMs)) {
      return "killed because it didn't stop";
    }
    throw new Error(`postmaster ${this.pid} can't be killed`);
  }

  endsWithin(timeoutMs: number): Promise<boolean> {
    return new Promise((resolve) => {
      const finish = (ended: boolean): void => {
        clearTimeout(timer);
        void check?.stop();
        resolve(ended);
      };
      const timer = setTimeout(() => finish(false), timeoutMs);
      const check = this.adopted ? new Ticker(deathCheckMs, () => this.checkDeath()) : undefined;
      check?.start();
      void this.ended.then(() => finish(true));
    });
  }
}

const lastWordsBytes = 16_384;
const [logLevel, killedWords] = ["LOG:  ", " was terminated by signal 9"];

/** The newest FATAL or PANIC that this run has logged, so that the operator needn't look for it. */
function lastWords(log: string, fromByte: number): string | null {
  let file: number;
  try {
    file = openSync(log, "r");
  } catch {
    return null;
  }
  try {
    const { size } = fstatSync(file);
    // The log may have been rotated meanwhile.
    const start = Math.max(size < fromByte ? 0 : fromByte, size - lastWordsBytes);
    const bytes = Buffer.alloc(Math.max(0, size - start));
    readSync(file, bytes, 0, bytes.length, start);
    return lastComplaint(bytes.toString("utf8"));
  } finally {
    closeSync(file);
  }
}

export function lastComplaint(log: string): string | null {
  // All that follows the death of one process is a consequence of it.
  const killed = log.split("\n").find((line) => line.includes(killedWords) && line.includes(logLevel));
  if (killed !== undefined) {
    const who = killed.slice(killed.indexOf(logLevel) + logLevel.length, killed.indexOf(killedWords));
    return `${who}${killedWords}, as by the kernel's OOM killer when memory runs out`;
  }
  // Without a control file Postgres ends before it can log as usual.
  const found = [...log.matchAll(/\b(?:FATAL|PANIC): +(.+)|^postgres: (could not .+)/gm)].map((match) =>
    (match[1] ?? match[2] ?? "").trim(),
  );
  // What every client and background process is told when the server goes down explains nothing.
  const telling = found.filter(
    (text) => !/terminating|shutting down|starting up|not yet accepting|recovery mode/.test(text),
  );
  const last = telling.at(-1) ?? null;
  // The line that names the wrong setting comes before that message.
  const wrong = last !== null && /^configuration file .* contains errors$/.test(last);
  const said = wrong ? [...log.matchAll(/\bLOG: +(.+)/g)].map((match) => match[1] ?? "") : [];
  return said.findLast((text) => /parameter "|syntax error in file/.test(text)) ?? last;
}

/**
 * Kills the children of a postmaster that was killed, because they hold shared memory, and a walsender may still
 * send.
 */
export async function killLeftovers(data: string, timeoutMs: number): Promise<number> {
  const found = processesIn(data);
  for (const pid of found) {
    sendSignal(pid, "SIGKILL");
  }
  if (found.length > 0) {
    await poll(() => processesIn(data).length === 0, {
      what: `processes of a dead Postgres in ${data} to end`,
      timeoutMs,
      intervalMs: 5,
    });
  }
  return found.length;
}

/**
 * Postgres refuses to start if the number in one of its lock files belongs to any process of its user. The caller has
 * the node's lock, and has found no Postgres among the processes. One in another container would answer at its socket.
 */
export async function removeStaleLocks({ data, own, run }: NodePaths): Promise<void> {
  const locks = readdirSync(run).filter((name) => name.startsWith(".s.PGSQL.") && name.endsWith(".lock"));
  for (const lock of locks) {
    const socket = connect(join(run, lock.slice(0, -".lock".length)));
    const answers = await once(socket, "connect").then(
      () => true,
      (error: unknown) => codeOf(error) === "EAGAIN",
    );
    socket.destroy();
    if (answers) {
      throw new Error(`another Postgres runs in ${data}, perhaps in another container: stop it`);
    }
    rmSync(join(run, lock), { force: true });
  }
  // The gateway uses its socket whenever the file exists, and the next Postgres may be one that doesn't listen there.
  for (const name of existsSync(own) ? readdirSync(own) : []) {
    if (name.startsWith(".s.PGSQL.")) {
      rmSync(join(own, name), { force: true });
    }
  }
  rmSync(join(data, "postmaster.pid"), { force: true });
}

/** Every process of Postgres has the data directory as its working directory. */
export function processesIn(data: string): number[] {
  let directory: string;
  try {
    directory = realpathSync(data);
  } catch (error) {
    if (codeOf(error) === "ENOENT") {
      return [];
    }
    throw error;
  }
  return readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .map(Number)
    .filter((pid) => worksIn(pid, directory) && isAlive(pid) && isPostgres(pid));
}

function worksIn(pid: number, directory: string): boolean {
  try {
    return readlinkSync(`/proc/${pid}/cwd`) === directory;
  } catch {
    return false; // it has ended, or the pid belongs to another process now
  }
}

export function postmasterPid(data: string): number | null {
  try {
    const pid = Number(readFileSync(join(data, "postmaster.pid"), "utf8").split("\n")[0]);
    return Number.isInteger(pid) && pid > 1 ? pid : null;
  } catch (error) {
    if (codeOf(error) === "ENOENT") {
      return null;
    }
    throw error;
  }
}
