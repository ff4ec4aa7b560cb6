/** While this node leads a shard: lists common restore points in the shard's archive, one after the other. */
import { type PointFile, type PointRepository, pushPoints, withPoint } from "@quorate/backup/point-files.ts";
import type { RepositoryChoice } from "@quorate/config/backup-config.ts";
import type { Point } from "@quorate/config/restore-points.ts";

export class PointLister {
  readonly repository: PointRepository;
  readonly #shard: string;
  readonly #scratch: string;
  #file: PointFile | undefined;
  #pushing: Promise<unknown> = Promise.resolve();

  constructor(shard: string, repository: PointRepository, scratch: string) {
    this.repository = repository;
    this.#shard = shard;
    this.#scratch = scratch;
  }

  list(point: Point): Promise<void> {
    const pushed = this.#pushing.then(async () => {
      const file = withPoint(this.#file, point, this.#shard);
      await pushPoints(this.repository, file, this.#scratch);
      this.#file = file;
    });
    this.#pushing = pushed.catch(() => undefined);
    return pushed;
  }
}

export type Lister = Pick<PointLister, "repository" | "list">;

/** At most this many pushes may be pending for the repository that nobody waits for. */
const maxPending = 3;

/** Lists in both repositories, but waits only for the one that serves. */
export function listerOfTwo(
  listers: Readonly<Record<RepositoryChoice, Lister>>,
  serving: () => RepositoryChoice,
): Lister {
  let pending = 0;
  return {
    get repository(): PointRepository {
      return listers[serving()].repository;
    },
    list(point: Point): Promise<void> {
      const choice = serving();
      if (pending < maxPending) {
        pending++;
        // A failure is ignored here, because archiving then fails too, and that has an alarm.
        void Promise.allSettled([listers[choice === "first" ? "second" : "first"].list(point)]).then(
          () => pending--,
        );
      }
      return listers[choice].list(point);
    },
  };
}
