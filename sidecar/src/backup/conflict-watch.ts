/** The leader's alarm for an archive into which another recovery of the same cluster has written. */

import { foreignSegment, sampleOfEra } from "@quorate/backup/archive-conflicts.ts";
import type { ArchivedSegment } from "@quorate/backup/archive-listing.ts";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import type { Timeline } from "@quorate/backup/wal-archive.ts";
import type { Alarms } from "./alarms.ts";
import type { ArchiveState } from "./archive-watch.ts";

type Sample = {
  readonly segments: readonly ArchivedSegment[];
  readonly history: readonly Timeline[];
  readonly listedAtMs: number;
};

export class ConflictWatch {
  readonly #alarms: Alarms;
  #sample: Sample | undefined;

  constructor(alarms: Alarms) {
    this.#alarms = alarms;
  }

  async list(
    pgbackrest: Pick<Pgbackrest, "listArchive">,
    archiveId: string,
    history: readonly Timeline[],
  ): Promise<void> {
    const segments = await sampleOfEra(pgbackrest, archiveId, history, "with later eras");
    this.#sample = { segments, history, listedAtMs: Date.now() };
  }

  /** Only a proof of leadership from after the listing shows that an unknown timeline isn't that of our own successor. */
  judge(proof: NonNullable<ArchiveState["commits"]>): void {
    const sample = this.#sample;
    if (sample === undefined || proof.term !== sample.history.at(-1)?.id || proof.atMs <= sample.listedAtMs) {
      return;
    }
    this.#sample = undefined;
    const foreign = foreignSegment(sample.segments, sample.history, proof.lsn);
    this.#alarms.set(
      "conflict",
      foreign === undefined
        ? null
        : {
            code: "archive_conflict",
            message: `the archive has segment ${foreign} from another recovery of this cluster, so a restore may not lead to this cluster's timeline ${proof.term}`,
            todo: 'stop the cluster that you give up; if this one goes on, move its backups to an empty place with "quorate backup set PLACE"',
          },
    );
  }
}
