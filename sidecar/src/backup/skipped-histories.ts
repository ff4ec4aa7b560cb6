/** Lets a stock restore get past the terms whose elections failed (lib/backup/src/skipped-timelines.ts). */
import { readdir, rm } from "node:fs/promises";
import { join } from "node:path";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { numbersBelow } from "@quorate/backup/skipped-timelines.ts";
import { historyFileName, type Timeline } from "@quorate/backup/wal-archive.ts";
import { type PostgresOwner, writeDurable } from "@quorate/common";

export type SkippedHistoriesOptions = {
  readonly pgbackrest: Pick<Pgbackrest, "command">;
  readonly dataDirectory: string;
  /** A file lies here while it is pushed. */
  readonly scratch: string;
  readonly owner: PostgresOwner;
  /** Of the leader. */
  readonly history: readonly Timeline[];
  /** The names of the history files in the archive. */
  readonly archived: readonly string[];
  /** The timeline of the oldest backup. */
  readonly since: number;
};

const pushTimeoutMs = 60_000;

/** The files are pushed from the highest down, so that a restore which counts up never ends at a skipped timeline. */
export async function archiveSkippedHistories(options: SkippedHistoriesOptions): Promise<void> {
  const { pgbackrest, scratch, owner, history, since } = options;
  const archived = new Set(options.archived);
  const lacking = numbersBelow(history).filter(({ id }) => id > since && !archived.has(historyFileName(id)));
  if (lacking.length === 0 || !archived.has(historyFileName(history.at(-1)?.id ?? 0))) {
    return;
  }
  const push = (file: string) =>
    pgbackrest.command("archiving a history file", ["--no-archive-async", "archive-push", file], {
      timeoutMs: pushTimeoutMs,
    });
  const wal = join(options.dataDirectory, "pg_wal");
  const present = new Set(await readdir(wal));
  for (const { id, isSkipped } of lacking) {
    const name = historyFileName(id);
    if (isSkipped) {
      const file = join(scratch, name);
      await writeDurable(file, "# This timeline was skipped.\n", owner && { owner });
      await push(file).finally(() => rm(file, { force: true }));
    } else if (present.has(name)) {
      await push(join(wal, name));
    } else {
      return;
    }
  }
}
