/** Keeps the attempts to copy a part from filling the nodes' disks. */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { type DiskRoom, withinRoom } from "@quorate/common";
import { warn } from "../../report.ts";
import type { Attempt, Part, PastPart } from "./part.ts";

/** Seconds pass between two measurements, so the copy must stop well before a node refuses the applications' writes. */
function tightest(disks: readonly DiskRoom[]): DiskRoom {
  const [first] = disks
    .map((disk) => ({ ...disk, minFreeBytes: 3 * (disk.minFreeBytes ?? 0) }))
    .sort((a, b) => a.freeBytes - a.minFreeBytes - (b.freeBytes - b.minFreeBytes));
  return first ?? { totalBytes: 0, freeBytes: 0 };
}

/** Returns a function that makes one attempt. Each checks the room, because the one before may have used some for good. */
export function attemptsAt(
  part: Part,
  past: PastPart,
  measure: () => Promise<readonly DiskRoom[]>,
): (attempt: Attempt) => Promise<readonly string[]> {
  const room = { what: "the copy", directory: "the directory of each node", bytes: past.peakBytes };
  let hasBegun = false;
  return async (attempt) => {
    if ((await part.commentOn(attempt.leader)) === attempt.comment) {
      return [];
    }
    if (hasBegun && part.cleanUp === undefined) {
      warn(
        `If the earlier leader has crashed, up to ${formatBytes(past.bytes)} of its unfinished copy stay on each node, because PostgreSQL doesn't remove such files.`,
      );
    }
    await part.cleanUp?.(attempt.leader);
    const copy = (signal: AbortSignal): Promise<readonly string[]> => {
      hasBegun = true;
      return past.copy({ ...attempt, signal });
    };
    return withinRoom(room, attempt.signal, copy, async () => tightest(await measure()));
  };
}
