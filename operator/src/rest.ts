/** `spec.rest`: what the gateways and the cluster's record get of it. Pure. */
import { restConfigSchema, restFiles } from "@quorate/config/rest-config.ts";
import { mounts, ports } from "./names.ts";
import type { Roster } from "./roster.ts";
import type { ClusterSpec } from "./spec.ts";

type Rest = NonNullable<ClusterSpec["rest"]>;

/** The operator decides the address and the files. */
const ownSettingsSchema = restConfigSchema.omit({
  host: true,
  port: true,
  passwordFile: true,
  jwtSecretFile: true,
});

export const restSettings = ({ settings }: Rest): Record<string, unknown> => ({
  database: "app",
  ...settings,
  port: ports.rest,
});

export function whyNotRest({ rest, roles }: ClusterSpec): string | undefined {
  if (rest === undefined) {
    return undefined;
  }
  const { data, error } = ownSettingsSchema.safeParse({ database: "app", ...rest.settings });
  if (data === undefined) {
    return `${["rest.settings", ...(error.issues[0]?.path ?? [])].join(".")}: ${error.issues[0]?.message}`;
  }
  if (rest.roles.length === 0 && data.anonRole === undefined) {
    return "rest: say who may ask: roles for requests with a token, settings.anonRole for those without";
  }
  return roles.some(({ name }) => name === data.user)
    ? `rest.settings.user: ${data.user} is in roles, too, but REST sets its password. Choose another name`
    : undefined;
}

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
