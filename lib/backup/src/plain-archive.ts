/** Finds the end of the archive from which plain pgBackRest has restored a directory, by its restore_command alone. */
import { readFile, rm } from "node:fs/promises";
import { join, resolve } from "node:path";
import { cleanEnvironment, makePostgresTempDirectory, runAsPostgres } from "@quorate/common";
import { z } from "zod";
import { shellQuote } from "./archive-command.ts";
import { backupErrors } from "./error-codes.ts";
import { parseInfo } from "./repository-info.ts";
import {
  historyFileName,
  parseHistory,
  segmentInHistory,
  segmentNumber,
  type Timeline,
  timelineOf,
} from "./wal-archive.ts";
import { WalReader, type WalRecord } from "./wal-records.ts";
import { pageBytes } from "./wal-times.ts";

export type PlainArchive = {
  readonly data: string;
  readonly restoreCommand: string;
  readonly systemIdentifier: string;
  readonly segmentBytes: number;
};

export type ArchiveEnd = {
  readonly timeline: number;
  readonly history: readonly Timeline[];
  readonly segment: string;
};

const timeoutMs = 600_000;
const exitCodes = Array.from({ length: 256 }, (_, code) => code);
const infoSchema = z.array(
  z.object({ archive: z.array(z.object({ id: z.string(), max: z.string().nullable() })) }),
);

const unreadable = (message: string): Error => backupErrors.error("archive_gap", message);

/**
 * The environment of a replay. pgBackRest leaves the options that a restore took from its variables out of
 * restore_command, so those variables are passed on, except for the ones that would narrow what "info" lists.
 */
export function replayEnvironment(): NodeJS.ProcessEnv {
  const own = Object.entries(process.env)
    .filter(([name]) => /^PGBACKREST_(?!(SET|TYPE)$)/.test(name))
    // The replay runs in another directory.
    .map(([name, value]) => [name, value && name.startsWith("PGBACKREST_CONFIG") ? resolve(value) : value]);
  return { ...cleanEnvironment(), ...Object.fromEntries(own) };
}

/** With the environment that the replay will have. `what` names the result, for the error. */
async function shell({ data }: PlainArchive, what: string, words: readonly string[]): Promise<string> {
  const unset = Object.fromEntries(Object.keys(process.env).map((name) => [name, undefined]));
  const env = { ...unset, ...replayEnvironment() };
  const options = { cwd: data, env, timeoutMs, okCodes: exitCodes };
  const { code, stdout, stderr } = await runAsPostgres("/bin/sh", ["-c", words.join(" ")], options);
  if (code !== 0) {
    // For a missing file, pgBackRest fails without an error.
    const reason = (/ERROR: .*/s.exec(stdout + stderr)?.[0] ?? stderr).replace(/\s+/g, " ").trim();
    throw unreadable(`pgBackRest can't get ${what}${reason && ` (${reason})`}`);
  }
  return stdout;
}

/** The program and its options, as words for a shell. */
function wordsOf({ restoreCommand }: PlainArchive): string[] {
  const words = [...(restoreCommand.match(/(?:[^\s"]|"[^"]*")+/g) ?? [])];
  if (!words.includes("archive-get")) {
    throw unreadable("restore_command is not the one that pgBackRest has written");
  }
  return words.slice(0, words.indexOf("archive-get")).map((word) => word.replaceAll("%%", "%"));
}

async function fetchFile(archive: PlainArchive, name: string): Promise<Buffer> {
  const scratch = await makePostgresTempDirectory("quorate-leave-");
  try {
    await shell(archive, name, [...wordsOf(archive), "archive-get", name, shellQuote(join(scratch, name))]);
    return await readFile(join(scratch, name));
  } finally {
    await rm(scratch, { recursive: true, force: true });
  }
}

export async function findArchiveEnd(archive: PlainArchive): Promise<ArchiveEnd> {
  // "info" refuses the other options of "archive-get".
  const words = wordsOf(archive).filter((word) =>
    /^"?(?!"|-)|^"?--(no-|reset-)?(config|stanza|repo)/.test(word),
  );
  const text = await shell(archive, "the list of backups", [...words, "--output=json", "info"]);
  const stanza =
    /--stanza="?([^\s"]+)/.exec(archive.restoreCommand)?.[1] ?? process.env["PGBACKREST_STANZA"] ?? "";
  const info = parseInfo(text, stanza);
  if (info.kind !== "ok") {
    throw unreadable(
      info.kind === "absent"
        ? "the repository or its stanza is missing, or PGBACKREST_CONFIG isn't set as it was for the restore"
        : info.message,
    );
  }
  const own = [...(info.former ?? []), info].findLast(
    ({ systemIdentifier }) => systemIdentifier === archive.systemIdentifier,
  );
  const segment = infoSchema
    .parse(JSON.parse(text))
    .flatMap((each) => each.archive.flatMap(({ id, max }) => (id === own?.archiveId && max) || []))
    .sort()
    .at(-1);
  if (segment === undefined) {
    throw unreadable("the repository has no WAL of this database");
  }
  const timeline = timelineOf(segment);
  const history = timeline === 1 ? "" : String(await fetchFile(archive, historyFileName(timeline)));
  return { timeline, history: parseHistory(timeline, history), segment };
}

/** RM_XLOG_ID and XLOG_SWITCH. */
const isSwitch = ({ bytes }: WalRecord): boolean => bytes[17] === 0 && bytes.readUInt8(16) >> 4 === 4;

function isFull(segment: Buffer, startLsn: bigint): boolean {
  const pages = Array.from({ length: segment.length / pageBytes }, (_, page) => page * pageBytes);
  return pages.every((at) => segment.readBigUInt64LE(at + 8) === startLsn + BigInt(at));
}

/** Where the archive's last whole record begins. That may be several segments before the last one. */
export async function findLastRecord(
  archive: PlainArchive,
  { history, segment }: ArchiveEnd,
): Promise<bigint> {
  const { segmentBytes } = archive;
  const lastNumber = segmentNumber(segment, segmentBytes);
  for (let back = 0n; ; back = back * 2n + 1n) {
    const found: { last?: WalRecord } = {};
    const reader = new WalReader((record) => {
      found.last = record;
    });
    for (let number = back < lastNumber ? lastNumber - back : 0n; number <= lastNumber; number++) {
      const name = segmentInHistory(history, number, segmentBytes);
      const [contents, startLsn] = [await fetchFile(archive, name), number * BigInt(segmentBytes)];
      reader.read(contents, startLsn);
      const isSwitched = found.last !== undefined && isSwitch(found.last) && reader.endLsn > startLsn;
      // Nothing was read if the segment has only the end of a switch, which the next round will see.
      const mayEndSwitch = found.last === undefined && contents.readBigUInt64LE(8) === startLsn;
      if (contents.length !== segmentBytes || !(isSwitched || mayEndSwitch || isFull(contents, startLsn))) {
        throw unreadable(`the segment ${name} is damaged`);
      }
    }
    if (found.last !== undefined) {
      return found.last.lsn;
    }
  }
}
