/**
 * Decides whether damaged data is the reason why Postgres can't start, from its last messages and from the files. A
 * volume that isn't mounted, a disk that gives errors for a moment, and a lack of memory or of rights are no damage.
 * Data is damaged if it was read and is wrong, or if a single file is missing from a directory that is otherwise
 * whole.
 */
import { lstat, readdir } from "node:fs/promises";
import { isAbsolute, join } from "node:path";
import { codeOf } from "@quorate/common";

/** These messages say that data was read and is wrong, by its checksum, its length or its form. */
const wrongWords =
  /invalid (page|magic number|checkpoint|primary checkpoint)|incorrect (checksum|resource manager)|calculated CRC|unexpected pageaddr|could not locate [^"]{0,20}checkpoint record|could not find redo location|has the wrong size|appears to be corrupt|is not a valid data directory|: read \d+ of \d+/i;
/** The operating system has refused something: that may be over in a moment. */
const refusedWords =
  /input\/output error|stale file handle|cannot allocate memory|permission denied|operation not permitted|no space left|read-only file system|too many open files|disk quota|timed out|host is down|transport endpoint|remote I\/O|structure needs cleaning/i;
const goneWords = /could not (?:open|read|stat) (?:control )?file "([^"]+)": No such file/i;
/** Postgres names the file in another line. */
const noControlFile = /could not find the database system/;

/** Interprets Postgres's last messages. `gone` is a file that it didn't find. */
export function readLastWords(lastExit: string | null): { wrong: boolean; gone: string | null } {
  if (lastExit === null || refusedWords.test(lastExit)) {
    return { wrong: false, gone: null };
  }
  const gone = noControlFile.test(lastExit) ? "global/pg_control" : (goneWords.exec(lastExit)?.[1] ?? null);
  return { wrong: wrongWords.test(lastExit), gone };
}

const wholeDirectories = ["global", "base", "pg_wal", "pg_xact", "pg_multixact"];

/**
 * Returns a directory that is missing, empty or unreadable. As far as we can tell, that is a volume that isn't
 * mounted.
 */
export async function missingVolume(data: string): Promise<string | null> {
  const problem = async (directory: string, like: RegExp): Promise<string | null> => {
    try {
      const there = (await readdir(directory)).some((name) => like.test(name));
      return there ? null : `${directory} is empty`;
    } catch (error) {
      return `${directory} can't be read (${codeOf(error)})`;
    }
  };
  for (const name of wholeDirectories) {
    const like = name === "pg_wal" ? /^[0-9A-F]{24}$/ : /./;
    const found = await problem(join(data, name), like);
    if (found !== null) {
      return found;
    }
  }
  const links = await readdir(join(data, "pg_tblspc")).catch(() => null);
  if (links === null) {
    return `${join(data, "pg_tblspc")} can't be read`;
  }
  for (const link of links) {
    const found = await problem(join(data, "pg_tblspc", link), /^PG_/);
    if (found !== null) {
      return found;
    }
  }
  return null;
}

/** Returns what is wrong with the data, or null if nothing can be said for certain. */
export async function findDamage(data: string, lastExit: string | null): Promise<string | null> {
  const { wrong, gone } = readLastWords(lastExit);
  if ((!wrong && gone === null) || (await missingVolume(data)) !== null) {
    return null;
  }
  return wrong || (gone !== null && (await isGone(isAbsolute(gone) ? gone : join(data, gone), data)))
    ? lastExit
    : null;
}

async function isGone(file: string, data: string): Promise<boolean> {
  if (!file.startsWith(`${data}/`)) {
    return false;
  }
  return await lstat(file).then(
    () => false,
    (error: unknown) => codeOf(error) === "ENOENT",
  );
}
