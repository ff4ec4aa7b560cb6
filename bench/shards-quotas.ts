/** Gives each shard of bench/shards.ts the same share of a processor, by a cgroup (v1 or v2) for all of its nodes. */
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { descendants, messageOf, poll } from "@quorate/common";

/** Short, because clients queue at a shard that has used its share, and the others then lack work. */
const periodUs = 10_000;

/** That of this process, so that its limits still hold. */
function ownCgroup(): string {
  const lines = readFileSync("/proc/self/cgroup", "utf8").split("\n");
  const entries = lines.map((line) => line.split(":"));
  const old = entries.find(([, controllers]) => controllers?.split(",").includes("cpu"));
  const unified = entries.find(([id]) => id === "0");
  return path.join("/sys/fs/cgroup", old === undefined ? "" : "cpu", (old ?? unified)?.[2] ?? "");
}

export class Quotas {
  readonly #parent: string;
  readonly #groups: string[] = [];

  /** `parent`: a cgroup in which this user may make others. */
  constructor(parent = ownCgroup()) {
    this.#parent = parent;
  }

  get #isUnified(): boolean {
    return !existsSync(path.join(this.#parent, "cpu.cfs_quota_us"));
  }

  /** Makes a cgroup with a quota of so many cores, and gives its number. */
  add(cores: number): number {
    const group = path.join(this.#parent, `quorate-bench-${process.pid}-${this.#groups.length + 1}`);
    if (!(cores * periodUs >= 1_000)) {
      throw new Error(`a quota must be at least ${1_000 / periodUs} cores`);
    }
    try {
      if (this.#isUnified) {
        writeFileSync(path.join(this.#parent, "cgroup.subtree_control"), "+cpu", { flag: "r+" });
      }
      mkdirSync(group);
      this.#groups.push(group);
      this.#limit(group, Math.round(cores * periodUs));
    } catch (error) {
      const advice =
        "Run as root, or give --cgroup a directory that is delegated to you and has no processes.";
      throw new Error(`no quota can be set in ${this.#parent}: ${messageOf(error)}. ${advice}`);
    }
    return this.#groups.length - 1;
  }

  #limit(group: string, quotaUs: number | undefined): void {
    if (this.#isUnified) {
      writeFileSync(path.join(group, "cpu.max"), `${quotaUs ?? "max"} ${periodUs}`);
    } else {
      writeFileSync(path.join(group, "cpu.cfs_period_us"), `${periodUs}`);
      writeFileSync(path.join(group, "cpu.cfs_quota_us"), `${quotaUs ?? -1}`);
    }
  }

  /** Moves a process there, with all that it has started or will start. */
  put(number: number, pid: number): void {
    const move = (each: number) =>
      writeFileSync(path.join(this.#groups[number] as string, "cgroup.procs"), `${each}`);
    move(pid);
    for (const child of descendants(pid)) {
      try {
        move(child.pid);
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== "ESRCH") {
          throw error;
        }
      }
    }
  }

  lift(): void {
    for (const group of this.#groups) {
      this.#limit(group, undefined);
    }
  }

  /** After their processes have been stopped. */
  async remove(): Promise<void> {
    for (const group of this.#groups.splice(0)) {
      const isEmpty = () => readFileSync(path.join(group, "cgroup.procs"), "utf8") === "";
      await poll(isEmpty, { what: `the processes in ${group} to end`, timeoutMs: 30_000 });
      rmdirSync(group);
    }
  }
}
