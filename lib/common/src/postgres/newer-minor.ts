/**
 * The guard against opening data with an older minor release than has written it, where that does harm.
 * 17.12 and 18.7 give each column a version, and stamp values of composite types with it. An older minor writes no
 * stamps, so a newer one can't read those values afterwards. Its own dumps can't be restored either.
 */
import { createReadStream } from "node:fs";
import { glob, readFile } from "node:fs/promises";
import { endianness } from "node:os";
import path from "node:path";
import { run } from "../run.ts";

/** Such as "17.12". Null: they don't run. */
export async function versionOfPrograms(binDir: string): Promise<string | null> {
  const said = await run(path.join(binDir, "postgres"), ["--version"]).catch(() => undefined);
  return /\(PostgreSQL\) (\S+)/.exec(said?.stdout ?? "")?.[1] ?? null;
}

/** For each major, the first minor that gives columns versions. */
const borders: ReadonlyMap<number, number> = new Map([
  [17, 12],
  [18, 7],
]);

/** Takes "18.6", or what `postgres --version` prints. A beta counts as minor 0. */
function parse(version: string): { readonly major: number; readonly minor: number } {
  const [, major, minor = "0"] = /(\d+)(?:\.(\d+))?/.exec(version) ?? [];
  return { major: Number(major), minor: Number(minor) };
}

/** Says why the `opener` must not get data of the `writer`, which has the same major version. Pure. */
export function whyNotOpened(writer: string, opener: string): string | undefined {
  const [written, { major, minor }] = [parse(writer), parse(opener)];
  const border = borders.get(major) ?? 0;
  return minor < border && written.major === major && written.minor >= border
    ? `PostgreSQL ${major}.${border} or later has written the data, so ${major}.${minor} would store values of composite types that can't be read later, and make dumps that can't be restored`
    : undefined;
}

export const getNewerMinor =
  "Give Quorate that minor release on this machine first (docs/install.md#a-new-minor)";

const pgAttribute = 1249;

/** VACUUM FULL gives a catalog another file. The map has a header, and then pairs of an id and its file. */
async function attributeFile(map: string): Promise<string> {
  const bytes = await readFile(map);
  const at = (offset: number): number => bytes[`readUInt32${endianness()}`](offset);
  const pairs = Array.from({ length: at(4) }, (_, index) => 8 + 8 * index);
  const pair = pairs.find((offset) => at(offset) === pgAttribute);
  return path.join(path.dirname(map), String(pair === undefined ? pgAttribute : at(pair + 4)));
}

async function hasColumnVersions(data: string, major: number): Promise<boolean> {
  const maps = ["base/*/pg_filenode.map", `pg_tblspc/*/PG_${major}_*/*/pg_filenode.map`];
  for await (const map of glob(maps, { cwd: data })) {
    // No row crosses a page, and each piece consists of whole pages.
    for await (const piece of createReadStream(await attributeFile(path.join(data, map)))) {
      if ((piece as Buffer).includes("pg_attver=")) {
        return true;
      }
    }
  }
  return false;
}

/** A data directory doesn't record its minor release, but its catalogs show whether that was beyond the border. */
export async function whyNotOpenedAt(data: string, opener: string): Promise<string | undefined> {
  const { major } = parse(opener);
  const why = whyNotOpened(`${major}.${borders.get(major) ?? 0}`, opener);
  return why !== undefined && (await hasColumnVersions(data, major)) ? why : undefined;
}
