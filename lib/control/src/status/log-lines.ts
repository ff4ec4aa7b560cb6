/** Pure: log lines of all components become one readable story, ordered by time. */
import { isForeseen } from "@quorate/common";
import type { LogLevel } from "@quorate/common/log-search.ts";
import { mergeByTime } from "@quorate/common/wrong-clocks.ts";

export type StoryLine = {
  readonly timeMs: number;
  readonly source: string;
  readonly text: string;
  /** Null if the line has none, as the output of a crash. */
  readonly level?: LogLevel | null;
};

const shownElsewhere = new Set([
  "time",
  "level",
  "msg",
  "component",
  "pid",
  "hostname",
  "node",
  "cluster",
  "orchestrator",
]);

/** A pino line becomes `LEVEL message key=value …`; anything else (a stack, a crash) is kept as it is. */
export function readComponentLine(source: string, line: string, previousMs: number): StoryLine {
  const record = parseRecord(line);
  if (record === undefined) {
    return { timeMs: previousMs, source, text: line };
  }
  const { time, level, msg } = record;
  const timeMs = typeof time === "number" ? time : Date.parse(String(time));
  const fields = Object.entries(record)
    .filter(([key]) => !shownElsewhere.has(key))
    .map(([key, value]) => `${key}=${showValue(value)}`);
  const text = [String(level).toUpperCase().padEnd(5), String(msg ?? ""), ...fields].join(" ").trimEnd();
  return { timeMs: Number.isNaN(timeMs) ? previousMs : timeMs, source, text };
}

const postgresTime = /^(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}) (UTC|GMT)\b ?/;

export function readPostgresLine(source: string, line: string, previousMs: number): StoryLine {
  const match = postgresTime.exec(line);
  if (match === null) {
    return { timeMs: previousMs, source, text: line };
  }
  const timeMs = Date.parse(`${match[1]?.replace(" ", "T")}Z`);
  return { timeMs, source, text: line.slice(match[0].length) };
}

export function parseRecord(line: string): Record<string, unknown> | undefined {
  if (!line.startsWith("{")) {
    return undefined;
  }
  try {
    return JSON.parse(line) as Record<string, unknown>;
  } catch {
    return undefined;
  }
}

function showValue(value: unknown): string {
  if (typeof value === "string") {
    return /^[^\s"]+$/.test(value) ? value : JSON.stringify(value);
  }
  if (typeof value !== "object" || value === null) {
    return String(value);
  }
  const errors = withCauses(value);
  if ("stack" in value && typeof value.stack === "string" && !errors.some(isExpected)) {
    return `\n${value.stack}`;
  }
  const messages = errors.map(({ message, code }) => (code === undefined ? message : `${message} (${code})`));
  return JSON.stringify(messages.length === 0 ? value : messages.join(": "));
}

type LoggedError = { readonly type: string; readonly message: string; readonly code?: unknown };

/** Returns nothing if the value is no error. */
function withCauses(value: unknown): LoggedError[] {
  return typeof value === "object" && value !== null && "type" in value && "message" in value
    ? [value as LoggedError, ...withCauses("cause" in value ? value.cause : undefined)]
    : [];
}

/** A stack helps only with a mistake in the program. Earlier releases have logged one for every timeout. */
const isExpected = ({ type, ...fields }: LoggedError): boolean => isForeseen({ ...fields, name: type });

/** Stable: lines of one source keep their order, also if its clock was wrong for a while. */
export function mergeStories(
  stories: readonly (readonly StoryLine[])[],
  nowMs: number = Date.now(),
): StoryLine[] {
  return mergeByTime(stories, ({ timeMs }) => timeMs, nowMs);
}

export function formatStoryLine({ timeMs, source, text }: StoryLine): string {
  const time = timeMs > 0 ? new Date(timeMs).toISOString().slice(0, 23).replace("T", " ") : " ".repeat(23);
  return `${time} ${source.padEnd(11)} ${printable(text)}`;
}

/** A stranger's text must not control the terminal. */
export function printable(text: string): string {
  return text.replace(/[^\P{Cc}\n\t]/gu, "?");
}
