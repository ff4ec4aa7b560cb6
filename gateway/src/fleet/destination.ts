/** Where a login goes, and whether there is a place for its client. Pure. */
import type { Destination, FleetMap } from "@quorate/config/fleet-map.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";

/** The tenant that a client names by SNI. Other host names say nothing. */
export function tenantIn(serverName: string | undefined, domain: string | undefined): string | undefined {
  const name = serverName?.toLowerCase().replace(/\.$/, "");
  return domain !== undefined && name?.endsWith(`.${domain}`) ? name.slice(0, -domain.length - 1) : undefined;
}

/** `named`: a tenant, or else one of its databases. The client never gets another tenant, whatever it asks for. */
export function destinationOf(
  map: FleetMap,
  named: string | undefined,
  database: string,
): Destination | undefined {
  const listed = map.databases.get(database);
  if (named === undefined) {
    return listed;
  }
  const tenant = map.tenants.get(named) ?? map.databases.get(named)?.tenant;
  return tenant && (listed?.tenant.name === tenant.name ? listed : { tenant, database });
}

export function notFound(named: string | undefined, database: string, mapIsFresh: boolean): WireError {
  const what = named === undefined ? `database "${database}"` : `tenant "${named}"`;
  return mapIsFresh
    ? wireError("FATAL", "3D000", `${what} does not exist`)
    : wireError(
        "FATAL",
        "57P03",
        `${what} is unknown to this gateway, which can't read the fleet's map now`,
        {
          hint: "Check the name. If it is new, try again later.",
        },
      );
}

export type Places = { readonly used: number; readonly max: number };

export const isScarce = ({ used, max }: Places): boolean => used >= max - max / 5;

/** The last fifth of the gateway's places is for tenants that have few, so large ones can't lock the others out. */
export function hasPlace(own: number, all: Places, tenants: number): boolean {
  return !isScarce(all) || (all.used < all.max && own < all.max / 5 / (tenants + 1));
}

/** Logins, clients, server connections and sidecars each get nearly a quarter of the process's file descriptors. */
export function capacityOf(
  descriptors: number,
  wanted: { readonly clients: number; readonly servers: number },
) {
  const part = Math.floor((0.75 * descriptors - ownDescriptors) / 3);
  return { clients: Math.min(wanted.clients, part), servers: Math.min(wanted.servers, part), sidecars: part };
}
const ownDescriptors = 60;

export function placeRefusal(own: Places, all: Places, tenants: number): WireError | undefined {
  if (own.used >= own.max) {
    return wireError("FATAL", "53300", `this tenant already has ${own.max} clients`, {
      hint: "Close some, or have the tenant's limit raised.",
    });
  }
  if (!hasPlace(own.used, all, tenants)) {
    return wireError("FATAL", "53300", "the gateway has no place for more clients of this tenant", {
      hint: "Raise limits.clients and the limit of open files, or connect to another gateway.",
    });
  }
  return undefined;
}
