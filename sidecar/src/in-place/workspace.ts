/**
 * Makes a node's data for the next major version, in a directory beside the old data. The old data is only read:
 * pg_upgrade starts servers that write WAL without a quorum, so it gets a copy.
 */
import { once } from "node:events";
import { existsSync, globSync, lstatSync, readdirSync, readFileSync, statSync } from "node:fs";
import { readFile, rm, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { modestMemory } from "@quorate/backup/archive-replay.ts";
import { limitsIn, withSystemIdentifier } from "@quorate/backup/control-file.ts";
import {
  lackOfRoom,
  libpqHost,
  messageOf,
  type PostgresOwner,
  type RunOptions,
  run,
  socketDirectorySetting,
  writeDurable,
} from "@quorate/common";
import { type LocalServer, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { lifeFile, type NodePaths, nodePaths, upgradedFromFile } from "@quorate/config/node-paths.ts";
import { defaultSettings } from "@quorate/config/postgres-settings.ts";
import { resourceManagerFile, resourceManagerIn } from "@quorate/config/resource-manager.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { sizeOf } from "../aside.ts";
import { refuse } from "../cluster/record-store.ts";
import { preloadLibraries, quoteSetting } from "../settings.ts";
import { hasStatistics, templateStatisticsSql } from "../statement-statistics.ts";
import {
  columnVersionsSetting,
  hasComputedIndexes,
  longTimeoutMs,
  obstaclesIn,
  prepareCatalogs,
  putMaps,
  rebuildComputedIndexes,
  shardedIn,
  takeMaps,
} from "./catalog.ts";
import { makeWork, upgradePaths } from "./files.ts";
import { isAboutOwnColumns, isAboutPrepared, withoutOwnColumns } from "./rules.ts";

/** The port only names a socket, whose path must be short. */
const port = 1;
/** This much space is needed for the new catalogs and their WAL. */
const spareBytes = 256 * 2 ** 20;
/** On a busy shard, pg_upgrade --check often meets a distributed transaction that is just committing. */
const maxChecks = 5;

/** These servers belong to no quorum, can't be reached, and do nothing by themselves. */
const apart = {
  ...modestMemory,
  port,
  listen_addresses: "",
  "quorate.restoring": true,
  wal_level: "logical",
  wal_keep_size: 0,
  wal_recycle: false,
  archive_mode: false,
  summarize_wal: false,
  autovacuum: false,
  max_worker_processes: 0,
  max_logical_replication_workers: 0,
  logging_collector: false,
  fsync: false,
};

const field = (report: string, name: string): string =>
  new RegExp(`^${name}: +(.+)`, "m").exec(report)?.[1] ?? "";

export class UpgradeWorkspace {
  readonly #config: SidecarConfig;
  readonly #binDir: string;
  readonly #owner: PostgresOwner;
  readonly #signal: AbortSignal;
  readonly #paths: NodePaths & ReturnType<typeof upgradePaths>;

  /** `config` has the old programs and all settings. `binDir` has the new programs. */
  constructor(config: SidecarConfig, binDir: string, owner: PostgresOwner, signal: AbortSignal) {
    this.#config = config;
    this.#binDir = binDir;
    this.#owner = owner;
    this.#signal = signal;
    this.#paths = { ...nodePaths(config.dir), ...upgradePaths(config.dir) };
  }

  /** Returns what blocks the upgrade, while Postgres runs. `shards` are those that take part. */
  async check(leads: boolean, shards: readonly string[]): Promise<string[]> {
    const { data, root, run: socketDirectory } = this.#paths;
    const { id } = this.#config.node;
    await makeWork(root, this.#owner);
    const found = [data, join(data, "pg_wal")]
      .filter((each) => lstatSync(each).isSymbolicLink() || statSync(each).dev !== statSync(root).dev)
      .map((each) => `${each} on ${id} is a link or a volume of its own, so it can't be exchanged.`);
    const bytes = (await sizeOf(data)) - (await sizeOf(join(data, "pg_wal"))) + spareBytes;
    const lack = await lackOfRoom({ what: "the upgraded data", directory: root, bytes });
    found.push(...(lack === null ? [] : [`${id} has ${lack}.`]));
    const note = (error: unknown) => found.push(messageOf(error));
    await this.#readSettings(data, "port").catch(note);
    const running = { socketDirectory, port: this.#config.ports.postgres };
    if (leads) {
      const keepsVersions = await this.#keepsColumnVersions();
      found.push(...(await obstaclesIn(running, { keepsVersions, isRunning: true, shards })));
    }
    if (leads && found.length === 0) {
      await this.#initdb(await this.#controlData());
      await this.#checkWithPgUpgrade(running).catch(note);
    }
    return found;
  }

  /**
   * Complaints about the shard's map and about distributed transactions are ignored, because the copy that is
   * upgraded has neither.
   */
  async #checkWithPgUpgrade(running: LocalServer): Promise<void> {
    const isShard = (await shardedIn(running)).length > 0;
    for (let checks = 1; checks <= maxChecks; checks++) {
      try {
        return await this.#pgUpgrade(this.#paths.data, ["--check", `--old-port=${running.port}`]);
      } catch (error) {
        if (isShard && isAboutOwnColumns(messageOf(error))) {
          return;
        }
        if (!isShard || !isAboutPrepared(messageOf(error))) {
          throw error;
        }
        await rm(join(this.#paths.upgraded, "pg_upgrade_output.d"), { recursive: true, force: true });
      }
    }
  }

  /**
   * Runs on the source, after its Postgres has stopped. `identifiers` has the new system identifier of each shard. It
   * returns what putMaps() does.
   */
  async upgrade(identifiers: Readonly<Record<string, string>> = {}): Promise<Record<string, string>> {
    const { data, oldCopy, upgraded } = this.#paths;
    const control = await this.#controlData();
    // I2: only a leader ends like this, and only after the quorum has confirmed its last checkpoint.
    if (field(control, "Database cluster state") !== "shut down") {
      throw refuse(`Postgres of ${this.#config.node.id} didn't shut down in good order as the leader`);
    }
    // With a tablespace, the copy would share files with the old data.
    if (readdirSync(join(data, "pg_tblspc")).length > 0) {
      throw refuse("a tablespace has been created meanwhile");
    }
    await this.#copyOld(control);
    const keepsVersions = await this.#keepsColumnVersions();
    const { maps, mustRebuild } = await this.#withServer(
      this.#config.postgres.binDir,
      oldCopy,
      async (copy) => {
        const obstacles = await obstaclesIn(copy, {
          keepsVersions,
          isRunning: false,
          shards: Object.keys(identifiers),
        });
        if (obstacles.length > 0) {
          throw refuse(obstacles.join("\n"));
        }
        const taken = await takeMaps(copy);
        await prepareCatalogs(copy, keepsVersions);
        return { maps: taken, mustRebuild: await hasComputedIndexes(copy) };
      },
    );
    await this.#initdb(control, identifiers[this.#config.cluster]);
    await this.#pgUpgrade(oldCopy, ["--link", "--no-sync", `--old-port=${port}`]);
    await rm(oldCopy, { recursive: true });
    const mend = async (server: LocalServer): Promise<Record<string, string>> => {
      await (mustRebuild && rebuildComputedIndexes(server));
      return putMaps(server, maps, identifiers);
    };
    const digests = mustRebuild || maps.size > 0 ? await this.#withServer(this.#binDir, upgraded, mend) : {};
    await this.#run("cp", ["-a", join(data, "quorate"), upgraded]);
    await this.#write(join(upgraded, upgradedFromFile), field(control, "Database system identifier"));
    return digests;
  }

  /** On every node: the upgraded data gets this node's life and settings, is checked, and becomes durable. */
  async finish(): Promise<void> {
    const { data, upgraded } = this.#paths;
    const own = [lifeFile, "standby.signal", ...globSync("*.conf", { cwd: data })];
    await this.#run("cp", ["-a", ...own.map((name) => join(data, name)), upgraded]);
    // To show this setting, Postgres also loads its libraries and reads the control file.
    await this.#readSettings(upgraded, "shared_memory_size");
    await this.#run(join(this.#binDir, "pg_checksums"), ["--check", "-D", upgraded]);
    await this.#run(join(this.#binDir, "initdb"), ["--sync-only", "--sync-method=syncfs", "-D", upgraded]);
  }

  /** After a failure, removeWork() ends the server. A long statement must not delay the old cluster's return. */
  async #withServer<T>(binDir: string, data: string, use: (server: LocalServer) => Promise<T>): Promise<T> {
    const pgCtl = (...args: string[]) =>
      this.#run(join(binDir, "pg_ctl"), ["-D", data, "-t", "600", ...args]);
    await pgCtl("-l", `${data}.log`, "start").catch(() => {
      throw refuse(`the copy of the data doesn't start:\n${readFileSync(`${data}.log`, "utf8")}`);
    });
    this.#signal.throwIfAborted();
    const result = await Promise.race([
      use({ socketDirectory: this.#paths.work, port }),
      once(this.#signal, "abort").then(() => Promise.reject(this.#signal.reason)),
    ]);
    await pgCtl("stop");
    return result;
  }

  async #keepsColumnVersions(): Promise<boolean> {
    const args = ["-C", columnVersionsSetting, "-D", "/", "-c", "config_file=/dev/null"];
    return (await this.#run(join(this.#binDir, "postgres"), args, { okCodes: [0, 1] })).code === 0;
  }

  async #readSettings(directory: string, shown: string): Promise<void> {
    const { code, stderr } = await this.#run(
      join(this.#binDir, "postgres"),
      ["-C", shown, "-D", directory, "-c", "quorate.restoring=on"],
      {
        okCodes: [0, 1],
      },
    );
    if (code !== 0) {
      throw refuse(`The new PostgreSQL refuses the settings of ${this.#config.node.id}:\n${stderr.trim()}`);
    }
  }

  async #copyOld(control: string): Promise<void> {
    const { data, oldCopy } = this.#paths;
    const names = readdirSync(data).filter(
      (name) => !["pg_wal", "standby.signal", "postgresql.auto.conf"].includes(name),
    );
    await this.#run("cp", ["-a", "--reflink=auto", ...names.map((name) => join(data, name)), oldCopy]);
    // Only the last checkpoint is read. Its record may reach into the next segment.
    const last = field(control, "Latest checkpoint's REDO WAL file");
    const segments = readdirSync(join(data, "pg_wal")).filter(
      (name) => /^[\dA-F]{24}$/.test(name) && name >= last,
    );
    const needed = [...segments.sort().slice(0, 2), `${last.slice(0, 8)}.history`];
    await this.#run("cp", [
      "-a",
      ...needed.map((name) => join(data, "pg_wal", name)).filter(existsSync),
      join(oldCopy, "pg_wal"),
    ]);
    await this.#configure(oldCopy, control);
  }

  /** pg_upgrade takes encodings and locales from the old data. The other shards know `identifier` already. */
  async #initdb(control: string, identifier?: string): Promise<void> {
    const { upgraded } = this.#paths;
    const args = [
      "--username=postgres",
      "--auth=trust",
      "--encoding=UTF8",
      "--locale=C",
      "--data-checksums",
      "--no-sync",
      "--set=huge_pages=off",
    ];
    await this.#run(join(this.#binDir, "initdb"), ["-D", upgraded, ...args]);
    if (hasStatistics(this.#paths.data)) {
      // pg_upgrade doesn't carry a built-in extension, but makes each database from template0. The new ids are below
      // those of all tables and types that it keeps, because prepareCatalogs() has given our view an ordinary one.
      const single = ["--single", "-D", upgraded, "-c", "exit_on_error=on", "template0"];
      await this.#run(join(this.#binDir, "postgres"), single, { input: templateStatisticsSql });
    }
    if (identifier !== undefined) {
      const file = join(upgraded, "global/pg_control");
      await writeFile(file, withSystemIdentifier(await readFile(file), BigInt(identifier)));
      // The log carries the identifier, too.
      await this.#run(join(this.#binDir, "pg_resetwal"), ["-D", upgraded]);
    }
    const id = resourceManagerIn(this.#paths.data);
    if (id !== undefined) {
      await this.#write(join(upgraded, resourceManagerFile), `${id}\n`);
    }
    await this.#configure(upgraded, control);
  }

  /**
   * The configuration has the old leader's limits, because no node could start with lower ones than the last server
   * had.
   */
  #configure(directory: string, control: string): Promise<void> {
    const { settings } = this.#config.postgres;
    const all = {
      ...defaultSettings,
      ...settings,
      ...limitsIn(control),
      ...apart,
      unix_socket_directories: socketDirectorySetting(this.#paths.work),
      shared_preload_libraries: preloadLibraries(settings["shared_preload_libraries"]),
    };
    const lines = Object.entries(all).map(([name, value]) => `${name} = ${quoteSetting(value)}\n`);
    return this.#write(join(directory, "postgresql.conf"), lines.join(""));
  }

  async #pgUpgrade(old: string, more: readonly string[]): Promise<void> {
    const { upgraded, work } = this.#paths;
    const places = ["-b", this.#config.postgres.binDir, "-d", old, "-D", upgraded, "-s", libpqHost(work)];
    // Without -B, pg_upgrade would follow the link to itself, and start a server that lacks the added extensions.
    const args = [...places, "-B", this.#binDir, "--username=postgres", `--new-port=${port}`, ...more];
    const { code, stdout, stderr } = await this.#run(join(this.#binDir, "pg_upgrade"), args, {
      okCodes: [0, 1],
    });
    if (code === 0) {
      return;
    }
    // The files that it points to are about to be removed.
    const details = globSync("pg_upgrade_output.d/**/*.{txt,log}", { cwd: upgraded })
      .filter((file) => stdout.includes(file))
      .flatMap((file) => [
        `${basename(file)}:`,
        ...withoutOwnColumns(readFileSync(join(upgraded, file), "utf8")).slice(-30),
      ]);
    const said = `${stdout}${stderr}`.split("\n");
    const lines = [...said.slice(said.findLastIndex((line) => line.endsWith(" ok")) + 1), ...details];
    throw refuse(["pg_upgrade says:", ...lines.filter((line) => line.trim() !== "")].join("\n"));
  }

  async #controlData(): Promise<string> {
    const program = join(this.#config.postgres.binDir, "pg_controldata");
    return (await this.#run(program, ["-D", this.#paths.data])).stdout;
  }

  #write(file: string, text: string): Promise<void> {
    return writeDurable(file, text, this.#owner === undefined ? {} : { owner: this.#owner });
  }

  #run(program: string, args: readonly string[], options: RunOptions = {}): ReturnType<typeof run> {
    const foreign = Object.keys(process.env).filter((name) => name.startsWith("PG"));
    return run(program, args, {
      ...options,
      cwd: this.#paths.work,
      env: {
        ...Object.fromEntries(foreign.map((name) => [name, undefined])),
        LC_ALL: "C",
        PGOPTIONS: ownSession,
      },
      timeoutMs: longTimeoutMs,
      signal: this.#signal,
      ...(this.#owner === undefined ? {} : { user: this.#owner }),
    });
  }
}
