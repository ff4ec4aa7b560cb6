/**
 * One logger per process, child loggers with `{ node, term, ruleset }`.
 * INFO = a state changed, WARN = unexpected but continuing, ERROR = someone must look. Log once, where it's handled.
 */
import { createRequire } from "node:module";
import type pino from "pino";
import type { Logger } from "pino";
import { LogDestination } from "./log-destination.ts";
import { redact, redactText } from "./redaction.ts";

export type { Logger } from "pino";

export type LoggerOptions = {
  /** The component: "sidecar", "orchestrator", "gateway". */
  readonly name: string;
  readonly level?: "trace" | "debug" | "info" | "warn" | "error" | "silent";
  /** JSON lines are appended to this file; without it they go to stdout. */
  readonly file?: string;
  /** Fields of every line. */
  readonly fields?: Readonly<Record<string, unknown>>;
};

/** Most commands log nothing, and need not wait for it. */
const loadPino = (): typeof pino => createRequire(import.meta.url)("pino") as typeof pino;

const settings = {
  formatters: {
    level: (label: string) => ({ level: label }),
    log: redact,
    bindings: redact,
  },
  // The formatter above has made plain, clean fields of errors already.
  serializers: { err: (value: unknown) => value, error: (value: unknown) => value },
  hooks: {
    logMethod(this: Logger, args: Parameters<pino.LogFn>, method: pino.LogFn) {
      const clean = args.map((each) => (typeof each === "string" ? redactText(each) : each));
      method.apply(this, clean as Parameters<pino.LogFn>);
    },
  },
};

/** Lines are written at once: the last words before a crash are the ones that matter. */
export function createLogger(options: LoggerOptions): Logger {
  return createLoggerTo(logDestination(options), options);
}

export function logDestination(options: LoggerOptions): pino.DestinationStream {
  return new LogDestination({
    to: options.file ?? 1,
    account: (lostLines, reason) => {
      let line = "";
      const write = (text: string): void => {
        line = text;
      };
      const message = "lines of this log are missing here, because they could not be written";
      createLoggerTo({ write }, { ...options, level: "warn" }).warn({ lostLines, reason }, message);
      return line;
    },
  });
}

/** The same to any writable. */
export function createLoggerTo(
  destination: pino.DestinationStream,
  options: Omit<LoggerOptions, "file">,
): Logger {
  const makeLogger = loadPino();
  const logger = makeLogger(
    {
      ...settings,
      timestamp: makeLogger.stdTimeFunctions.isoTime,
      level: options.level ?? "info",
      base: { component: options.name, pid: process.pid, ...options.fields },
    },
    destination,
  );
  // pino doesn't format the fields of child loggers. Children inherit this one.
  const plainChild = logger.child;
  const child: typeof plainChild = function (this: Logger, fields, childOptions) {
    return Reflect.apply(plainChild, this, [redact(fields), childOptions]);
  };
  return Object.assign(logger, { child });
}
