/** Prints what an operation reports. For programs (--json) the output has only results, and the lines go to the error output. */
import type { Event, Reporter } from "@quorate/control/report.ts";

export type Found = Extract<Event, { kind: "found" }>;

export function printJson(result: object | undefined): void {
  if (result !== undefined) {
    console.log(JSON.stringify(result, undefined, 2));
  }
}

/** Writes to a pipe are queued: what is still in the queue when the process ends is lost. */
export const flushed = (stream: NodeJS.WriteStream): Promise<void> =>
  new Promise((resolve) => stream.write("", () => resolve()));

const errorsOfSteps = new WeakSet<Error>();

function printStep(text: string): void {
  process.stdout.write(`${text}\n`, (error) => error && errorsOfSteps.add(error));
}

/**
 * Calls `end` when a result or a stream can't be printed because nobody reads any more, as in `quorate status | head`.
 * The line of a step is dropped instead, because a change such as a takeover must not stop halfway.
 */
export function whenOutputCloses(end: () => void): void {
  process.stdout.on("error", (error: NodeJS.ErrnoException) => {
    if (errorsOfSteps.has(error)) {
      return;
    }
    if (error.code !== "EPIPE") {
      throw error;
    }
    end();
  });
}

async function ask(question: string): Promise<string> {
  const { createInterface } = await import("node:readline/promises");
  const lines = createInterface({ input: process.stdin, output: process.stderr });
  return lines
    .question(question)
    .catch(() => "")
    .finally(() => lines.close());
}

export class Terminal implements Reporter {
  readonly hasScreen = process.stdout.isTTY === true;
  found: Found = { kind: "found", dir: "", isAllShards: false };
  readonly #json: boolean;
  #afterResult: (() => Promise<unknown>) | undefined;
  #stream: Promise<(event: Event) => void> | undefined;

  constructor(json: boolean) {
    this.#json = json;
  }

  /** Only now is the input opened: a child process may need it as it is. */
  get ask(): typeof ask | undefined {
    return process.stdin.isTTY ? ask : undefined;
  }

  flush(): Promise<void> {
    return flushed(process.stdout);
  }

  afterResult(action: () => Promise<unknown>): void {
    this.#afterResult = action;
  }

  /** The result has been printed. A failed write ends the process before this goes on. */
  async finish(): Promise<void> {
    if (this.#afterResult !== undefined) {
      await this.flush();
      await this.#afterResult();
    }
  }

  event(event: Event): void | Promise<void> {
    switch (event.kind) {
      case "progress":
        return this.#json ? console.error(event.text) : printStep(event.text + (event.secret ?? ""));
      case "note":
        return this.#json ? undefined : printStep(event.text);
      case "warning":
        return console.error(event.text);
      case "ready":
        return this.#json ? printJson(event.result) : undefined;
      case "found":
        this.found = event;
        return;
      default:
        this.#stream ??= import("./streams.ts").then(({ streamPrinter }) => streamPrinter(this.#json));
        return this.#stream.then((print) => print(event));
    }
  }
}
