/** Points in time, as people, PostgreSQL and Quorate write them. Commits are stamped in microseconds, so these are. */
import { parseDuration } from "./duration.ts";
import { offsetMs } from "./time-zone.ts";

/** For error messages. */
export const momentExamples =
  '"2026-11-21 13:05:31" (UTC), "2026-11-21 14:05 +01", "2026-11-21 14:05 Europe/Berlin" or "2 hours ago"';

const dayMs = 86_400_000;
const maxLength = 100;
const months = "january february march april may june july august september october november december".split(
  " ",
);
const weekday = /^(mon|tues?|wed(nes)?|thu(rs?)?|fri|sat(ur)?|sun)(day)? /;
const clock = /(?:^| )(\d{1,2}):(\d\d)(?::(\d\d)(?:\.(\d+))?)?(?: ?([ap])m\b)?/;

/** The start of the day in UTC. A form like 03/04/2026 is refused: countries differ on what it means. */
function dayOf(text: string, nowMs: number | undefined): number | undefined {
  const daysAgo = ["today", "yesterday"].indexOf(text);
  if (daysAgo >= 0) {
    return nowMs === undefined ? undefined : (Math.floor(nowMs / dayMs) - daysAgo) * dayMs;
  }
  const {
    year,
    month = "",
    day,
  } = [
    /^(?<year>\d{4})([-/.])(?<month>\d\d?|[a-z]+)\2(?<day>\d\d?)$/,
    /^(?<year>\d{4})(?<month>\d\d)(?<day>\d\d)$/,
    /^(?<day>\d\d?)[ -](?<month>[a-z]+)[ -](?<year>\d{4})$/,
    /^(?<month>[a-z]+) (?<day>\d\d?) (?<year>\d{4})$/,
  ]
    .map((form) => form.exec(text)?.groups)
    .find(Boolean) ?? {};
  const named = months.findIndex((name) => month.length >= 3 && name.startsWith(month));
  const index = named >= 0 ? named : Number(month) - 1;
  const date = new Date(Date.UTC(Number(year), index, Number(day)));
  // Date makes 1 December of 31 November.
  return Number(year) >= 1900 && date.getUTCMonth() === index ? date.getTime() : undefined;
}

/** Microseconds since midnight. */
function timeOfDay([, hours, minutes, seconds = "0", fraction = "0", half]: RegExpExecArray):
  | number
  | undefined {
  const hour = half === undefined ? Number(hours) : (Number(hours) % 12) + (half === "p" ? 12 : 0);
  const micros =
    ((hour * 60 + Number(minutes)) * 60 + Number(seconds)) * 1e6 + Math.round(Number(`0.${fraction}e6`));
  const fits = Number(minutes) < 60 && Number(seconds) <= 60 && (half === undefined || Number(hours) <= 12);
  return fits && micros <= dayMs * 1000 ? micros : undefined;
}

function absolute(words: string, nowMs: number | undefined): bigint | undefined {
  const text = words
    .replace(weekday, "")
    .replace(/^(\d{8})[t ](\d\d)(\d\d)(\d\d)/, "$1 $2:$3:$4")
    .replace(/(?<=\d)t(?=\d)| at /, " ");
  const found = clock.exec(text);
  // Without a time of day, only the last word may be a zone.
  const [, dateOnly = text, zoneOnly = ""] =
    (dayOf(text, nowMs) === undefined && /^(.+) (\S+)$/.exec(text)) || [];
  let date = found === null ? dateOnly : text.slice(0, found.index);
  let after = (found === null ? zoneOnly : text.slice(found.index + found[0].length))
    .split(" ")
    .filter(Boolean);
  // `date` puts the year behind the time, and Go names the zone behind its offset.
  const year = after.find((word) => /^\d{4}$/.test(word));
  if (year !== undefined) {
    [date, after] = [`${date} ${year}`, after.filter((word) => word !== year)];
  }
  const [day, micros] = [dayOf(date, nowMs), found === null ? 0 : timeOfDay(found)];
  if (day === undefined || micros === undefined) {
    return undefined;
  }
  const offsets = new Set(after.map((zone) => offsetMs(zone, day + Math.floor(micros / 1000))));
  const [offset] = after.length === 0 ? [0] : offsets;
  return offset === undefined || offsets.size > 1 ? undefined : BigInt(day - offset) * 1000n + BigInt(micros);
}

/**
 * Microseconds since 1970; undefined: no moment. Without a zone it is UTC. "now", "yesterday" (24 hours ago),
 * "yesterday 14:00" and "90 min ago" need `nowMs`.
 */
export function parseMoment(text: string, nowMs?: number): bigint | undefined {
  if (text.length > maxLength) {
    return undefined;
  }
  const words = text.toLowerCase().replaceAll(", ", " ").trim().split(/\s+/).join(" ");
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
  const rest = ((micros % 1000n) + 1000n) % 1000n;
  const upToMs = new Date(Number((micros - rest) / 1000n)).toISOString().replace("T", " ").slice(0, -1);
  return `${upToMs}${rest === 0n ? "" : String(rest).padStart(3, "0")}+00`;
}
