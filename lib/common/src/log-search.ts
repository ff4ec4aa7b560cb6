/**
 * Finds lines by time and level in a log of ours or of PostgreSQL, and in its rotated copies. It reads backwards in
 * small pieces, so a question about the last minutes is cheap however large the files are.
 */
import { constants } from "node:fs";
import { open } from "node:fs/promises";
import { codeOf } from "./errors.ts";
import { defaultLogBounds } from "./log-rotation.ts";
import { startOfLines } from "./log-start.ts";

export const logLevels = ["debug", "info", "warn", "error"] as const;
export type LogLevel = (typeof logLevels)[number];

export type LogFilter = {
  readonly sinceMs?: number | undefined;
  readonly untilMs?: number | undefined;
  /** The lowest level that is wanted. */
  readonly level?: LogLevel | undefined;
};

/** The level is null for a line that has none, such as the output of a crash. No filter by level hides such a line. */
export type LogLine = { readonly timeMs: number; readonly level: LogLevel | null; readonly line: string };

export type FoundLines = {
  /** The oldest comes first. */
  readonly lines: LogLine[];
  /** The size of the log when it was read. Whoever follows the log goes on from there. */
  readonly offset: number;
  /** Older lines match, too. */
  readonly isCut: boolean;
};

const pieceBytes = 256 * 1024;
/** With the escapes of JSON, a reply stays below gRPC's limit of 4 MB. */
const maxFoundBytes = 3 << 20;
const bytesAroundLine = 50;

const levelOfWord: Readonly<Record<string, LogLevel>> = {
  trace: "debug",
  debug: "debug",
  warn: "warn",
  warning: "warn",
  error: "error",
  fatal: "error",
  panic: "error",
};

const ownStart = /^\{"level":"(\w+)","time":"([^"]+)"/;
const postgresTime = /^(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d(?:\.\d{3})?) (?:UTC|GMT)\b/;
const postgresSeverity =
  /\b(?:(DEBUG|LOG|INFO|NOTICE|WARNING|ERROR|FATAL|PANIC)\d?|DETAIL|HINT|QUERY|CONTEXT|LOCATION|STATEMENT): {2}/;

/** Returns undefined for a line that continues an entry, as PostgreSQL's details and statements do. */
function startOf(line: string): { timeMs: number; level: LogLevel | null } | undefined {
  const [, word, time = ""] = ownStart.exec(line) ?? [];
  if (word !== undefined) {
    return { timeMs: Date.parse(time), level: levelOfWord[word] ?? "info" };
  }
  const [found, severity] = postgresSeverity.exec(line.slice(0, 500)) ?? [];
  if (line.startsWith("\t") || (found !== undefined && severity === undefined)) {
    return undefined;
  }
  const [, day, clock] = postgresTime.exec(line) ?? [];
  return {
    timeMs: day === undefined ? Number.NaN : Date.parse(`${day}T${clock}Z`),
    level: severity === undefined ? null : (levelOfWord[severity.toLowerCase()] ?? "info"),
  };
}

/** Gives each line the time and the level of its entry. A line without a time has that of the line before it. Pure. */
export function dateLines(lines: readonly string[], before?: LogLine): LogLine[] {
  let { timeMs, level } = before ?? { timeMs: 0, level: null };
  return lines.map((line) => {
    const start = startOf(line);
    if (start !== undefined) {
      timeMs = Number.isNaN(start.timeMs) ? timeMs : start.timeMs;
      level = start.level;
    }
    return { timeMs, level, line };
  });
}

/** A line whose time is unknown may be from any time, so it matches. */
export const matchesFilter = ({ timeMs, level }: LogLine, filter: LogFilter): boolean =>
  (timeMs === 0 || (timeMs >= (filter.sinceMs ?? 0) && timeMs <= (filter.untilMs ?? timeMs))) &&
  (level === null || logLevels.indexOf(level) >= logLevels.indexOf(filter.level ?? "debug"));

/** Where the first entry with a time begins. What is before it belongs to an entry of the previous piece. */
function firstEntryIn(piece: Buffer): number {
  const firstLine = piece.indexOf("\n") + 1;
  for (let at = firstLine; at > 0 && at < piece.length; at = piece.indexOf("\n", at) + 1) {
    if ((startOf(piece.toString("utf8", at, at + 500).split("\n")[0] ?? "")?.timeMs ?? 0) > 0) {
      return at;
    }
  }
  return firstLine < piece.length ? firstLine : 0;
}

/** Yields the file in pieces from its end to its beginning. Each comes with the offset at which it ends. */
async function* piecesOf(file: string): AsyncGenerator<{ lines: LogLine[]; end: number }> {
  const handle = await open(file, constants.O_RDONLY | constants.O_NOFOLLOW).catch((error: unknown) =>
    codeOf(error) === "ENOENT" ? undefined : Promise.reject(error),
  );
  if (handle === undefined) {
    return;
  }
  try {
    const { size } = await handle.stat();
    const first = await startOfLines(handle);
    // A reader that follows the log needs its end, even if a rotation has just moved all lines.
    yield* first >= size ? [{ lines: [], end: size }] : [];
    for (let end = size; end > first;) {
      const from = Math.max(first, end - pieceBytes);
      const { buffer, bytesRead } = await handle.read({ buffer: Buffer.alloc(end - from), position: from });
      // The last line may still be in the writing.
      const whole = (end === size && buffer.lastIndexOf("\n") + 1) || bytesRead;
      const piece = buffer.subarray(0, whole);
      const start = from === first ? 0 : firstEntryIn(piece);
      const lines = piece.toString("utf8", start).split("\n");
      yield { lines: dateLines(lines.filter((line) => line !== "")), end: from + whole };
      end = from + start;
    }
  } finally {
    await handle.close();
  }
}

/** Returns the newest `maxLines` that match. */
export async function searchLog(
  file: string,
  { maxLines, ...filter }: LogFilter & { readonly maxLines: number },
  signal?: AbortSignal,
): Promise<FoundLines> {
  const found: LogLine[] = [];
  let [offset, bytes] = [0, 0];
  const result = (isCut: boolean): FoundLines => ({ lines: found.reverse(), offset, isCut });
  for (let copy = 0; copy <= defaultLogBounds.kept; copy++) {
    for await (const { lines, end } of piecesOf(copy === 0 ? file : `${file}.${copy}`)) {
      signal?.throwIfAborted();
      offset = copy === 0 ? Math.max(offset, end) : offset;
      for (const line of lines.filter((each) => matchesFilter(each, filter)).reverse()) {
        bytes += Buffer.byteLength(JSON.stringify(line.line)) + bytesAroundLine;
        if (found.length >= maxLines || bytes > maxFoundBytes) {
          return result(true);
        }
        found.push(line);
      }
      if (lines.length > 0 && lines.every(({ timeMs }) => timeMs > 0 && timeMs < (filter.sinceMs ?? 0))) {
        return result(false);
      }
    }
  }
  return result(false);
}
