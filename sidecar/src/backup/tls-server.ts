/** Runs pgBackRest's own server, through which other nodes reach this node's data over TLS. */

import { type ChildProcess, spawn } from "node:child_process";
import { copyCertificates } from "@quorate/backup/backup-environment.ts";
import { pgbackrestEnvironment } from "@quorate/backup/pgbackrest.ts";
import type { BackupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { repositoryAccess } from "@quorate/backup/repository-access.ts";
import { asPostgres, type Logger, type PostgresOwner } from "@quorate/common";
import type { BackupConfig } from "@quorate/config/backup-config.ts";

export type TlsServerOptions = {
  readonly command: string;
  readonly conf: string;
  readonly osUser: string;
  readonly cwd: string;
  readonly logger: Logger;
};

/** With this program of util-linux, the kernel ends the server when its sidecar ends, however that happens. */
const withItsParent = ["setpriv", "--pdeathsig", "TERM"] as const;
const restartDelayMs = 2_000;
const stopTimeoutMs = 5_000;

export class TlsServer {
  readonly #options: TlsServerOptions;
  #child: ChildProcess | null = null;
  #timer: NodeJS.Timeout | undefined;
  #ended = true;
  #hangs = false;

  constructor(options: TlsServerOptions) {
    this.#options = options;
    // While the repository hangs, the server is stopped. Otherwise each request of another node would leave one more
    // process that hangs.
    repositoryAccess(options.cwd).onHanging((hangs) => {
      this.#hangs = hangs;
      if (hangs) {
        this.#child?.kill("SIGTERM");
      } else if (!this.#ended) {
        this.start();
      }
    });
  }

  start(): void {
    this.#ended = false;
    if (this.#child !== null || this.#hangs) {
      return;
    }
    const { command, conf, osUser, cwd, logger } = this.#options;
    const env = { ...process.env, ...pgbackrestEnvironment() };
    const [program, ...through] = withItsParent;
    const child = spawn(
      program,
      [
        ...through,
        command,
        `--config=${conf}`,
        "--log-level-console=off",
        "--log-level-stderr=warn",
        "server",
      ],
      asPostgres({ stdio: ["ignore", "ignore", "pipe"], cwd, env }, osUser),
    );
    this.#child = child;
    let words = "";
    child.stderr?.on("data", (chunk: Buffer) => {
      words = (words + chunk.toString("utf8")).slice(-2_000);
    });
    let done = false;
    const over = (how: string): void => {
      if (done) {
        return;
      }
      done = true;
      this.#child = null;
      if (this.#ended || this.#hangs) {
        return;
      }
      logger.warn({ how, words: words.trim() }, "pgBackRest's server ended and is started again");
      this.#timer = setTimeout(() => this.start(), restartDelayMs);
    };
    child.once("error", (error) => over(error.message));
    child.once("exit", (code, signal) => over(signal ?? `exit code ${code}`));
  }

  /** Makes the server read its configuration and certificates again. Open connections continue. */
  reload(): void {
    this.#child?.kill("SIGHUP");
  }

  async end(): Promise<void> {
    this.#ended = true;
    clearTimeout(this.#timer);
    const child = this.#child;
    if (child === null) {
      return;
    }
    const gone = new Promise<void>((resolve) => child.once("exit", () => resolve()));
    child.kill("SIGTERM");
    const late = setTimeout(() => child.kill("SIGKILL"), stopTimeoutMs);
    await gone.finally(() => clearTimeout(late));
  }
}

/** Copies the certificates for pgBackRest if they have changed, and lets its server read them. */
export function renewCertificates(
  config: BackupConfig,
  paths: BackupPaths,
  { owner, logger }: { readonly owner: PostgresOwner; readonly logger: Logger },
  server: TlsServer | null,
): void {
  try {
    if (copyCertificates(config, paths, owner)) {
      logger.info("backups: using new certificates");
      server?.reload();
    }
  } catch (error) {
    logger.warn({ err: error }, "backups: the certificates (backup.tls) can't be read");
  }
}
