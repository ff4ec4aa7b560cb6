/** What a node says about the room on its disk (docs/production.md). */
import { z } from "zod";

/** `low`: a warning. `scarce`: too little to take over from a leader that lacks room. `short`: growth is refused. */
export const diskLevels = ["ok", "low", "scarce", "short"] as const;
export type DiskLevel = (typeof diskLevels)[number];

const count = z.number().int().min(0);

/** It is the same on the wire. */
export const diskReportSchema = z.object({
  directory: z.string(),
  level: z.enum(diskLevels).catch("low"),
  /** The level is due to inodes, not to space. */
  lacksInodes: z.boolean(),
  totalBytes: count,
  freeBytes: count,
  minFreeBytes: count,
  totalInodes: count,
  freeInodes: count,
  /** On a leader: followers that lack room, and without which nothing could commit. */
  refusedFor: z.array(z.string()).readonly(),
});

export type DiskReport = Readonly<z.output<typeof diskReportSchema>>;

/** Of a leader: statements that add data fail. */
export function refusesWrites(disk: DiskReport | undefined): boolean {
  return disk !== undefined && (disk.level === "short" || disk.refusedFor.length > 0);
}
