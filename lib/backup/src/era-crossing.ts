/**
 * Lets a replay cross the numbers of timelines that an era has skipped.
 *
 * At its start, PostgreSQL runs restore_command once for every number between its checkpoint's timeline and the target,
 * to look for history files (restoreTimeLineHistoryFiles()). That would be hundreds of thousands of shells. It runs none
 * if the setting is empty, which only a standby accepts. So such a replay:
 *
 * 1. gets the history files, and the segments that PostgreSQL reads before that loop, into pg_wal;
 * 2. starts as a standby without restore_command;
 * 3. gets the command by a reload, which the startup process notices only after the loop;
 * 4. is told to promote, unless it is to stay a standby. It then ends where the archive does, as any other recovery.
 */

import { existsSync, readFileSync, statSync } from "node:fs";
import { readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { messageOf, type PostgresOwner, run } from "@quorate/common";
import { quoteConfigValue } from "@quorate/wire/quote.ts";
import { commandWord } from "./archive-command.ts";
import { replaceEndOfAutoConf } from "./auto-conf.ts";
import { backupErrors } from "./error-codes.ts";
import { pgbackrestEnvironment } from "./pgbackrest.ts";
import {
  defaultSegmentBytes,
  historyFileName,
  lsnOf,
  parseHistory,
  segmentInHistory,
  timelineOf,
} from "./wal-archive.ts";
import { pageBytes } from "./wal-times.ts";

export type CrossingOptions = {
  readonly data: string;
  readonly owner: PostgresOwner;
  readonly timeline: number;
  /** The names of the history files in the archive. */
  readonly histories: readonly string[];
  /** The replay's own directory. */
  readonly scratch: string;
  /** With %f and %p. */
  readonly restoreCommand: string;
  readonly staysStandby: boolean;
  readonly logFile: string;
  readonly signal: AbortSignal;
};

/** Where a recovery begins. */
type Start = { readonly timeline: number; readonly redoLsn: bigint; readonly checkpointLsn: bigint };

/** So many calls of restore_command take about a second. */
const maxSkipped = 500;
const fetchTimeoutMs = 3_600_000;
/** The second comes first if the segment with the checkpoint could not be fetched. */
const startupRuns = /entering standby mode|waiting for WAL to become available/;
const heading = "# Written by Quorate for one replay of the archive";

/** From a backup_label, or from the output of pg_controldata. Pure. */
function startIn(text: string): Start {
  const field = (names: string): string => new RegExp(`^(?:${names}): +(\\S+)`, "m").exec(text)?.[1] ?? "";
  return {
    timeline: Number(field("START TIMELINE|Latest checkpoint's TimeLineID")),
    redoLsn: lsnOf(field("START WAL LOCATION|Latest checkpoint's REDO location")),
    checkpointLsn: lsnOf(field("CHECKPOINT LOCATION|Latest checkpoint location")),
  };
}

/** For one start of the server. */
export class EraCrossing {
  readonly #options: CrossingOptions;
  /** restore_command makes this file, which shows that the server has got the setting. */
  readonly #askedFile: string;
  #stage: "starting" | "reloading" | "fetching" = "starting";
  #logOffset = 0;

  private constructor(options: CrossingOptions) {
    this.#options = options;
    this.#askedFile = join(options.scratch, "asked");
  }

  /** Undefined: the replay skips few numbers, and can start as usual. Otherwise call `end()` after the server's. */
  static async prepare(options: CrossingOptions, controlData: string): Promise<EraCrossing | undefined> {
    const { data, timeline } = options;
    if (!options.histories.includes(historyFileName(timeline))) {
      return undefined;
    }
    const label = join(data, "backup_label");
    const start = startIn(existsSync(label) ? await readFile(label, "utf8") : controlData);
    const files = options.histories.filter(
      (name) => start.timeline <= timelineOf(name) && timelineOf(name) <= timeline,
    );
    if (timeline - start.timeline - files.length <= maxSkipped) {
      return undefined;
    }
    const crossing = new EraCrossing(options);
    for (const name of files) {
      await crossing.#fetch(name);
    }
    const history = parseHistory(
      timeline,
      await readFile(join(data, "pg_wal", historyFileName(timeline)), "utf8"),
    );
    // Each of the two records may continue in the next segment.
    const positions = [start.redoLsn, start.checkpointLsn].flatMap((lsn) => [lsn, lsn + BigInt(pageBytes)]);
    for (const number of new Set(positions.map((lsn) => lsn / BigInt(defaultSegmentBytes)))) {
      await crossing.#fetch(segmentInHistory(history, number, defaultSegmentBytes));
    }
    await rm(crossing.#askedFile, { force: true });
    await replaceEndOfAutoConf(data, heading, ["restore_command = ''"]);
    return crossing;
  }

  /** A file that the archive lacks is left to the server, which says whether it needs it. */
  async #fetch(name: string): Promise<void> {
    const { data, owner, restoreCommand, signal } = this.#options;
    const words: Record<string, string> = { "%f": name, "%p": "pg_wal/RECOVERYXLOG", "%%": "%" };
    const command = `${restoreCommand} && mv -f %p pg_wal/%f`.replace(
      /%[fp%]/g,
      (word) => words[word] ?? word,
    );
    await run("/bin/sh", ["-c", command], {
      cwd: data,
      env: pgbackrestEnvironment(),
      okCodes: [0, 1],
      timeoutMs: fetchTimeoutMs,
      signal,
      ...(owner === undefined ? {} : { user: owner }),
    }).catch((error: unknown) => {
      signal.throwIfAborted();
      throw backupErrors.error("replay_failed", `fetching ${name} from the archive: ${messageOf(error)}`);
    });
  }

  /** From this byte of its log on, a server that waits for WAL has asked the archive. Undefined: not yet. */
  get fetchesSince(): number | undefined {
    return this.#stage === "fetching" ? this.#logOffset : undefined;
  }

  /** Call it repeatedly while the server runs. `send` signals the postmaster. */
  async advance(send: (signal: NodeJS.Signals) => void): Promise<void> {
    const { data, logFile, restoreCommand, staysStandby } = this.#options;
    // A startup process that is forked after the reload would have the command from the beginning.
    if (this.#stage === "starting" && startupRuns.test(readFileSync(logFile, "latin1"))) {
      const command = `: > ${commandWord(this.#askedFile)}; ${restoreCommand}`;
      await replaceEndOfAutoConf(data, heading, [`restore_command = ${quoteConfigValue(command)}`]);
      this.#stage = "reloading";
      send("SIGHUP");
    } else if (this.#stage === "reloading" && existsSync(this.#askedFile)) {
      this.#stage = "fetching";
      this.#logOffset = statSync(logFile).size;
      if (staysStandby) {
        send("SIGHUP"); // if it waits for WAL already, it tries once more, and logs that again
      } else {
        await writeFile(join(data, "promote"), "");
        send("SIGUSR1");
      }
    }
  }

  async end(): Promise<void> {
    await rm(join(this.#options.data, "promote"), { force: true });
    await replaceEndOfAutoConf(this.#options.data, heading, []);
  }
}
