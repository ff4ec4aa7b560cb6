/** Dates and timestamps as the integers that PostgreSQL stores and hashes. */
import type { KeyType } from "./key-hash.ts";

export type TimeType = "date" | "timestamp" | "timestamptz";

export const isTimeType = (type: KeyType): type is TimeType =>
  type === "date" || type === "timestamp" || type === "timestamptz";

/** A year of four digits comes first in each DateStyle. */
const day = /(?<year>\d{4,7})-(?<month>\d\d)-(?<day>\d\d)/;
const time =
  /[ T](?<hours>[01]\d|2[0-3]):(?<minutes>[0-5]\d)(?::(?<seconds>[0-5]\d)(?:\.(?<part>\d{1,6}))?)?/;
/** Directly behind a day, a hyphen would be a part of that. */
const zone = /(?<!-\d\d)(?<zone>Z|[+-](?:\d{4}|\d\d(?::\d\d){0,2}))/;
const iso = new RegExp(`^${day.source}(?:${time.source})?(?: ?${zone.source})?(?<bc> BC)?$`);

/** Since 2000-01-01. Years are counted from March, so that a leap day is their last one. */
function daysOf(year: number, month: number, dayOfMonth: number): number {
  const years = month > 2 ? year : year - 1;
  const leapDays = Math.floor(years / 4) - Math.floor(years / 100) + Math.floor(years / 400);
  return years * 365 + leapDays + Math.floor((153 * ((month + 9) % 12) + 2) / 5) + dayOfMonth - 730_426;
}

function secondsEast(offset: string): number {
  const [hours = 0, minutes = 0, seconds = 0] = offset.match(/\d\d/g)?.map(Number) ?? [];
  return (offset.startsWith("-") ? -1 : 1) * (hours * 3600 + minutes * 60 + seconds);
}

/** Undefined: a setting or the clock may change what the text means. PostgreSQL refuses a wrong day on any shard. */
export function integerOfTime(type: TimeType, text: string): bigint | undefined {
  if (text === "infinity" || text === "-infinity") {
    const limit = 1n << (type === "date" ? 31n : 63n);
    return text === "infinity" ? limit - 1n : -limit;
  }
  const fields = iso.exec(text)?.groups;
  if (fields === undefined || (type === "timestamptz" && fields["zone"] === undefined)) {
    return undefined;
  }
  const number = (name: string): number => Number(fields[name] ?? 0);
  const days = daysOf(fields["bc"] ? 1 - number("year") : number("year"), number("month"), number("day"));
  if (type === "date") {
    return BigInt(days);
  }
  const east = type === "timestamptz" ? secondsEast(fields["zone"] ?? "") : 0;
  const seconds = days * 86_400 + number("hours") * 3600 + number("minutes") * 60 + number("seconds") - east;
  return BigInt(seconds) * 1_000_000n + BigInt((fields["part"] ?? "").padEnd(6, "0"));
}
