/** Where a login goes, and whether there is a place for its client. Pure. */
import type { Destination, FleetMap } from "@quorate/config/fleet-map.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";

/** The tenant that a client names by SNI. Other host names say nothing. */
export function tenantIn(serverName: string | undefined, domain: string | undefined): string | undefined {
  const name = serverName?.toLowerCase().replace(/\.$/, "");
  return domain !== undefined && name?.endsWith(`.${domain}`) ? name.slice(0, -domain.length - 1) : undefined;
}

/** A client that names a tenant never gets another one, whatever its database is called. */
export function destinationOf(
  map: FleetMap,
  named: string | undefined,
  database: string,
): Destination | undefined {
  const listed = map.databases.get(database);
  if (named === undefined || listed?.tenant.name === named) {
    return listed;
  }
  const tenant = map.tenants.get(named);
  return tenant && { tenant, database };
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

type Places = { readonly used: number; readonly most: number };

/** The last fifth of the gateway's places is for tenants that have few, so large ones can't lock the others out. */
export function placeRefusal(own: Places, all: Places, tenants: number): WireError | undefined {
  if (own.used >= own.most) {
    return wireError("FATAL", "53300", `this tenant already has ${own.most} clients`, {
      hint: "Close some, or have the tenant's limit raised.",
    });
  }
  const reserve = all.most / 5;
  if (all.used >= all.most || (all.used >= all.most - reserve && own.used >= reserve / tenants)) {
    return wireError("FATAL", "53300", "the gateway has no place for more clients of this tenant", {
      hint: "Raise limits.clients, or connect to another gateway.",
    });
  }
  return undefined;
}
