/** A throwaway PostgreSQL with a bundle that is on trial. Its directory is laid out like a node's. */
import { existsSync } from "node:fs";
import { chown, mkdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { isAbsolute, join } from "node:path";
import {
  messageOf,
  postgresUser,
  QuorateError,
  runAsPostgres,
  socketDirectorySetting,
} from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import { makeView } from "@quorate/config/bundles/view.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { BundleContents } from "@quorate/proto/management.ts";
import pg from "pg";
import { libraryNames } from "../checks/machine-probes.ts";
import { postgresSaid } from "../cluster/cluster-settings.ts";
import { quoteSetting } from "../settings.ts";
import { hasStatistics } from "../statement-statistics.ts";
import { settingsWith } from "./contents.ts";

export type Programs = { readonly binDir: string; readonly major: number };

export type Trial = {
  /** It has the cluster's settings, without those of bundles. */
  readonly config: SidecarConfig;
  readonly store: BundleStore;
  readonly programs: Programs;
  readonly bundle: BundleContents;
  /** The bundles that it must get along with. */
  readonly others: readonly BundleContents[];
};

/** Runs statements in a new session. */
export type Ask = (sql: string) => Promise<unknown>;

const timeoutMs = 120_000;
/** It only names a socket, beside that of the node's own server. */
const port = 1;

/** Whether a name in shared_preload_libraries leads to a file of this view. */
export function hasLibrary(view: string, name: string): boolean {
  const file = isAbsolute(name) ? name : join(view, "lib", name.replace(/^\$libdir\//, ""));
  return existsSync(`${file}.so`) || existsSync(file);
}

export function call({ postgres }: SidecarConfig, program: string, args: readonly string[]) {
  const options = { cwd: "/", env: { LC_ALL: "C" }, timeoutMs, maxOutputBytes: 16_384 };
  return runAsPostgres(program, args, options, postgres.osUser);
}

export class Scratch implements AsyncDisposable {
  readonly #trial: Trial;
  readonly #root: string;
  readonly #view: string;
  readonly #data: string;
  #hasDatabases = false;

  private constructor(trial: Trial) {
    this.#trial = trial;
    this.#root = join(trial.store.directory, "trial");
    this.#view = new BundleStore(this.#root).view;
    this.#data = nodePaths(this.#root).data;
  }

  /** A node has only one at a time. */
  static async make(trial: Trial): Promise<Scratch> {
    const { store, programs, bundle, others } = trial;
    const scratch = new Scratch(trial);
    await scratch[Symbol.asyncDispose]();
    const trees = [...others, bundle].map(({ sha256 }) => store.treeOf(sha256));
    await makeView(scratch.#view, programs.binDir, trees).catch(async (error: unknown) => {
      await scratch[Symbol.asyncDispose]();
      throw error;
    });
    return scratch;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return rm(this.#root, { recursive: true, force: true });
  }

  #call(program: string, ...args: string[]) {
    return call(this.#trial.config, join(this.#view, "bin", program), ["-D", this.#data, ...args]);
  }

  async #emptyData(): Promise<void> {
    await rm(this.#data, { recursive: true, force: true });
    await mkdir(this.#data, { mode: 0o700 });
    const owner = postgresUser(this.#trial.config.postgres.osUser);
    await (owner && chown(this.#data, owner.uid, owner.gid));
  }

  async #initdb(): Promise<void> {
    if (!this.#hasDatabases) {
      await this.#emptyData();
      const options = [
        "--username=postgres",
        "--auth=trust",
        "--encoding=UTF8",
        "--locale=C",
        "--wal-segsize=1",
      ];
      await this.#call("initdb", ...options, "--no-sync", "--set=huge_pages=off");
      this.#hasDatabases = true;
    }
  }

  /** `preloads` are libraries of the bundle on trial. */
  #settings(preloads: readonly string[]): Settings {
    const { config, bundle, others } = this.#trial;
    const own = libraryNames(config.postgres.settings["shared_preload_libraries"]);
    const libraries = new Set([
      "quorate",
      ...(hasStatistics(nodePaths(config.dir).data) ? ["pg_stat_statements"] : []),
      ...own.filter((name) => hasLibrary(this.#view, name)),
      ...others.flatMap(({ preload }) => preload),
      ...preloads,
    ]);
    return {
      ...settingsWith({}, [...others, bundle], config.app),
      shared_preload_libraries: [...libraries].join(),
      // This server is in no cohort. Only then does the extension accept the log_min_messages that -C sets.
      "quorate.restoring": "on",
    };
  }

  /**
   * To show a computed setting, `postgres -C` does all that a start does before it takes memory and ports. It reads only
   * the control file, so it can usually do without databases. Returns false if a library has ended the process.
   */
  async preload(preloads: readonly string[]): Promise<boolean> {
    const { config, programs } = this.#trial;
    if (majorOfNode(config.dir) !== programs.major) {
      await this.#initdb();
    } else if (!this.#hasDatabases) {
      await this.#emptyData();
      await mkdir(join(this.#data, "global"));
      for (const name of ["PG_VERSION", "global/pg_control"]) {
        await symlink(join(nodePaths(config.dir).data, name), join(this.#data, name));
      }
    }
    const settings = { ...this.#settings(preloads), config_file: "/dev/null", data_directory: this.#data };
    const values = Object.entries(settings).flatMap(([name, value]) => ["-c", `${name}=${value}`]);
    const args = ["-C", "shared_memory_size", "-D", this.#data, ...values];
    return /\d$/.test((await call(config, join(this.#view, "bin/postgres"), args)).stdout.trimEnd());
  }

  /** The sessions are in a database with the name of the application's, because pg_cron can be in no other. */
  async withServer<T>(preloads: readonly string[], use: (ask: Ask) => Promise<T>): Promise<T> {
    const { dir, app } = this.#trial.config;
    const server = { socketDirectory: nodePaths(dir).run, port };
    await this.#initdb();
    const lines = Object.entries({
      ...this.#settings(preloads),
      port,
      listen_addresses: "",
      unix_socket_directories: socketDirectorySetting(server.socketDirectory),
      unix_socket_permissions: "0700",
      shared_buffers: "16MB",
      max_locks_per_transaction: 1024,
      max_connections: 10,
      fsync: false,
      autovacuum: false,
      // An extension's workers could begin real work, such as sending telemetry.
      max_worker_processes: 0,
    }).map(([name, value]) => `${name} = ${quoteSetting(value)}\n`);
    await writeFile(join(this.#data, "postgresql.auto.conf"), lines.join(""));
    const log = join(this.#data, "log.txt");
    const session = { applicationName: "quorate trial", statementTimeoutMs: timeoutMs };
    try {
      await rm(log, { force: true });
      await this.#call("pg_ctl", "start", "-l", log, "-t", "100").catch(async (error: unknown) => {
        throw new Error(await readFile(log, "utf8").catch(() => messageOf(error)));
      });
      await localQuery(server, `create database ${pg.escapeIdentifier(app.database)}`, session).catch(
        (error: pg.DatabaseError) => (error.code === "42P04" ? undefined : Promise.reject(error)),
      );
      // A library that hangs may not notice the statement's timeout.
      const late = AbortSignal.timeout(3 * timeoutMs);
      const stop = () => void this.#call("pg_ctl", "stop", "-m", "immediate").catch(() => undefined);
      late.addEventListener("abort", stop);
      return await use((sql) => localQuery(server, sql, { ...session, database: app.database })).finally(() =>
        late.removeEventListener("abort", stop),
      );
    } finally {
      await this.#call("pg_ctl", "stop", "-m", "immediate").catch(() => undefined);
    }
  }

  /** For an error of a program or of a statement. */
  reasonOf(error: unknown): string {
    const details = error instanceof QuorateError ? error.details : {};
    if (details["timedOutMs"] !== undefined) {
      return `loading it didn't end within ${timeoutMs / 1_000} s`;
    }
    const signal =
      error instanceof pg.DatabaseError ? undefined : /\bSIG[A-Z]+\b/.exec(messageOf(error))?.[0];
    // What Postgres has logged before it gave up explains nothing.
    const said = postgresSaid(messageOf(error).replaceAll(/\bLOG: .*/g, ""));
    const reason = said || (signal === undefined ? messageOf(error) : `it crashes PostgreSQL (${signal})`);
    return reason.replaceAll(`${this.#view}/lib/`, "").replaceAll(`${this.#view}/share/extension/`, "");
  }
}
