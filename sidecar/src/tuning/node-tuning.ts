/** The settings that the sidecar decides for its Postgres: those that follow the machine, and the five limits. */
import { readFile } from "node:fs/promises";
import path from "node:path";
import { type Limits, limitNames, limitsOf, withLimits } from "@quorate/backup/control-file.ts";
import {
  diskRoom,
  formatBytes,
  hugePageLimitBytes,
  measureMachine,
  type PostgresOwner,
  writeDurable,
} from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { defaultSettings, type Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  type Budget,
  budgetIn,
  type ComputeShare,
  computeSettings,
  computeShareOf,
  diskSettings,
  diskShareOf,
  gatewayWorkersFor,
  hugePageSettings,
  type Neighbours,
  type Sized,
} from "@quorate/config/sizing.ts";
import { askPostgres } from "../cluster/cluster-settings.ts";
import { bytesOfSetting, defaultMinFreeBytes, lessWal, minFreeSetting } from "../disk/limits.ts";
import type { Tuned } from "../settings.ts";
import {
  higherThan,
  limitsAmong,
  limitsForStart,
  limitsInArguments,
  loweredLog,
  raisedToMinimum,
  settingsIn,
  stockLimits,
  usableLimits,
} from "./limits.ts";
import { neighboursOf } from "./neighbours.ts";

export type NodeTuningOptions = {
  /** Returns the configuration with the cluster's settings. */
  readonly config: () => SidecarConfig;
  readonly record: () => ClusterRecord | undefined;
  readonly owner: PostgresOwner;
};

/** `lowerAtNextStart` expires after this time, because the command that asked for it may have been interrupted. */
const loweringMs = 300_000;

/** This note stands in quorate.conf, so that a sidecar which adopts Postgres knows what that was sized for. */
const noteOf = ({ memoryBytes, cores }: ComputeShare): string =>
  // Frozen text: it is stored in the configuration file, and read again.
  `Sized for ${memoryBytes} bytes and ${cores} cores.`;
const notePattern = /^# Sized for (\d+) bytes and (\d+) cores\.$/m;

/** initdb writes these into postgresql.conf, so they are no operator's choice there. */
const ofInitdb: readonly string[] = [...Object.keys(defaultSettings), "min_wal_size"];

export class NodeTuning {
  readonly #options: NodeTuningOptions;
  readonly #budget: Budget = budgetIn(process.env);
  readonly #data: string;
  /** It stays while Postgres runs, because buffers change only with a restart. */
  #share: ComputeShare | undefined;
  #starting: Limits = {};
  #lowering: { readonly names: readonly string[]; readonly untilMs: number } | undefined;
  /** DiskSpaceMonitor sets this while the disk is nearly full. */
  limitsWal = false;
  /** It also sets this: so much WAL is kept even then, because other members lack it. */
  neededWalBytes = 0;
  /** What quorate.conf has last got instead of the usual values, because of that. */
  lowered: Settings = {};

  constructor(options: NodeTuningOptions) {
    this.#options = options;
    this.#data = nodePaths(options.config().dir).data;
  }

  /** These go on the command line, where they also win over ALTER SYSTEM. */
  get starting(): Limits {
    return this.#starting;
  }

  gatewayWorkers(): number {
    return gatewayWorkersFor(this.#measure());
  }

  /** Call this only while no Postgres runs. */
  async beforeStart(lastExit: string | null): Promise<void> {
    const share = this.#measure();
    // The kernel may give less than it seems to have: with strict overcommit, or too few huge pages.
    const refused = /could not map anonymous shared memory/.test(lastExit ?? "") ? this.#share : undefined;
    this.#share =
      refused === undefined ? share : { ...share, memoryBytes: Math.floor(refused.memoryBytes / 2) };
    const wanted = await this.wanted();
    const lowering = this.#lowering;
    this.#lowering = undefined;
    if (lowering !== undefined && performance.now() < lowering.untilMs) {
      const control = await readFile(this.#controlFile);
      const lowered = loweredLog({ wanted, logged: limitsOf(control) }, lowering.names);
      const { owner } = this.#options;
      await writeDurable(
        this.#controlFile,
        withLimits(control, lowered),
        owner === undefined ? {} : { owner },
      );
    }
    const previous = limitsInArguments(await this.#read("postmaster.opts"));
    this.#starting = limitsForStart({ wanted, logged: await this.logged(), previous, lastExit });
  }

  /** The next start takes the wanted values of these limits, though the log has higher ones. */
  lowerAtNextStart(names: readonly string[]): void {
    this.#lowering = { names, untilMs: performance.now() + loweringMs };
  }

  /**
   * Returns the settings for quorate.conf. It has the limits of the next start, so that Postgres asks for a restart
   * only if that would change one.
   */
  async tuned(): Promise<Tuned> {
    const sizes = await this.#sizes();
    const usual = { ...sizes, ...this.#options.config().postgres.settings };
    this.lowered = this.limitsWal
      ? lessWal(usual, (await diskRoom(path.dirname(this.#data))).totalBytes, this.neededWalBytes)
      : {};
    return {
      note: noteOf(await this.#keptShare()),
      sizes,
      limits: { ...this.lowered, ...(await this.next()) },
    };
  }

  /** Returns the value that `wal_keep_size` has while the disk has room. */
  async usualWalKeepBytes(): Promise<number> {
    const usual = {
      ...defaultSettings,
      ...(await this.#sizes()),
      ...this.#options.config().postgres.settings,
    };
    return bytesOfSetting(usual["wal_keep_size"]) ?? 0;
  }

  async #sizes(): Promise<Settings> {
    return Object.fromEntries(Object.entries(await this.sized()).map(([name, { value }]) => [name, value]));
  }

  async sized(): Promise<Sized> {
    const neighbours = this.#neighbours();
    const disk = await diskRoom(path.dirname(this.#data)).catch(() => undefined);
    const all = {
      ...hugePageSettings(hugePageLimitBytes(), process.env["QUORATE_POD"] !== undefined),
      ...computeSettings(await this.#keptShare(), neighbours.isTenant),
      ...(disk &&
        disk.totalBytes > 0 && {
          ...diskSettings(diskShareOf(disk, neighbours, this.#budget), neighbours.isTenant),
          [minFreeSetting]: {
            value: `${defaultMinFreeBytes(disk.totalBytes) / 2 ** 20}MB`,
            basis: `a disk of ${formatBytes(disk.totalBytes)}`,
          },
        }),
    };
    const edited = await this.edited();
    return Object.fromEntries(Object.entries(all).filter(([name]) => !Object.hasOwn(edited, name)));
  }

  /** What somebody has written into postgresql.conf. */
  async edited(): Promise<Settings> {
    const all = Object.entries(settingsIn(await this.#read("postgresql.conf")));
    return Object.fromEntries(all.filter(([name]) => !ofInitdb.includes(name)));
  }

  /** Returns what ALTER SYSTEM has set. */
  async altered(): Promise<Settings> {
    return settingsIn(await this.#read("postgresql.auto.conf"));
  }

  /**
   * Returns the settings in the files that Postgres reads. This is also right for a Postgres that an earlier sidecar
   * has started.
   */
  async configured(): Promise<Settings> {
    return { ...settingsIn(await this.#read("quorate.conf")), ...(await this.altered()) };
  }

  async wanted(): Promise<Limits> {
    const { postgres, connections } = this.#options.config();
    const settings = { ...postgres.settings, ...raisedToMinimum(postgres.settings, connections.reserved) };
    const [edited, altered] = (await Promise.all([this.edited(), this.altered()])).map(usableLimits);
    return limitsAmong({ ...stockLimits, ...edited, ...defaultSettings, ...settings, ...altered });
  }

  /** Empty if pg_control can't be read: Postgres is writing it, or will say what is wrong. */
  logged(): Promise<Limits> {
    return readFile(this.#controlFile)
      .then(limitsOf)
      .catch(() => ({}));
  }

  async next(): Promise<Limits> {
    return limitsForStart({ wanted: await this.wanted(), logged: await this.logged() });
  }

  /** Returns the limits of the running Postgres. It must be asked for them if its command line lacks them. */
  async running(): Promise<Limits> {
    const given = limitsInArguments(await this.#read("postmaster.opts"));
    if (Object.keys(given).length === limitNames.length) {
      return given;
    }
    const sql = `select ${limitNames.map((name) => `current_setting('${name}') as ${name}`).join(", ")}`;
    const [row] = await askPostgres(this.#options.config(), sql);
    return limitsAmong(row as Settings);
  }

  /** Returns the names of the limits with which Postgres runs above what is wanted. */
  async adopted(): Promise<string[]> {
    return higherThan(await this.running(), await this.wanted());
  }

  get #controlFile(): string {
    return path.join(this.#data, "global/pg_control");
  }

  #read(name: string): Promise<string> {
    return readFile(path.join(this.#data, name), "utf8").catch(() => "");
  }

  #neighbours(): Neighbours {
    return neighboursOf(this.#options.config(), this.#options.record()?.nodes ?? []);
  }

  #measure(): ComputeShare {
    return computeShareOf(measureMachine(), this.#neighbours(), this.#budget);
  }

  async #keptShare(): Promise<ComputeShare> {
    if (this.#share === undefined) {
      const [, bytes, cores] = notePattern.exec(await this.#read("quorate.conf")) ?? [];
      this.#share ??=
        bytes === undefined ? this.#measure() : { memoryBytes: Number(bytes), cores: Number(cores) };
    }
    return this.#share;
  }
}
