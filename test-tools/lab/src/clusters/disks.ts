/**
 * Disks that aren't what they were: set back to a copy, of a machine that had been replaced, away for a while, or not to
 * be written to where promises are kept.
 */
import { execFile } from "node:child_process";
import { existsSync, renameSync, rmSync } from "node:fs";
import path from "node:path";
import { promisify } from "node:util";
import { paths } from "@quorate/control/providers/local/files.ts";
import { mountImage } from "../servers/disk.ts";
import type { LabCluster } from "./lab-cluster.ts";

const runFile = promisify(execFile);

/** Makes holes of the free blocks, because otherwise each copy of an image would take longer than the one before. */
async function trim(lab: LabCluster, id: string): Promise<void> {
  await runFile("fstrim", [paths.node(lab.open.dir, id)]).catch(() => undefined); // the host may not support it
}

/** As after a power cut at this moment; holes stay holes. */
async function copyDisk(lab: LabCluster, id: string, to: string): Promise<void> {
  await trim(lab, id);
  const thaw = await lab.freezeDisk(id);
  try {
    await runFile("cp", ["--sparse=always", lab.image(id), to]);
  } finally {
    await thaw();
  }
}

/** Its disk becomes what it was before `meanwhile`, as if a snapshot had been restored. Returns what powers it on. */
export async function setBack(
  lab: LabCluster,
  id: string,
  meanwhile: () => Promise<void>,
): Promise<() => Promise<void>> {
  const copy = `${lab.image(id)}.copy`;
  await copyDisk(lab, id, copy);
  await meanwhile();
  const powerOn = await lab.powerOff(id);
  renameSync(copy, lab.image(id));
  lab.trace?.note(id, "spoil");
  return powerOn;
}

/** While the machine is off. */
async function emptyDisk(lab: LabCluster, id: string): Promise<void> {
  const node = paths.node(lab.open.dir, id);
  await mountImage(lab.image(id), node);
  for (const lost of ["data", "state"]) {
    rmSync(path.join(node, lost), { recursive: true, force: true });
  }
  await runFile("umount", [node]);
}

/**
 * A new machine with an empty disk takes its place, and is whole; then the old one is switched on instead. Returns what
 * powers it on.
 */
export async function bringBackOld(lab: LabCluster, id: string): Promise<() => Promise<void>> {
  const old = `${lab.image(id)}.old`;
  await trim(lab, id);
  const powerOnNew = await lab.powerOff(id);
  await runFile("cp", ["--sparse=always", lab.image(id), old]);
  await emptyDisk(lab, id);
  await powerOnNew();
  await lab.waitUntilWhole();
  const powerOn = await lab.powerOff(id);
  renameSync(old, lab.image(id));
  return powerOn;
}

/** Its Postgres dies, and the volume with the data is not to be seen. Returns what mounts it again. */
export function hideData(lab: LabCluster, id: string): () => void {
  const data = path.join(paths.node(lab.open.dir, id), "data");
  const [away, other] = [`${data}.away`, `${data}.other`];
  // Found by their working directory, whose name changes.
  const processes = lab.postgresPids(id);
  renameSync(data, away);
  lab.signal(processes, "SIGKILL");
  return () => {
    // What was put there meanwhile is below the volume now.
    if (existsSync(data)) {
      renameSync(data, other);
    }
    renameSync(away, data);
    rmSync(other, { recursive: true, force: true, maxRetries: 50, retryDelay: 5 });
  };
}

/** Nothing can be written where it keeps its promise. Returns what ends that. */
export async function lockState(lab: LabCluster, id: string): Promise<() => Promise<void>> {
  const state = path.join(paths.node(lab.open.dir, id), "state");
  await runFile("chattr", ["+i", state]);
  return async () => {
    await runFile("chattr", ["-i", state]);
  };
}
