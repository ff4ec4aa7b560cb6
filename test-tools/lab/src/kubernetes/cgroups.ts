/** The laboratory's control groups (v1). They are below those of this process, so its limits hold for the pods, too. */
import { existsSync, mkdirSync, readdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";

/** One for each hierarchy. */
export function cgroupsOf(name: string): { controllers: string; mount: string; directory: string }[] {
  const lines = readFileSync("/proc/self/cgroup", "utf8").matchAll(/^\d+:([^:\n]+):(.*)$/gm);
  return [...lines]
    .map(([, controllers = "", own = ""]) => {
      const mount = `/sys/fs/cgroup/${controllers.replace("name=", "")}`;
      return { controllers, mount, directory: path.join(mount, own, name) };
    })
    .filter(({ mount }) => existsSync(mount));
}

export function makeCgroups(name: string): void {
  for (const { controllers, directory } of cgroupsOf(name)) {
    mkdirSync(directory, { recursive: true });
    for (const file of controllers === "cpuset" ? ["cpuset.cpus", "cpuset.mems"] : []) {
      writeFileSync(`${directory}/${file}`, readFileSync(`${directory}/../${file}`));
    }
    if (existsSync(`${directory}/cpu.shares`)) {
      // By default, all four machines together would weigh as much as one process.
      writeFileSync(`${directory}/cpu.shares`, "4096");
    }
  }
}

function remove(directory: string): boolean {
  try {
    for (const entry of readdirSync(directory, { withFileTypes: true }).filter((each) =>
      each.isDirectory(),
    )) {
      remove(path.join(directory, entry.name));
    }
    rmdirSync(directory);
  } catch {
    // a process is still ending, or the group is gone
  }
  return !existsSync(directory);
}

/** Waits until their processes have ended. */
export async function removeCgroups(name: string): Promise<void> {
  for (const { directory } of cgroupsOf(name)) {
    await poll(() => remove(directory), { what: `${directory} to be empty`, timeoutMs: 120_000 });
  }
}
