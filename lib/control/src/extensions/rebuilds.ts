/** Which bundles were compiled for an earlier minor version. Some fixes of PostgreSQL are in its headers, so these lack them. */
import { compareVersions } from "@quorate/config/bundle.ts";
import { type BundleContents, manage } from "@quorate/proto/management.ts";
import type { ClusterNode } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";

/** Returns the version of the node's running Postgres, such as "18.6". */
export async function runningVersion(node: ClusterNode): Promise<string | undefined> {
  const described = await manage(grpcAddress(node), "describe", {}).catch(() => undefined);
  return /\d+\.\d+/.exec(described?.versions.postgres ?? "")?.[0];
}

type Build = Pick<BundleContents, "name" | "major" | "builtFor" | "modules"> & {
  readonly origin: Pick<BundleContents["origin"], "kind">;
};

/** Pure. */
export function rebuildWarnings(build: Build, running: readonly string[]): string[] {
  const { name, major, builtFor, modules, origin } = build;
  const newest = running
    .filter((each) => each.startsWith(`${major}.`))
    .sort(compareVersions)
    .at(-1);
  if (modules.length === 0 || builtFor === null || compareVersions(builtFor, newest ?? builtFor) >= 0) {
    return [];
  }
  return [
    `${name} was compiled for PostgreSQL ${builtFor}, and may lack fixes of ${newest}. To compile it again, run: quorate extension update ${origin.kind === "catalogue" ? name : "SOURCE"}`,
  ];
}
