/** The memory and the cores that this process may use: the machine's, within the limits of its cgroups (v1 and v2). */
import { readFileSync } from "node:fs";
import { availableParallelism, totalmem } from "node:os";
import path from "node:path";

export type MachineSize = {
  readonly memoryBytes: number;
  /** What other programs leave of the machine's memory. Caches count as available. */
  readonly availableBytes: number;
  readonly cores: number;
};

/** A file that is missing or closed sets no limit. */
function textOf(...parts: string[]): string {
  try {
    return readFileSync(path.join(...parts), "utf8").trim();
  } catch {
    return "";
  }
}

/** "max", -1 and nothing mean that there is none. */
const limitOf = (value: number): number => (value > 0 ? value : Number.POSITIVE_INFINITY);

/**
 * Our cgroup's directory and those above it, because their limits hold, too. A container may see its own cgroup at the
 * mount point, under any name. `controller` is empty for v2.
 */
function cgroupsOf(root: string, controller: string): string[] {
  const own = textOf(root, "proc/self/cgroup")
    .split("\n")
    .map((line) => /^\d+:([^:]*):(.*)$/.exec(line) ?? [])
    .find(([, controllers]) => controllers?.split(",").includes(controller));
  const names = own?.[2]?.split("/").filter((name) => name !== "..") ?? [];
  return names.map((_, at) => path.join(root, "sys/fs/cgroup", controller, ...names.slice(0, at + 1)));
}

/** `root`: where /proc and /sys are. */
export function measureMachine(root = "/"): MachineSize {
  const numberIn = (...parts: string[]): number => Number(textOf(...parts));
  const unified = cgroupsOf(root, "");
  const memory = [
    totalmem(),
    ...unified.flatMap((group) => [numberIn(group, "memory.max"), numberIn(group, "memory.high")]),
    ...cgroupsOf(root, "memory").map((group) => numberIn(group, "memory.limit_in_bytes")),
  ];
  const cores = [
    availableParallelism(),
    ...unified.map((group) => {
      const [quota, period] = textOf(group, "cpu.max").split(" ");
      return Number(quota) / Number(period);
    }),
    ...cgroupsOf(root, "cpu").map(
      (group) => numberIn(group, "cpu.cfs_quota_us") / numberIn(group, "cpu.cfs_period_us"),
    ),
  ];
  const memoryBytes = Math.min(...memory.map(limitOf));
  const availableKiB = Number(/^MemAvailable: +(\d+)/m.exec(textOf(root, "proc/meminfo"))?.[1]);
  return {
    memoryBytes,
    availableBytes: Math.min(memoryBytes, limitOf(availableKiB * 1024)),
    cores: Math.ceil(Math.min(...cores.map(limitOf))),
  };
}

/**
 * The limit at which the kernel kills all processes of our cgroup, and not only the largest. Kubernetes sets that for
 * each container. Undefined: there is none.
 */
export function groupKillBytes(root = "/"): number | undefined {
  const groups = cgroupsOf(root, "");
  const bytes = Math.min(...groups.map((group) => limitOf(Number(textOf(group, "memory.max")))));
  return Number.isFinite(bytes) && groups.some((group) => textOf(group, "memory.oom.group") === "1")
    ? bytes
    : undefined;
}

/** How many bytes of huge pages of the default size our cgroups allow. Infinite: no limit is visible. */
export function hugePageLimitBytes(root = "/"): number {
  const kiB = Number(/^Hugepagesize: +(\d+)/m.exec(textOf(root, "proc/meminfo"))?.[1] ?? 2048);
  const size = kiB >= 2 ** 20 ? `${kiB / 2 ** 20}GB` : `${kiB / 2 ** 10}MB`;
  const limits = [
    ...cgroupsOf(root, "").map((group) => textOf(group, `hugetlb.${size}.max`)),
    ...cgroupsOf(root, "hugetlb").map((group) => textOf(group, `hugetlb.${size}.limit_in_bytes`)),
  ];
  // Without a limit, v2 says "max", and v1 gives a number near 2^63.
  return Math.min(...limits.filter((text) => /^\d{1,17}$/.test(text)).map(Number));
}
