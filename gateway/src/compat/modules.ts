/** The first release's modules whose names have moved. package.json leads their paths here. */
import { answerParent as answer } from "../parent.ts";
import type { RunningGateway } from "../start.ts";

export { keepHeapSmall } from "@quorate/common";
export { gatewayConfigSchema as configSchema } from "@quorate/config/gateway-config.ts";
export {
  type FromGateway,
  fromGatewaySchema,
  type ToGateway,
  toGatewaySchema,
} from "@quorate/proto/gateway-parent.ts";
export { endPointHash, pemOf, serverContext } from "@quorate/wire/secure-context.ts";
export { runCommand } from "../admin/commands.ts";
export { AdminSession } from "../admin/console.ts";
export type { WorkerOptions } from "../cluster/shared.ts";
export { type Config, ConfigError, parseConfig } from "../config/config.ts";
export type { Latency } from "../stats/histogram.ts";
export type { Cell, Table } from "../stats/table.ts";
export { NetLink, NetTransport } from "../transport/net-transport.ts";
export type { Answer, FromThread, ThreadData, ToThread } from "../workers/messages.ts";
export { Worker } from "../workers/worker.ts";
export { WorkerPool as Crew, type WorkerPoolOptions as CrewOptions } from "../workers/worker-pool.ts";

export const answerParent = (gateway: RunningGateway, ended: () => void): void =>
  answer(gateway, false, ended);
