/**
 * How a command reaches every gateway. A standalone gateway has no port for operators, but each gateway watches home's
 * sidecars. So a sidecar sends a command of the console with a status of that watch, and the gateway calls `Answer`.
 */
import { z } from "zod";

export const gatewayAnswerMs = 3_000;

export const questionSchema = z.object({ id: z.string(), words: z.array(z.string()) });
export type Question = z.infer<typeof questionSchema>;

const cell = z.union([z.string(), z.number(), z.null()]);

export const gatewayAnswerSchema = z.union([
  z.object({ columns: z.array(z.string()).readonly(), rows: z.array(z.array(cell).readonly()).readonly() }),
  z.object({ error: z.string() }),
]);
export type GatewayAnswer = z.infer<typeof gatewayAnswerSchema>;

/** `name` is HOST/PID, or NODE/PID for a node's own gateway. */
const watchingGateway = z.object({ name: z.string(), answers: z.boolean() }); // PEER(0.4): Its commands need `answers`.
export type WatchingGateway = z.infer<typeof watchingGateway>;

export const gatewayOperations = {
  /** On a node of home: the gateways that watch it. */
  gateways: [z.object({}), z.array(watchingGateway)],
  /** `show`: the words after SHOW. */
  askGateway: [z.object({ name: z.string(), show: z.array(z.string()).min(1) }), gatewayAnswerSchema],
  /** A gateway that waits for the upgrade of the shards takes over its clients now. */
  callGateway: [z.object({ name: z.string() }), gatewayAnswerSchema],
} as const;
