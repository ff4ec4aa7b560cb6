/**
 * Quorate's programs, recognised by their command lines. That finds those that a pid file can't prove: the first release
 * didn't keep its files open, a file may have been removed, and another user's open files can't be seen.
 */
import { readdirSync, readFileSync, readlinkSync, statSync } from "node:fs";
import path from "node:path";
import { readJsonFile } from "./json-file.ts";

type Program = {
  readonly script: RegExp;
  /** Without one, the first argument. */
  readonly option?: string;
  /** Where its pid file is, given the value of the option. */
  readonly directory: (given: string) => string;
};

const nodeDirectory = (config: string): string =>
  path.resolve(path.dirname(config), readJsonFile<{ dir?: string }>(config).dir ?? ".");

/** By the name of the pid file. Other releases have them at other paths, but these ends stay. */
const programs: Readonly<Record<string, Program>> = {
  "supervisor.pid": { script: /\/supervisor-main\.[jt]s$/, option: "--dir", directory: (dir) => dir },
  "orchestrator.pid": { script: /\/orchestrator-main\.[jt]s$/, option: "--config", directory: path.dirname },
  "sidecar.pid": { script: /\/sidecar\/src\/main\.[jt]s$/, option: "--config", directory: nodeDirectory },
  "gateway.pid": { script: /\/gateway\/src\/main\.[jt]s$/, option: "--config", directory: path.dirname },
  "agent.pid": { script: /\/fleet\/(src\/)?agent-main\.[jt]s$/, directory: (dir) => dir },
  "sidecars.pid": { script: /\/sidecar\/src\/shared\/main\.[jt]s$/, directory: (dir) => dir },
  "orchestrators.pid": { script: /\/orchestrator\/src\/fleet\/main\.[jt]s$/, directory: (dir) => dir },
  "postmaster.pid": { script: /\/postgres$/, option: "-D", directory: (dir) => dir },
};

function attempt<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

export function isSameFile(one: string, other: string): boolean {
  const [a, b] = [one, other].map((file) => attempt(() => statSync(file)));
  return a !== undefined && a.dev === b?.dev && a.ino === b.ino;
}

export const argumentsOf = (pid: number): string[] =>
  attempt(() => readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0")) ?? [];

function optionValue(args: readonly string[], option: string): string | undefined {
  const joined = args.find((each) => each.startsWith(`${option}=`))?.slice(option.length + 1);
  return args.includes(option) ? args[args.indexOf(option) + 1] : joined;
}

/** A number from its status, like "Uid". */
const statusOf = (pid: number, name: string): number =>
  Number(
    attempt(() => readFileSync(`/proc/${pid}/status`, "latin1").split(`\n${name}:\t`)[1]?.split(/\s/)[0]),
  );

/** Whether this other process is the program that `pidFile` is for, at work in that directory. */
export function runsProgramOf(pid: number, pidFile: string): boolean {
  const program = programs[path.basename(pidFile)];
  const args = argumentsOf(pid);
  if (program === undefined || pid === process.pid || args.includes("--check")) {
    return false;
  }
  const cwd = attempt(() => readlinkSync(`/proc/${pid}/cwd`)) ?? "/";
  const scripts = /(^|\/)node[^/]*$/.test(args[0] ?? "") ? args : args.slice(0, 1);
  const at = scripts.findIndex((each) => program.script.test(path.resolve(cwd, each)));
  const given = program.option === undefined ? args[at + 1] : optionValue(args, program.option);
  // A thread has the command line of its process.
  if (at < 0 || given === undefined || statusOf(pid, "Tgid") !== pid) {
    return false;
  }
  const named = path.resolve(cwd, given);
  const directory = attempt(() => program.directory(named)) ?? path.dirname(named);
  // In another container the same path is another directory.
  const root = attempt(() => statSync(`/proc/${pid}/root`)) === undefined ? "" : `/proc/${pid}/root`;
  return isSameFile(`${root}${directory}`, path.dirname(pidFile));
}

/** All such processes, whatever the file says. Anybody can choose a command line, so only root's and the owner's count. */
export function programsOf(pidFile: string): number[] {
  const users = [0, attempt(() => statSync(path.dirname(pidFile)).uid)];
  const pids = readdirSync("/proc").map(Number).filter(Boolean);
  return pids.filter((pid) => runsProgramOf(pid, pidFile) && users.includes(statusOf(pid, "Uid")));
}
