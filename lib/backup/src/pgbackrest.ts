/** Runs pgBackRest as Postgres's owner and turns its failures into errors with a code. */
import {
  type Condition,
  codeOf,
  type commonErrors,
  isVersionAtLeast,
  messageOf,
  type PostgresOwner,
  pgbackrestRange,
  pgbackrestVersion,
  pgbackrestVersionProblem,
  QuorateError,
  type RunOptions,
  type RunResult,
  withCondition,
} from "@quorate/common";
import { ownSession, readsWithoutProof } from "@quorate/common/postgres/local-sql.ts";
import { type BackupConfig, remoteRepository } from "@quorate/config/backup-config.ts";
import { noAnswerExitCode } from "./archive-command.ts";
import { type ArchiveListing, type ListedEntry, ListingBuilder, ListingReader } from "./archive-listing.ts";
import { type BackupFailure, explainFailure } from "./backup-failures.ts";
import { asOfOptions } from "./bucket-conf.ts";
import { type BackupPaths, repositoryPath } from "./pgbackrest-conf.ts";
import { inParallel } from "./processes.ts";
import { probeTimeoutMs, RepositoryHangs, repositoryAccess } from "./repository-access.ts";
import { parseDamagedFiles, parseInfo, type RepositoryInfo } from "./repository-info.ts";

export class BackupError extends QuorateError {
  readonly failure: BackupFailure;
  constructor(failure: BackupFailure, what: string, condition?: Condition) {
    super(failure.code, `${what}: ${failure.message}; ${failure.todo}`, withCondition(condition));
    this.name = "BackupError";
    this.failure = failure;
  }
}

export type PgbackrestOptions = {
  readonly config: BackupConfig;
  readonly stanza: string;
  readonly paths: Pick<BackupPaths, "conf" | "root">;
  /** Of this node. */
  readonly host: string;
  readonly owner: PostgresOwner;
  /** Ends every command. */
  readonly signal?: AbortSignal;
};

export type CommandOptions = Pick<
  RunOptions,
  "timeoutMs" | "idleTimeoutMs" | "signal" | "onOutput" | "onStdout" | "maxOutputBytes" | "niceness" | "env"
>;

/** Of work that may take its time: queries come first. */
export const backgroundNiceness = 10;

/** For commands whose output is data. */
export const logToStderr = ["--log-level-console=off", "--log-level-stderr=warn"] as const;

const shortTimeoutMs = 120_000;
/** A shorter wait for commands that only read. pgBackRest's default is a minute. */
const shortIo = "--io-timeout=15";
/** pgBackRest's own for a path that isn't there. */
const missingExitCode = 73;
/** Work takes as long as it makes progress. One step is a file of 1 GB, or a checkpoint. */
const stallTimeoutMs = 2 * 3_600_000;
const parallelListings = 4;
/** One process lists the whole archive if at least this part of its directories is wanted. */
const recursiveShare = 1 / 8;

export class Pgbackrest {
  readonly #options: PgbackrestOptions;

  constructor(options: PgbackrestOptions) {
    this.#options = options;
  }

  get stanza(): string {
    return this.#options.stanza;
  }

  /** Throws BackupError. */
  async command(what: string, args: readonly string[], options: CommandOptions = {}): Promise<RunResult> {
    const { config, stanza, paths } = this.#options;
    const all = [`--config=${paths.conf}`, `--stanza=${stanza}`, ...asOfOptions(config), ...args];
    const result = await this.#run(what, config.pgbackrest, all, options);
    if (result.code === 0) {
      return result;
    }
    throw new BackupError(
      explainFailure(result.code, `${result.stderr}\n${result.stdout}`, await this.freeBytes()),
      what,
    );
  }

  /** With any exit code. Throws BackupError if the program doesn't end. */
  async #run(
    what: string,
    program: string,
    args: readonly string[],
    options: CommandOptions,
  ): Promise<RunResult> {
    const { paths, owner } = this.#options;
    const signal = options.signal ?? this.#options.signal;
    try {
      return await repositoryAccess(paths.root).run(program, args, {
        cwd: paths.root,
        idleTimeoutMs: stallTimeoutMs,
        okCodes: Array.from({ length: 256 }, (_, code) => code),
        ...options,
        env: { ...pgbackrestEnvironment(), ...options.env },
        ...(signal === undefined ? {} : { signal }),
        ...(owner === undefined ? {} : { user: owner }),
      });
    } catch (error) {
      signal?.throwIfAborted();
      if (error instanceof RepositoryHangs) {
        throw new BackupError(explainFailure(noAnswerExitCode, error.message), what);
      }
      throw codeOf(error) === commandFailed
        ? new BackupError(neverEnded(error as QuorateError), what)
        : error;
    }
  }

  #localDirectory(): string | null {
    const { config, host } = this.#options;
    const local = config.repository.type === "posix" && remoteRepository(config, host) === null;
    return local ? repositoryPath(config) : null;
  }

  /** Of the disk of a repository that is within reach; null: unknown. */
  async freeBytes(): Promise<number | null> {
    return this.#probe("measuring the repository").catch(() => null);
  }

  /** Throws BackupError, also when the repository's directory isn't there: pgBackRest would call it empty. */
  async info(options: Pick<CommandOptions, "niceness"> = {}): Promise<RepositoryInfo> {
    const what = "reading the repository";
    await this.#probe(what);
    const { stdout } = await this.command(what, ["info", "--output=json", shortIo], {
      ...options,
      timeoutMs: shortTimeoutMs,
    });
    const info = parseInfo(stdout, this.#options.stanza);
    if (info.kind === "unusable") {
      throw new BackupError(explainFailure(99, info.message), what);
    }
    // It may have gone meanwhile: then it isn't empty either.
    if (info.kind === "absent") {
      await this.#probe(what);
    }
    return info;
  }

  /** The free bytes of a directory that is within reach. Throws BackupError if it is missing, or hangs. */
  async #probe(what: string): Promise<number | null> {
    const directory = this.#localDirectory();
    if (directory === null) {
      return null;
    }
    const args = ["LC_ALL=C", "stat", "--file-system", "--format=%a %S", "--", directory];
    const { code, stdout, stderr } = await this.#run(what, "env", args, { timeoutMs: probeTimeoutMs });
    if (code !== 0) {
      const said = stderr.trim().split(": ").at(-1);
      const isMissing = said === "No such file or directory";
      const why = isMissing ? "it is missing" : said;
      throw new BackupError(
        explainFailure(missingExitCode, `unable to open path '${directory}': ${why}`),
        what,
        isMissing ? "directory_missing" : undefined,
      );
    }
    const [blocks = 0, blockBytes = 0] = stdout.split(" ").map(Number);
    return blocks * blockBytes;
  }

  /** `path`: below the stanza's archive. Nothing of the listing is kept here. */
  async listFiles(path: string, take: (entry: ListedEntry) => void, recurse = false): Promise<void> {
    const what = "listing the archive";
    const reader = new ListingReader(take);
    const args = ["repo-ls", ...(recurse ? ["--recurse"] : []), "--output=json", shortIo, ...logToStderr];
    let unreadable: unknown;
    const read = (step: () => void): void => {
      try {
        step();
      } catch (error) {
        unreadable = error;
      }
    };
    await this.command(what, [...args, `archive/${this.#options.stanza}/${path}`], {
      idleTimeoutMs: shortTimeoutMs,
      // The names that count are ASCII, and this decoding can't cut a character in two.
      onStdout: (chunk) => unreadable ?? read(() => reader.read(chunk.toString("latin1"))),
    });
    read(() => unreadable ?? reader.end());
    if (unreadable !== undefined) {
      const todo = `check the repository, and that pgBackRest is of version ${pgbackrestRange}`;
      throw new BackupError({ code: "backup_check_failed", message: messageOf(unreadable), todo }, what);
    }
  }

  async listDirectories(archiveId: string): Promise<string[]> {
    const builder = new ListingBuilder();
    await this.listFiles(archiveId, (entry) => builder.add(entry));
    return builder.directories.sort();
  }

  /** All histories, and the segments of the directories that `choose` picks from the sorted list. Default: of all. */
  async listArchive(
    archiveId: string,
    choose?: (directories: readonly string[]) => readonly string[],
  ): Promise<ArchiveListing> {
    const builder = new ListingBuilder();
    await this.listFiles(archiveId, (entry) => builder.add(entry), choose === undefined);
    const all = builder.directories.toSorted();
    const chosen = choose?.(all) ?? [];
    if (chosen.length > 1 && chosen.length >= all.length * recursiveShare) {
      const wanted = new Set(chosen);
      await this.listFiles(archiveId, (entry) => builder.add(entry, wanted), true);
    } else {
      await inParallel(chosen, parallelListings, (directory) =>
        this.listFiles(`${archiveId}/${directory}`, (entry) => builder.add(entry)),
      );
    }
    return builder.listing();
  }

  /** Loads the manifest of a backup, as a restore does. Returns why that fails, or null. */
  async manifestFault(label: string): Promise<string | null> {
    const args = ["info", `--set=${label}`, "--output=json", shortIo];
    const { stdout } = await this.command("reading a backup's manifest", args);
    const info = parseInfo(stdout, this.#options.stanza);
    return info.kind === "ok" ? null : info.kind === "absent" ? "the stanza is missing" : info.message;
  }

  async damagedFiles(label: string): Promise<string[]> {
    const args = ["info", `--set=${label}`, "--output=json", shortIo];
    return parseDamagedFiles((await this.command("reading a backup's list of files", args)).stdout);
  }

  /** For `restore`. From 2.60 on it refuses a backup with damaged pages; earlier versions refuse the option. */
  async optionsForDamage(): Promise<string[]> {
    const version = await pgbackrestVersion(this.#options.config.pgbackrest);
    return isVersionAtLeast(version ?? "0", "2.60") ? ["--no-checksum-page-error"] : [];
  }

  /** Null also if the program doesn't say its version: then every other command fails, too. */
  async versionFailure(): Promise<BackupFailure | null> {
    const version = await pgbackrestVersion(this.#options.config.pgbackrest);
    const problem = version === undefined ? null : pgbackrestVersionProblem(version);
    return problem === null
      ? null
      : {
          code: "pgbackrest_version",
          message: `${problem.message}, so no backup expires`,
          todo: problem.todo,
        };
  }

  async readHistory(archiveId: string, file: string): Promise<string> {
    const path = `archive/${this.#options.stanza}/${archiveId}/${file}`;
    return (
      await this.command("reading a timeline's history", ["repo-get", shortIo, path], {
        timeoutMs: shortTimeoutMs,
      })
    ).stdout;
  }
}

function neverEnded({ message, details }: QuorateError): BackupFailure {
  const { timedOutMs } = details;
  if (typeof timedOutMs === "number") {
    return explainFailure(noAnswerExitCode, `no answer within ${timedOutMs / 1000} s`);
  }
  const todo = "check that backup.pgbackrest in sidecar.json is the path of an executable pgBackRest";
  return { code: "backup_failed", message, todo };
}

const commandFailed: keyof typeof commonErrors.table = "command_failed";

/** pgBackRest takes options from PGBACKREST_*, libpq from PG*: only the configuration file counts. */
export function pgbackrestEnvironment(): Record<string, string | undefined> {
  const names = Object.keys(process.env).filter((name) => /^(PG|PGBACKREST_)/.test(name));
  return {
    ...Object.fromEntries(names.map((name) => [name, undefined])),
    PGOPTIONS: `${readsWithoutProof} ${ownSession}`,
  };
}
