/** Runs one file on shards and on a plain server, and records each pair of answers that aren't equal. It judges nothing. */
import { isDeepStrictEqual } from "node:util";
import type { Answer } from "../lib/bare-session.ts";
import type { Databases } from "../lib/compare.ts";
import type { Both, Runner } from "../suites/regress.ts";
import type { Placer } from "./placer.ts";
import { isLost, Sessions } from "./sessions.ts";

export type Difference = Both<Answer> & { readonly line: number; readonly sql: string };

export type Recording = {
  readonly file: string;
  readonly differences: Difference[];
  /** How many statements have got equal answers, or weren't sent. */
  readonly counts: Record<string, number>;
  /** For the lines of the statements that have failed with the same error: its SQLSTATE. */
  readonly sameErrors: Record<number, string>;
  /** What has become of each of the file's tables. */
  readonly places: string[];
  /** The lines of the statements that have taken more than a second, with their times. */
  readonly slowMs: Record<number, number>;
  /** Why the file didn't run to its end. */
  broken?: string;
};

const temporary =
  /^(create\s+(?:or replace\s+)?)temp(?:orary)?\s+((?:recursive\s+)?(table|view|sequence)\s+(\w+)\b(?!\.))/i;

/** New tables are sharded before the first other statement, when their constraints and partitions are known. */
const definition = /^(create|alter|drop|comment|grant|revoke)\b/i;

export class Recorder implements Runner {
  readonly recording: Recording;
  readonly #databases: Databases;
  readonly #placer: Placer;
  readonly #script: string;
  /** These remove what the script has meant to be temporary. */
  readonly #drops = new Map<string, string>();
  #sessions: Sessions | undefined;
  #mayHaveNewTables = false;

  constructor(databases: Databases, placer: Placer, file: string, script: string) {
    this.recording = { file, differences: [], counts: {}, sameErrors: {}, places: [], slowMs: {} };
    this.#databases = databases;
    this.#placer = placer;
    this.#script = script;
  }

  #count(what: string): void {
    this.recording.counts[what] = (this.recording.counts[what] ?? 0) + 1;
  }

  leaveOut(_line: number, _sql: string, why: string): void {
    this.#count(`left out: ${why}`);
  }

  /** A temporary table can't be sharded, so it becomes a permanent one, except in the file that is about them. */
  #permanent(sql: string): string {
    return this.recording.file === "temp" || /\bon commit\b/i.test(sql)
      ? sql
      : sql.replace(temporary, "$1$2");
  }

  async judge(line: number, texts: Both<string>, data?: Buffer): Promise<Both<Answer>> {
    this.#sessions ??= await Sessions.open(this.#databases);
    const sessions = this.#sessions;
    const sql = this.#permanent(texts.plain);
    if (this.#mayHaveNewTables && sessions.status !== "E" && !definition.test(sql)) {
      this.#mayHaveNewTables = false;
      await this.#placer.placeNewTables(sessions, this.#script);
    }
    const sinceMs = performance.now();
    const answers = await sessions.run({ sharded: this.#permanent(texts.sharded), plain: sql }, data);
    const tookMs = Math.round(performance.now() - sinceMs);
    if (tookMs > 1_000) {
      this.recording.slowMs[line] = tookMs;
    }
    const { sharded, plain } = answers;
    if (isDeepStrictEqual(sharded, plain) && !isLost(sharded)) {
      this.#count(plain.error ? "the same error" : "the same answer");
      Object.assign(this.recording.sameErrors, plain.error && { [line]: plain.error.code });
    } else {
      this.recording.differences.push({ line, sql, ...answers });
    }
    if (isLost(sharded) || isLost(plain)) {
      throw new Error(`the connection was lost at line ${line}`);
    }
    if (sharded.error === undefined) {
      this.#mayHaveNewTables ||= /^create\b.*\btable\b|^select\b.*\binto\b/is.test(sql);
      const [, , , kind, name = ""] = (sql !== texts.plain && temporary.exec(texts.plain)) || [];
      void (kind && this.#drops.set(name, `DROP ${kind} IF EXISTS ${name} CASCADE`));
      this.#drops.delete(/^drop (?:table|view|sequence) (\w+)/i.exec(sql)?.[1] ?? "");
    }
    return answers;
  }

  async close(): Promise<void> {
    for (const sql of ["ROLLBACK", ...this.#drops.values()]) {
      await this.#sessions?.onBoth(sql);
    }
    this.#drops.clear();
    this.#sessions?.close();
    this.#sessions = undefined;
  }
}
