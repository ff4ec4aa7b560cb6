/** Reads the statements out of PostgreSQL's text log, as log_statement or log_min_duration_statement writes them. */
import type { Entry, Step, WorkloadReader } from "./steps.ts";

/** Any log_line_prefix, the severity, and the code that log_error_verbosity = verbose adds. */
const start =
  /^(.{0,400}?)\b(LOG|DETAIL|ERROR|FATAL|PANIC|WARNING|NOTICE|INFO|DEBUG|HINT|QUERY|CONTEXT|LOCATION|STATEMENT): {2}(?:[0-9A-Z]{5}: )?/;
/** "execute fetch from" only continues a portal, whose first execution is replayed to its end. */
const statement = /^(?:duration: [\d.]+ ms {2})?(?:(statement)|execute (?!fetch from )[^\n]*?): /;
const sessionEdge = /^(disconnection: |connection authorized: |unexpected EOF on client connection)/;

const pidIn = (prefix: string): string | undefined => /\[(\d+)(?:-\d+)?\]/.exec(prefix)?.[1];

function loginIn(prefix: string): Pick<Step, "role" | "database"> {
  const [, role, database] = /([^\s:,\]]+)@([^\s:,@[]+)/.exec(prefix) ?? [];
  return {
    role: /\buser=([^\s,]+)/.exec(prefix)?.[1] ?? role,
    database: /\bdb=([^\s,]+)/.exec(prefix)?.[1] ?? database,
  };
}

/** Only as %m writes it in UTC, because the abbreviations of other zones are ambiguous. */
function timeIn(prefix: string): Pick<Step, "time"> {
  const [time] = /\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d+ (UTC|GMT)\b/.exec(prefix) ?? [];
  return time === undefined ? {} : { time };
}

/** `lines`: the first ones of a file. A log may begin in the middle of an entry. */
export function formatOf(lines: readonly string[]): "log" | "log without process ids" | "other log" | "sql" {
  const [first = ""] = lines.filter((line) => line.trim() !== "" && !line.startsWith("\t"));
  if (/^\{"time(stamp)?":|^\{"level":|^\d{4}-\d\d-\d\d [\d:.]+ \S+?,/.test(first)) {
    return "other log";
  }
  const prefixes = lines.flatMap((line) => (/^\s*--/.test(line) ? [] : (start.exec(line)?.[1] ?? [])));
  if (prefixes.some((prefix) => pidIn(prefix) !== undefined && /^[\d[]/.test(prefix))) {
    return "log";
  }
  const prefix = /^\s*(--|\/\*)|'/.test(start.exec(first)?.[1] ?? "'") ? undefined : start.exec(first)?.[1];
  return prefix === undefined ? "sql" : pidIn(prefix) === undefined ? "log without process ids" : "log";
}

/** `text`: like `$1 = 'it''s', $2 = NULL`. */
function parametersIn(text: string): (string | null)[] {
  const values: (string | null)[] = [];
  for (let at = text.indexOf(" = "); at >= 0; at = text.indexOf(" = ", at)) {
    at += 3;
    if (text[at] !== "'") {
      values.push(null);
      continue;
    }
    let end = text.indexOf("'", at + 1);
    while (end >= 0 && text[end + 1] === "'") {
      end = text.indexOf("'", end + 2);
    }
    end = end < 0 ? text.length : end;
    values.push(text.slice(at + 1, end).replaceAll("''", "'"));
    at = end;
  }
  return values;
}

type Message = { readonly line: number; readonly prefix: string; readonly severity: string; text: string };

export class LogReader implements WorkloadReader {
  /** More of its lines may follow. */
  #message: Message | undefined;
  /** Its parameters may follow. A process writes both at once, so no other line comes between them. */
  #step: Step | undefined;
  /** A program has converted the file's line ends. Otherwise a carriage return belongs to a statement or a value. */
  #hasCrlf: boolean | undefined;

  read(raw: string, line: number): Entry[] {
    this.#hasCrlf ??= raw.endsWith("\r");
    const text = this.#hasCrlf ? raw.replace(/\r$/, "") : raw;
    if (text.startsWith("\t")) {
      if (this.#message !== undefined) {
        this.#message.text += `\n${text.slice(1)}`;
      }
      return [];
    }
    const entries = this.#take();
    const [head, prefix = "", severity = ""] = start.exec(text) ?? [];
    this.#message =
      head === undefined ? undefined : { line, prefix, severity, text: text.slice(head.length) };
    return entries;
  }

  finish(): Entry[] {
    return [...this.#take(), ...this.#take()];
  }

  #take(): Entry[] {
    const { line = 0, prefix = "", severity = "", text = "" } = this.#message ?? {};
    const [before, session] = [this.#step, pidIn(prefix)];
    this.#message = undefined;
    this.#step = undefined;
    if (severity === "DETAIL" && before?.parameters !== undefined && before.session === session) {
      return [/^parameters: /i.test(text) ? { ...before, parameters: parametersIn(text) } : before];
    }
    const entries: Entry[] = before === undefined ? [] : [before];
    if (session === undefined) {
      return entries;
    }
    const [head, isSimple] = (severity === "LOG" ? statement.exec(text) : null) ?? [];
    if (head !== undefined) {
      const sql = text.slice(head.length);
      const step: Step = { kind: "statement", line, session, ...loginIn(prefix), ...timeIn(prefix), sql };
      this.#step = isSimple === undefined ? { ...step, parameters: [] } : step;
    } else if (severity === "FATAL" || (severity === "LOG" && sessionEdge.test(text))) {
      entries.push({ kind: "end", session });
    }
    return entries;
  }
}
