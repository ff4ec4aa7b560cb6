/**
 * pgBackRest names a backup after the local time at its start, and refuses a label that isn't later than all others. So
 * after one backup by a clock that was ahead, or a change of the time zone, it would make none until that time has come.
 *
 * Then it is run in a time zone that is just far enough ahead. That changes only the label and the times in its own log.
 * The backup's stored times are true, the labels stay in the order of the backups, and no backup has to be removed.
 */
import { join } from "node:path";
import { writeDurable } from "@quorate/common";

const refusalPattern = /new backup label '([\dFDI_-]+)' is not later than latest backup label '([\dFDI_-]+)'/;

/** "20261230-010000F_20261231-010000D" has two. */
const secondsIn = (label: string): number[] =>
  [...label.matchAll(/(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)/g)].map(
    ([, year, month, day, hour, minute, second]) =>
      Date.parse(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`) / 1_000,
  );

/** By how many seconds the new label was too early. Undefined: pgBackRest has failed for another reason. Pure. */
export function labelShortfall(output: string): number | undefined {
  const [, own, latest] = refusalPattern.exec(output) ?? [];
  if (own === undefined || latest === undefined) {
    return undefined;
  }
  // A full backup must follow the latest full one, and any other one the latest of its set.
  const toPass = secondsIn(latest).at(own.endsWith("F") ? 0 : -1) ?? 0;
  return toPass - (secondsIn(own).at(-1) ?? 0) + 1;
}

/**
 * Returns the value for TZ. An offset in that variable itself is limited to a day, so it names a file in the format of
 * RFC 8536, version 1, with one type of local time and no transitions.
 */
export async function zoneAhead(directory: string, offsetSeconds: number): Promise<string> {
  const zone = Buffer.alloc(54);
  zone.write("TZif");
  zone.writeUInt32BE(1, 36); // typecnt
  zone.writeUInt32BE(4, 40); // charcnt
  zone.writeInt32BE(Math.min(offsetSeconds, 2 ** 31 - 1), 44); // utoff
  zone.write("LBL", 50);
  const file = join(directory, "label.zone");
  await writeDurable(file, zone, { mode: 0o644 });
  return `:${file}`;
}
