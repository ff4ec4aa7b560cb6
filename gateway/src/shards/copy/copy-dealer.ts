/**
 * Makes several shards read one file of COPY FROM as one server would. It has a server hash the keys that the gateway
 * can't read, gives errors and notices the file's own line numbers, and counts skipped rows over all shards.
 */
import {
  circumstancesSql,
  type DataError,
  type Doubt,
  doubtsSql,
  hashesSql,
  type KeyHash,
  type RowSplitter,
  type ShardedTable,
  type ShardName,
  type Split,
} from "@quorate/sharding";
import { message } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { quoteName } from "../../backend/settings.ts";
import { Failure, failure } from "../connections/messages.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import { findParents } from "../execution/parents.ts";
import type { Reply } from "../execution/reply.ts";
import { as } from "../routing/statements.ts";

/** The error of the data comes behind them. */
export type Dealt = { readonly parts: readonly Split["data"][]; readonly error: Failure | undefined };

/** A long row goes in several messages, so that no queue has to take all of it. */
const longestPartBytes = 1024 * 1024;

/** The data for a shard, message by message. */
export function* partsFor(shard: ShardName, dealt: Dealt | undefined): Generator<Uint8Array> {
  for (const data of dealt?.parts.flatMap((each) => each.get(shard) ?? []) ?? []) {
    for (let at = 0; at < data.length; at += longestPartBytes) {
      yield data.subarray(at, at + longestPartBytes);
    }
  }
}

/** In the context of an error or notice. The word for "line" depends on lc_messages. */
const lineInContext = /((?:^|\n)COPY [^\n]+?, [^\s\d,]{1,20} )(\d+)/;
/** The routines that report one skipped row, in PostgreSQL 18 and 17, and the one that reports how many there were. */
const [skipsRow, countsSkipped] = [/^R(CopyFromTextLikeOneRow|NextCopyFrom)$/, "RCopyFrom"];

/** Above this REJECT_LIMIT the lines of skipped rows aren't kept. */
const maxKeptLines = 100_000;

/** One character for each byte. Each begins with its letter. */
const fieldsOf = (bytes: Buffer): string[] => bytes.toString("latin1", 5).split("\0");
const messageOf = (type: number, fields: readonly string[]): Buffer =>
  message(type, Buffer.from(fields.join("\0"), "latin1"));

function lineOf(error: Failure): number | undefined {
  const line = lineInContext.exec(error.field("W") ?? "")?.[2];
  return line === undefined ? undefined : Number(line);
}

/**
 * One server would have stopped at the first faulty line. `errors`: the first one has ended the COPY, unless it is 40001,
 * which a shard also gets if it asks for a unique value where the transaction has just failed.
 */
export function earliest(errors: readonly Failure[]): Failure | undefined {
  const isBefore = (one: Failure, other: Failure): boolean =>
    !["57014", "40001"].includes(one.code) &&
    (other.code === "40001" || (lineOf(one) ?? Number.POSITIVE_INFINITY) < (lineOf(other) ?? 0));
  return errors.reduce<Failure | undefined>(
    (first, each) => (first === undefined || isBefore(each, first) ? each : first),
    undefined,
  );
}

export function tableOf({ work }: Reply): { readonly name: string; readonly sql: string } {
  const { schemaname, relname = "" } = as(work.statement.node, "CopyStmt")?.relation ?? {};
  return { name: relname, sql: [schemaname ?? [], relname].flat().map(quoteName).join(".") };
}

export const atLine = (reply: Reply, error: Failure, line: number): Failure =>
  error.with({ W: `COPY ${tableOf(reply).name}, line ${line}` });

export const dataFailure = (reply: Reply, { line, ...error }: DataError): Failure =>
  atLine(reply, failure(error), line);

export class CopyDealer {
  readonly #reply: Reply;
  /** The name of the key's column. */
  readonly #key: string;
  #splitter: RowSplitter;
  #circumstances: Row = [];
  /** Whether shards say how many rows they have skipped. */
  #tellsSkipped = true;
  #skipped = 0;
  #skippedNotice: string[] | undefined;
  /** Of the file, as far as the shards have named them. */
  readonly #skippedLines: number[] = [];
  /** The client hasn't asked for a notice for each skipped row. */
  #hidesRows = false;
  /** Of earlier splitters. */
  #rowsBefore = 0;

  constructor(reply: Reply, splitter: RowSplitter, key: string) {
    this.#reply = reply;
    this.#splitter = splitter;
    this.#key = key;
  }

  /** Asks what it must know of the session, which can't answer during the COPY. */
  async prepare(shardSession: ShardSession): Promise<void> {
    const { group, format } = this.#splitter;
    this.#tellNumbers();
    if (group.type !== "integer" && group.type !== "uuid") {
      [this.#circumstances = []] = await shardSession.ask(
        circumstancesSql(tableOf(this.#reply).sql, this.#key),
      );
    }
    if (format.rejectLimit !== undefined) {
      const [[level] = []] = await shardSession.ask("SHOW client_min_messages");
      this.#tellsSkipped = level !== "warning" && level !== "error";
    }
  }

  /** The statement for the shards. They name each row that they skip, so that we know which one exceeds the limit. */
  textFor(text: string): string {
    const { rejectLimit } = this.#splitter.format;
    const [limits, verbosities] = [text.match(/reject_limit/gi), text.match(/log_verbosity/gi)];
    if (rejectLimit === undefined || rejectLimit > maxKeptLines || limits?.length !== 1) {
      return text;
    }
    const verbose =
      verbosities === null
        ? text.replace(/([(,]\s*)(reject_limit\s)/i, "$1log_verbosity verbose, $2")
        : text.replace(/([(,]\s*log_verbosity\s+)(default\b|silent\b|'default'|'silent')/i, "$1verbose");
    this.#hidesRows = verbose !== text && (verbosities?.length ?? 0) < 2;
    return this.#hidesRows ? verbose : text;
  }

  /** Of the skipped row that is one too many. */
  get #lineOverLimit(): number | undefined {
    const { rejectLimit = 0 } = this.#splitter.format;
    return this.#skippedLines.sort((left, right) => left - right)[rejectLimit];
  }

  /** The next part of the file goes into COPY statements of its own. */
  goOnWith(next: (linesBefore: number) => RowSplitter): void {
    this.#rowsBefore += this.#splitter.rows;
    this.#splitter = next(this.#splitter.lines);
    this.#tellNumbers();
  }

  /** Triggers that wait need the numbers of their lines after the next splitter has taken over. */
  #tellNumbers(): void {
    const splitter = this.#splitter;
    const { reports } = this.#reply.context.transactions.current ?? {};
    for (const shard of splitter.shards) {
      reports?.getsRows(shard, (line) => splitter.lineInFile(shard, line) ?? line, splitter);
    }
  }

  /** Undefined: the data has ended. */
  async deal(bytes: Uint8Array | undefined): Promise<Dealt> {
    const splitter = this.#splitter;
    const first = bytes === undefined ? splitter.end() : splitter.push(bytes);
    if (first.doubts === undefined) {
      return { parts: [first.data], error: first.error && dataFailure(this.#reply, first.error) };
    }
    const hashes = new Map<Doubt, KeyHash>();
    const unreadable = await (splitter.follower === undefined
      ? this.#hashInto(hashes, first.doubts)
      : this.#findInto(hashes, splitter.follower, first.doubts));
    const { data, error } = splitter.resolve(hashes);
    return { parts: [first.data, data], error: unreadable ?? (error && dataFailure(this.#reply, error)) };
  }

  /**
   * `data`: all of one COPY, which `next` follows. Returns the shard of each row, or nothing if the data has an error, which
   * another dealer will then report.
   */
  async shardsOfRows(data: Uint8Array, next: (linesBefore: number) => RowSplitter): Promise<ShardName[]> {
    const shards = this.#splitter.noteShards();
    const error = (await this.deal(data)).error ?? (await this.deal(undefined)).error;
    this.goOnWith(next);
    return error === undefined ? shards : [];
  }

  /** No shard is in a COPY meanwhile, see filled-copy.ts. Any of them refuses a row without its parent. */
  async #findInto(
    hashes: Map<Doubt, KeyHash>,
    table: ShardedTable,
    values: readonly Doubt[],
  ): Promise<undefined> {
    const name = as(this.#reply.work.statement.node, "CopyStmt")?.relation ?? {};
    const arraySql = (some: readonly Doubt[]): string => doubtsSql(this.#splitter.format.encoding, some);
    await findParents(this.#reply.context, { table, name, values, arraySql }, hashes);
    for (const value of values.filter((each) => !hashes.has(each))) {
      hashes.set(value, 0);
    }
  }

  /** One key with bytes that its encoding lacks fails the question. Halving finds the first such key. */
  async #hashInto(hashes: Map<Doubt, KeyHash>, doubts: readonly Doubt[]): Promise<Failure | undefined> {
    const { context } = this.#reply;
    const { group, format, shards } = this.#splitter;
    context.checkCancel();
    try {
      const sql = hashesSql(group.type, format.encoding, this.#circumstances, doubts);
      const rows = await context.askShard(shards[0] as ShardName, sql);
      doubts.forEach((doubt, at) => void hashes.set(doubt, Number(rows[at]?.[0] ?? 0)));
      return undefined;
    } catch (error) {
      if (!(error instanceof Failure && error.code.startsWith("22"))) {
        throw error;
      }
      const half = doubts.length >> 1;
      return half === 0
        ? atLine(this.#reply, error, this.#splitter.lineOfDoubt(doubts[0] as Doubt))
        : ((await this.#hashInto(hashes, doubts.slice(0, half))) ??
            this.#hashInto(hashes, doubts.slice(half)));
    }
  }

  #renumbered(shard: ShardName, fields: readonly string[]): string[] {
    const inFile = (line: string): string =>
      String(this.#splitter.lineInFile(shard, Number(line)) ?? `${line} of those for shard ${shard}`);
    const namesLine = fields.some((field) => skipsRow.test(field)) && fields.includes("C00000");
    return fields.map((field) => {
      if (field.startsWith("W")) {
        return `W${field.slice(1).replace(lineInContext, (_, before, line) => before + inFile(line))}`;
      }
      return namesLine && field.startsWith("M") ? field.replace(/\d+/, inFile) : field;
    });
  }

  errorFrom(shard: ShardName, error: Failure): Failure {
    const inFile = new Failure(messageOf(be.error, this.#renumbered(shard, fieldsOf(error.bytes))));
    // A shard counts only its own rows.
    const line = error.code === "22P02" && error.field("R") === "CopyFrom" ? this.#lineOverLimit : undefined;
    return line === undefined || line === lineOf(inFile) ? inFile : atLine(this.#reply, inFile, line);
  }

  /** Passes a shard's message on to the client. */
  hear(shard: ShardName, bytes: Buffer): void {
    const fields = bytes[0] === be.notice ? fieldsOf(bytes) : undefined;
    if (fields?.includes(countsSkipped) === true && fields.includes("C00000")) {
      this.#skipped += Number(/\d+/.exec(fields.find((field) => field.startsWith("M")) ?? "")?.[0] ?? 0);
      this.#skippedNotice = fields;
      return;
    }
    const inFile = fields && this.#renumbered(shard, fields);
    const isSkip = inFile?.some((field) => skipsRow.test(field)) === true && inFile.includes("C00000");
    if (isSkip && (this.#splitter.format.rejectLimit ?? Number.POSITIVE_INFINITY) <= maxKeptLines) {
      this.#skippedLines.push(Number(/\d+/.exec(inFile.find((field) => field.startsWith("M")) ?? "")?.[0]));
    }
    if (!(isSkip && this.#hidesRows)) {
      this.#reply.hear(inFile === undefined ? bytes : messageOf(be.notice, inFile));
    }
  }

  /**
   * All shards have taken their rows. Each has applied REJECT_LIMIT only to its own. Where they don't say how many they
   * have skipped, rows that WHERE or a trigger has left out count, too.
   */
  checkLimit(loaded: number): void {
    const { format, rows } = this.#splitter;
    const isTold = this.#tellsSkipped && (!format.isSilent || this.#hidesRows);
    const skipped = isTold ? this.#skipped : this.#rowsBefore + rows - loaded;
    if (format.rejectLimit !== undefined && skipped > format.rejectLimit) {
      const line = this.#lineOverLimit;
      const error = failure({
        code: "22P02",
        message: `skipped more than REJECT_LIMIT (${format.rejectLimit}) rows due to data type incompatibility`,
        detail: isTold
          ? `${skipped} rows were skipped on all shards together.`
          : `${skipped} rows were not loaded. With notices turned off, those that WHERE or a trigger leaves out count, too, and the line is unknown.`,
      });
      throw line === undefined ? error : atLine(this.#reply, error, line);
    }
  }

  /** In one notice. */
  tellSkipped(): void {
    const counted = (text: string): string =>
      text.replace(/\d+/, String(this.#skipped)).replace("row was", this.#skipped > 1 ? "rows were" : "$&");
    const fields = this.#skippedNotice?.map((field) => (field.startsWith("M") ? counted(field) : field));
    if (fields !== undefined && !this.#splitter.format.isSilent) {
      this.#reply.hear(messageOf(be.notice, fields));
    }
  }
}
