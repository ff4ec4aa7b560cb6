/** What the gateways get of `spec.logins`. Pure. */
import { bindPasswordFile, gatewayLogins } from "@quorate/config/logins-config.ts";
import { recordedLogins } from "@quorate/control/declared/schema.ts";
import { mounts } from "./names.ts";
import type { Roster } from "./roster.ts";

/**
 * For gateway.json. It waits until the nodes have taken the settings, because only that step notes that the gateways' secret
 * has the password's file, which the section names.
 */
export const loginsSection = ({ spec, done }: Roster): object | undefined =>
  done["logins"]
    ? gatewayLogins(
        recordedLogins(spec.logins).settings,
        done["ldap password"] ? `${mounts.keys}/${bindPasswordFile}` : undefined,
      )
    : undefined;
