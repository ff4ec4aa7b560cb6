/**
 * The alarm about a damaged backup. It is derived from the repository, so it also covers an operator's backup and
 * outlives a restart. The node with the bad pages raises it; the leader does if that node can't.
 */
import type { BackupFailure } from "@quorate/backup/backup-failures.ts";
import type { BadFile } from "@quorate/backup/backup-notes.ts";
import { damageFailure, isBeingNoted } from "@quorate/backup/bad-pages.ts";
import type { Backup } from "@quorate/backup/repository-info.ts";
import type { NodeStatus } from "@quorate/proto";

/** What a backup has found in this node's files. */
export type BackupDamage = {
  readonly label: string;
  readonly atMs: number;
  readonly files: readonly BadFile[];
};

type Options = {
  readonly self: string;
  /** Reads the page from this node's disk. */
  readonly isPageBad: (path: string, page: number) => Promise<boolean>;
  readonly found: (damage: BackupDamage) => void;
};

const recheckMs = 30_000;

const hasPages = ({ badFiles = [] }: Backup): boolean =>
  badFiles.length > 0 && badFiles.every(({ pages }) => pages.length > 0);

export class DamageWatch {
  readonly #options: Options;
  /** The newest backup with damaged pages of this node. It stays here when it expires, if its pages can be checked. */
  #own: Backup | undefined;
  #told: string | undefined;
  #checked: { readonly label: string; readonly atMs: number; readonly isRepaired: boolean } | undefined;

  constructor(options: Options) {
    this.#options = options;
  }

  /** `all` has the oldest backup first. `answering` names the other nodes that answer. */
  async alarm(
    all: readonly Backup[],
    { state }: Pick<NodeStatus, "state">,
    answering: readonly string[],
    nowMs: number,
  ): Promise<BackupFailure | null> {
    const backups = all.filter((each) => !isBeingNoted(each, nowMs));
    const own = await this.#ownDamage(backups, nowMs);
    if (own !== undefined) {
      return damageFailure(own);
    }
    const newest = backups.at(-1);
    const isUnclaimed = newest?.broken !== undefined || !answering.includes(newest?.node ?? "");
    return state === "leader" && newest?.damaged === true && isUnclaimed ? damageFailure(newest) : null;
  }

  /** Damage counts until the backup has been replaced and the pages are sound. Only a full backup reads all pages. */
  async #ownDamage(backups: readonly Backup[], nowMs: number): Promise<Backup | undefined> {
    const { self, found } = this.#options;
    const mine = backups.filter(({ node }) => node === self);
    const listed = mine.findLast(({ damaged, broken }) => damaged && broken === undefined);
    const held = this.#own !== undefined && hasPages(this.#own) ? this.#own : undefined;
    const own = held !== undefined && held.startedAtMs > (listed?.startedAtMs ?? 0) ? held : listed;
    this.#own = own;
    const isLater = (each: Backup): boolean => !each.damaged && each.startedAtMs > (own?.startedAtMs ?? 0);
    if (own === undefined || mine.some((each) => isLater(each) && each.type === "full")) {
      return undefined;
    }
    if (own.badFiles !== undefined && this.#told !== own.label) {
      this.#told = own.label;
      found({ label: own.label, atMs: own.stoppedAtMs, files: own.badFiles });
    }
    return backups.some(isLater) && (await this.#isRepaired(own, nowMs)) ? undefined : own;
  }

  async #isRepaired(backup: Backup, nowMs: number): Promise<boolean> {
    const last = this.#checked;
    if (last?.label === backup.label && (last.isRepaired || Math.abs(nowMs - last.atMs) < recheckMs)) {
      return last.isRepaired;
    }
    let isRepaired = hasPages(backup);
    for (const { path, pages } of backup.badFiles ?? []) {
      for (const page of pages) {
        isRepaired &&= !(await this.#options.isPageBad(path, page).catch(() => true));
      }
    }
    this.#checked = { label: backup.label, atMs: nowMs, isRepaired };
    return isRepaired;
  }
}
