/** Reads a recorded workload from its file, a line at a time, and chooses the statements that are replayed. */
import { createReadStream, statSync } from "node:fs";
import { open } from "node:fs/promises";
import { codeOf, messageOf, parseMoment } from "@quorate/common";
import {
  changesOnlySession,
  type Entry,
  formatOf,
  gaps,
  LogReader,
  ScriptReader,
  type Step,
  whyLeftOut,
} from "@quorate/sharding/replay/index.ts";
import { bad } from "../error-codes.ts";

/** `bytes`: its size when the command began, because a server may still be writing to it. */
export type Workload = {
  readonly file: string;
  readonly bytes: number;
  readonly isLog: boolean;
};

/** Whose statements are replayed. */
export type Choice = {
  readonly database: string;
  /** For all of them. */
  readonly role: string | undefined;
  /** For those whose role isn't recorded. */
  readonly usualRole: string;
  /** Those of the cluster that can log in. */
  readonly roles: ReadonlySet<string>;
  /** The moment of the copies, in microseconds. They already have the effects of earlier statements. */
  readonly fromMicros?: bigint | undefined;
};

export type Survey = {
  readonly statements: number;
  readonly roles: readonly string[];
  /** The number of statements, by reason. */
  readonly leftOut: Readonly<Record<string, number>>;
  /** How many of those may be the application's. */
  readonly missing: number;
};

const headBytes = 64 * 1024;
const maxReasons = 50;

export async function openWorkload(file: string): Promise<Workload> {
  try {
    const stat = statSync(file);
    if (!stat.isFile()) {
      throw new Error("it is read twice, so it must be a regular file");
    }
    await using handle = await open(file);
    const { buffer, bytesRead } = await handle.read(Buffer.alloc(headBytes), 0, headBytes, 0);
    const head = new TextDecoder().decode(buffer.subarray(0, bytesRead));
    const format = formatOf(head.split("\n"));
    const problem =
      (head.startsWith("\x1f\ufffd") && "it is compressed, so unpack it first") ||
      (format === "other log" && "it is a log in CSV or JSON. Record with log_destination = stderr") ||
      (format === "log without process ids" && "its lines name no process. Put [%p] into log_line_prefix");
    if (problem !== false) {
      throw new Error(problem);
    }
    return { file, bytes: stat.size, isLog: format === "log" };
  } catch (error) {
    throw bad(`can't read the workload ${file}: ${messageOf(error)}`);
  }
}

export async function* entriesOf({ file, bytes, isLog }: Workload): AsyncGenerator<Entry> {
  const reader = isLog ? new LogReader() : new ScriptReader();
  // A log may have lines of databases with other encodings.
  const decoder = new TextDecoder("utf-8", { fatal: !isLog });
  let [rest, line] = ["", 0];
  try {
    for await (const chunk of bytes === 0 ? [] : createReadStream(file, { end: bytes - 1 })) {
      const text = decoder.decode(chunk, { stream: true });
      if (!isLog && text.includes("\0")) {
        throw bad(`${file} is neither SQL nor a log, because it has a zero byte. Save SQL as UTF-8`);
      }
      // A crash may leave zeros in a log, and the protocol allows none in a statement.
      const lines = text.replaceAll("\0", "").split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const each of lines) {
        yield* reader.read(each, ++line);
      }
    }
    rest += decoder.decode();
  } catch (error) {
    throw codeOf(error) === "ERR_ENCODING_INVALID_ENCODED_DATA"
      ? bad(`${file} is not UTF-8${line === 0 ? "" : ` after line ${line}`}: save the file as UTF-8`)
      : error;
  }
  yield* [...(rest === "" ? [] : reader.read(rest, line + 1)), ...reader.finish()];
}

export const roleOf = ({ role }: Step, choice: Choice): string => choice.role ?? role ?? choice.usualRole;

const lacksLogin = (role: string): string =>
  `statements of ${role}, which can't log in at a gateway (see --role)`;

/** Undefined: it is replayed. */
export function reasonToLeaveOut(step: Step, choice: Choice): string | undefined {
  if (step.database !== undefined && step.database !== choice.database) {
    return `statements in the database ${step.database}`;
  }
  if (step.role?.startsWith("quorate_") === true) {
    return "Quorate's own statements";
  }
  const { fromMicros } = choice;
  const isEarlier = fromMicros !== undefined && (parseMoment(step.time ?? "") ?? fromMicros) < fromMicros;
  if (isEarlier && !changesOnlySession(step.sql)) {
    return "statements before --to-time";
  }
  const role = roleOf(step, choice);
  return role === "postgres" || !choice.roles.has(role) ? lacksLogin(role) : whyLeftOut(step);
}

/** It reads the whole file, so a mistake in it shows before any copy is made. */
export async function survey(workload: Workload, choice: Choice, signal: AbortSignal): Promise<Survey> {
  const [roles, leftOut] = [new Set<string>(), new Map<string, number>()];
  let [statements, missing] = [0, 0];
  for await (const entry of entriesOf(workload)) {
    signal.throwIfAborted();
    if (entry.kind !== "statement") {
      continue;
    }
    const [reason, role] = [reasonToLeaveOut(entry, choice), roleOf(entry, choice)];
    if (reason !== undefined) {
      const key = leftOut.has(reason) || leftOut.size < maxReasons ? reason : "others";
      leftOut.set(key, (leftOut.get(key) ?? 0) + 1);
      // The sidecar works as postgres in every database.
      const isOfOtherRole = role !== "postgres" && reason === lacksLogin(role);
      missing += Number(isOfOtherRole || reason === gaps.outside || reason === gaps.copy);
    } else {
      statements++;
      roles.add(role);
    }
  }
  if (statements === 0) {
    const others = [...leftOut].map(([reason, count]) => `\n  left out: ${reason} (${count})`).join("");
    const advice = workload.isLog ? ". Record with log_statement = all, and lc_messages in English" : "";
    throw bad(`${workload.file} has no statement to replay in ${choice.database}${others || advice}`);
  }
  return { statements, roles: [...roles], leftOut: Object.fromEntries(leftOut), missing };
}
