/** Pure: automatic growth for people. */
import { formatBytes, formatDuration } from "@quorate/common";
import type { GrowthReport, GrowthSettings } from "@quorate/config/growth.ts";
import type { Description } from "@quorate/proto/management.ts";

/** Only home's leader has one, and only while automatic growth isn't off. */
export const growthOf = (described: readonly Pick<Description, "growth">[]): GrowthReport | undefined =>
  described.find(({ growth }) => growth !== undefined)?.growth;

export const growthLines = (report: GrowthReport | undefined): string[] =>
  report === undefined || report.state === "attention" ? [] : [`automatic growth: ${report.text}`];

export const growthWarnings = (report: GrowthReport | undefined): string[] =>
  report?.state === "attention" ? [`GROWTH NEEDS ATTENTION: ${report.text}`] : [];

export function settingLines(settings: GrowthSettings): string[] {
  const { mode, maxSizeBytes, maxLoad, maxShards, forSeconds, window, maxPauseMs, throttle } = settings;
  return Object.entries({
    mode,
    "--max-size": maxSizeBytes === null ? "off" : formatBytes(maxSizeBytes),
    "--max-load": maxLoad === null ? "off" : `${maxLoad} busy sessions`,
    "--max-shards": maxShards,
    "--for": formatDuration(1_000 * forSeconds),
    "--window": window === null ? "off" : `${window} UTC`,
    "--max-pause": formatDuration(maxPauseMs),
    "--throttle": Number(throttle) > 0 ? formatBytes(Number(throttle)) : throttle,
  }).map(([name, value]) => `${name.padEnd(14)}${value}`);
}
