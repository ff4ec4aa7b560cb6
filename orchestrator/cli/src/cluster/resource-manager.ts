/** --resource-manager-id: for a cluster that needs an extension with the same id as Quorate's usual one. */
import { formats, readToEdit } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { defaultResourceManagerId, resourceManagerIn } from "@quorate/config/resource-manager.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import { type OpenCluster, paths, shardsOf, writeJson } from "./files.ts";

const readConfig = (file: string): SidecarConfigInput => readToEdit(formats.sidecarConfig, file);

/** Before any node of a local cluster has data. */
export function chooseResourceManager(cluster: OpenCluster, resourceManagerId: number): void {
  for (const { dir, file } of shardsOf(cluster)) {
    for (const name of file.nodes.map(({ id }) => paths.sidecarConfig(dir, id))) {
      const config = readConfig(name);
      writeJson(name, { ...config, postgres: { ...config.postgres, resourceManagerId } });
    }
  }
}

/** Undefined: the option agrees with the local cluster. */
export function resourceManagerDifference({ dir, file }: OpenCluster, wanted?: number): string | undefined {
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
    : `its WAL resource manager has the id ${has} for good, but --resource-manager-id says ${wanted}`;
}
