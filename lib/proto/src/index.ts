/** What other packages may use of the gRPC contract. */
export type {
  ConnectOptions,
  SidecarClient,
  WatchEnd,
  WatchHandlers,
} from "./client.ts";
export { connectSidecar, RpcError, shareConnections } from "./client.ts";
export { type DiskLevel, type DiskReport, diskLevels, refusesWrites } from "./disk-report.ts";
export { errorTable, protoErrors } from "./error-codes.ts";
export type {
  CallContext,
  SidecarHandlers,
  SidecarServer,
  SidecarServerOptions,
  Subscription,
} from "./server.ts";
export { startSidecarServer } from "./server.ts";
export * from "./tls.ts";
export type * from "./types.ts";
export {
  extensionStates,
  lagSecondsOf,
  missedBy,
  overdueMs,
  suspendedRestMs,
} from "./types.ts";
