/**
 * The process of worker.ts. The request is its one argument. It answers with lines of JSON: events, then the outcome. This
 * file doesn't know the table of operations, so an operation can use it to perform others.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { QuorateError } from "@quorate/common";
import type { Target } from "./deployment/target.ts";
import { cliErrors } from "./error-codes.ts";
import type { Event } from "./report.ts";

/** The worker checks the name and the input against the table. */
export type UncheckedCall = { readonly name: string; readonly input: unknown };

export type Addressing = {
  readonly target: Pick<Target, "at" | "cert" | "dir" | "shard" | "twin">;
  /** If the operation begins a job: its id, and who has asked. */
  readonly job?: { readonly id: string; readonly by: string };
};

export type Outcome =
  | { readonly kind: "result"; readonly result?: object | undefined }
  | {
      readonly kind: "error";
      readonly message: string;
      readonly code?: string | undefined;
      /** Only of a QuorateError. */
      readonly details?: Readonly<Record<string, unknown>> | undefined;
    };

export type WorkerOptions = {
  readonly timeoutMs: number;
  readonly onEvent?: (event: Event) => void;
  readonly stdin?: string;
  readonly signal?: AbortSignal;
  /** For Node, such as --permission. */
  readonly execArgv?: readonly string[];
  readonly env?: NodeJS.ProcessEnv;
};

const workerMain = fileURLToPath(new URL("./worker-main.ts", import.meta.url));
const maxLastWords = 500;

/** Programs that the worker starts may write to its output, too. */
function readLine(line: string): Event | Outcome {
  try {
    const { quorate } = JSON.parse(line);
    return quorate ?? { kind: "progress", text: line };
  } catch {
    return { kind: "progress", text: line };
  }
}

const isOutcome = (message: Event | Outcome): message is Outcome =>
  message.kind === "result" || message.kind === "error";

/** Of a worker that ran elsewhere. Undefined: it didn't come to an end. */
export const outcomeIn = (output: string): Outcome | undefined =>
  output.split("\n").map(readLine).findLast(isOutcome);

/** Throws what the operation has thrown. */
export function resultOf(outcome: Outcome): object | undefined {
  if (outcome.kind === "result") {
    return outcome.result;
  }
  const { message, code, details } = outcome;
  throw code !== undefined && details !== undefined
    ? new QuorateError(code, message, { details })
    : new Error(code === undefined ? message : `${message} (${code})`);
}

export async function runWorker(
  request: UncheckedCall & Addressing,
  { timeoutMs, onEvent = () => undefined, stdin = "", signal, execArgv = [], env }: WorkerOptions,
): Promise<object | undefined> {
  const child = spawn(process.execPath, [...execArgv, workerMain, JSON.stringify(request)], {
    env,
    signal,
    timeout: timeoutMs,
    killSignal: "SIGKILL",
  });
  let outcome: Outcome | undefined;
  let lastWords = "";
  child.stdin.on("error", () => undefined).end(stdin);
  createInterface(child.stdout).on("line", (line) => {
    const message = readLine(line);
    if (isOutcome(message)) {
      outcome = message;
    } else {
      onEvent(message);
    }
  });
  createInterface(child.stderr).on("line", (text) => {
    lastWords = `${lastWords}\n${text}`.slice(-maxLastWords);
    onEvent({ kind: "warning", text });
  });
  const [code, ending] = await once(child, "close");
  if (outcome !== undefined) {
    return resultOf(outcome);
  }
  throw child.killed
    ? cliErrors.error(
        "operation_timeout",
        `"${request.name}" took more than ${timeoutMs / 1_000} s, and was stopped`,
      )
    : new Error(
        `the process of "${request.name}" has ended with ${ending ?? `exit code ${code}`}${lastWords}`,
      );
}
