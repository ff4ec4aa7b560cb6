/**
 * Pid files. A number proves nothing: after a power cut, and in every new container, it soon belongs to another
 * process or thread. So a program keeps its file open and locked, and the kernel ends that when the program ends.
 */

import { spawnSync } from "node:child_process";
import * as fs from "node:fs";
import path from "node:path";
import { commonErrors } from "./error-codes.ts";
import { needLinux } from "./platform.ts";
import { commandLine, isAlive, sendSignal, waitForExit } from "./processes.ts";
import { argumentsOf, isSameFile, programsOf, runsProgramOf } from "./running-programs.ts";

const takenExitCode = 75;

const pidIn = (text: string): number => Number(text.split("\n")[0]);

/** Returns false if another process has the lock. */
function lockOrClose(fd: number, file: string): boolean {
  // Node has no flock(). The lock belongs to the open file, so it stays with us when this program has ended.
  const flock = spawnSync("flock", ["--nonblock", `--conflict-exit-code=${takenExitCode}`, "3"], {
    stdio: ["ignore", "ignore", "pipe", fd],
  });
  if (flock.status !== 0) {
    fs.closeSync(fd);
    if (flock.status !== takenExitCode) {
      throw commonErrors.error(
        "command_failed",
        `can't lock ${file}: ${flock.error?.message ?? flock.stderr}`,
      );
    }
  }
  return flock.status === 0;
}

/** A lock that leaves no file behind. Undefined: another process has it. */
export function lockDirectory(directory: string): Disposable | undefined {
  needLinux(`locking ${directory}`);
  const fd = fs.openSync(directory, "r");
  return lockOrClose(fd, directory) ? { [Symbol.dispose]: () => fs.closeSync(fd) } : undefined;
}

/** Returns what removes the file at an orderly end. Undefined: another process has it, perhaps in another container. */
export function takePidFile(file: string): (() => void) | undefined {
  needLinux(`locking ${file}`);
  const { O_RDWR, O_CREAT, O_NOFOLLOW } = fs.constants;
  const fd = fs.openSync(file, O_RDWR | O_CREAT | O_NOFOLLOW, 0o600); // whoever can read it can lock it
  if (!lockOrClose(fd, file)) {
    return undefined;
  }
  if (!isSameFile(`/proc/self/fd/${fd}`, file)) {
    fs.closeSync(fd); // its last owner has just removed it
    return takePidFile(file);
  }
  if (runsProgramOf(pidIn(fs.readFileSync(fd, "utf8")), file)) {
    fs.closeSync(fd); // the first release took no lock
    return undefined;
  }
  try {
    fs.ftruncateSync(fd, fs.writeSync(fd, `${process.pid}\n`, 0));
  } catch (error) {
    fs.closeSync(fd); // or the lock would outlast a full disk
    throw error;
  }
  return () => {
    fs.rmSync(file, { force: true });
    fs.closeSync(fd);
  };
}

/** PostgreSQL doesn't keep its file open, but it works in that directory. */
function holds(pid: number, file: string): boolean {
  if (path.basename(file) === "postmaster.pid") {
    return isSameFile(path.dirname(file), `/proc/${pid}/cwd`);
  }
  try {
    return fs.readdirSync(`/proc/${pid}/fd`).some((fd) => isSameFile(file, `/proc/${pid}/fd/${fd}`));
  } catch {
    return false;
  }
}

/** A path may be spelt in another way, as through a symbolic link. */
const mentions = (pid: number, mark: string): boolean =>
  commandLine(pid).includes(mark) ||
  (path.isAbsolute(mark) && argumentsOf(pid).some((each) => path.isAbsolute(each) && isSameFile(each, mark)));

/** The pid in a pid file, if that process still owns the file, and its command line mentions `mark`. */
export function livePid(file: string, mark = ""): number | undefined {
  try {
    const pid = pidIn(fs.readFileSync(file, "utf8"));
    const owns = pid > 1 && isAlive(pid) && (holds(pid, file) || runsProgramOf(pid, file));
    return owns && mentions(pid, mark) ? pid : undefined;
  } catch {
    return undefined;
  }
}

/** Also those that the file doesn't name. For whoever must be sure that nothing runs. */
export function livePids(file: string, mark = ""): number[] {
  const named = livePid(file, mark);
  return [...new Set([...(named === undefined ? [] : [named]), ...programsOf(file)])];
}

/** Ends the process of a pid file, whose parent has died before it, if it lives. */
export async function killLeftover(
  pidFile: string,
  mark: string,
  found: (pid: number) => void,
): Promise<void> {
  const pid = livePid(pidFile, mark);
  if (pid === undefined) {
    return;
  }
  found(pid);
  sendSignal(pid, "SIGKILL");
  await waitForExit(pid, { timeoutMs: 10_000 });
}
