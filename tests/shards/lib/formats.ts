/** Statements whose meaning or result depends on a session's time zone, date style, encoding or locale. Some fire triggers. */
import type { Random } from "@quorate/lab/random.ts";

export type Parts = {
  readonly random: Random;
  readonly key: () => string;
  /** As a literal, or as a parameter without a type. */
  readonly given: (text: string) => string;
  /** The statement is a COPY that gets these bytes. */
  readonly copies: (bytes: Buffer) => void;
};

const settings: Readonly<Record<string, readonly string[]>> = {
  TimeZone: ["UTC", "Asia/Kolkata", "America/Chicago", "Pacific/Kiritimati", "Europe/Dublin"],
  DateStyle: ["ISO, MDY", "ISO, DMY", "SQL, DMY", "SQL, MDY", "German", "Postgres, YMD"],
  IntervalStyle: ["postgres", "sql_standard", "iso_8601", "postgres_verbose"],
  timezone_abbreviations: ["Default", "India"],
  extra_float_digits: ["1", "0", "-3"],
  client_encoding: ["UTF8", "SQL_ASCII"],
  lc_time: ["C", "POSIX"],
  lc_monetary: ["C", "POSIX"],
};

export function randomSetting(random: Random): string {
  const [name, values] = random.pick(Object.entries(settings));
  return `${name} = '${random.pick(values)}'`;
}

const dates = ["2027-03-04", "2027-04-03", "03/04/2027", "04.03.2027", "March 4, 2027", "20270304"];
/** Some have no zone, or one that depends on settings. The last is in Chicago twice. */
const times = [
  "2027-03-04 00:30:00Z",
  "2027-03-04 06:00:00+05:30",
  "2027-03-04 00:30",
  "03/04/2027 23:45:00.25",
  "2027-03-04 06:00 IST",
  "2027-11-07 01:30",
];
const spans = ["-1 2:03:04", "1-2", "-1 day +2 hours", "P1M2DT3H"];
const words = ["a", "A", "b", "B", "é", "É", "z", "ß", "Ä", "ÿ"];

export function formatted({ random, key, given, copies }: Parts): (() => string)[] {
  const one = (...choices: string[]): string => random.pick(choices);
  const [date, time, word, span] = [dates, times, words, spans].map(
    (all) => () => given(random.pick(all)),
  ) as [() => string, () => string, () => string, () => string];
  const some = (make: () => string, between = ", "): string =>
    Array.from({ length: random.whole(1, 3) }, make).join(between);
  const n = (): number => random.below(6);
  const copy = (table: string, line: () => string) => (): string => {
    const encoding = random.pick(["utf8", "latin1"] as const);
    copies(Buffer.from(`${some(line, "\n")}\n`, encoding));
    return `COPY ${table} FROM STDIN (ENCODING '${encoding}')`;
  };
  const event = (): string => `(${key()}, ${time()}, ${span()}, ${n()} / 7.0, '1.25', ${word()})`;
  return [
    () => `SET ${one("", "LOCAL ")}${randomSetting(random)}`,
    () => `SET ${one("", "LOCAL ")}${randomSetting(random)}`,
    () => `INSERT INTO days VALUES ${some(() => `(${date()}, ${n()})`)} RETURNING k`,
    () => `INSERT INTO moments VALUES ${some(() => `(${time()}, ${n()})`)} RETURNING k`,
    () => `INSERT INTO words VALUES ${some(() => `(${word()}, ${n()})`)} RETURNING upper(k)`,
    () => `INSERT INTO events VALUES ${some(event)} RETURNING at, span, ratio, shown`,
    () => `INSERT INTO events VALUES ${some(event)}`,
    () =>
      `INSERT INTO holidays VALUES (${n()}, ${time()}) ON CONFLICT (id) DO UPDATE SET at = excluded.at RETURNING shown`,
    () => `INSERT INTO days SELECT at, k FROM events WHERE at IS NOT NULL AND k = ${key()}`,
    () => `INSERT INTO moments SELECT k + interval '1 hour', n FROM days WHERE n = ${n()}`,
    () =>
      `INSERT INTO events (k, at, span, ratio) SELECT k + 1, at, -span, ratio / 3 FROM events WHERE k = ${key()}`,
    () => `INSERT INTO holidays SELECT ${n()}, max(at) FROM events ON CONFLICT DO NOTHING`,
    () => `UPDATE events SET at = at + span, shown = at::text WHERE at::date <= ${date()}`,
    () => `UPDATE events e SET at = d.k FROM (SELECT max(k) AS k FROM days) d WHERE e.k = ${key()}`,
    () => `DELETE FROM events WHERE ${random.chance(0.5) ? `k = ${key()}` : `at > ${time()}`} RETURNING at`,
    () =>
      `DELETE FROM ${random.chance(0.5) ? `days WHERE k = ${date()}` : `moments WHERE k = ${time()}`} RETURNING k`,
    () => `SELECT k, n FROM days WHERE k IN (${some(date)})`,
    () => `SELECT k, n FROM moments WHERE k = ${time()}`,
    () => `SELECT d.k, m.k FROM days d JOIN moments m ON ${one("m.k = d.k", "m.k::date = d.k")}`,
    () =>
      `SELECT k, lower(k), initcap(k) FROM words WHERE k ${one("=", ">", "ILIKE")} ${word()} ORDER BY k LIMIT 4`,
    () => "SELECT min(k), max(k), count(DISTINCT upper(k)) FROM words",
    () =>
      `SELECT date_trunc('day', at) AS day, count(*), max(span), max(ratio), sum(price), min(shown) FROM events GROUP BY 1 ORDER BY 1`,
    () =>
      `SELECT to_json(e), e::text FROM events e WHERE ${random.chance(0.5) ? `k = ${key()}` : `span < ${span()}`}`,
    () => `COPY ${one("events", "moments", "words")} TO STDOUT (ENCODING '${one("utf8", "latin1")}')`,
    copy("words", () => `${random.pick(words)}\t${n()}`),
    copy("days", () => `${random.pick(dates)}\t${n()}`),
    copy("moments", () => `${random.pick(times)}\t${n()}`),
    copy("events (k, at, shown)", () => `${n()}\t${random.pick(times)}\t${random.pick(words)}`),
  ];
}
