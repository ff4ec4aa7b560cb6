/** The files of a node's twin: how they are made, and how they become the node's own. Each step can be repeated. */
import { existsSync, readdirSync, statSync } from "node:fs";
import { rename, rm } from "node:fs/promises";
import path from "node:path";
import {
  formats,
  makeDirectoryDurable,
  readStored,
  readToEdit,
  stamped,
  syncDirectory,
  writeCheckedJson,
  writeDurable,
} from "@quorate/common";
import { ConfigError } from "@quorate/config/config-file.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig, SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import {
  stanzaOf,
  type TwinPlan,
  type TwinState,
  twinDir,
  twinOf,
  twinStateSchema,
} from "@quorate/config/twin.ts";

export const stateFile = (dir: string): string => nodePaths(dir).twin;

/** What belongs to one cluster's data. The rest of a node's directory stays. */
export const movingNames = (dir: string): string[] =>
  readdirSync(dir).filter((name) =>
    /^(data(\.(new|lost|outdated).*)?|tablespaces(\.\d+)?|state|backup|bundles)$/.test(name),
  );

export async function readState(dir: string): Promise<TwinState | undefined> {
  const read = await readStored(formats.twin, twinStateSchema, stateFile(dir));
  if (read.kind === "damaged") {
    throw new ConfigError(
      `${stateFile(dir)} is damaged, so it is unknown which data counts: replace this node`,
    );
  }
  return read.kind === "ok" ? read.value : undefined;
}

export const writeState = (dir: string, state: TwinState): Promise<void> =>
  writeCheckedJson(stateFile(dir), stamped(formats.twin, state));

/** Its record is newer than any of the old cluster, so none of those ever replaces it. */
export async function makeTwinFiles({ dir, node, cluster }: SidecarConfig, plan: TwinPlan): Promise<void> {
  const paths = nodePaths(twinDir(dir));
  // The new cluster counts its terms and rulesets from the beginning.
  const { recovery: _, ...record } = plan.record;
  await makeDirectoryDurable(paths.root, 0o755);
  await makeDirectoryDurable(paths.log, 0o755);
  await makeDirectoryDurable(paths.state);
  const nodes = record.nodes.map((each) => twinOf(each, plan));
  const backup = record.backup?.settings && {
    backup: {
      ...record.backup,
      revision: plan.id,
      settings: { ...record.backup.settings, stanza: stanzaOf(cluster, plan) },
    },
  };
  await writeCheckedJson(paths.record, {
    ...record,
    ...backup,
    version: record.version + 1,
    missed: [],
    nodes,
  });
  if (plan.founder === node.id) {
    await writeCheckedJson(paths.founding, []);
  }
}

async function moveAll(from: string, to: string): Promise<void> {
  for (const name of movingNames(from)) {
    // A sidecar that starts after a crash in here makes state/ again, for its compiled code.
    const isRemade = name === "state" && existsSync(path.join(to, name));
    const remade =
      isRemade && [from, to].find((dir) => String(readdirSync(path.join(dir, name))) === "compile-cache");
    if (remade) {
      await rm(path.join(remade, name), { recursive: true });
    }
    if (remade !== from) {
      await rename(path.join(from, name), path.join(to, name));
    }
  }
  await syncDirectory(to);
  await syncDirectory(from);
}

/**
 * Finishes the exchange of the files before the sidecar reads anything of its node. No Postgres runs in the stage
 * "moving". `file` is the path of sidecar.json.
 */
export async function finishMove(file: string, dir: string): Promise<void> {
  const state = await readState(dir);
  if (state?.stage.name !== "moving") {
    return;
  }
  const { plan, binDir } = state;
  const former = path.join(dir, `before-${plan.id}`);
  if (!existsSync(former)) {
    // The new node takes its own.
    await rm(path.join(dir, "reserve"), { recursive: true, force: true });
    await makeDirectoryDurable(`${former}.new`, 0o755);
    await moveAll(dir, `${former}.new`);
    await rename(`${former}.new`, former);
    await syncDirectory(dir);
  }
  await moveAll(twinDir(dir), dir);
  const written = readToEdit<SidecarConfigInput>(formats.sidecarConfig, file);
  const backup = written.backup && { ...written.backup, stanza: stanzaOf(written.cluster, plan) };
  const text = JSON.stringify(
    { ...written, backup, postgres: { ...written.postgres, binDir } },
    undefined,
    2,
  );
  await writeDurable(file, `${text}\n`, { mode: statSync(file).mode & 0o777 });
  await writeState(dir, { ...state, stage: { name: "moved" } });
}
