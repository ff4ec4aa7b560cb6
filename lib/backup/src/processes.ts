/** How many processes pgBackRest uses. */
import { measureMachine } from "@quorate/common";
import type { BackupConfig } from "@quorate/config/backup-config.ts";

export type Machine = { readonly cores: number; readonly memoryBytes: number };

export type Processes = {
  /** Backups and verification, beside the clients' queries. */
  readonly backup: number;
  /** Somebody waits for it. */
  readonly restore: number;
  /** A backlog of WAL, and prefetch for replay. */
  readonly archive: number;
};

/** A process needs a tenth of this. The rest belongs to Postgres. */
const bytesPerProcess = 512 * 1024 ** 2;

/** Within the limits of a container. */
export function thisMachine(): Machine {
  return measureMachine();
}

/** At least two where there is memory: a process mostly waits for the disk or the network. */
export function processesFor(
  { processes }: Pick<BackupConfig, "processes">,
  machine = thisMachine(),
): Processes {
  const affordable = Math.max(1, Math.floor(machine.memoryBytes / bytesPerProcess));
  const sized = (share: number, max: number): number =>
    processes ?? Math.min(max, affordable, Math.max(2, Math.floor(machine.cores * share)));
  return { backup: sized(0.25, 8), restore: sized(1, 16), archive: sized(0.5, 8) };
}

/** Calls `work` for each item, so many at a time. The first failure ends it, when the calls under way have ended. */
export async function inParallel<T>(
  items: readonly T[],
  count: number,
  work: (item: T) => Promise<void>,
): Promise<void> {
  let next = 0;
  const failures: unknown[] = [];
  const worker = async (): Promise<void> => {
    while (next < items.length && failures.length === 0) {
      await work(items[next++] as T).catch((error: unknown) => failures.push(error));
    }
  };
  await Promise.all(Array.from({ length: count }, worker));
  if (failures.length > 0) {
    throw failures[0];
  }
}
