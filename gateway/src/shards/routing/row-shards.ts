/** Where rows were last found by their ids. Only a hint: ids may have equal hashes, and rows may have moved. */
import type { ShardName } from "@quorate/sharding";

/** Of one generation. Two take about 10 MB. */
const maxRows = 131_072;

export class RowShards {
  #known = new Map<number, ShardName>();
  #older = new Map<number, ShardName>();

  /** `row`: from `rowHashOf`. */
  get(row: number): ShardName | undefined {
    return this.#known.get(row) ?? this.#older.get(row);
  }

  set(row: number, shard: ShardName): void {
    if (this.#known.size >= maxRows) {
      [this.#older, this.#known] = [this.#known, new Map()];
    }
    this.#known.set(row, shard);
  }
}
