/** What other packages may use of the shared library. */
export { assert, assertNever } from "./assert.ts";
export { fullDirectory } from "./disk-room.ts";
export * from "./durable-file.ts";
export { commonErrors } from "./error-codes.ts";
export * from "./errors.ts";
export * from "./guarded-http.ts";
export { defaultLogBounds, keepLogsBounded, type LogBounds, rotateLog } from "./log-rotation.ts";
export { createLogger, createLoggerTo, type Logger, type LoggerOptions } from "./logging.ts";
export * from "./os-user.ts";
export { freePort, freePortRange, freePorts } from "./ports.ts";
export * from "./processes.ts";
export { redact, redactText } from "./redaction.ts";
export { lowerPriority, type RunOptions, type RunResult, run } from "./run.ts";
export { hasToken, SecretFile } from "./secret-file.ts";
export { dropSharedMemory } from "./shared-memory.ts";
export { type ChildSpec, restartPauseMs, Supervised, type SupervisedOptions } from "./supervised.ts";
export { readTlsFiles, type TlsFiles, type TlsTexts, watchTlsFiles } from "./tls-files.ts";
export { type PollOptions, poll, sleep } from "./waiting.ts";
