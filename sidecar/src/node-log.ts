/**
 * A node's log. Standard output gets JSON lines of all parts, Postgres included. log/sidecar.log gets the same without
 * Postgres, for `quorate logs`. If standard output is that file already, nothing is written twice.
 */
import { fstatSync, statSync } from "node:fs";
import { appendFile } from "node:fs/promises";
import { createLoggerTo, keepLogsBounded, type Logger, logDestination, redact } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { forwardPostgresLog } from "./postgres-log.ts";
import type { ProcessHost } from "./process-host.ts";

export type NodeLog = {
  readonly loggerOf: (component: string) => Logger;
  /** Gets the log lines of child processes. It is undefined if they can write to standard output themselves. */
  readonly wrote: ((line: string) => void) | undefined;
  /** Writes what is still buffered. Call it before the process ends. */
  readonly flush: () => Promise<unknown>;
};

const maxWaitingBytes = 1 << 20;

/**
 * Appends to a file without ever waiting for the disk, because a sidecar must be able to report that the disk hangs.
 */
function backgroundFile(file: string) {
  let waiting = "";
  let last = Promise.resolve();
  const append = (): Promise<void> => {
    const text = waiting;
    waiting = "";
    return appendFile(file, text, { mode: 0o640 }).catch(() => undefined);
  };
  const write = (line: string): void => {
    if (waiting === "") {
      last = last.then(append);
    }
    waiting += waiting.length < maxWaitingBytes ? line : "";
  };
  return { write, flush: () => last };
}

/** In a shared process, a node writes only to its own file. */
export function openOwnLog(config: SidecarConfig, paths: NodePaths, processHost: ProcessHost): NodeLog {
  const { write, flush } = backgroundFile(paths.sidecarLog);
  const fields = { node: config.node.id, cluster: config.cluster };
  const loggerOf = (name: string) => createLoggerTo({ write }, { name, level: config.logLevel, fields });
  const failed = (error: unknown) => loggerOf("sidecar").warn({ err: error }, "sidecar.log can't be rotated");
  processHost.atEnd(keepLogsBounded(() => [paths.sidecarLog], failed));
  processHost.atEnd(flush);
  return { loggerOf, wrote: (line) => write(`${line}\n`), flush };
}

export function openNodeLog(config: SidecarConfig, paths: NodePaths): NodeLog {
  const fields = { node: config.node.id, cluster: config.cluster };
  const output = logDestination({ name: "sidecar", fields });
  // In an orchestrator's lines, `node` is the one that they are about.
  const loggers = (to: typeof output) => (name: string) =>
    createLoggerTo(to, {
      name,
      level: config.logLevel,
      fields: name === "orchestrator" ? { cluster: config.cluster } : fields,
    });
  keepLogsBounded(
    () => [paths.sidecarLog],
    (error) => loggers(output)("sidecar").warn({ err: error }, "sidecar.log can't be rotated"),
  );
  const [file, own] = [statSync(paths.sidecarLog, { throwIfNoEntry: false }), fstatSync(1)];
  if (file?.ino === own.ino && file.dev === own.dev) {
    return { loggerOf: loggers(output), wrote: undefined, flush: async () => undefined };
  }
  const copy = backgroundFile(paths.sidecarLog);
  const write = (line: string): void => {
    output.write(line);
    copy.write(line);
  };
  const loggerOf = loggers({ write });
  const rest = forwardPostgresLog(paths.postgresLog, (entry) =>
    output.write(`${JSON.stringify(redact({ ...entry, ...fields }))}\n`),
  );
  return { loggerOf, wrote: (line) => write(`${line}\n`), flush: () => Promise.all([rest(), copy.flush()]) };
}
