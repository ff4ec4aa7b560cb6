/** A fleet's map: which clusters there are, where, and which names lead to them (docs/internals/decisions.md#0028-a-worker-for-each-tenant). No I/O. */

import { createHmac } from "node:crypto";
import { checkFormat, formats, parseJsonText } from "@quorate/common";
import { z } from "zod";
import { hostSchema, labelSchema, nodeIdSchema, portSchema } from "./config-file.ts";

/** A label of DNS, because clients may name it by SNI. */
export const tenantNameSchema = z
  .string()
  .regex(
    /^[a-z]([a-z0-9-]{0,61}[a-z0-9])?$/,
    "must be at most 63 of a-z, 0-9 and -, and begin with a letter",
  );

const databaseName = z
  .string()
  .refine((name) => /^[^\0]+$/.test(name) && Buffer.byteLength(name) <= 63, "must have 1 to 63 bytes");

/** For one tenant at one gateway. */
export const tenantLimits = {
  clients: z.int().min(0).max(1_000_000),
  /** Server connections. The gateway needs one for itself. */
  servers: z.int().min(2).max(10_000),
  /** Its part of a busy gateway's time, relative to other tenants. */
  weight: z.int().min(1).max(100),
};

/** Not strict: an older reader passes over what a newer writer adds. */
export const tenantSchema = z.object({
  /** As `cluster` in its sidecars' configuration. */
  name: tenantNameSchema,
  /** Random. A cluster that gets the name of a dropped one inherits neither its secrets nor its pools. */
  id: z.string().regex(/^[\w-]{8,64}$/),
  nodes: z
    .array(
      z.object({ id: nodeIdSchema, host: hostSchema, grpcPort: portSchema, machine: labelSchema.optional() }),
    )
    .max(64),
  /** `name` is unique in the fleet. `inside`: what the cluster calls the database, if that differs. */
  databases: z.array(z.object({ name: databaseName, inside: databaseName.optional() })).max(10_000),
  limits: z.object(tenantLimits).partial().optional(),
});
export type Tenant = z.infer<typeof tenantSchema>;

/** A tenant's token, and the password of its gateways' account. The map holds no secret. */
export const tenantSecret = (
  fleetKey: string,
  { id }: Pick<Tenant, "id">,
  use: "token" | "gateway",
): string => createHmac("sha256", fleetKey.trim()).update(`${use} ${id}`).digest("hex");

/** It opens the hosts' metrics, and nothing of a tenant: no tenant can have this id. */
export const monitoringToken = (fleetKey: string): string =>
  tenantSecret(fleetKey, { id: "(monitoring)" }, "token");

export const mapChangesSchema = z.object({
  /** Random, made with the tables. */
  fleet: z.string(),
  /** Names the last change. It is random: after a restore from backup, a number could name another change. */
  stamp: z.string(),
  /** Tenants that aren't listed are gone. */
  whole: z.boolean(),
  /** Name and entry; null: removed. */
  tenants: z.array(z.tuple([z.string(), z.unknown()])),
});
export type MapChanges = z.infer<typeof mapChangesSchema>;

/** The text of map.json, or the answer of the fleet's own cluster. */
export function parseMapChanges(text: string, where: string): MapChanges {
  const json = parseJsonText(text, where);
  checkFormat(formats.fleetMap, json, where);
  return mapChangesSchema.parse(json);
}

export type Destination = { readonly tenant: Tenant; readonly database: string };

export class FleetMap {
  readonly #tenants = new Map<string, Tenant>();
  readonly #databases = new Map<string, Destination>();
  #position = { fleet: "", stamp: "" };

  /** Both are empty until a map has been read. */
  get position(): Pick<MapChanges, "fleet" | "stamp"> {
    return this.#position;
  }

  get tenants(): ReadonlyMap<string, Tenant> {
    return this.#tenants;
  }

  get databases(): ReadonlyMap<string, Destination> {
    return this.#databases;
  }

  /** Gives names. A tenant whose new entry is `invalid` keeps its old one, and doesn't hold up the others. */
  apply({ fleet, stamp, whole, tenants }: MapChanges): { changed: string[]; invalid: string[] } {
    const gone = whole ? [...this.#tenants.keys()].map((name) => [name, null] as const) : [];
    const changed: string[] = [];
    const invalid: string[] = [];
    for (const [name, entry] of new Map<string, unknown>([...gone, ...tenants])) {
      const tenant = entry === null ? undefined : tenantSchema.safeParse(entry).data;
      if (entry !== null && tenant?.name !== name) {
        invalid.push(name);
      } else {
        this.#replace(name, tenant);
        changed.push(name);
      }
    }
    this.#position = { fleet, stamp };
    return { changed, invalid };
  }

  #replace(name: string, tenant: Tenant | undefined): void {
    for (const database of this.#tenants.get(name)?.databases ?? []) {
      // Another tenant may have got the name in the same batch.
      if (this.#databases.get(database.name)?.tenant.name === name) {
        this.#databases.delete(database.name);
      }
    }
    this.#tenants.delete(name);
    if (tenant !== undefined) {
      this.#tenants.set(name, tenant);
      for (const each of tenant.databases) {
        this.#databases.set(each.name, { tenant, database: each.inside ?? each.name });
      }
    }
  }

  whole(): MapChanges {
    return { ...this.#position, whole: true, tenants: [...this.#tenants] };
  }
}
