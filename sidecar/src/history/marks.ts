/** Finds the changes that the history marks: committed DDL, settings and jobs. */
import { rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { readLog } from "@quorate/common";
import type { Job } from "@quorate/config/jobs.ts";
import type { MarkRecord } from "@quorate/proto/history-operations.ts";
import { withoutConstants } from "@quorate/wire/fingerprint.ts";
import { z } from "zod";
import type { FileSetting } from "./activity.ts";

export type NewMark = Pick<MarkRecord, "what" | "text" | "fullText" | "term"> & { readonly at?: number };

const noteSchema = z.object({ at: z.int(), database: z.string(), user: z.string(), text: z.string() });
/** A migration may have thousands of statements. Of those that are collected at once, this many get their own mark. */
const maxDdlMarks = 20;

function noteIn(line: string): z.infer<typeof noteSchema>[] {
  try {
    return [noteSchema.parse(JSON.parse(line))];
  } catch {
    return []; // a full disk has cut it off
  }
}

/** The sidecar maintains the cluster's record in this schema. */
const isOwn = ({ database, text }: z.infer<typeof noteSchema>): boolean =>
  database === "postgres" && /\bquorate_cluster\b/.test(text);

/** The extension removes strings and numbers, but not all values that are written like names. */
function withoutValues(text: string): string {
  const bytes = Buffer.from(text);
  return withoutConstants(bytes, 0, bytes.length);
}

/** Collects the notes that Postgres appends to a file (extension/src/clients/ddl_notes.c). */
export class DdlNotes {
  readonly #file: string;
  readonly #taken: string;
  /** How far the taken file has been read, or undefined if there is none. An earlier sidecar may have left one. */
  #offset: number | undefined = 0;

  constructor(directory: string) {
    this.#file = join(directory, "ddl.jsonl");
    this.#taken = join(directory, "ddl.taken.jsonl");
  }

  /** A backend may have opened the file just before it was renamed, so it is read once more at the next call. */
  async collect(): Promise<NewMark[]> {
    const late = this.#offset === undefined ? [] : (await readLog(this.#taken, this.#offset)).lines;
    if (this.#offset !== undefined) {
      await rm(this.#taken, { force: true });
    }
    const piece = await rename(this.#file, this.#taken).then(
      () => readLog(this.#taken, 0),
      () => undefined,
    );
    this.#offset = piece?.offset;
    const marks = [...late, ...(piece?.lines ?? [])]
      .flatMap(noteIn)
      .filter((note) => !isOwn(note))
      .map(({ at, database, user, text }) => ({
        what: "ddl",
        at,
        text: `${withoutValues(text)} (${user} in ${database})`,
      }));
    const rest = marks.slice(maxDdlMarks);
    const more = rest
      .slice(-1)
      .map((last) => ({ ...last, text: `${rest.length} more, ending with: ${last.text}` }));
    return [...marks.slice(0, maxDdlMarks), ...more];
  }
}

/** The values of textual settings are left out, because some of them hold passwords. It is pure. */
export function settingMarks(before: readonly FileSetting[], now: readonly FileSetting[]): NewMark[] {
  const [was, is] = [before, now].map((all) => new Map(all.map((setting) => [setting.name, setting])));
  const changed = [...new Map([...(was ?? []), ...(is ?? [])]).values()].filter(
    ({ name }) => was?.get(name)?.value !== is?.get(name)?.value,
  );
  return changed.map(({ name, isText }) => {
    const [from, to] = [was, is].map((all) => all?.get(name)?.value ?? "its default");
    return { what: "setting", text: `${name} was changed${isText ? "" : ` from ${from} to ${to}`}` };
  });
}

const jobWords = {
  running: "began",
  done: "finished",
  failed: "failed",
  cancelled: "was cancelled",
} as const;

/** It is pure. */
export function jobMarks(before: readonly Job[], now: readonly Job[]): NewMark[] {
  return now
    .filter(({ id, state }) => before.find((each) => each.id === id)?.state !== state)
    .map(({ name, command, by, state }) => ({
      what: "job",
      text: `the job "${name}" ${jobWords[state]}`,
      fullText: `"${command}" by ${by} ${jobWords[state]}`,
    }));
}
