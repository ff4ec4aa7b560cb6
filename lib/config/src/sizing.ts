/**
 * Settings that follow the machine (docs/production.md). Pure. None of the five limits that followers must match is among
 * them, so the nodes of a cluster may differ in size.
 */
import { formatBytes, type MachineSize, parseSize } from "@quorate/common";
import { ConfigError } from "./config-file.ts";

const MB = 2 ** 20;
const GB = 2 ** 30;

/** What an operator has stated for each node. */
export type Budget = {
  readonly memoryBytes?: number | undefined;
  readonly cores?: number | undefined;
  readonly diskBytes?: number | undefined;
};

export type Neighbours = {
  /** That share the machine, with this one. On a fleet's host: as many as it may get. */
  readonly nodes: number;
  readonly isTenant: boolean;
  /** It has a twin, or is one. */
  readonly isDoubled: boolean;
};

export type ComputeShare = { readonly memoryBytes: number; readonly cores: number };
export type DiskShare = { readonly totalBytes: number; readonly freeBytes: number };

/** `basis`: what the value follows from, in words. */
export type Sized = Readonly<Record<string, { readonly value: string | number; readonly basis: string }>>;

export function budgetIn(environment: Readonly<Record<string, string | undefined>>): Budget {
  const read = (name: string, example: string, parse: (text: string) => number | undefined) => {
    const text = environment[name];
    const value = text ? parse(text) : undefined;
    if (text && value === undefined) {
      throw new ConfigError(`${name} is "${text}": write it like ${example}`);
    }
    return value;
  };
  const size = (text: string): number | undefined => {
    const bytes = /^\d{1,16}$/.test(text) ? Number(text) : parseSize(text);
    return bytes !== undefined && bytes >= MB ? bytes : undefined;
  };
  const count = (text: string): number | undefined =>
    /^[1-9]\d{0,4}$/.test(text) ? Number(text) : undefined;
  return {
    memoryBytes: read("QUORATE_NODE_MEMORY", "4GB", size),
    cores: read("QUORATE_NODE_CORES", "4", count),
    diskBytes: read("QUORATE_NODE_DISK", "100GB", size),
  };
}

/** Buffers take a quarter of the share, so they never take more than half of what other programs have left. */
export function computeShareOf(
  machine: MachineSize,
  { nodes, isDoubled }: Neighbours,
  budget: Budget,
): ComputeShare {
  const parts = isDoubled ? 2 : 1;
  const fair = Math.min(machine.memoryBytes, 2 * machine.availableBytes) / nodes;
  return {
    memoryBytes: Math.floor(Math.min(fair, budget.memoryBytes ?? fair) / parts),
    cores: Math.max(1, Math.floor(Math.min(machine.cores, budget.cores ?? machine.cores / nodes) / parts)),
  };
}

export function diskShareOf(disk: DiskShare, { nodes, isDoubled }: Neighbours, budget: Budget): DiskShare {
  const totalBytes = budget.diskBytes ?? disk.totalBytes / nodes;
  return { totalBytes, freeBytes: Math.min(totalBytes, disk.freeBytes / nodes) / (isDoubled ? 2 : 1) };
}

/** For the sidecar, the gateway, and Postgres's own processes. */
const overheadBytes = 256 * MB;

const within = (least: number, value: number, most: number): number => Math.max(least, Math.min(value, most));
const inSteps = (bytes: number, step: number): number => bytes - (bytes % step);
/** Free space changes all the time. The settings change only when it has doubled or halved. */
const powerOfTwo = (bytes: number): number => 2 ** Math.floor(Math.log2(Math.max(1, bytes)));
const sizeText = (bytes: number): string => (bytes % GB === 0 ? `${bytes / GB}GB` : `${bytes / MB}MB`);

/** Where the result would be PostgreSQL's default or less, the setting is left out. */
export function computeSettings({ memoryBytes, cores }: ComputeShare, isTenant: boolean): Sized {
  const memory = (bytes: number) => ({
    value: sizeText(bytes),
    basis: `${formatBytes(memoryBytes)} of memory`,
  });
  const workers = (value: number) => ({ value, basis: `${cores} cores` });
  const part = (share: number): number => inSteps((memoryBytes - overheadBytes) * share, 16 * MB);
  const maintenance = Math.min(part(1 / 32), GB);
  // Each worker needs memory, too.
  const usable = Math.min(cores, Math.floor(memoryBytes / GB));
  // Parallel workers come out of max_worker_processes, which is 8 unless an operator has raised it.
  const parallel = Math.min(Math.floor(usable / 2), 4);
  const vacuums = Math.min(Math.floor(usable / 4), 6);
  return {
    shared_buffers: memory(within((isTenant ? 16 : 64) * MB, part(1 / 4), 256 * GB)),
    ...(part(3 / 4) > 4 * GB && { effective_cache_size: memory(part(3 / 4)) }),
    ...(maintenance > 64 * MB && { maintenance_work_mem: memory(maintenance) }),
    ...(parallel > 2 && {
      max_parallel_workers_per_gather: workers(parallel),
      max_parallel_maintenance_workers: workers(parallel),
    }),
    ...(vacuums > 3 && { autovacuum_max_workers: workers(vacuums) }),
  };
}

/**
 * If the machine has huge pages that our cgroup may not use, mmap() still succeeds, and Postgres dies of SIGBUS when it
 * touches them. A pod that asks for none has a limit of 0, which its container can't always see.
 */
export function hugePageSettings(limitBytes: number, isPod: boolean): Sized {
  return limitBytes === 0 || (isPod && !Number.isFinite(limitBytes))
    ? { huge_pages: { value: "off", basis: "the container has no huge pages" } }
    : {};
}

/** WAL shrinks with a small disk. It grows only into space that is free, and takes less than a fifth of that. */
export function diskSettings({ totalBytes, freeBytes }: DiskShare, isTenant: boolean): Sized {
  const sized = (usual: number, ofTenant: number, freeShare: number, most: number) => {
    const least = isTenant ? ofTenant : within(usual / 8, powerOfTwo((usual * totalBytes) / (8 * GB)), usual);
    const bytes = within(least, powerOfTwo(freeBytes * freeShare), most);
    const free = `${formatBytes(freeBytes)} of free disk`;
    const basis = bytes > least ? free : `the least for ${formatBytes(totalBytes)} of disk; ${free}`;
    return { value: sizeText(bytes), basis };
  };
  return {
    max_wal_size: sized(GB, 256 * MB, 1 / 32, 16 * GB),
    wal_keep_size: sized(GB, 64 * MB, 1 / 128, 8 * GB),
    max_slot_wal_keep_size: sized(4 * GB, 4 * GB, 1 / 8, 128 * GB),
    ...(isTenant && { min_wal_size: { value: "32MB", basis: "a fleet's database" } }),
  };
}

/** One thread of a gateway keeps about eight cores of Postgres busy. */
export function gatewayWorkersFor({ memoryBytes, cores }: ComputeShare): number {
  return within(1, Math.floor(Math.min(cores / 8, memoryBytes / (4 * GB))), 4);
}
