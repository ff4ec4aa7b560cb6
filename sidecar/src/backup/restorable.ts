/**
 * The newest restorable commit, as the leader of one term knows it. Only segments that were seen in the repository
 * count: Postgres also calls those archived that pgBackRest has dropped.
 */
import type { RestorableCommit } from "@quorate/backup/backup-report.ts";
import type { ArchiveListing, Backup } from "@quorate/backup/repository-info.ts";
import {
  defaultSegmentBytes,
  lsnOf,
  newestTimeline,
  segmentInHistory,
  segmentNumber,
  type Timeline,
} from "@quorate/backup/wal-archive.ts";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import { formatLsn, lsn } from "@quorate/consensus";
import { missingHistory } from "./archive-watch.ts";
import { type CommitSample, closeAtMs, type Mark, withSample } from "./commit-marks.ts";

/** The archive has every segment from the start of `backup` to just before number `next`. */
type Chain = { readonly backup: Backup; readonly history: readonly Timeline[]; readonly next: bigint };

const segmentBytes = BigInt(defaultSegmentBytes);
/** The margin covers one tick that sees the commit, one that closes its segment, and the push. */
const marginMs = 6_000;

const nextName = ({ history, next }: Chain): string => segmentInHistory(history, next, defaultSegmentBytes);
/** pgBackRest keeps up to 256 segments in a directory. */
const nextDirectory = (chain: Chain): string => nextName(chain).slice(0, 16);

function extended(chain: Chain, { segments }: ArchiveListing): Chain {
  const have = new Set(segments.map(({ name }) => name));
  let { next } = chain;
  while (have.has(nextName({ ...chain, next }))) {
    next++;
  }
  return { ...chain, next };
}

export class Restorable {
  readonly #openMs: number;
  #marks: readonly Mark[] = [];
  #commitLsn = 0n;
  #chain: Chain | null = null;
  #listedFor: number | null = null;
  #newest: RestorableCommit | null = null;

  constructor(timeoutMs: number) {
    this.#openMs = Math.max(timeoutMs - marginMs, timeoutMs / 2);
  }

  get newest(): RestorableCommit | null {
    return this.#newest;
  }

  /** Returns null if no commit waits in the segment that is being written. */
  get closeAtMs(): number | null {
    return closeAtMs(this.#marks, this.#commitLsn);
  }

  /** The first sample stands for the commits of earlier leaders, which have waited already. */
  sampled(sample: CommitSample): void {
    const waitMs = this.#marks.length === 0 ? 0 : this.#openMs;
    this.#marks = withSample(this.#marks, sample, sample.atMs + waitMs);
    this.#commitLsn = sample.lsn;
  }

  /**
   * Replaces all that was known of the archive by the result of a check. The archive has every segment from the
   * newest sound backup to just before the number `seenUntil`, so `listing` need not name those.
   */
  checked(
    backups: readonly Backup[],
    listing: ArchiveListing,
    history: readonly Timeline[],
    seenUntil?: bigint,
  ): void {
    const backup = backups.findLast(({ damaged }) => !damaged);
    // Without its history file this timeline doesn't count. If it has segments, no restore can begin at all.
    const lacksFile = missingHistory(listing, history).length > 0;
    const known = lacksFile ? history.slice(0, -1) : history;
    if (backup === undefined || (lacksFile && newestTimeline(listing) === history.at(-1)?.id)) {
      this.#chain = null;
    } else {
      const next = seenUntil ?? segmentNumber(backup.walStart, defaultSegmentBytes);
      this.#chain = extended({ backup, history: known, next }, listing);
    }
    this.#newest = this.#claim();
  }

  /** Call it only while the repository can be read. It lists nothing unless the archiver has worked since. */
  async follow(
    archivedAtMs: number | null,
    list: (directory: string) => Promise<ArchiveListing>,
  ): Promise<void> {
    let listed = "";
    while (
      archivedAtMs !== this.#listedFor &&
      this.#chain !== null &&
      this.#chain.next < this.#commitLsn / segmentBytes &&
      nextDirectory(this.#chain) !== listed
    ) {
      listed = nextDirectory(this.#chain);
      this.#chain = extended(this.#chain, await list(listed));
    }
    if (listed !== "") {
      this.#listedFor = archivedAtMs;
    }
    this.#newest = this.#claim();
  }

  #claim(): RestorableCommit | null {
    if (this.#chain === null) {
      return null;
    }
    const { backup, next } = this.#chain;
    if (next <= segmentNumber(backup.walStop, defaultSegmentBytes)) {
      return null;
    }
    const mark = this.#marks.findLast((each) => each.lsn <= next * segmentBytes);
    // A backup that a wrong clock has dated ahead would hide a failing archive until that date.
    const isMisdated = isInFuture(backup.startedAtMs, this.#marks.at(-1)?.atMs ?? Date.now());
    if (isMisdated && mark === undefined) {
      return null;
    }
    return {
      lsn: mark !== undefined && mark.lsn > lsnOf(backup.lsnStop) ? formatLsn(lsn(mark.lsn)) : backup.lsnStop,
      at: new Date(Math.max(mark?.atMs ?? 0, isMisdated ? 0 : backup.startedAtMs)).toISOString(),
    };
  }
}
