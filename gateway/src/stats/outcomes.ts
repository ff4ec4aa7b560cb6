/**
 * Counts how the statements and logins of a worker's clients end, for the verdict of `quorate status`. An error is
 * counted where it leaves for the client, so that the gateway's own errors count, and those that it hides by repeating a
 * request don't.
 */
import {
  type AttemptKind,
  type ClientFailure,
  type ClientOutcomes,
  maxFailureEntries,
} from "@quorate/proto/client-outcomes.ts";
import { readErrorFields } from "@quorate/wire/errors.ts";

/** `control` statements work whatever the database suffers from, so their success would hide the others' failures. */
export type StatementKind = Exclude<AttemptKind, "login"> | "control";

const writes = /^(insert|update|delete|merge|truncate|create|alter|drop)\b/;
const commits = /^(commit|end|prepare transaction)\b/;
const controls = /^(begin|start|rollback|abort|savepoint|release|set|reset|discard|deallocate)\b/;

/** `text` has no constants. A write may follow BEGIN or WITH. One that a function makes isn't seen. */
export function kindOfStatement(text: string): StatementKind {
  const lower = text.toLowerCase();
  const parts = lower
    .split(/[;()]/)
    .map((part) => part.trim())
    .filter((part) => part !== "");
  if (parts.some((part) => writes.test(part)) || lower.includes("from stdin")) {
    return "write";
  }
  if (commits.test(parts[0] ?? "")) {
    return "commit";
  }
  return parts.every((part) => controls.test(part)) ? "control" : "other";
}

const maxMessageLength = 200;

/** A client chooses the names of its role and its database, which stand in quotes. */
function withoutNames(message: string): string {
  const parts = message.split('"');
  return parts.length === 1 ? message : `${parts[0]}"?"${parts.length > 2 ? parts.at(-1) : ""}`;
}

const noSuccesses = (): Record<StatementKind | "login", number> => ({
  other: 0,
  write: 0,
  commit: 0,
  control: 0,
  login: 0,
});

export class Outcomes {
  #succeeded = noSuccesses();
  readonly #failed = new Map<string, ClientFailure>();

  succeeded(kind: StatementKind | "login"): void {
    this.#succeeded[kind]++;
  }

  /** A client has proved who it is, but no server gave it a session. Its login has been counted as a success. */
  notGreeted(error: Buffer): void {
    this.#succeeded.login--;
    this.failed("login", error);
  }

  /** The gateway has refused a login. The client has chosen the name, so it is cut and escaped. */
  refused(error: Buffer, user: string, peer: string): void {
    const name = JSON.stringify(user.slice(0, 63).replace(/\p{C}/gu, "?"));
    this.failed("login", error, 0, error.length, `the role ${name} from ${peer}`);
  }

  /** A client gets the ErrorResponse that begins at `start`. */
  failed(of: StatementKind | "login", bytes: Buffer, start = 0, end = bytes.length, client?: string): void {
    const fields = readErrorFields(bytes, start, end);
    const said = /^[\dA-Z]{5}$/.exec(fields.get("C") ?? "")?.[0] ?? "XX000";
    // An application can RAISE any code. Those of Quorate's own functions begin with Q.
    const code = fields.get("R") === "exec_stmt_raise" && !said.startsWith("Q") ? "P0001" : said;
    const kind = of === "control" ? "other" : of;
    const key = `${kind} ${code}`;
    const before = this.#failed.get(key);
    if (before === undefined && this.#failed.size >= maxFailureEntries) {
      return;
    }
    // PostgreSQL names a source file in each of its errors. The gateway's errors of these classes are about servers.
    const isOwn = !fields.has("F") && /^(08|53|57)/.test(code);
    const message = isOwn ? withoutNames(fields.get("M") ?? "").slice(0, maxMessageLength) : undefined;
    this.#failed.set(key, {
      kind,
      code,
      count: (before?.count ?? 0) + 1,
      ...(message && { message }),
      ...(client && { client }),
    });
  }

  /** Returns what has been counted since the last report. */
  report(): ClientOutcomes {
    const { control: _, login, ...statements } = this.#succeeded;
    const failed = [...this.#failed.values()];
    this.#succeeded = noSuccesses();
    this.#failed.clear();
    return { succeeded: { ...statements, login: Math.max(0, login) }, failed };
  }
}
