/**
 * Quorate's programs, recognised by their command lines. That finds those that a pid file can't prove: the first release
 * didn't keep its files open, a file may have been removed, and another user's open files can't be seen.
 */
import { readdirSync, readFileSync, readlinkSync, statSync } from "node:fs";
import path from "node:path";
import { readJsonFile } from "./json-file.ts";

type Program = {
  readonly script: RegExp;
  readonly option: string;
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

/** Whether this other process is the program that `pidFile` is for, at work in that directory. */
export function runsProgramOf(pid: number, pidFile: string): boolean {
  const program = programs[path.basename(pidFile)];
  const [command = "", ...args] = argumentsOf(pid);
  const given = program && optionValue(args, program.option);
  if (program === undefined || given === undefined || pid === process.pid || args.includes("--check")) {
    return false;
  }
  const status = attempt(() => readFileSync(`/proc/${pid}/status`, "latin1")) ?? "";
  const isThread = !status.includes(`\nTgid:\t${pid}\n`);
  // Any user can choose a command line.
  const users = [0, attempt(() => statSync(path.dirname(pidFile)).uid)];
  const isStranger = !users.includes(Number(/\nUid:\t(\d+)/.exec(status)?.[1]));
  const cwd = attempt(() => readlinkSync(`/proc/${pid}/cwd`)) ?? "/";
  const scripts = /(^|\/)node[^/]*$/.test(command) ? args : [command];
  if (isThread || isStranger || !scripts.some((each) => program.script.test(path.resolve(cwd, each)))) {
    return false;
  }
  const named = path.resolve(cwd, given);
  const directory = attempt(() => program.directory(named)) ?? path.dirname(named);
  // In another container the same path is another directory.
  const root = attempt(() => statSync(`/proc/${pid}/root`)) === undefined ? "" : `/proc/${pid}/root`;
  return isSameFile(`${root}${directory}`, path.dirname(pidFile));
}

/** All such processes, whatever the file says. */
export function programsOf(pidFile: string): number[] {
  const pids = readdirSync("/proc").map(Number).filter(Boolean);
  return pids.filter((pid) => runsProgramOf(pid, pidFile));
}
