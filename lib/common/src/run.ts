/** Runs a program to its end, with bounds on time and output. */
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { getPriority, setPriority } from "node:os";
import { commonErrors } from "./error-codes.ts";
import { messageOf } from "./errors.ts";
import type { OsUser } from "./os-user.ts";
import { killTree, type ProcessFacts, processFacts } from "./processes.ts";

export type RunOptions = {
  readonly cwd?: string;
  /** Added to our own environment; undefined removes a variable. */
  readonly env?: Readonly<Record<string, string | undefined>>;
  readonly input?: string;
  readonly timeoutMs?: number;
  /** A deadline that follows progress: it ends a program that neither prints nor reads anything for so long. */
  readonly idleTimeoutMs?: number;
  readonly signal?: AbortSignal;
  /** Run as this user (only root can). */
  readonly user?: OsUser;
  /**
   * Niceness of the program and its children, unless ours is higher: 0 (usual) to 19 (only when the machine is idle).
   */
  readonly niceness?: number;
  /** Exit codes that are no failure, default [0]. */
  readonly okCodes?: readonly number[];
  /** Only for logs: so much of the end of each stream is kept. Without it the output is whole, or the call fails. */
  readonly maxOutputBytes?: number;
  /** Called with each piece of output as it comes. */
  readonly onOutput?: (chunk: string) => void;
  /** Takes standard output of any size as it comes. If it throws, the program is ended and the call fails. */
  readonly onStdout?: (chunk: Buffer) => void;
  /**
   * For a program that may hang in the kernel. A time-out or an abort kills its descendants, too. This is told which
   * processes were killed.
   */
  readonly onKilled?: (processes: readonly ProcessFacts[]) => void;
};

export type RunResult = {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
};

/** Half of the longest string that Node can hold. */
const maxWholeBytes = 256 * 1024 ** 2;
/** Of output that `onStdout` has taken, for the message of a failure. */
const streamedEndBytes = 64 * 1024;
/** A process that waits for a hanging disk outlives SIGKILL, and its children keep the pipes open. */
const killWaitMs = 1_000;

/** Collects the last `maxBytes` of a stream. */
function tailOf(maxBytes: number) {
  let chunks: Buffer[] = [];
  let size = 0;
  return {
    push(chunk: Buffer) {
      chunks.push(chunk);
      size += chunk.length;
      if (size > 2 * maxBytes) {
        chunks = [Buffer.concat(chunks).subarray(-maxBytes)];
        size = maxBytes;
      }
    },
    text: () => Buffer.concat(chunks).subarray(-maxBytes).toString("utf8"),
  };
}

/** From files, pipes and sockets. Undefined: the kernel doesn't tell us. */
function bytesReadBy(pid: number | undefined): string | undefined {
  try {
    return /^rchar: (\d+)/.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1];
  } catch {
    return undefined;
  }
}

function lastLines(text: string, count: number): string {
  return text.trimEnd().split("\n").slice(-count).join("\n");
}

/** Of a program that was just started, before it has started others: they inherit it. */
export function lowerPriority(pid: number | undefined, niceness: number | undefined): void {
  if (pid === undefined || niceness === undefined) {
    return;
  }
  try {
    setPriority(pid, Math.max(getPriority(), niceness));
  } catch {
    // it has ended already
  }
}

/** Rejects with `command_failed` for any other exit code than `okCodes`, a signal, a time-out, or too much output. */
export function run(command: string, args: readonly string[], options: RunOptions = {}): Promise<RunResult> {
  const user = options.user;
  const userEnv = user === undefined ? {} : { HOME: user.home, USER: user.name, LOGNAME: user.name };
  const shown = [command, ...args].join(" ");
  return new Promise((resolve, reject) => {
    // Before spawn() listens: its SIGTERM would cut the descendants loose.
    const onAbort = (): void => {
      if (options.onKilled !== undefined) {
        killAll();
        letGo();
      }
    };
    options.signal?.addEventListener("abort", onAbort);
    const child = spawn(command, args, {
      cwd: options.cwd,
      env: { ...process.env, ...userEnv, ...options.env },
      stdio: ["pipe", "pipe", "pipe"],
      ...(user === undefined ? {} : { uid: user.uid, gid: user.gid }),
      ...(options.signal === undefined ? {} : { signal: options.signal }),
    });
    lowerPriority(child.pid, options.niceness);
    const { maxOutputBytes, onStdout, timeoutMs, idleTimeoutMs } = options;
    const stdoutEndBytes = maxOutputBytes ?? (onStdout === undefined ? undefined : streamedEndBytes);
    const stdout = tailOf(stdoutEndBytes ?? maxWholeBytes);
    const stderr = tailOf(maxOutputBytes ?? maxWholeBytes);
    const timers: NodeJS.Timeout[] = [];
    const after = (ms: number | undefined, work: () => void): NodeJS.Timeout | undefined => {
      const timer = ms === undefined ? undefined : setTimeout(work, ms);
      timers.push(...(timer === undefined ? [] : [timer]));
      return timer;
    };
    let killedFor: string | null = null;
    let isSettled = false;
    const settle = (): void => {
      isSettled = true;
      timers.forEach(clearTimeout);
      options.signal?.removeEventListener("abort", onAbort);
    };
    const killAll = (): void => {
      if (child.pid !== undefined && child.exitCode === null && child.signalCode === null) {
        options.onKilled?.(killTree(child.pid).flatMap((pid) => processFacts(pid) ?? []));
      }
      child.kill("SIGKILL");
    };
    const letGo = (): void => {
      child.stdout.destroy();
      child.stderr.destroy();
      child.unref();
    };
    let timedOutMs: number | undefined;
    const finish = (code: number | null, signal: NodeJS.Signals | null): void => {
      if (isSettled) {
        return;
      }
      settle();
      const result = { code: code ?? -1, stdout: stdout.text(), stderr: stderr.text() };
      if (killedFor === null && code !== null && (options.okCodes ?? [0]).includes(code)) {
        resolve(result);
        return;
      }
      const how = killedFor ?? signal ?? `exit code ${code}`;
      const words = (result.stderr.trim() === "" ? result.stdout : result.stderr).slice(-streamedEndBytes);
      const output = lastLines(words, 15);
      reject(
        commonErrors.error("command_failed", `${shown}: ${how}${output === "" ? "" : `\n${output}`}`, {
          details: { command, args, ...result, ...(timedOutMs !== undefined && { timedOutMs }) },
        }),
      );
    };
    const kill = (why: string, afterMs?: number): void => {
      if (killedFor !== null || isSettled) {
        return;
      }
      killedFor = why;
      timedOutMs = afterMs;
      killAll();
      after(killWaitMs, () => {
        letGo();
        finish(null, "SIGKILL");
      });
    };
    after(timeoutMs, () => kill(`not done after ${timeoutMs} ms`, timeoutMs));
    let bytesRead: string | undefined;
    const idle = after(idleTimeoutMs, () => {
      const before = bytesRead;
      bytesRead = bytesReadBy(child.pid);
      if (bytesRead === before) {
        kill(`not done after ${idleTimeoutMs} ms without progress`, idleTimeoutMs);
      } else {
        idle?.refresh();
      }
    });
    const listen = (
      keep: ReturnType<typeof tailOf>,
      mustBeWhole: boolean,
      take?: (chunk: Buffer) => void,
    ) => {
      let bytes = 0;
      return (chunk: Buffer): void => {
        if (isSettled || killedFor !== null) {
          return;
        }
        bytes += chunk.length;
        if (mustBeWhole && bytes > maxWholeBytes) {
          kill(`its output is longer than ${maxWholeBytes} bytes`);
          return;
        }
        idle?.refresh();
        keep.push(chunk);
        try {
          take?.(chunk);
          options.onOutput?.(chunk.toString("utf8"));
        } catch (error) {
          kill(`its output can't be read: ${messageOf(error)}`);
        }
      };
    };
    child.stdout.on("data", listen(stdout, stdoutEndBytes === undefined, onStdout));
    child.stderr.on("data", listen(stderr, maxOutputBytes === undefined));
    child.stdin.on("error", () => undefined); // a child that doesn't read its input is no failure of ours
    child.stdin.end(options.input ?? "");
    child.on("error", (error) => {
      settle();
      if (options.signal?.aborted === true) {
        reject(options.signal.reason);
      } else {
        reject(commonErrors.error("command_failed", `could not start ${command}`, { cause: error }));
      }
    });
    child.on("close", finish);
  });
}
