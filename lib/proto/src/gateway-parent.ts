/** What a sidecar and the gateway that it runs tell each other, over the channel between parent and child. */
import { metricsFormats } from "@quorate/common";
import { z } from "zod";

// PEER(0.4): It names no format, and meets our gateway if that starts again after the new release was installed.
const format = z.enum(metricsFormats).default("prometheus");
/** OpenMetrics' last line is left to whoever serves the text, because a sidecar adds its own metrics. */
const metricsSchema = z.object({ format, text: z.string() });
export type GatewayMetrics = z.infer<typeof metricsSchema>;
export const noGatewayMetrics: GatewayMetrics = { format: "prometheus", text: "" };

/** To the gateway. */
export const toGatewaySchema = z.discriminatedUnion("kind", [
  z.object({ kind: z.literal("metrics"), id: z.number(), accepted: format }),
  /** The sidecar restarts. Its next gateway will take over. */
  z.object({ kind: z.literal("stay") }),
]);
export type ToGateway = z.infer<typeof toGatewaySchema>;

/** From the gateway. */
export const fromGatewaySchema = z.discriminatedUnion("kind", [
  z.object({
    kind: z.literal("listening"),
    port: z.number(),
    readPort: z.number().optional(),
    release: z.string().optional(),
  }),
  metricsSchema.extend({ kind: z.literal("metrics"), id: z.number() }),
  /** From now on it serves sharded databases. */
  z.object({ kind: z.literal("servesShards") }),
]);
export type FromGateway = z.infer<typeof fromGatewaySchema>;
