/** What a sidecar and the gateway that it runs tell each other, over the channel between parent and child. */
import { z } from "zod";

/** To the gateway. */
export const toGatewaySchema = z.discriminatedUnion("kind", [
  z.object({ kind: z.literal("metrics"), id: z.number() }),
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
  z.object({ kind: z.literal("metrics"), id: z.number(), text: z.string() }),
  /** From now on it serves sharded databases. */
  z.object({ kind: z.literal("servesShards") }),
]);
export type FromGateway = z.infer<typeof fromGatewaySchema>;
