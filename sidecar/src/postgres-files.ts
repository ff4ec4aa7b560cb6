/** Maintains the files of a running Postgres: it installs renewed certificates, and rotates the log. */
import { keepLogsBounded } from "@quorate/common";
import type { SidecarNodeOptions } from "./node-options.ts";
import type { Part } from "./part.ts";
import { keepTlsFresh } from "./postgres-tls.ts";
import type { Supervisor } from "./supervisor.ts";

export class PostgresFiles implements Part {
  readonly #options: SidecarNodeOptions;
  readonly #supervisor: Supervisor;
  #endTlsWatch: (() => void) | undefined;
  #endRotation: (() => void) | undefined;

  constructor(options: SidecarNodeOptions, supervisor: Supervisor) {
    this.#options = options;
    this.#supervisor = supervisor;
  }

  start(): void {
    const { config, paths, owner, logger } = this.#options;
    const reload = (): void => this.#supervisor.reload();
    this.#endTlsWatch = config.tls && keepTlsFresh({ files: config.tls, paths, owner, logger, reload });
  }

  suspend(isSuspended: boolean): void {
    const { paths, logger } = this.#options;
    const failed = (error: unknown): void => logger.warn({ err: error }, "postgres.log can't be rotated");
    this.#endRotation?.();
    this.#endRotation = isSuspended ? undefined : keepLogsBounded(() => [paths.postgresLog], failed);
  }

  end(): void {
    this.#endTlsWatch?.();
    this.#endRotation?.();
  }
}
