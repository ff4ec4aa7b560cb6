/** What a local cluster keeps for good: its locale, and the id of its WAL resource manager. */

import { formats, readToEdit } from "@quorate/common";
import { defaultLocale } from "@quorate/config/locale.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { defaultResourceManagerId, resourceManagerIn } from "@quorate/config/resource-manager.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import { paths, shardsOf, writeJson } from "./files.ts";

const readConfig = (file: string): SidecarConfigInput => readToEdit(formats.sidecarConfig, file);

type Founding = Pick<SidecarConfigInput["postgres"], "resourceManagerId" | "locale">;

/** Before any node of a local cluster has data. */
export function chooseForGood(cluster: LocalShard, { resourceManagerId, locale }: Founding): void {
  if ((resourceManagerId ?? locale) === undefined) {
    return;
  }
  for (const { dir, file } of shardsOf(cluster)) {
    for (const name of file.nodes.map(({ id }) => paths.sidecarConfig(dir, id))) {
      const config = readConfig(name);
      writeJson(name, { ...config, postgres: { ...config.postgres, resourceManagerId, locale } });
    }
  }
}

/** Undefined: the option agrees with the local cluster. */
export function resourceManagerDifference({ dir, file }: LocalShard, wanted?: number): string | undefined {
  const [first] = file.nodes;
  if (wanted === undefined || first === undefined) {
    return undefined;
  }
  const inData = file.nodes.flatMap(({ id }) => resourceManagerIn(nodePaths(paths.node(dir, id)).data) ?? []);
  const has =
    inData[0] ??
    readConfig(paths.sidecarConfig(dir, first.id)).postgres.resourceManagerId ??
    defaultResourceManagerId;
  return has === wanted
    ? undefined
    : `its WAL resource manager has the id ${has} permanently, but --resource-manager-id says ${wanted}`;
}

export function localeDifference({ dir, file }: LocalShard, wanted?: string): string | undefined {
  const [first] = file.nodes;
  if (wanted === undefined || first === undefined) {
    return undefined;
  }
  const has = readConfig(paths.sidecarConfig(dir, first.id)).postgres.locale ?? defaultLocale;
  return has === wanted ? undefined : `its locale is ${has}, but --locale says ${wanted}`;
}
