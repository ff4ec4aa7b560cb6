/**
 * Where the lines of a log go: a file or a descriptor. No program ends, and none waits, because its log can't be written:
 * the latest lines are kept until it can. The log says how many are missing.
 */
import { closeSync, constants, fstatSync, mkdirSync, openSync, writeSync } from "node:fs";
import path from "node:path";
import { codeOf, messageOf } from "./errors.ts";

export type LogDestinationOptions = {
  /** A file, which is made with its directory, or an open descriptor. */
  readonly to: string | number;
  /** The line that accounts for lost ones. */
  readonly account: (lostLines: number, reason: string) => string;
};

/** Of a disk that has no room or is ill. Everything else is a mistake in the configuration. */
const diskCodes: ReadonlySet<string> = new Set(["ENOSPC", "EDQUOT", "EIO", "EROFS"]);
const retryMs = 1_000;
/** For a reader that is slow. */
const lookAgainMs = 20;
const maxKeptBytes = 1024 * 1024;
/** A program that ends gives its reader this time. */
const patienceMs = 1_000;

type Written = "all" | "reader is slow" | "failed";

/** Those that keep lines for slow readers. */
const behind = new Set<LogDestination>();

export class LogDestination {
  readonly #options: LogDestinationOptions;
  #fd: number | undefined;
  /** What is left of the line that has been begun. */
  #rest: Buffer | undefined;
  /** Lines behind it, the oldest first. */
  readonly #kept: Buffer[] = [];
  #keptBytes = 0;
  /** They were between these two. */
  #lost = 0;
  #reason = "";
  #retry: NodeJS.Timeout | undefined;

  /** Throws if the file can't be opened, unless that is the disk's fault. */
  constructor(options: LogDestinationOptions) {
    this.#options = options;
    try {
      this.#open();
    } catch (error) {
      if (!diskCodes.has(codeOf(error) ?? "")) {
        throw error;
      }
    }
  }

  write(line: string): void {
    const bytes = Buffer.from(line);
    this.#kept.push(bytes);
    this.#keptBytes += bytes.length;
    this.#write();
    while (this.#keptBytes > maxKeptBytes) {
      this.#takeOldest();
      this.#lost++;
    }
  }

  /** The program ends: its last words matter, and its reader may be busy only for a moment. */
  finish(): void {
    const untilMs = performance.now() + patienceMs;
    while (this.#write() === "reader is slow" && performance.now() < untilMs) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, lookAgainMs);
    }
  }

  #open(): number {
    if (this.#fd === undefined) {
      const { to } = this.#options;
      if (typeof to === "number") {
        this.#fd = openImpatient(to) ?? to;
      } else {
        mkdirSync(path.dirname(to), { recursive: true });
        const fd = openSync(to, "a");
        this.#fd = openImpatient(fd) ?? fd;
        if (this.#fd !== fd) {
          closeSync(fd);
        }
      }
    }
    return this.#fd;
  }

  #takeOldest(): Buffer | undefined {
    const line = this.#kept.shift();
    this.#keptBytes -= line?.length ?? 0;
    return line;
  }

  #next(): Buffer | undefined {
    if (this.#lost === 0) {
      return this.#takeOldest();
    }
    const account = this.#options.account(this.#lost, this.#reason);
    this.#lost = 0;
    return Buffer.from(account);
  }

  /** As much as possible. */
  #write(): Written {
    for (let rest = this.#rest ?? this.#next(); rest !== undefined; rest = this.#next()) {
      while (rest.length > 0) {
        try {
          rest = rest.subarray(writeSync(this.#open(), rest));
        } catch (error) {
          this.#rest = rest;
          return this.#failed(error);
        }
      }
      this.#rest = undefined;
    }
    behind.delete(this);
    return "all";
  }

  #failed(error: unknown): Written {
    const isSlow = codeOf(error) === "EAGAIN";
    this.#reason = isSlow ? "the reader of this log was too slow" : messageOf(error);
    behind.add(this);
    this.#retry ??= setTimeout(
      () => {
        this.#retry = undefined;
        this.#write();
      },
      isSlow ? lookAgainMs : retryMs,
    ).unref();
    return isSlow ? "reader is slow" : "failed";
  }
}

process.once("exit", () => {
  for (const each of behind) {
    each.finish();
  }
});

/**
 * The same pipe or terminal, but a write to it never waits for its reader. It is opened anew, because others may share
 * the descriptor that we have got, and may want to wait. Undefined: that isn't possible, or makes no difference.
 */
function openImpatient(fd: number): number | undefined {
  const kind = fstatSync(fd);
  if (kind.isFile()) {
    return undefined;
  }
  try {
    const { O_WRONLY, O_APPEND, O_NONBLOCK, O_NOCTTY } = constants;
    return openSync(`/proc/self/fd/${fd}`, O_WRONLY | O_APPEND | O_NONBLOCK | O_NOCTTY);
  } catch {
    // A socket, as from systemd, or another user's pipe. Node makes it non-blocking when it makes this object.
    if (fd === 1 && process.stdout.listenerCount("error") === 0) {
      process.stdout.on("error", () => undefined);
    }
    return undefined;
  }
}
