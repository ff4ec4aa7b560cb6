/** Pure: the moment of a branch, as people write it. */
import { parseTime } from "@quorate/backup/restore-plan.ts";
import { bad } from "../machine/places.ts";

const unitsMs = { second: 1_000, minute: 60_000, hour: 3_600_000, day: 86_400_000, week: 604_800_000 };

/** As Postgres takes it for the target of a recovery. */
export function momentOf(text: string, nowMs: number): string {
  const words = text.replace(/^yesterday$/, "1 day ago").replace(/^now$/, "0 seconds ago");
  const ago = /^(\d{1,4}) (second|minute|hour|day|week)s? ago$/.exec(words);
  const ms =
    ago === null ? parseTime(text) : nowMs - Number(ago[1]) * unitsMs[ago[2] as keyof typeof unitsMs];
  if (ms === undefined || ms > nowMs) {
    throw bad(
      `--at ${text}: name a past moment, like yesterday, "2 hours ago" or "2026-11-21 13:05:31" (UTC)`,
    );
  }
  return new Date(ms).toISOString().replace("T", " ").replace("Z", "+00");
}
