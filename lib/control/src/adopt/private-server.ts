/**
 * Our PostgreSQL on data that is no node's yet. It belongs to no quorum, so it behaves as stock does, and it listens only
 * on a socket in a private directory. It outlives the command, unless that stops it.
 */
import { hash } from "node:crypto";
import { closeSync, constants, openSync, readFileSync } from "node:fs";
import { chown, mkdir, readFile } from "node:fs/promises";
import path from "node:path";
import { isolatedSettings, reasonIn } from "@quorate/backup/archive-replay.ts";
import { type Limits, limitsIn } from "@quorate/backup/control-file.ts";
import {
  cleanEnvironment,
  codeOf,
  isAlive,
  livePid,
  messageOf,
  poll,
  postgresUser,
  type RunOptions,
  runAsPostgres,
  sendSignal,
  socketDirectorySetting,
  spawnAsPostgres,
  writeDurable,
} from "@quorate/common";
import { ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { Sql } from "./sql.ts";

export type ServerPlace = {
  readonly binDir: string;
  readonly data: string;
  /** For its socket, its log and its configuration. */
  readonly run: string;
};

/** Among the arguments of every private server. */
export const privateMark = "quorate.restoring=on";
/** For recovery and checkpoints, whose length depends on the data. */
export const longWorkMs = 6 * 3_600_000;
const progressMs = 10_000;
/** More slots and replication origins than a server has. Each costs a few hundred bytes. */
const plenty = 1_000;

export async function makePostgresDirectory(directory: string): Promise<void> {
  const owner = postgresUser();
  if ((await mkdir(directory, { recursive: true, mode: 0o700 })) !== undefined && owner !== undefined) {
    await chown(directory, owner.uid, owner.gid);
  }
}

export function writeForPostgres(file: string, text: string): Promise<void> {
  const owner = postgresUser();
  return writeDurable(file, text, owner && { owner });
}

/** Runs one of PostgreSQL's programs as its user, without the caller's variables for libpq. */
export async function runProgram(
  binDir: string,
  program: string,
  args: readonly string[],
  options: RunOptions = {},
): Promise<string> {
  const unset = Object.fromEntries(Object.keys(process.env).map((name) => [name, undefined]));
  const env = { ...unset, ...cleanEnvironment(), ...options.env };
  const usual = { cwd: "/", ...(options.idleTimeoutMs === undefined && { timeoutMs: longWorkMs }) };
  return (await runAsPostgres(path.join(binDir, program), args, { ...usual, ...options, env })).stdout;
}

/** Returns a function that says a line, but at most every ten seconds, and not in the first ten. */
export function nowAndThen(): (line: string) => void {
  let saidMs = performance.now();
  return (line) => {
    if (performance.now() - saidMs > progressMs) {
      saidMs = performance.now();
      say(line);
    }
  };
}

/** Stops the server on this data directory, if one runs. SIGINT makes it write a checkpoint, and SIGQUIT doesn't. */
export async function stopServer(data: string, signal: "SIGINT" | "SIGQUIT"): Promise<void> {
  const pid = livePid(path.join(data, "postmaster.pid"));
  if (pid === undefined) {
    return;
  }
  sendSignal(pid, signal);
  const tell = nowAndThen();
  const hasEnded = (): boolean => {
    tell("waiting for the last checkpoint of PostgreSQL");
    return !isAlive(pid);
  };
  await poll(hasEnded, { what: `PostgreSQL on ${data} to stop`, timeoutMs: longWorkMs, intervalMs: 10 });
}

export class PrivateServer {
  readonly place: ServerPlace;
  /** In the database "postgres". */
  readonly sql: Sql;
  readonly configFile: string;
  readonly hbaFile: string;
  readonly logFile: string;
  #pid: number | undefined;

  constructor(place: ServerPlace, superuser: string) {
    this.place = place;
    this.configFile = path.join(place.run, "postgresql.conf");
    this.hbaFile = path.join(place.run, "pg_hba.conf");
    this.logFile = path.join(place.run, "postgres.log");
    this.sql = new Sql(() => ({
      host: place.run,
      port: Number(isolatedSettings["port"]),
      user: superuser,
      database: "postgres",
      ssl: false,
      options: ownSession,
    }));
  }

  /** Returns a function that gives a field of pg_controldata by its label, and the limits among them. */
  async control(): Promise<{ readonly field: (label: string) => string; readonly limits: Limits }> {
    const report = await runProgram(this.place.binDir, "pg_controldata", ["-D", this.place.data]);
    const fields = new Map(
      report.split("\n").map((line) => [line.split(":")[0], line.replace(/^.*?: */, "")]),
    );
    return { field: (label) => fields.get(label) ?? "", limits: limitsIn(report) };
  }

  async #arguments(more: Settings, leastLimits: Limits): Promise<string[]> {
    const { data, run } = this.place;
    await makePostgresDirectory(run);
    await writeForPostgres(this.configFile, "");
    await writeForPostgres(this.hbaFile, "local all all trust\n");
    const { field, limits } = await this.control();
    const major = Number(await readFile(path.join(data, "PG_VERSION"), "utf8"));
    const settings: Settings = {
      ...isolatedSettings,
      ...Object.fromEntries(
        Object.entries(limits).map(([name, value]) => [name, Math.max(value, leastLimits[name] ?? 0)]),
      ),
      fsync: "on",
      autovacuum: "off",
      recovery_init_sync_method: "syncfs",
      // A start without it would delete the commit timestamps.
      track_commit_timestamp: field("track_commit_timestamp setting"),
      wal_log_hints: field("wal_log_hints setting"),
      max_replication_slots: plenty,
      ...(major >= 18 && { max_active_replication_origins: plenty }),
      config_file: this.configFile,
      data_directory: data,
      hba_file: this.hbaFile,
      ident_file: "/dev/null",
      unix_socket_directories: socketDirectorySetting(run),
      ...more,
    };
    return ["-D", data, ...Object.entries(settings).flatMap(([name, value]) => ["-c", `${name}=${value}`])];
  }

  /** Runs a query in single-user mode, which needs no role. Returns what PostgreSQL prints. */
  async single(query: string, more: Settings): Promise<string> {
    const args = await this.#arguments({ ...more, shared_preload_libraries: "", exit_on_error: "on" }, {});
    const running = runProgram(this.place.binDir, "postgres", ["--single", ...args, "postgres"], {
      input: `${query}\n`,
    });
    const timer = setInterval(() => say("PostgreSQL is recovering the data"), progressMs);
    try {
      return await running;
    } catch (error) {
      throw this.failure("PostgreSQL can't open the data", reasonIn(messageOf(error)));
    } finally {
      clearInterval(timer);
    }
  }

  /** A server that runs with the same arguments is kept. It may not accept sessions yet when this returns. */
  async launch(more: Settings = {}, leastLimits: Limits = {}): Promise<void> {
    const { binDir, data, run } = this.place;
    const args = await this.#arguments(more, leastLimits);
    const name = `cluster_name=quorate-${hash("sha256", JSON.stringify([binDir, args])).slice(0, 12)}`;
    this.#pid = livePid(path.join(data, "postmaster.pid"), name);
    if (this.#pid !== undefined) {
      return;
    }
    await this.stop();
    await writeForPostgres(this.logFile, "");
    const log = openSync(this.logFile, constants.O_WRONLY | constants.O_APPEND | constants.O_NOFOLLOW);
    const child = spawnAsPostgres(path.join(binDir, "postgres"), [...args, "-c", name], {
      stdio: ["ignore", log, log],
      cwd: run,
      env: cleanEnvironment(),
      detached: true,
    });
    closeSync(log);
    child.on("error", () => undefined).unref();
    this.#pid = child.pid;
  }

  /** Returns undefined while the server accepts no sessions, and throws if it has ended or refuses ours for good. */
  async ask<Row>(query: string): Promise<Row | undefined> {
    try {
      return await this.sql.row<Row>(query);
    } catch (error) {
      this.sql.end();
      if (this.#pid === undefined || !isAlive(this.#pid)) {
        throw this.failure("PostgreSQL has ended");
      }
      if (/^(28|3D|42|55|58)/.test(codeOf(error) ?? "")) {
        throw this.failure("PostgreSQL refuses a session", messageOf(error));
      }
      return undefined;
    }
  }

  async start(more: Settings = {}): Promise<void> {
    await this.launch(more);
    await poll(() => this.ask("select 1"), { what: "PostgreSQL to start", timeoutMs: longWorkMs });
  }

  stop(signal: "SIGINT" | "SIGQUIT" = "SIGINT"): Promise<void> {
    this.sql.end();
    return stopServer(this.place.data, signal);
  }

  /** Without `reason`, the end of the log gives it. */
  failure(what: string, reason = reasonIn(readFileSync(this.logFile, "utf8"))): Error {
    return cliErrors.error("adoption_failed", `${what} (${this.place.data}): ${reason}`);
  }
}
