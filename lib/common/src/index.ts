/** What other packages may use of the shared library. */
export { type AddonBuild, buildAddon } from "./addon.ts";

export * from "./addresses.ts";
export * from "./as-user.ts";
export { assert, assertNever } from "./assert.ts";
export { cacheRoot } from "./cache-root.ts";
export * from "./certificates.ts";
export * from "./checkpoint-watch.ts";
export { type ChildExit, ChildRunner, type ChildSpec, restartPauseMs } from "./child-runner.ts";
export * from "./conditions.ts";
export * from "./disk-room.ts";
export * from "./durable-file.ts";
export { commonErrors } from "./error-codes.ts";
export * from "./errors.ts";
export * from "./formats.ts";
export * from "./guarded-http.ts";
export * from "./input/connection-string.ts";
export * from "./input/duration.ts";
export * from "./input/moment.ts";
export * from "./input/password.ts";
export * from "./input/size.ts";
export * from "./json-file.ts";
export { keepLogsBounded } from "./log-rotation.ts";
export * from "./log-tail.ts";
export { createLogger, createLoggerTo, type Logger, logDestination } from "./logging.ts";
export * from "./machine.ts";
export * from "./metrics-formats.ts";
export * from "./os-user.ts";
export { learnAddresses, peerNames, usePeerAddresses } from "./peer-addresses.ts";
export * from "./peer-texts.ts";
export * from "./pgbackrest-version.ts";
export * from "./pid-files.ts";
export { canRunServers, needLinux, needServers } from "./platform.ts";
export { freePort, freePortRange, freePorts } from "./ports.ts";
export * from "./processes.ts";
export { refreshProgramCopy } from "./program-copy.ts";
export { ProcessorWait, RecentPeak } from "./recent-delays.ts";
export { redact, redactText } from "./redaction.ts";
export * from "./release.ts";
export * from "./rotation.ts";
export { lowerPriority, type RunOptions, type RunResult, run } from "./run.ts";
export { hasToken, readRotation, rotationFileOf, SecretFile } from "./secret-file.ts";
export { dropSharedMemory } from "./shared-memory.ts";
export { keepHeapSmall } from "./small-heap.ts";
export * from "./socket-directory.ts";
export * from "./stored.ts";
export {
  latestOfTlsFiles,
  lookAtTlsFiles,
  readTlsFiles,
  type TlsFiles,
  type TlsTexts,
  watchTlsFiles,
} from "./tls-files.ts";
export * from "./trust.ts";
export { TrustedConnections } from "./trusted-connections.ts";
export { type PollOptions, poll, sleep } from "./waiting.ts";
