/** Rates and the time left, from what the streams have counted. Pure. */
import type { StreamsProgress } from "./stream/streams.ts";

export type Look = StreamsProgress & { readonly atMs: number };

/** The view quorate.workflows reads these. */
export type Progress = {
  readonly copiedBytes?: number;
  readonly totalBytes?: number;
  readonly bytesPerSecond?: number;
  readonly secondsLeft?: number;
  readonly changesPerSecond?: number;
  readonly lagSeconds?: number;
};

/** `looks`: the last few, oldest first. */
export function progressOf(looks: readonly Look[]): Progress {
  const now = looks.at(-1);
  const follows = now?.lagMs !== undefined;
  const before = looks.find((look) => (follows ? look.changes <= now.changes : look.totalBytes > 0));
  if (now === undefined || before === undefined) {
    return {};
  }
  const perSecond = (count: "changes" | "copiedBytes"): number =>
    Math.max(0, Math.round(((now[count] - before[count]) * 1000) / Math.max(1, now.atMs - before.atMs)));
  const copied = { copiedBytes: Math.round(now.copiedBytes), totalBytes: Math.round(now.totalBytes) };
  if (now.lagMs !== undefined) {
    return {
      ...(now.isCounted === true && copied),
      changesPerSecond: perSecond("changes"),
      lagSeconds: Math.floor(now.lagMs / 1000),
    };
  }
  const bytesPerSecond = perSecond("copiedBytes");
  return {
    ...copied,
    ...(bytesPerSecond > 0 && {
      bytesPerSecond,
      secondsLeft: Math.min(1e9, Math.ceil((now.totalBytes - now.copiedBytes) / bytesPerSecond)),
    }),
  };
}
