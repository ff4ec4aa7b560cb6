/** Lengths of time, as people and PostgreSQL write them. */

const [second, minute, hour, day] = [1_000, 60_000, 3_600_000, 86_400_000];
/** No months or years: they have no fixed length. */
const unitsMs: readonly (readonly [names: RegExp, ms: number])[] = [
  [/^(us|µs|usecs?|microseconds?)$/, 0.001],
  [/^(ms|msecs?|milliseconds?)$/, 1],
  [/^(s|secs?|seconds?)$/, second],
  [/^(m|mins?|minutes?)$/, minute],
  [/^(h|hrs?|hours?)$/, hour],
  [/^(d|days?)$/, day],
  [/^(w|weeks?)$/, 7 * day],
];
const maxLength = 100;
const part =
  /(?:(\d{1,9}):([0-5]\d):([0-5]\d(?:\.\d{1,9})?)|(\d{1,15}(?:\.\d{1,9})?|\.\d{1,9}) ?([a-zµ]{1,12})),? ?/gy;

/** In milliseconds: 500ms, 5m, 5min, "1.5 hours", 1h30m, "1 day 02:00:00", PT5M, 0. Undefined: no such length. */
export function parseDuration(text: string): number | undefined {
  let rest = text.trim().toLowerCase().split(/\s+/).join(" ");
  if (rest === "0") {
    return 0;
  }
  if (/^p(\d+[wd])?(t[\d.hms]+)?$/.test(rest)) {
    rest = rest.slice(1).replace("t", "");
  }
  const parts = rest.length > maxLength ? [] : [...rest.matchAll(part)];
  let ms = 0;
  for (const [, hours, minutes, seconds, count, unit = ""] of parts) {
    ms +=
      hours === undefined
        ? Number(count) * (unitsMs.find(([names]) => names.test(unit))?.[1] ?? Number.NaN)
        : Number(hours) * hour + Number(minutes) * minute + Number(seconds) * second;
  }
  const isWhole = rest !== "" && parts.map(([read]) => read).join("") === rest;
  return isWhole && ms <= Number.MAX_SAFE_INTEGER ? ms : undefined;
}

/** In whole seconds, as `parseDuration` reads it: 45s, 1h30m, 2d. */
export function formatDuration(ms: number): string {
  let rest = Math.round(ms / second) * second;
  const parts = Object.entries({ d: day, h: hour, m: minute, s: second }).map(([unit, unitMs]) => {
    const count = Math.floor(rest / unitMs);
    rest -= count * unitMs;
    return count === 0 ? "" : `${count}${unit}`;
  });
  return parts.join("") || "0s";
}
