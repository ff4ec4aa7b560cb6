/** What an operator may say of the nodes' own gateways; the rest of their configuration follows from the sidecar's. Pure. */
import { z } from "zod";
import { gatewayConfigSchema } from "./gateway-config.ts";

/** The default of `drainMs` is short for a node's gateway, because upgrades wait for it. */
export const poolerDrainMs = 3_000;
/**
 * A node that stops alone waits this long for the transactions of its Postgres, and then for those of its gateway. With
 * the handover and the stop of Postgres, that must fit the 120 s that systemd and Kubernetes give it.
 */
export const stopDrainMs = 20_000;

const checked = gatewayConfigSchema
  .pick({
    proxyFrom: true,
    access: true,
    workers: true,
    transport: true,
    pool: true,
    budget: true,
    reads: true,
    limits: true,
    overrides: true,
    admin: true,
    drainMs: true,
    logClients: true,
  })
  .partial();

/** As they were written, without defaults: those are the gateway's. */
export type PoolerSettings = z.input<typeof checked>;

/** Like "pool" and "pool.size". */
export const poolerPaths: readonly string[] = Object.entries(checked.shape).flatMap(([key, schema]) => {
  const given = schema.unwrap();
  const inner = given instanceof z.ZodPrefault ? Object.keys(given.unwrap().shape) : [];
  return [key, ...inner.map((name) => `${key}.${name}`)];
});

export const poolerSettingsSchema = z.custom<PoolerSettings>().superRefine((value, context) => {
  const result = checked.safeParse(value);
  if (result.success) {
    return;
  }
  for (const { path, message } of result.error.issues) {
    context.addIssue({ code: "custom", path, message });
  }
});
