/** Points in time, as ISO 8601, PostgreSQL and Quorate write them. Commits are stamped in microseconds, so these are. */
import { parseDuration } from "./duration.ts";

/** For error messages. */
export const momentExamples =
  '"2026-11-21 13:05:31" (UTC), "2026-11-21 14:05 +01", "2026-11-21 14:05 Europe/Berlin" or "2 hours ago"';

const maxLength = 100;

/** Temporal alone would take "13" for 13:00, and second 60 for second 59. */
const dayTimeAndZone =
  /^(\d{4}-\d\d-\d\d|\d{8}|today|yesterday)(?:[t ](\d\d?:\d\d(?::[0-5]\d(?:\.\d+)?)?|\d{4}[0-5]\d(?:\.\d+)?)(?: ?([+-].+|z|utc|gmt)| (\S+))?| (\S+))?$/;

/**
 * The zone as Temporal names it. Abbreviations are refused, because several have more than one meaning. Temporal would
 * also read CET as a zone with summer time, and PostgreSQL as a fixed offset.
 */
function zoneOf(text: string): string | undefined {
  if (["z", "utc", "gmt"].includes(text)) {
    return "UTC";
  }
  const isZone = /^[a-z]+\/[\w/+-]+$/.test(text) || /^[+-](\d|(0\d|1[0-5])(:?\d\d)?)$/.test(text);
  return isZone ? text.replace(/^([+-])(\d)$/, "$10$2") : undefined;
}

function absolute(text: string, nowMs: number | undefined): bigint | undefined {
  const [, day = "", time = "00:00", ...zones] = dayTimeAndZone.exec(text) ?? [];
  const zone = zoneOf(zones.find(Boolean) ?? "utc");
  const daysAgo = ["today", "yesterday"].indexOf(day);
  if (zone === undefined || (daysAgo >= 0 && nowMs === undefined)) {
    return undefined;
  }
  try {
    const date =
      daysAgo < 0
        ? Temporal.PlainDate.from(day)
        : Temporal.Instant.fromEpochMilliseconds(Math.floor(nowMs ?? 0))
            .toZonedDateTimeISO("UTC")
            .toPlainDate()
            .subtract({ days: daysAgo });
    const wall = Temporal.PlainDateTime.from(`${date}T${time.replace(/^\d:/, "0$&")}`);
    // As in PostgreSQL, an hour that occurs twice is the second one.
    const zoned = wall.toZonedDateTime(zone, { disambiguation: "later" });
    // The clocks never showed a time in the hour that they skip.
    return wall.equals(zoned) ? zoned.toInstant().round("microsecond").epochNanoseconds / 1000n : undefined;
  } catch {
    return undefined; // There is no such day, time or zone.
  }
}

/**
 * Microseconds since 1970; undefined: no moment. Without a zone it is UTC. "now", "yesterday" (24 hours ago),
 * "yesterday 14:00" and "90 min ago" need `nowMs`.
 */
export function parseMoment(text: string, nowMs?: number): bigint | undefined {
  if (text.length > maxLength) {
    return undefined;
  }
  const words = text.toLowerCase().trim().split(/\s+/).join(" ");
  const ago = words
    .replace(/^now$/, "0 ago")
    .replace(/^yesterday$/, "1 day ago")
    .replace(/^an? /, "1 ");
  if (!ago.endsWith(" ago")) {
    return absolute(words, nowMs);
  }
  const agoMs = parseDuration(ago.slice(0, -" ago".length));
  return nowMs === undefined || agoMs === undefined || agoMs > nowMs
    ? undefined
    : BigInt(Math.round((nowMs - agoMs) * 1000));
}

/** As PostgreSQL reads it under any settings: 2026-11-21 13:05:31.120+00, with six digits if they are needed. */
export function formatMoment(micros: bigint): string {
  return Temporal.Instant.fromEpochNanoseconds(micros * 1000n)
    .toString({ fractionalSecondDigits: micros % 1000n === 0n ? 3 : 6 })
    .replace("T", " ")
    .replace("Z", "+00");
}
