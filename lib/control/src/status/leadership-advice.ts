/** Pure: what `quorate status` says about preferred leaders and a paused failover. */
import { formatDuration } from "@quorate/common";
import { newestLeadership, pauseLeftMs } from "@quorate/consensus/leadership.ts";
import type { NodeStatus } from "@quorate/proto";

export type PreferencePicture = {
  readonly zone: string | null;
  readonly priorities: Readonly<Record<string, number>>;
  /** 0: never. */
  readonly returnAfterSeconds: number;
};

export type LeadershipPicture = {
  /** Absent: no node is preferred. */
  readonly preference?: PreferencePicture;
  /** What is left of a pause of automatic failover. Absent: there is none. */
  readonly failoverPausedSeconds?: number;
};

export function leadershipPicture(heard: readonly NodeStatus[]): LeadershipPicture {
  const { zone = null, priorities = {}, returnAfterMs = 0 } = newestLeadership(heard) ?? {};
  const preference = { zone, priorities, returnAfterSeconds: returnAfterMs / 1_000 };
  const leftMs = pauseLeftMs(heard);
  return {
    ...(sayPreference(preference) !== undefined && { preference }),
    ...(leftMs > 0 && { failoverPausedSeconds: Math.ceil(leftMs / 1_000) }),
  };
}

/** Undefined: no node is preferred. */
export function sayPreference({
  zone,
  priorities,
  returnAfterSeconds,
}: PreferencePicture): string | undefined {
  const ranked = Object.entries(priorities).sort(([, a], [, b]) => b - a);
  const parts = [
    ...(zone === null ? [] : [`zone ${zone}`]),
    ...(ranked.length === 0
      ? []
      : [`priority ${ranked.map(([id, priority]) => `${id}=${priority}`).join(", ")}`]),
  ];
  const returns =
    returnAfterSeconds === 0
      ? "doesn't return automatically"
      : `returns to such a node when it has been healthy for ${formatDuration(returnAfterSeconds * 1_000)}`;
  return parts.length === 0
    ? undefined
    : `Preferred leader: ${parts.join(", then ")}. The leadership ${returns}.`;
}

export function pauseAlarms({ failoverPausedSeconds: seconds }: LeadershipPicture): string[] {
  return seconds === undefined
    ? []
    : [
        `AUTOMATIC FAILOVER IS PAUSED for another ${formatDuration(seconds * 1_000)}. "quorate failover" still works, and "quorate leader resume-failover" ends the pause.`,
      ];
}
