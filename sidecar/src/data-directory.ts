/**
 * Manages the data directory. The first node makes it with initdb, and every other node with a base backup. It is
 * configured before each start.
 */

import { existsSync, statSync } from "node:fs";
import { appendFile, chmod, chown, lchown, mkdir, readFile, rename, rm, rmdir } from "node:fs/promises";
import { join } from "node:path";
import { limitsOf } from "@quorate/backup/control-file.ts";
import { lsnOf } from "@quorate/backup/wal-archive.ts";
import {
  cleanEnvironment,
  codeOf,
  formats,
  makeDirectoryDurable,
  type PostgresOwner,
  peerNames,
  type RunOptions,
  readCheckedJson,
  run,
  stamped,
  syncDirectory,
  writeCheckedJson,
  writeDurable,
} from "@quorate/common";
import { readSecret } from "@quorate/config/config-file.ts";
import { checkLocale, initdbLocale } from "@quorate/config/locale.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import {
  defaultResourceManagerId,
  resourceManagerFile,
  resourceManagerIn,
} from "@quorate/config/resource-manager.ts";
import { isShard } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { accessFile, accessFileText } from "@quorate/config/stock-hba.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import { z } from "zod";
import { asideDirectories, formerDirectories, freeAside, keepBefore, putAside } from "./aside.ts";
import { type OutdatedData, parseControlData } from "./backup/archive-catch-up.ts";
import { removeData } from "./backup/tablespaces.ts";
import { mapTablespaces } from "./clone-tablespaces.ts";
import { formatConninfo, type Peer, peerFields, tlsFields } from "./conninfo.ts";
import { builtInRoles } from "./extensions/built-in-roles.ts";
import type { LifeStore } from "./life-store.ts";
import { writeOwnHba } from "./logins/login-files.ts";
import { knownSection } from "./logins/port-guard.ts";
import { leaderConfFile, pgHba, quorateConf, type Tuned, withInclude } from "./settings.ts";
import {
  statisticsFile,
  statisticsFileText,
  statisticsSql,
  templateStatisticsSql,
} from "./statement-statistics.ts";
import { limitsBelowInitdb } from "./tuning/limits.ts";

export type CloneProgress = { readonly doneBytes: number; readonly totalBytes: number };

const outdatedSchema = z.object({ endLsn: z.string() });

const initTimeoutMs = 110_000;
/** A copy may show no progress for this long, during the leader's checkpoint and while it is synced to disk. */
const silentCopyMs = 3_600_000;

/**
 * data/ appears by a rename only when it is complete. This throws if the directory can't be read, because that
 * doesn't mean that there is none.
 */
export function dataExists(data: string): boolean {
  try {
    return statSync(join(data, "PG_VERSION")).isFile();
  } catch (error) {
    const code = codeOf(error);
    if (code === "ENOENT" || code === "ENOTDIR") {
      return false;
    }
    throw error;
  }
}

export class DataDirectory {
  readonly #config: SidecarConfig;
  readonly #lives: LifeStore;
  /** The settings of Postgres may have been changed since this process started. */
  readonly #fresh: () => SidecarConfig;
  readonly #tuned: (() => Promise<Tuned>) | undefined;
  readonly #paths: NodePaths;
  readonly #owner: PostgresOwner;

  constructor(
    config: SidecarConfig,
    paths: NodePaths,
    owner: PostgresOwner,
    lives: LifeStore,
    fresh: () => SidecarConfig = () => config,
    tuned?: () => Promise<Tuned>,
  ) {
    this.#tuned = tuned;
    this.#config = config;
    this.#lives = lives;
    this.#fresh = fresh;
    this.#paths = paths;
    this.#owner = owner;
  }

  exists(): boolean {
    return dataExists(this.#paths.data);
  }

  /** Writes the files that decide how Postgres starts, which is always as a follower without a grant. */
  async configure(directory = this.#paths.data): Promise<void> {
    const { resourceManagerId: wanted } = this.#config.postgres;
    const has = resourceManagerIn(directory) ?? defaultResourceManagerId;
    if (wanted !== undefined && wanted !== has) {
      throw new Error(
        `postgres.resourceManagerId in sidecar.json is ${wanted}, but the data has ${has} (${join(directory, resourceManagerFile)}). ` +
          "A cluster keeps its id: undo the change",
      );
    }
    // Postgres refuses to start if others may enter it.
    if ((statSync(directory).mode & 0o027) !== 0) {
      await chmod(directory, 0o700);
    }
    const main = join(directory, "postgresql.conf");
    await this.#put(main, withInclude(await readFile(main, "utf8")));
    await this.writeSettings(directory);
    await this.#put(join(directory, "pg_hba.conf"), pgHba(this.#config));
    if (existsSync(this.#paths.own)) {
      writeOwnHba(this.#config, this.#paths, this.#owner);
    }
    // A node never continues its own timeline: it comes up as a fenced follower, whatever it was before.
    await this.#put(join(directory, "standby.signal"), "");
  }

  async writeSettings(directory = this.#paths.data): Promise<void> {
    await this.#put(join(directory, accessFile), accessFileText(this.#config, knownSection(this.#paths)));
    const tuned = await this.#tuned?.();
    await this.#put(join(directory, "quorate.conf"), quorateConf(this.#fresh(), this.#paths, tuned));
    // Postgres logs a missing include whenever a check reads its files, and each new line of its log starts the checks.
    const included = join(directory, leaderConfFile);
    await appendFile(included, "", { mode: 0o600 });
    if (this.#owner !== undefined) {
      await lchown(included, this.#owner.uid, this.#owner.gid);
    }
  }

  /** A file that has this content already isn't written and synced again, because a restart should be quick. */
  async #put(file: string, content: string): Promise<void> {
    const before = await readFile(file, "utf8").catch((error: unknown) => {
      if (codeOf(error) === "ENOENT") {
        return null;
      }
      throw error;
    });
    if (before === content) {
      return;
    }
    await writeDurable(file, content, this.#owner === undefined ? {} : { owner: this.#owner });
  }

  /**
   * Runs initdb, and creates the roles and the database in single-user mode, so that nobody can connect to a
   * half-made cluster.
   */
  async initialize(signal: AbortSignal): Promise<void> {
    const { dataNew } = this.#paths;
    const { locale } = this.#config.postgres;
    await checkLocale(locale);
    await this.#makeNew();
    await this.#run(
      "initdb",
      [
        `--pgdata=${dataNew}`,
        "--username=postgres",
        "--auth=scram-sha-256",
        "--auth-local=trust",
        "--encoding=UTF8",
        ...initdbLocale(locale),
        "--data-checksums",
        "--no-sync",
        // In a container without huge pages, even trying them can end in SIGBUS.
        "--set=huge_pages=off",
      ],
      { timeoutMs: initTimeoutMs, signal },
    );
    // initdb has also written that into its file, where it would look like an operator's choice.
    const main = join(dataNew, "postgresql.conf");
    await this.#put(main, (await readFile(main, "utf8")).replace(/^huge_pages = off/m, "#huge_pages = try"));
    const { resourceManagerId } = this.#config.postgres;
    if (resourceManagerId !== undefined) {
      await this.#put(join(dataNew, resourceManagerFile), `${resourceManagerId}\n`);
    }
    const limits = await this.#lowerLimits();
    // The application's database is a copy of template1. Those of imports and of new shards are copies of template0.
    await this.#singleUser("template0", templateStatisticsSql, limits, signal);
    await this.#singleUser("template1", statisticsSql, limits, signal);
    await this.#put(join(dataNew, statisticsFile), statisticsFileText);
    await this.#singleUser("postgres", this.#rolesAndDatabase() + statisticsSql, limits, signal);
    // A shard's database gets the extension later. Here its id would look like that of a built-in object, and the
    // dump for a new shard would lack it.
    const { app } = this.#config;
    for (const database of new Set(["postgres", ...(isShard(this.#config) ? [] : [app.database])])) {
      await this.#singleUser(database, "CREATE EXTENSION IF NOT EXISTS quorate;\n", limits, signal);
    }
    await this.#finish({ copied: false });
  }

  async #lowerLimits(): Promise<string[]> {
    const { postgres, connections } = this.#fresh();
    // If the file can't be read, the single-user session says what is wrong with it.
    const logged = await readFile(join(this.#paths.dataNew, "global/pg_control")).then(limitsOf, () => ({}));
    return limitsBelowInitdb(logged, postgres.settings, connections.reserved);
  }

  #rolesAndDatabase(): string {
    const { app } = this.#config;
    // `quorate up` or `quorate shard join` opens it when it is a shard.
    const limit = isShard(this.#config) ? " CONNECTION LIMIT 0" : "";
    const verifier = (file: string, what: string): string => scramVerifier(readSecret(file, what));
    const statements = [
      ...builtInRoles(this.#config).map(({ statement }) => statement()),
      `CREATE ROLE ${app.user} LOGIN PASSWORD '${verifier(app.passwordFile, "app.passwordFile")}'`,
      ...(app.database === "postgres" ? [] : [`CREATE DATABASE ${app.database} OWNER ${app.user}${limit}`]),
    ];
    return statements.map((statement) => `${statement};\n`).join("");
  }

  async #singleUser(
    database: string,
    sql: string,
    limits: readonly string[],
    signal: AbortSignal,
  ): Promise<void> {
    const settings = [
      ...limits,
      "exit_on_error=on",
      "shared_preload_libraries=",
      "log_min_messages=warning",
      "huge_pages=off",
    ];
    await this.#run(
      "postgres",
      ["--single", "-D", this.#paths.dataNew, ...settings.flatMap((each) => ["-c", each]), database],
      { input: sql, timeoutMs: initTimeoutMs, signal },
    );
  }

  /** Copies the data of the leader or of any other node. Like an observer, the copy gets only what is committed. */
  async clone(from: Peer, onProgress: (progress: CloneProgress) => void, signal: AbortSignal): Promise<void> {
    await this.#makeNew();
    const conninfo = formatConninfo({
      ...peerFields(from, peerNames.lastOf(from.host)),
      user: this.#config.replication.user,
      passfile: this.#paths.passFile,
      application_name: `${this.#config.node.id}_clone`,
      connect_timeout: "5",
      ...tlsFields(this.#config.tls === undefined ? undefined : this.#paths.tls),
    });
    const { place, args } = await mapTablespaces(this.#config, this.#paths.root, from);
    await this.#run(
      "pg_basebackup",
      [
        `--pgdata=${this.#paths.dataNew}`,
        `--dbname=${conninfo}`,
        "--wal-method=stream",
        "--checkpoint=fast",
        "--progress",
        "--no-sync",
        "--no-password",
        ...args,
      ],
      {
        idleTimeoutMs: silentCopyMs,
        signal,
        onOutput: (chunk) => {
          const progress = parseCloneProgress(chunk);
          if (progress !== null) {
            onProgress(progress);
          }
        },
      },
    ).catch(async (error: unknown) => {
      await (place && rm(place, { recursive: true, force: true, maxRetries: 10 }));
      throw error;
    });
    await this.#finish({ copied: true });
  }

  /**
   * Takes the data from another source, such as a backup. `produce` must leave it complete, with Postgres stopped.
   * Returns false if there is no such data, and then nothing has changed.
   */
  async fill(produce: (directory: string) => Promise<boolean>): Promise<boolean> {
    await this.#makeNew();
    if (!(await produce(this.#paths.dataNew))) {
      return false;
    }
    await this.#finish({ copied: true });
    return true;
  }

  /**
   * Updates the data that was put aside as outdated, and makes it the node's new data. Returns false if there is
   * none, or if it can't be updated.
   */
  async renew(update: (outdated: OutdatedData) => Promise<boolean>): Promise<boolean> {
    const { dataNew, dataOutdated, root } = this.#paths;
    if (!existsSync(dataOutdated)) {
      return false;
    }
    await rm(dataNew, { recursive: true, force: true });
    await rename(dataOutdated, dataNew);
    await syncDirectory(root);
    const found = await this.#readOutdated();
    if (found !== undefined && (await update(found))) {
      await this.#finish({ copied: true });
      return true;
    }
    await this.#putAside(dataNew);
    return false;
  }

  /** Returns undefined if it can't be determined which WAL the data lacks. */
  async #readOutdated(): Promise<OutdatedData | undefined> {
    const { dataNew: directory, outdated } = this.#paths;
    try {
      const read = await readCheckedJson(outdated);
      if (read.kind !== "ok") {
        return undefined;
      }
      const { endLsn } = outdatedSchema.parse(read.value);
      const control = parseControlData(await this.#controlData(directory));
      return control && { directory, control, endLsn: lsnOf(endLsn) };
    } catch {
      return undefined;
    }
  }

  async #makeNew(): Promise<void> {
    const { dataNew, dataOutdated } = this.#paths;
    if (existsSync(dataOutdated)) {
      await this.#putAside(dataOutdated);
    }
    await rm(dataNew, { recursive: true, force: true });
    await mkdir(dataNew, { mode: 0o700 });
    await chmod(dataNew, 0o700);
    if (this.#owner !== undefined) {
      await chown(dataNew, this.#owner.uid, this.#owner.gid);
    }
  }

  /** The new incarnation is written before the rename, so that it appears at the same moment as the data. */
  async #finish({ copied }: { readonly copied: boolean }): Promise<void> {
    const { data, dataNew, root } = this.#paths;
    await this.configure(dataNew);
    await this.#lives.begin(dataNew, !copied);
    await this.#run("initdb", ["--sync-only", "--sync-method=syncfs", `--pgdata=${dataNew}`], {
      timeoutMs: silentCopyMs,
    });
    await makeDirectoryDurable(root);
    if (this.exists()) {
      throw new Error("the missing data is back and replaces the copy");
    }
    await this.#setRemainsAside();
    await rename(dataNew, data);
    await syncDirectory(root);
  }

  /** Keeps the remains of a broken data directory for inspection. */
  async #setRemainsAside(): Promise<void> {
    const { data } = this.#paths;
    if (!existsSync(data)) {
      return;
    }
    // An empty directory may be the mount point of a volume, and isn't worth keeping.
    await rmdir(data).catch(() => this.setAside());
  }

  async setAside(): Promise<void> {
    await this.#putAside(this.#paths.data);
  }

  keepBefore(era: number): Promise<string> {
    return keepBefore(this.#paths.data, era);
  }

  async #putAside(directory: string): Promise<void> {
    await putAside(directory, this.#paths.data, this.#lives);
  }

  /** Returns all directories that were put aside and are still kept, in the order in which they would be put back. */
  aside(): string[] {
    const { data, dataOutdated } = this.#paths;
    return [...asideDirectories(data), ...[dataOutdated].filter(existsSync), ...formerDirectories(data)];
  }

  /** What was put aside first is the node's data again, and what it has now is put aside. */
  async putBack(): Promise<void> {
    const { data, root } = this.#paths;
    const [directory] = this.aside();
    if (directory === undefined) {
      throw new Error("nothing was put aside here");
    }
    // The rules may have changed meanwhile, so the data is admitted again only when the rules that it knows, or
    // applies, name it. This process may end at any moment, so that is written before the data is back.
    const life = await this.#lives.read(directory);
    if (typeof life === "object") {
      await this.#lives.write(directory, { ...life, admitted: false });
    }
    if (existsSync(data)) {
      await rename(data, freeAside(data));
    }
    await rename(directory, data);
    await syncDirectory(root);
  }

  /** Removes all data that was put aside, or only that of one incarnation. */
  async clearAside(incarnation?: string): Promise<void> {
    const all = this.aside();
    const lives = await Promise.all(all.map((each) => this.#lives.read(each).catch(() => "can't be read")));
    const aside = all.filter((_, at) => {
      const life = lives[at];
      return incarnation === undefined || (typeof life === "object" && life.incarnation === incarnation);
    });
    for (const directory of aside) {
      await removeData(directory, this.#paths.data);
    }
  }

  /** Puts the data aside for `renew`. `endLsn` is the end of its WAL. */
  async setOutdatedAside(endLsn: string): Promise<void> {
    const { data, dataOutdated, outdated, root } = this.#paths;
    if (existsSync(dataOutdated)) {
      await this.#putAside(dataOutdated);
    }
    await writeCheckedJson(outdated, stamped(formats.outdated, { endLsn }));
    await rename(data, dataOutdated);
    await syncDirectory(root);
  }

  async #controlData(directory: string): Promise<string> {
    const { stdout } = await this.#run("pg_controldata", ["-D", directory], { timeoutMs: 10_000 });
    return stdout;
  }

  async hasChecksums(): Promise<boolean> {
    return /^Data page checksum version:\s+1$/m.test(await this.#controlData(this.#paths.data));
  }

  async systemIdentifier(): Promise<string> {
    const match = /^Database system identifier:\s+(\d+)$/m.exec(await this.#controlData(this.#paths.data));
    if (match?.[1] === undefined) {
      throw new Error("pg_controldata doesn't print a system identifier");
    }
    return match[1];
  }

  async #run(program: string, args: readonly string[], options: RunOptions): ReturnType<typeof run> {
    const names = Object.keys(process.env).filter((name) => /^(PG|LC_|LANG)/.test(name));
    const without = Object.fromEntries(names.map((name) => [name, undefined]));
    return await run(join(this.#fresh().postgres.binDir, program), args, {
      cwd: this.#paths.run,
      ...options,
      env: { ...without, LC_ALL: cleanEnvironment()["LC_ALL"] },
      ...(this.#owner === undefined ? {} : { user: this.#owner }),
    });
  }
}

/** The last of pg_basebackup's progress reports in this piece of output: "  4096/23000 kB (17%), 0/1 tablespace". */
export function parseCloneProgress(chunk: string): CloneProgress | null {
  const last = [...chunk.matchAll(/\b(\d+)\/(\d+) kB \(\d+%\)/g)].at(-1);
  if (last === undefined) {
    return null;
  }
  return { doneBytes: Number(last[1]) * 1024, totalBytes: Number(last[2]) * 1024 };
}
