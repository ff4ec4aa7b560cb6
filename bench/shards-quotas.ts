/** Limits the processor time of groups of processes, such as those of one shard, by a cgroup (v1 or v2) for each. */
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { descendants, messageOf, poll, run } from "@quorate/common";
import { unlessEnded } from "./lib/usage.ts";

/** That of this process, so that its limits still hold. */
function ownCgroup(): string {
  const lines = readFileSync("/proc/self/cgroup", "utf8").split("\n");
  const entries = lines.map((line) => line.split(":"));
  const old = entries.find(([, controllers]) => controllers?.split(",").includes("cpu"));
  const unified = entries.find(([id]) => id === "0");
  return path.join("/sys/fs/cgroup", old === undefined ? "" : "cpu", (old ?? unified)?.[2] ?? "");
}

/** Changes a group's quota. Undefined lifts it. */
export type Quota = (cores: number | undefined) => void;

export class Quotas {
  readonly #parent: string;
  readonly #periodUs: number;
  readonly #groups: string[] = [];

  /**
   * `parent`: a cgroup in which this user may make others. The period should be short, because a group that has used its
   * share stands still for the rest of it. The kernel wants a share of at least 1 ms.
   */
  constructor(parent = ownCgroup(), periodUs = 10_000) {
    this.#parent = parent;
    this.#periodUs = periodUs;
  }

  get #isUnified(): boolean {
    return !existsSync(path.join(this.#parent, "cpu.cfs_quota_us"));
  }

  /** These processes, with all that they have started or will start, share so many cores from now on. */
  limit(pids: readonly number[], cores: number): Quota {
    const group = path.join(this.#parent, `quorate-bench-${process.pid}-${this.#groups.length + 1}`);
    if (!(cores * this.#periodUs >= 1_000)) {
      throw new Error(`a quota must be at least ${1_000 / this.#periodUs} cores`);
    }
    try {
      if (this.#isUnified) {
        writeFileSync(path.join(this.#parent, "cgroup.subtree_control"), "+cpu", { flag: "r+" });
      }
      mkdirSync(group);
      this.#groups.push(group);
      this.#setQuota(group, cores);
    } catch (error) {
      const advice =
        "Run as root, or give --cgroup a directory that is delegated to you and has no processes.";
      throw new Error(`no quota can be set in ${this.#parent}: ${messageOf(error)}. ${advice}`);
    }
    move(
      pids.flatMap((pid) => [pid, ...descendants(pid).map((each) => each.pid)]),
      group,
    );
    return (now) => this.#setQuota(group, now);
  }

  #setQuota(group: string, cores: number | undefined): void {
    const quotaUs = cores && Math.round(cores * this.#periodUs);
    if (this.#isUnified) {
      writeFileSync(path.join(group, "cpu.max"), `${quotaUs ?? "max"} ${this.#periodUs}`);
    } else {
      writeFileSync(path.join(group, "cpu.cfs_period_us"), `${this.#periodUs}`);
      writeFileSync(path.join(group, "cpu.cfs_quota_us"), `${quotaUs ?? -1}`);
    }
  }

  /** The processes go back to this process's cgroup. */
  async remove(): Promise<void> {
    for (const group of this.#groups.splice(0)) {
      const isEmpty = (): boolean => {
        const pids = readFileSync(path.join(group, "cgroup.procs"), "utf8").split("\n").filter(Boolean);
        move(pids.map(Number), ownCgroup());
        return pids.length === 0;
      };
      await poll(isEmpty, { what: `the processes to leave ${group}`, timeoutMs: 30_000 });
      rmdirSync(group);
    }
  }
}

/** The numbers of the cores on which this process may run. */
export function allowedCores(): number[] {
  const list = /^Cpus_allowed_list:\s*(\S+)/m.exec(readFileSync("/proc/self/status", "utf8"))?.[1] ?? "";
  return list.split(",").flatMap((span) => {
    const [first = 0, last = first] = span.split("-").map(Number);
    return Array.from({ length: last - first + 1 }, (_, at) => first + at);
  });
}

/** This process, with all that it has started or will start, runs only on that core from now on. */
export async function keepOn(core: number, root: number): Promise<void> {
  const pin = (pid: number, okCodes: readonly number[]) =>
    run("taskset", ["--all-tasks", "--cpu-list", "--pid", `${core}`, `${pid}`], { okCodes });
  await pin(root, [0]);
  for (const { pid } of descendants(root)) {
    await pin(pid, [0, 1]); // it may have ended
  }
}

function move(pids: readonly number[], group: string): void {
  for (const pid of pids) {
    unlessEnded(() => writeFileSync(path.join(group, "cgroup.procs"), `${pid}`));
  }
}
