/**
 * Stores the history outside Postgres, as one file of JSON lines for each hour (docs/monitoring.md). Nothing is synced,
 * because other nodes have copies. Each write begins with a newline, so a record that a crash or a full disk has cut off
 * spoils no other. What can't be written waits in memory, where readers find it too.
 *
 * The texts of queries and tenants would take most of the room, so a file has each of them once, in a line of its own.
 */
import { hash } from "node:crypto";
import { appendFile, mkdir, readdir, readFile, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { codeOf, formats, knowsFormat, stamped } from "@quorate/common";
import type { Cost, HistoryRecord, MarkRecord, Sample } from "@quorate/proto/history-operations.ts";

export type StoreLimits = {
  readonly files: number;
  readonly totalBytes: number;
  /** A file of this size takes fewer details, so that its room lasts for the figures of the whole hour. */
  readonly detailBytes: number;
  readonly fileBytes: number;
  readonly waitingRecords: number;
};

const MB = 2 ** 20;
/** Even if every file has its maximum size, 25 hours fit. */
export const storeLimits: StoreLimits = {
  files: 49,
  totalBytes: 104 * MB,
  detailBytes: 2 * MB,
  fileBytes: 4 * MB,
  waitingRecords: 1_000,
};

type StoredCost = readonly [id: string, calls: number, ms: number];
type TextLine = { readonly kind: "text"; readonly id: string } & Pick<Cost, "database" | "text">;
type SampleLine = Omit<Sample, "queries" | "tenants"> & Record<"queries" | "tenants", readonly StoredCost[]>;
type Line = TextLine | SampleLine | MarkRecord;

const hourMs = 3_600_000;
const nameOf = (atMs: number): string => `${new Date(atMs).toISOString().slice(0, 13)}.jsonl`;
const startOf = (name: string): number => Date.parse(name.replace(/\.jsonl$/, ":00:00Z"));

/**
 * Orders sorted names so that the last is removed first. That is the oldest, unless a clock that was ahead has left
 * files. If most files seem to be such, it is our own clock that is behind.
 */
function byWorth(names: readonly string[], nowMs: number): string[] {
  const ahead = names.filter((name) => startOf(name) > nowMs + hourMs);
  const wrong = 2 * ahead.length < names.length ? ahead : [];
  return [...names.filter((name) => !wrong.includes(name)).reverse(), ...wrong];
}

function withFewerDetails(record: HistoryRecord): HistoryRecord[] {
  if (record.kind === "mark") {
    return record.what === "ddl" ? [] : [record];
  }
  const { queries, tenants, blockers } = record;
  return [
    { ...record, queries: queries.slice(0, 2), tenants: tenants.slice(0, 2), blockers: blockers.slice(0, 1) },
  ];
}

/** `known` has the ids of the texts that are in the file, and gets the new ones. */
function linesOf(record: HistoryRecord, known: Set<string>): Line[] {
  if (record.kind === "mark") {
    return [record];
  }
  const texts: TextLine[] = [];
  const stored = ({ database, text, calls, ms }: Cost): StoredCost => {
    const id = hash("sha1", `${database}\0${text}`, "base64url").slice(0, 10);
    if (!known.has(id)) {
      known.add(id);
      texts.push({ kind: "text", id, database, text });
    }
    return [id, calls, ms];
  };
  const line = { ...record, queries: record.queries.map(stored), tenants: record.tenants.map(stored) };
  return [...texts, line];
}

function parseLine(text: string): Line[] {
  try {
    const line = text === "" ? undefined : (JSON.parse(text) as Line);
    return typeof line?.kind === "string" && knowsFormat(formats.history, line) ? [line] : [];
  } catch {
    return [];
  }
}

function recordsIn(content: string): HistoryRecord[] {
  const lines = content.split("\n").flatMap(parseLine);
  const texts = new Map(lines.flatMap((line) => (line.kind === "text" ? [[line.id, line]] : [])));
  const costs = (stored: readonly StoredCost[] = []): Cost[] =>
    stored.flatMap(([id, calls, ms]) => {
      const found = texts.get(id);
      return found === undefined ? [] : { database: found.database, text: found.text, calls, ms };
    });
  return lines.flatMap((line): HistoryRecord[] => {
    if (line.kind === "sample") {
      return [{ ...line, queries: costs(line.queries), tenants: costs(line.tenants) }];
    }
    return line.kind === "mark" ? [line] : [];
  });
}

export class HistoryStore {
  readonly #directory: string;
  readonly #failed: (error: unknown) => void;
  readonly #limits: StoreLimits;
  /** What is known of the files that were written last. */
  readonly #open = new Map<string, { bytes: number; readonly known: Set<string> }>();
  #waiting: HistoryRecord[] = [];
  #writing: Promise<void> | undefined;
  #hasFailed = false;

  /** `failed` is called once for each series of failures. */
  constructor(directory: string, failed: (error: unknown) => void, limits = storeLimits) {
    this.#directory = directory;
    this.#failed = failed;
    this.#limits = limits;
  }

  /** The promise is fulfilled when the records are written, or when that has failed. It is never rejected. */
  add(records: readonly HistoryRecord[]): Promise<void> {
    this.#waiting = [...this.#waiting, ...records].slice(-this.#limits.waitingRecords);
    this.#writing ??= this.#writeAll();
    return this.#writing;
  }

  async #writeAll(): Promise<void> {
    try {
      // The caller must have stored the promise before this function can end.
      await Promise.resolve();
      for (let [first] = this.#waiting; first !== undefined; [first] = this.#waiting) {
        const name = nameOf(first.at);
        const batch = new Set(this.#waiting.filter(({ at }) => nameOf(at) === name));
        await this.#write(name, [...batch]);
        this.#waiting = this.#waiting.filter((record) => !batch.has(record));
      }
      this.#hasFailed = false;
    } catch (error) {
      this.#open.clear();
      if (!this.#hasFailed) {
        this.#failed(error);
      }
      this.#hasFailed = true;
    } finally {
      this.#writing = undefined;
    }
  }

  async #write(name: string, records: readonly HistoryRecord[]): Promise<void> {
    const { detailBytes, fileBytes } = this.#limits;
    const file = this.#open.get(name) ?? (await this.#begin(name));
    let text = "";
    for (const record of records) {
      const kept = file.bytes < detailBytes ? [record] : withFewerDetails(record);
      const lines = file.bytes < fileBytes ? kept.flatMap((each) => linesOf(each, file.known)) : [];
      const added = lines.map((line) => `\n${JSON.stringify(stamped(formats.history, line))}`).join("");
      file.bytes += Buffer.byteLength(added);
      text += added;
    }
    await appendFile(join(this.#directory, name), text, { mode: 0o600 });
  }

  /** Makes room. */
  async #begin(name: string): Promise<{ bytes: number; readonly known: Set<string> }> {
    // The parent isn't made, because it may be missing on purpose: an upgrade moves it, and a purge removes it.
    await mkdir(this.#directory, { mode: 0o700 }).catch((error: unknown) =>
      codeOf(error) === "EEXIST" ? undefined : Promise.reject(error),
    );
    const sizeOf = async (each: string): Promise<number> =>
      (await stat(join(this.#directory, each)).catch(() => undefined))?.size ?? 0;
    const others = byWorth(
      (await this.#names()).filter((each) => each !== name),
      Math.max(startOf(name), Date.now()),
    );
    let bytes = this.#limits.fileBytes;
    for (const [index, other] of others.entries()) {
      bytes += await sizeOf(other);
      if (index + 1 >= this.#limits.files || bytes > this.#limits.totalBytes) {
        await rm(join(this.#directory, other), { force: true });
        this.#open.delete(other);
      }
    }
    for (const older of [...this.#open.keys()].slice(0, -1)) {
      this.#open.delete(older);
    }
    const file = { bytes: await sizeOf(name), known: new Set<string>() };
    this.#open.set(name, file);
    return file;
  }

  async #names(): Promise<string[]> {
    const names = await readdir(this.#directory).catch((error: unknown) =>
      ["ENOENT", "ENOTDIR"].includes(codeOf(error) ?? "") ? [] : Promise.reject(error),
    );
    return names.filter((name) => /^[\dT-]{13}\.jsonl$/.test(name) && Number.isFinite(startOf(name))).sort();
  }

  /** Yields the records of one hour after the other, so that others can run in between. A record may come twice. */
  async *read(sinceMs: number, untilMs: number): AsyncGenerator<HistoryRecord[]> {
    const isWanted = ({ at }: HistoryRecord): boolean => at >= sinceMs && at < untilMs;
    const waiting = this.#waiting.filter(isWanted);
    for (const name of await this.#names()) {
      if (startOf(name) + hourMs > sinceMs && startOf(name) < untilMs) {
        const content = await readFile(join(this.#directory, name), "utf8").catch((error: unknown) =>
          codeOf(error) === "ENOENT" ? "" : Promise.reject(error),
        );
        yield recordsIn(content).filter(isWanted);
      }
    }
    yield waiting;
  }
}
