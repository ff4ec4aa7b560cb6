/**
 * The backups of a node that a sidecar runs: one service for each repository. They share only archive_command, so one
 * that fails or hangs holds up no other.
 */
import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import path from "node:path";
import { writePushScripts } from "@quorate/backup/backup-environment.ts";
import { type BackupReport, otherRoles } from "@quorate/backup/backup-report.ts";
import { backupRoot } from "@quorate/backup/pgbackrest-conf.ts";
import { messageOf } from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { type BackupConfig, secondOf } from "@quorate/config/backup-config.ts";
import { readBackupCopy, repositoryPlace } from "@quorate/config/cluster-backup.ts";
import { ConfigError } from "@quorate/config/config-file.ts";
import { isShard } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { about, type BackupHost } from "./backup-events.ts";
import { BackupService, type BackupServiceOptions } from "./backup-service.ts";
import { type Former, keepLast, prepareFormer } from "./last-repository.ts";
import type { NodeData } from "./node-data.ts";

type Options = Pick<BackupServiceOptions, "config" | "paths" | "owner" | "logger">;
type OtherRole = (typeof otherRoles)[number];

/** Postgres notes its command line at each start. Without the note, pgBackRest's own check has to do. */
function startedWithArchive(data: string): boolean {
  try {
    return readFileSync(path.join(data, "postmaster.opts"), "utf8").includes('"archive_mode=on"');
  } catch {
    return true;
  }
}

export const idOf = (backup: BackupConfig, cluster: string): string =>
  hash("sha256", repositoryPlace(backup, cluster)).slice(0, 16);

/** Machines may mount one repository at different paths. Pods don't, and they move when their spec changes. */
export const firstIdOf = (backup: BackupConfig, cluster: string, recorded: string | undefined) =>
  process.env["QUORATE_POD"] === undefined ? recorded : idOf(backup, cluster);

/** Merges the reports of all repositories into one. It is pure. */
export function combinedReport(
  first: BackupReport,
  others: readonly (readonly [OtherRole, BackupReport])[],
): BackupReport {
  const alarms = others.flatMap(([repository, report]) =>
    report.alarms.map((alarm) => ({ ...alarm, repository, message: about(repository, alarm.message) })),
  );
  return { ...first, ...Object.fromEntries(others), alarms: [...first.alarms, ...alarms] };
}

export class NodeBackups {
  readonly #options: Options;
  readonly #first: BackupService;
  readonly #others = new Map<OtherRole, BackupService>();
  #former: Former | undefined;
  /** These are the labels of the newest backups that have been acted on. */
  readonly #noted: { first?: string; second?: string } = {};
  #pendingWork: Promise<void> = Promise.resolve();

  /** Throws a ConfigError if a repository's files can't be prepared. */
  constructor(options: Options) {
    this.#options = options;
    const { config, paths, logger } = options;
    const { backup, dir, cluster } = config;
    try {
      this.#former = prepareFormer(config);
    } catch (error) {
      logger.warn({ err: error }, "backups: the former repository gets no more WAL");
    }
    const sections = { second: secondOf(backup), former: this.#former?.backup };
    const shared = {
      ...options,
      isOneOfSeveral: (sections.second ?? sections.former) !== undefined,
      archives: () => startedWithArchive(paths.data),
      mayTest: () => this.#all.every((each) => each.report().running?.what !== "restore test"),
    };
    const repositoryId = firstIdOf(backup, cluster, readBackupCopy(dir)?.repositoryId);
    this.#first = new BackupService({ ...shared, repositoryId });
    this.#first.prepare();
    for (const role of otherRoles) {
      const section = sections[role];
      if (section === undefined) {
        this.#later(() => this.#removeFiles(role));
        continue;
      }
      const own = { config: { ...config, backup: section }, logger: logger.child({ repository: role }) };
      const service = new BackupService({
        ...shared,
        ...own,
        role,
        first: this.#first,
        repositoryId: idOf(section, cluster),
      });
      service.prepare();
      this.#others.set(role, service);
    }
    try {
      this.#writeScripts();
    } catch (error) {
      throw new ConfigError(`can't prepare ${backupRoot(dir, "first")}: ${messageOf(error)}`);
    }
  }

  get #all(): BackupService[] {
    return [this.#first, ...this.#others.values()];
  }

  #writeScripts(): void {
    const others = [...this.#others.values()].map(({ archive }) => archive);
    writePushScripts([this.#first.archive, ...others], this.#options.owner);
  }

  #removeFiles(role: OtherRole): Promise<void> {
    return rm(backupRoot(this.#options.paths.root, role), { recursive: true, force: true, maxRetries: 3 });
  }

  #later(work: () => Promise<unknown>): void {
    this.#pendingWork = this.#pendingWork.then(work).then(
      () => undefined,
      (error: unknown) =>
        this.#options.logger.warn({ err: error }, "backups: could not note a change of a repository"),
    );
  }

  start(host: BackupHost): void {
    const changed = (): void => {
      this.#noteFirst();
      this.#noteSecond(host);
      host.changed();
    };
    for (const service of this.#all) {
      service.start({ ...host, changed });
    }
  }

  /**
   * A repository that was used before may have backups from that time. They are ignored, because no WAL leads from
   * them to the present.
   */
  #noteFirst(): void {
    const newest = this.#first.report().repository?.newest;
    if (!newest || newest.label === this.#noted.first || newest.stoppedAt < (this.#former?.backupAt ?? "")) {
      return;
    }
    this.#noted.first = newest.label;
    this.#former = undefined;
    this.#later(async () => {
      const former = this.#others.get("former");
      if (former !== undefined) {
        // WAL from before that backup is of use only in the former repository.
        if (!(await former.pushRest())) {
          return;
        }
        this.#others.delete("former");
        this.#writeScripts();
        await former.end();
        await this.#removeFiles("former");
        this.#options.logger.info(
          "backups: the new repository has a backup, so the former one gets no more WAL",
        );
      }
      await keepLast(this.#options.config, newest.stoppedAt);
    });
  }

  /**
   * Idle shards get a restore point only for a new backup in the first repository. A transaction also causes one, so
   * this commits an empty transaction when the second repository has a new backup.
   */
  #noteSecond(host: BackupHost): void {
    const { config, paths } = this.#options;
    const report = this.#others.get("second")?.report();
    const label = report?.repository?.newest?.label;
    if (
      label === undefined ||
      label === this.#noted.second ||
      !isShard(config) ||
      host.status().state !== "leader"
    ) {
      return;
    }
    this.#noted.second = label;
    const postgres = { socketDirectory: paths.run, port: config.ports.postgres };
    void localQuery(postgres, "select pg_current_xact_id()").catch(() => delete this.#noted.second);
  }

  suspend(isSuspended: boolean): void {
    for (const service of this.#all) {
      service.suspend(isSuspended);
    }
  }

  get isBusy(): boolean {
    return this.#all.some(({ isBusy }) => isBusy);
  }

  async end(): Promise<void> {
    await Promise.all(this.#all.map((service) => service.end()));
    await this.#pendingWork;
  }

  async dataMade(): Promise<void> {
    await Promise.all(this.#all.map((service) => service.dataMade()));
  }

  madeElsewhere(): void {
    for (const service of this.#all) {
      service.madeElsewhere();
    }
  }

  report(): BackupReport {
    const others = [...this.#others].map(([role, service]) => [role, service.report()] as const);
    return combinedReport(this.#first.report(), others);
  }

  /** If the first repository can't be used, a node copies the leader. */
  get nodeData(): NodeData {
    return this.#first.nodeData;
  }
}

/** Returns undefined if the node makes no backups. It throws a ConfigError. */
export function prepareBackups(
  config: SidecarConfig,
  options: Omit<Options, "config">,
): NodeBackups | undefined {
  const { backup } = config;
  return backup && new NodeBackups({ ...options, config: { ...config, backup } });
}
