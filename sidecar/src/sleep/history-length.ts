/** Postgres reads its whole history many times in a leader change. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { historyFileName } from "@quorate/backup/wal-archive.ts";

const manyTerms = 100_000;

export class HistoryLength {
  #counted = { term: 0, timelines: 0 };

  /** A recovery skips many terms, so the number of the term alone doesn't tell. */
  warnings(data: string, term: number): string[] {
    if (term >= manyTerms && term !== this.#counted.term) {
      try {
        const history = readFileSync(join(data, "pg_wal", historyFileName(term)), "utf8");
        this.#counted = { term, timelines: 1 + (history.match(/^\d/gm)?.length ?? 0) };
      } catch {
        // The term has no leader yet: the last count stays.
      }
    }
    return this.#counted.timelines < manyTerms
      ? []
      : [`after ${manyTerms} terms, wakes and failovers become slow: see "Many wakes" in docs/fleet.md`];
  }
}
