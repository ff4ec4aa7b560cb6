/** The zone of a moment: an offset, an abbreviation, or a name like Europe/Berlin. */

/** In hours, as PostgreSQL reads them. Those with several common meanings (CST, IST, BST, AST) are left out. */
const abbreviations = new Map(
  Object.entries({
    ...{ z: 0, utc: 0, ut: 0, gmt: 0, zulu: 0, wet: 0, cet: 1, cest: 2, mez: 1, mesz: 2, eet: 2, eest: 3 },
    ...{
      msk: 3,
      sast: 2,
      hkt: 8,
      sgt: 8,
      jst: 9,
      kst: 9,
      awst: 8,
      acst: 9.5,
      acdt: 10.5,
      aest: 10,
      aedt: 11,
    },
    ...{ nzst: 12, nzdt: 13, brt: -3, est: -5, edt: -4, cdt: -5, mst: -7, mdt: -6, pst: -8, pdt: -7 },
    ...{ akst: -9, akdt: -8, hst: -10 },
  }),
);
const dayMs = 86_400_000;

function fixedOffsetMs(text: string): number | undefined {
  const [, sign, hours, minutes = 0, seconds = 0] =
    /^([+-])(\d{1,2}?)(?::?([0-5]\d)(?::([0-5]\d))?)?$/.exec(text) ?? [];
  const ms = ((Number(hours) * 60 + Number(minutes)) * 60 + Number(seconds)) * 1000;
  return Number(hours) <= 15 ? (sign === "-" ? -ms : ms) : undefined;
}

function namedOffsetMs(timeZone: string, wallMs: number): number | undefined {
  let format: Intl.DateTimeFormat;
  try {
    format = new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" });
  } catch {
    return undefined;
  }
  const at = (ms: number): number => fixedOffsetMs(format.format(ms).split("GMT")[1] ?? "") ?? 0;
  // As in PostgreSQL: an hour that occurs twice is the second one, and a skipped hour has the offset from before.
  const [before, after] = [at(wallMs - dayMs), at(wallMs + dayMs)];
  return at(wallMs - after) === after ? after : before;
}

/** How far the zone's clocks are ahead of UTC when they show `wallMs`. Undefined: no zone, or an ambiguous one. */
export function offsetMs(zone: string, wallMs: number): number | undefined {
  const hours = abbreviations.get(zone.toLowerCase());
  if (hours !== undefined) {
    return hours * 3_600_000;
  }
  return zone.includes("/") ? namedOffsetMs(zone, wallMs) : fixedOffsetMs(zone);
}
