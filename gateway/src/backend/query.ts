/** What a worker counts of one query, whatever its constants are. */
import type { StatementUsage } from "@quorate/proto/query-usage.ts";
import { bucketCount, bucketOfMs } from "../stats/histogram.ts";
import { kindOfStatement, type StatementKind } from "../stats/outcomes.ts";

export { fingerprintName } from "@quorate/proto/query-usage.ts";

const noCounts = { calls: 0, errors: 0, rows: 0, totalMs: 0, shardCalls: 0 };

export class Query {
  readonly fingerprint: number;
  readonly database: string;
  #text = "";
  #kind: StatementKind = "other";
  #calls = 0;
  #errors = 0;
  #totalMs = 0;
  #longestMs = 0;
  #rows = 0;
  #bytes = 0;
  #shardCalls = 0;
  /** The counters at the last report. The fields below it count only what has come since. */
  #reported = noCounts;
  #inheritedMs: number;
  #recentLongestMs = 0;
  /** It is made at the second call, because most queries of a program that makes up its texts come only once. */
  #durations: Uint32Array | undefined;
  #shards: Map<string, number> | undefined;
  /** The roles that have run it. */
  readonly #users = new Set<string>();

  /** `inheritedMs`: the most that it can have taken since the last report, while it wasn't remembered. */
  constructor(fingerprint: number, database: string, inheritedMs = 0) {
    this.fingerprint = fingerprint;
    this.database = database;
    this.#inheritedMs = inheritedMs;
  }

  /** Without constants. Empty: it was forgotten while a server executed it, and hasn't come again since. */
  get text(): string {
    return this.#text;
  }

  reads(text: string): void {
    this.#text = text;
    this.#kind = kindOfStatement(text);
  }

  get kind(): StatementKind {
    return this.#kind;
  }

  get calls(): number {
    return this.#calls;
  }

  get errors(): number {
    return this.#errors;
  }

  get totalMs(): number {
    return this.#totalMs;
  }

  get longestMs(): number {
    return this.#longestMs;
  }

  get rows(): number {
    return this.#rows;
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** Statements that its functions and triggers have run on other shards. */
  get shardCalls(): number {
    return this.#shardCalls;
  }

  /** An upper bound of its time since the last report. */
  get weightMs(): number {
    return this.#inheritedMs + this.#totalMs - this.#reported.totalMs;
  }

  hasRunAs(user: string): boolean {
    return this.#users.has(user);
  }

  /** A server has executed it for this role, or tried to. */
  ran(user: string, ms: number, rows: number, bytes: number, failed: boolean): void {
    this.#users.add(user);
    if (this.#durations === undefined && this.#calls > this.#reported.calls) {
      this.#durations = new Uint32Array(bucketCount);
      this.#durations[bucketOfMs(this.#recentLongestMs)] = 1;
    }
    if (this.#durations !== undefined) {
      (this.#durations[bucketOfMs(ms)] as number)++;
    }
    this.#calls++;
    this.#rows += rows;
    this.#bytes += bytes;
    this.#totalMs += ms;
    if (ms > this.#recentLongestMs) {
      this.#recentLongestMs = ms;
      this.#longestMs = Math.max(ms, this.#longestMs);
    }
    if (failed) {
      this.#errors++;
    }
  }

  /** Its last call has used this shard. */
  used(shard: string): void {
    this.#shards ??= new Map();
    this.#shards.set(shard, (this.#shards.get(shard) ?? 0) + 1);
  }

  madeShardCalls(count: number): void {
    this.#shardCalls += count;
  }

  /** Returns what it has cost since the last report, or undefined if no call has ended. */
  report(): StatementUsage | undefined {
    const before = this.#reported;
    this.#inheritedMs = 0;
    if (this.#calls === before.calls) {
      return undefined;
    }
    const { fingerprint, database, text, calls, errors, rows, totalMs, shardCalls } = this;
    const durations: [number, number][] = [];
    for (let bucket = 0; bucket < bucketCount && this.#durations !== undefined; bucket++) {
      const count = this.#durations[bucket] as number;
      if (count > 0) {
        durations.push([bucket, count]);
      }
    }
    const usage: StatementUsage = {
      fingerprint,
      database,
      text,
      calls: calls - before.calls,
      errors: errors - before.errors,
      rows: rows - before.rows,
      totalMs: totalMs - before.totalMs,
      shardCalls: shardCalls - before.shardCalls,
      longestMs: this.#recentLongestMs,
      durations: durations.length > 0 ? durations : [[bucketOfMs(this.#recentLongestMs), 1]],
      shards: [...(this.#shards ?? [])],
    };
    this.#reported = { calls, errors, rows, totalMs, shardCalls };
    this.#recentLongestMs = 0;
    this.#durations?.fill(0);
    this.#shards = undefined;
    return usage;
  }
}

export function readFingerprint(name: string): number {
  if (!/^[0-9a-f]{8}$/i.test(name)) {
    throw new Error(`"${name}" is no fingerprint: SHOW QUERIES lists them`);
  }
  return Number.parseInt(name, 16) | 0;
}
