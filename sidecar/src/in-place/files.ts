/** The files of a major upgrade in place, and the exchange of the data directory after the decision. */
import { existsSync, readdirSync, realpathSync } from "node:fs";
import { chown, mkdir, readlink, rename, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { otherRoles } from "@quorate/backup/backup-report.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import {
  commandLine,
  dropSharedMemory,
  formats,
  killTree,
  type PostgresOwner,
  poll,
  readStored,
  readToEdit,
  removeDurable,
  stamped,
  syncDirectory,
  writeCheckedJson,
  writeDurable,
} from "@quorate/common";
import { ConfigError } from "@quorate/config/config-file.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { lifeFile, nodePaths, retiredControlFile } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { inPlacePhaseSchema, inPlacePlanSchema } from "@quorate/proto/in-place.ts";
import type { z } from "zod";
import { freeAside } from "../aside.ts";

const storedSchema = inPlacePlanSchema.extend({ phase: inPlacePhaseSchema });
export type Stored = z.infer<typeof storedSchema>;

export function upgradePaths(dir: string) {
  // Each start removes this directory, so it has a name that no operator would choose. The name is short, because
  // sockets lie in it.
  const work = join(dir, "data.up");
  const stored = nodePaths(dir).upgrade;
  return { stored, work, oldCopy: join(work, "old"), upgraded: join(work, "new") };
}

export async function store(dir: string, stored: Stored): Promise<Stored> {
  await writeCheckedJson(upgradePaths(dir).stored, stamped(formats.inPlaceUpgrade, stored));
  return stored;
}

/** Programs outlive a sidecar that is killed. An operator's shell in that directory is left alone. */
async function killProgramsIn(directory: string): Promise<boolean> {
  let found = false;
  for (const pid of readdirSync("/proc").map(Number).filter(Boolean)) {
    const cwd = await readlink(`/proc/${pid}/cwd`).catch(() => "");
    if (
      `${cwd}/`.startsWith(`${directory}/`) &&
      /^(cp|tar|postgres:) |\/(postgres|initdb|pg_\w+) /.test(commandLine(pid))
    ) {
      killTree(pid);
      found = true;
    }
  }
  return found;
}

export async function removeWork(dir: string): Promise<void> {
  const { work, oldCopy, upgraded } = upgradePaths(dir);
  if (!existsSync(work)) {
    return;
  }
  const what = `the programs in ${work} to end`;
  await poll(async () => !(await killProgramsIn(realpathSync(work))), { what, timeoutMs: 30_000 });
  await Promise.all([oldCopy, upgraded].map(dropSharedMemory));
  await rm(work, { recursive: true, force: true, maxRetries: 5 });
}

export async function makeWork(dir: string, owner: PostgresOwner): Promise<void> {
  const { work, oldCopy, upgraded } = upgradePaths(dir);
  await removeWork(dir);
  for (const directory of [work, oldCopy, join(oldCopy, "pg_wal"), upgraded]) {
    await mkdir(directory, { mode: 0o700 });
    if (owner !== undefined) {
      await chown(directory, owner.uid, owner.gid);
    }
  }
}

/**
 * Without its control file no Postgres can start from the old data, and without its incarnation no ruleset counts it.
 */
async function retire(data: string): Promise<void> {
  const control = join(data, "global/pg_control");
  if (existsSync(control)) {
    await rename(control, join(data, retiredControlFile));
  }
  await syncDirectory(join(data, "global"));
  await removeDurable(join(data, lifeFile));
  await rename(data, freeAside(data));
}

/** Exchanges the data directories. It continues wherever it was interrupted. */
async function exchange(
  file: string,
  { dir, backup, host }: Place,
  { major, binDir }: Stored,
): Promise<void> {
  const { data } = nodePaths(dir);
  const { upgraded } = upgradePaths(dir);
  if (majorOfNode(dir) !== major) {
    if (!existsSync(upgraded)) {
      throw new ConfigError(
        `the cluster has changed to PostgreSQL ${major}, but ${upgraded} is missing: mount its volume, or replace this node`,
      );
    }
    if (existsSync(data)) {
      await retire(data);
    }
    await rename(upgraded, data);
  }
  await syncDirectory(dir);
  const written = readToEdit<{ postgres: object }>(formats.sidecarConfig, file);
  const text = JSON.stringify({ ...written, postgres: { ...written.postgres, binDir } }, undefined, 2);
  await writeDurable(file, `${text}\n`, { mode: (await stat(file)).mode & 0o777 });
  if (backup !== undefined) {
    for (const role of ["first", ...otherRoles] as const) {
      const { readyFile, queue } = backupPaths(dir, backup, host, role);
      await rm(readyFile, { force: true });
      // pgBackRest takes no WAL of the former version any more.
      await rm(queue, { recursive: true, force: true });
    }
  }
}

type Place = Pick<SidecarConfig, "dir" | "backup" | "host">;

/**
 * Finishes or gives up an interrupted upgrade at the start of the sidecar, before that reads its data. `file` is the
 * path of sidecar.json, which this may change.
 */
export async function settleUpgrade(file: string, place: Place): Promise<Stored | undefined> {
  const { dir } = place;
  const read = await readStored(formats.inPlaceUpgrade, storedSchema, upgradePaths(dir).stored);
  if (read.kind === "absent") {
    await removeWork(dir);
    return undefined;
  }
  if (read.kind === "damaged") {
    throw new ConfigError(
      `${upgradePaths(dir).stored} is damaged, so this node doesn't know which version of its data counts: see docs/upgrade-in-place.md`,
    );
  }
  const stored = read.value;
  // The last sidecar may have died between the rename of this file and its fsync.
  await syncDirectory(nodePaths(dir).state);
  if (stored.phase === "ready") {
    return stored;
  }
  if (stored.phase === "decided") {
    await exchange(file, place, stored);
  }
  await removeWork(dir);
  if (stored.phase === "done" || stored.phase === "givenUp") {
    return stored;
  }
  return store(dir, { ...stored, phase: stored.phase === "decided" ? "done" : "givenUp" });
}
