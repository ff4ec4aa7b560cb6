/**
 * The only way to a repository: child processes. A call on a mount that hangs would block the main thread, or one of
 * Node's few file threads, for good. A child that hangs is killed and not waited for. It may stay in the kernel, and
 * no other child is started until it has gone.
 */
import {
  codeOf,
  type commonErrors,
  isAlive,
  type PostgresOwner,
  type ProcessFacts,
  poll,
  type RunOptions,
  type RunResult,
  run,
} from "@quorate/common";

/** A child was not started, because an earlier one hangs. */
export class RepositoryHangs extends Error {}

/** For one call on a directory. */
export const probeTimeoutMs = 15_000;
/** A killed process that doesn't hang needs a moment, too. */
const exitTimeoutMs = 1_000;

const commandFailed: keyof typeof commonErrors.table = "command_failed";

type Script = {
  readonly text: string;
  readonly args: readonly string[];
  readonly input: string;
  readonly user: PostgresOwner;
};

const accesses = new Map<string, RepositoryAccess>();

/** `root`: the directory of pgBackRest's files for one node. All who use it share what is known to hang. */
export function repositoryAccess(root: string): RepositoryAccess {
  const access = accesses.get(root) ?? new RepositoryAccess();
  accesses.set(root, access);
  return access;
}

export class RepositoryAccess {
  #killed: readonly ProcessFacts[] = [];
  #hangs = false;
  #onHanging: (hangs: boolean) => void = () => undefined;
  #preparations: readonly Script[] = [];
  #preparing: Promise<void> | null = null;

  /** The listener hears when a child had to be killed, and when the next one has ended by itself. */
  onHanging(listener: (hangs: boolean) => void): void {
    this.#onHanging = listener;
  }

  #note(hangs: boolean): void {
    if (hangs !== this.#hangs) {
      this.#hangs = hangs;
      this.#onHanging(hangs);
    }
  }

  /** The script runs before the next child. If it fails, pgBackRest will say why; if it hangs, it is run again. */
  prepare(text: string, args: readonly string[], input = "", user?: PostgresOwner): void {
    this.#preparations = [...this.#preparations, { text, args, input, user }];
  }

  /** Like run(); also throws RepositoryHangs. */
  async run(command: string, args: readonly string[], options: RunOptions): Promise<RunResult> {
    if (this.#preparations.length > 0) {
      this.#preparing ??= this.#runPreparations(options.signal).finally(() => {
        this.#preparing = null;
      });
      await this.#preparing;
    }
    return this.#start(command, args, options);
  }

  async #runPreparations(signal: AbortSignal | undefined): Promise<void> {
    for (const script of this.#preparations) {
      await this.#start("sh", ["-c", script.text, "sh", ...script.args], {
        cwd: "/",
        input: script.input,
        ...(script.user === undefined ? {} : { user: script.user }),
        timeoutMs: probeTimeoutMs,
        okCodes: [0, 1, 2],
        ...(signal === undefined ? {} : { signal }),
      }).catch((error: unknown) => {
        if (codeOf(error) === commandFailed) {
          throw new RepositoryHangs(`no answer within ${probeTimeoutMs / 1000} s`);
        }
        if (signal?.aborted === true) {
          throw new RepositoryHangs("its directories were not made yet");
        }
        throw error;
      });
      this.#preparations = this.#preparations.filter((each) => each !== script);
    }
  }

  async #start(command: string, args: readonly string[], options: RunOptions): Promise<RunResult> {
    const areGone = (): boolean => {
      this.#killed = this.#killed.filter(({ pid, startTicks }) => isAlive(pid, startTicks));
      return this.#killed.length === 0;
    };
    if (!areGone()) {
      await poll(areGone, { what: "killed processes", timeoutMs: exitTimeoutMs, intervalMs: 50 }).catch(
        () => {
          throw new RepositoryHangs(`it hangs: process ${this.#killed[0]?.pid} still waits for it`);
        },
      );
    }
    const result = await run(command, args, {
      ...options,
      onKilled: (processes) => {
        this.#killed = [...this.#killed, ...processes];
        this.#note(this.#hangs || options.signal?.aborted !== true);
      },
    });
    this.#note(false);
    return result;
  }
}
