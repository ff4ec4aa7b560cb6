/** While this node leads a shard: lists common restore points in the shard's archive, one after the other. */
import { type PointFile, type PointRepository, pushPoints, withPoint } from "@quorate/backup/point-files.ts";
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
