/** Measures the memory and the disk space that a cluster uses, and how busy its host is. */
import { readFileSync } from "node:fs";
import { readdir, readFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";

type Figures = Record<string, number>;

/** In MB. Files may vanish meanwhile, which `du` reports with exit code 1. */
async function sizeOf(directory: string): Promise<number> {
  const { stdout } = await run("du", ["-sk", directory], { okCodes: [0, 1] });
  return (Number.parseInt(stdout, 10) || 0) / 1024;
}

/** In MB, with shared pages divided among those who use them. */
async function memoryOf(pids: readonly number[]): Promise<number> {
  const texts = await Promise.all(
    pids.map((pid) => readFile(`/proc/${pid}/smaps_rollup`, "utf8").catch(() => "")),
  );
  return texts.reduce((sum, text) => sum + Number(/^Pss:\s+(\d+)/m.exec(text)?.[1] ?? 0) / 1024, 0);
}

async function ofNode(lab: LabCluster, id: string): Promise<Figures> {
  const node = paths.node(lab.open.dir, id);
  const postgres = lab.postgresPids(id);
  const wal = path.join(node, "data", "pg_wal");
  const [all, data, walSize, logs] = [
    await sizeOf(node),
    await sizeOf(path.join(node, "data")),
    await sizeOf(wal),
    await sizeOf(path.join(node, "log")),
  ];
  const files = await readdir(wal).catch((): string[] => []);
  return {
    "memory of PostgreSQL": await memoryOf(postgres),
    "memory of sidecar and gateway": await memoryOf(
      lab.net.pids(id).filter((pid) => !postgres.includes(pid)),
    ),
    data: data - walSize,
    WAL: walSize,
    "timeline files": files.filter((name) => name.endsWith(".history")).length,
    logs,
    "other files": all - data - logs,
  };
}

/** For each figure of a node, the highest one of all nodes. */
export async function measureResources(lab: LabCluster): Promise<Figures> {
  const highest: Figures = {};
  for (const id of lab.ids) {
    for (const [name, value] of Object.entries(await ofNode(lab, id))) {
      highest[name] = Math.max(highest[name] ?? 0, Math.round(value));
    }
  }
  return {
    ...highest,
    repository: Math.round(await sizeOf(paths.repository(lab.open.dir))),
    "memory of the suite": Math.round(process.memoryUsage.rss() / 2 ** 20),
  };
}

/** The microseconds in which some process has waited for this, or 0 if the kernel doesn't count them. */
function waitedMicros(resource: "cpu" | "io"): number {
  try {
    return Number(/^some .*total=(\d+)/.exec(readFileSync(`/proc/pressure/${resource}`, "utf8"))?.[1] ?? 0);
  } catch {
    return 0;
  }
}

/** Returns a function that gives the shares of the time since this call in which processes have waited. */
export function watchWaits(): () => { processor: number; disk: number } {
  const [fromMs, processor, disk] = [performance.now(), waitedMicros("cpu"), waitedMicros("io")];
  const share = (micros: number): number => Math.round(micros / 10 / (performance.now() - fromMs)) / 100;
  return () => ({
    processor: share(waitedMicros("cpu") - processor),
    disk: share(waitedMicros("io") - disk),
  });
}
