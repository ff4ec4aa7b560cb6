/** `spec.rest`: what the gateways and the cluster's record get of it. Pure. */
import { restFiles } from "@quorate/config/rest-config.ts";
import { mounts, ports } from "./names.ts";
import type { Roster } from "./roster.ts";
import type { ClusterSpec } from "./spec.ts";

type Rest = NonNullable<ClusterSpec["rest"]>;

export const restSettings = ({ settings }: Rest): Record<string, unknown> => ({
  database: "app",
  ...settings,
  port: ports.rest,
});

/** For gateway.json. Not before its role exists, and the gateways' secret has its files. */
export function restSection({ spec, done }: Roster): object | undefined {
  return spec.rest === undefined || !done["rest"]
    ? undefined
    : {
        ...restSettings(spec.rest),
        passwordFile: `${mounts.keys}/${restFiles.passwordFile}`,
        jwtSecretFile: `${mounts.keys}/${restFiles.jwtSecretFile}`,
      };
}
