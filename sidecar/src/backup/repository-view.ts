/** What this node last saw in the repository of backups, and whether that is the cluster's repository. */
import { existsSync, readFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { type BackupReport, readReport, shownBackup } from "@quorate/backup/backup-report.ts";
import { ofPresentHistory } from "@quorate/backup/histories.ts";
import { BackupError, backgroundNiceness, type Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import type { Backup, RepositoryInfo } from "@quorate/backup/repository-info.ts";
import { isSound } from "@quorate/backup/retention.ts";
import type { Timeline } from "@quorate/backup/wal-archive.ts";
import { writeDurable } from "@quorate/common";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import { upgradedFromFile } from "@quorate/config/node-paths.ts";
import type { NodeStatus } from "@quorate/proto";
import { newestSeenMs, whoSeesBackups } from "./seen-nodes.ts";

const infoIntervalMs = 30_000;
/** The list of backups can only be read whole. A long one is read less often: 10,000 every five minutes. */
const intervalPerBackupMs = 30;

type Options = {
  readonly pgbackrest: Pgbackrest;
  readonly stanza: string;
  readonly repository: BackupConfig["repository"];
  /** This file names the repository, once this node has found backups in it. */
  readonly seenFile: string;
  readonly clock: () => number;
  /**
   * Returns the history of this node's WAL. Backups that a recovery has abandoned restore nothing of it, so they are
   * left out.
   */
  readonly history?: () => Promise<readonly Timeline[]>;
};

/** The data was upgraded in place, and the repository still expects the data from before. */
export function lacksUpgrade(info: RepositoryInfo, data: string): boolean {
  const file = join(data, upgradedFromFile);
  return info.kind === "ok" && existsSync(file) && readFileSync(file, "utf8") === info.systemIdentifier;
}

export class RepositoryView {
  readonly #options: Options;
  #info: RepositoryInfo = { kind: "absent" };
  #seenAtMs: number | null = null;
  #expired = false;

  constructor(options: Options) {
    this.#options = options;
  }

  get info(): RepositoryInfo {
    return this.#info;
  }

  get backups(): readonly Backup[] {
    return this.#info.kind === "ok" ? this.#info.backups : [];
  }

  get sound(): readonly Backup[] {
    return this.backups.filter(isSound);
  }

  report(): BackupReport["repository"] {
    if (this.#info.kind !== "ok" || this.#seenAtMs === null) {
      return null;
    }
    const backups = this.sound;
    return {
      seenAt: new Date(this.#seenAtMs).toISOString(),
      count: backups.length,
      oldest: shownBackup(backups[0]),
      newest: shownBackup(backups.at(-1)),
      damaged: this.backups.length - backups.length,
    };
  }

  /** Call this when the repository may have changed. Nothing is reported about it until it has been read again. */
  outdate(): void {
    this.#seenAtMs = null;
  }

  /** This is like `outdate`, but what was seen is still reported until the repository has been read again. */
  expire(): void {
    this.#expired = true;
  }

  /** The view is outdated when it is too old, or when another node has seen a newer backup. */
  isOutdated(nowMs: number, seen: readonly NodeStatus[]): boolean {
    const newest = this.backups.at(-1);
    const intervalMs = Math.max(infoIntervalMs, this.backups.length * intervalPerBackupMs);
    if (this.#seenAtMs === null || nowMs - this.#seenAtMs >= intervalMs || newest === undefined) {
      return true;
    }
    return this.#expired || newestSeenMs(seen) > newest.stoppedAtMs || this.#isBehind(seen);
  }

  /** Another node has looked later, and has seen more or fewer damaged backups. */
  #isBehind(seen: readonly NodeStatus[]): boolean {
    const own = this.report();
    return seen.some(({ backup }) => {
      const other = readReport(backup)?.repository;
      return (
        other?.damaged !== undefined && other.damaged !== own?.damaged && other.seenAt > (own?.seenAt ?? "")
      );
    });
  }

  /** What was seen is reported until the read has ended, because metrics and other shards take no report for no backup. */
  async look(): Promise<void> {
    this.#expired = false;
    try {
      const info = await this.#options.pgbackrest.info({ niceness: backgroundNiceness });
      const history = (await this.#options.history?.()) ?? [];
      this.#info = info.kind === "ok" ? { ...info, backups: ofPresentHistory(info.backups, history) } : info;
    } catch (error) {
      this.outdate();
      throw error;
    }
    this.#seenAtMs = this.#options.clock();
    const { seenFile } = this.#options;
    if (this.#info.kind === "ok" && !(await this.#hasSeenBackups())) {
      await writeDurable(seenFile, this.#place);
    }
  }

  get #place(): string {
    return JSON.stringify([this.#options.stanza, this.#options.repository]);
  }

  async #hasSeenBackups(): Promise<boolean> {
    return (await readFile(this.#options.seenFile, "utf8").catch(() => null)) === this.#place;
  }

  /**
   * Throws if the repository is empty although it had backups, because it is then probably not mounted, here or on
   * all nodes. A second archive must not be begun in its place.
   */
  async mustBeThePlace(self: string, seen: readonly NodeStatus[]): Promise<void> {
    if (this.#info.kind !== "absent") {
      return;
    }
    const seer = whoSeesBackups(self, seen);
    if (seer === null && !(await this.#hasSeenBackups())) {
      return;
    }
    const failure = {
      code: "repository_unreachable",
      message:
        seer === null
          ? "the repository is empty, but was not empty before"
          : `the repository is empty here, but ${seer} sees backups in it`,
      todo:
        seer === null
          ? `mount the repository's disk; to start with an empty repository instead, remove ${this.#options.seenFile} on every node; until then WAL waits`
          : 'mount the repository\'s disk, or choose another place with "quorate backup set"; until then WAL waits',
    } as const;
    throw new BackupError(failure, "reading the repository");
  }
}
