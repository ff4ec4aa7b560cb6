/**
 * Converts Postgres's log to JSON. Postgres itself writes to a text file and not to a pipe, because it must outlive
 * its sidecar.
 */
import { statSync, watch } from "node:fs";
import path from "node:path";
import { readLog } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";

/** This matches the default log_line_prefix. */
const linePattern = /^(\d{4}-\d\d-\d\d) ([\d:.]{12}) UTC \[(\d+)\] (?:([^@ ]*)@(\S*) )?([A-Z]+)\d?: {2}/;
const parts: ReadonlySet<string> = new Set(["DETAIL", "HINT", "QUERY", "CONTEXT", "LOCATION", "STATEMENT"]);
const levels: Readonly<Record<string, string>> = {
  DEBUG: "debug",
  WARNING: "warn",
  ERROR: "error",
  FATAL: "error",
  PANIC: "fatal",
};

/** One entry for a message with its detail, hint and statement. A line of another form is an entry as it is. Pure. */
export function entriesOf(lines: readonly string[], now: string): Record<string, unknown>[] {
  const entries: Record<string, unknown>[] = [];
  let field = "msg";
  for (const line of lines) {
    const last = entries.at(-1);
    const [prefix = "", day, clock, pid, user, database, severity = "LOG"] = linePattern.exec(line) ?? [];
    const msg = line.slice(prefix.length);
    if (last !== undefined && line.startsWith("\t")) {
      last[field] += `\n${line.slice(1)}`;
    } else if (last !== undefined && parts.has(severity) && last["pid"] === Number(pid)) {
      field = severity.toLowerCase();
      last[field] = msg;
    } else {
      field = "msg";
      const origin =
        pid === undefined ? { time: now } : { time: `${day}T${clock}Z`, pid: Number(pid), user, database };
      entries.push({ level: levels[severity] ?? "info", ...origin, component: "postgres", severity, msg });
    }
  }
  return entries;
}

/** Forwards the lines that are written from now on. Returns a function that forwards what is left. */
export function forwardPostgresLog(file: string, write: (entry: object) => void): () => Promise<void> {
  let offset = statSync(file, { throwIfNoEntry: false })?.size ?? 0;
  let last = Promise.resolve();
  let queued = false;
  const read = async (): Promise<void> => {
    queued = false;
    const piece = await readLog(file, offset);
    if (piece.offset !== offset) {
      offset = piece.offset;
      entriesOf(piece.lines, new Date().toISOString()).forEach(write);
      void look();
    }
  };
  const look = (): Promise<void> => {
    if (!queued) {
      queued = true;
      last = last.then(read).catch(() => undefined); // the next look tries again
    }
    return last;
  };
  try {
    watch(path.dirname(file), { persistent: false }, look).on("error", () => undefined);
  } catch {
    new Ticker(1_000, look).start(); // the machine has no inotify instances left
  }
  return look;
}
