/** The log of one run of a simulated Postgres: appending, flushing, cutting, and replaying up to the commit LSN. */

import {
  term as asTerm,
  formatRuleset,
  isOfLaterEra,
  lsn,
  type Ruleset,
  type RulesetText,
} from "@quorate/consensus";
import { type Body, countUpTo, type LogRecord, lastLsn, lastTerm } from "../log.ts";
import type { Disk, PostgresHost } from "../postgres-types.ts";

/** A backlog is replayed in steps. All of them take longer than a term may take without progress. */
const replayStepMs = 100;
const maxReplaySteps = 20;

export type WalEvents = {
  readonly flushBegun: (upTo: number) => void;
  readonly flushedMore: () => void;
  readonly appliedMore: () => void;
  /** It has replayed the log that it had when it started. */
  readonly replayed: () => void;
  /** It has replayed what had piled up behind a reader. */
  readonly caughtUp: () => void;
};

export class Wal {
  private readonly host: PostgresHost;
  private readonly events: WalEvents;
  readonly disk: Disk;
  /** Commit LSN as far as this node knows. */
  limitLsn: number;
  applied: number;
  /** Of its own log, up to where it was before it started. */
  replaying: boolean;
  /** Somebody reads, sits idle, and holds up the replay. */
  private held = false;
  /** In so many more steps it replays what has piled up meanwhile. */
  replaySteps = 0;
  #flushing = false;
  /** A leader's records whose flush has begun. It must restart before its log can be cut. */
  #announced = 0;
  #lookedAt = 0;
  #appliedRuleset: Ruleset | null = null;
  /** The term of that ruleset's record. Reading `appliedRuleset` brings it up to date. */
  ledTerm: number | undefined;

  constructor(host: PostgresHost, disk: Disk, events: WalEvents) {
    this.host = host;
    this.disk = disk;
    this.events = events;
    this.applied = Math.min(disk.limit, disk.records.length);
    this.limitLsn = lastLsn(disk.records, this.applied);
    host.checker.applied(host.id, disk.records, this.applied);
    const { startMs, replayMs } = host.timing;
    // A copy is complete as far as it goes.
    this.replaying = replayMs > 0 && disk.records.length > disk.limit;
    if (this.replaying) {
      host.after(startMs + host.random.between(0, replayMs), () => {
        this.replaying = false;
        this.events.replayed();
        host.changed();
      });
    }
  }

  append(recordTerm: number, body: Body): LogRecord {
    const { records } = this.disk;
    const size = body.kind === "data" ? 1 + this.host.random.below(this.host.timing.maxRecordSize) : 1;
    const prev = records[records.length - 1] ?? null;
    const record: LogRecord = {
      term: recordTerm,
      lsn: lastLsn(records) + size,
      index: records.length,
      prev,
      body,
    };
    this.host.checker.appended(this.host.id, this.host.witnessed, record);
    records.push(record);
    return record;
  }

  startFlush(): void {
    if (this.#flushing || this.disk.flushed === this.disk.records.length) {
      return;
    }
    this.#flushing = true;
    const upTo = this.disk.records.length;
    const upToRecord = this.disk.records[upTo - 1] as LogRecord;
    const { timing, random, slowed } = this.host;
    const slow = random.chance(0.05);
    const writeMs = slow ? timing.slowFsyncMs * random.fraction() : timing.fsyncMs * random.between(0.2, 2);
    this.host.after(slowed(writeMs), () => {
      this.#flushing = false;
      // The log may have been truncated and regrown meanwhile: then this flush says nothing about the new records.
      if (this.disk.records[upTo - 1] === upToRecord) {
        this.disk.flushed = Math.max(this.disk.flushed, upTo);
        this.disk.undo = null;
      }
      this.events.flushedMore();
      this.startFlush();
    });
    this.events.flushBegun(upTo);
  }

  /** A leader sends records while it flushes them. */
  announce(upTo: number): void {
    this.#announced = upTo;
  }

  /** How many records members may have. */
  get sendable(): number {
    return Math.max(this.disk.flushed, this.#announced);
  }

  /** As QuorumCutReplayLimit. A founder may have heard of commits that no founder has received. */
  cutLimit(term: number, fork: number): void {
    if (isOfLaterEra(term, lastTerm(this.disk.records))) {
      this.limitLsn = Math.min(this.limitLsn, fork);
    }
  }

  /** Drops what the sender's history contradicts. It was never applied, so nothing else is to be done. */
  truncate(fork: number): void {
    const { disk } = this;
    const count = countUpTo(disk.records, fork);
    if (count === disk.records.length) {
      return;
    }
    // A commit LSN inside a record says nothing about that record: compare whole ones.
    this.host.checker.truncated(this.host.id, count, countUpTo(disk.records, this.limitLsn));
    disk.undo ??= { records: [...disk.records], flushed: disk.flushed };
    disk.records.length = count;
    disk.flushed = Math.min(disk.flushed, count);
  }

  /** An idle reader: the next record that conflicts with it waits. */
  hold(ms: number): void {
    if (!this.held && this.replaySteps === 0) {
      this.held = true;
      this.host.after(ms, () => this.release());
    }
  }

  private release(): void {
    if (this.held) {
      this.held = false;
      this.replaySteps = Math.min(maxReplaySteps, this.disk.flushed - this.applied) + 1;
      this.#replayStep();
    }
  }

  #replayStep(): void {
    this.#applyUpTo(this.applied + Math.ceil((this.disk.flushed - this.applied) / this.replaySteps));
    this.replaySteps -= 1;
    if (this.replaySteps > 0) {
      this.host.after(replayStepMs, () => this.#replayStep());
    } else {
      this.events.caughtUp();
    }
    this.host.changed();
  }

  /**
   * The process that replays also begins terms and starts receivers, and does neither while it waits for a reader. So
   * it stops waiting when it is needed. False: it waits.
   */
  replayIsFree(): boolean {
    if (this.held) {
      this.release();
    }
    return !this.held;
  }

  /** False: its own log ends before the minimum recovery point, so it needs the rest from another node. */
  get isConsistent(): boolean {
    return this.applied >= this.disk.limit;
  }

  apply(): void {
    if (!this.isConsistent) {
      // All up to that point is committed, so it is replayed without a leader's word, also in a fetch.
      const { records, flushed, limit } = this.disk;
      this.limitLsn = Math.max(this.limitLsn, lastLsn(records, Math.min(limit, flushed)));
    }
    if (!this.held && this.replaySteps === 0) {
      this.#applyUpTo(this.disk.flushed);
    }
  }

  #applyUpTo(most: number): void {
    const { records } = this.disk;
    const flushed = Math.min(most, this.disk.flushed);
    const count = Math.min(countUpTo(records, this.limitLsn), flushed);
    if (count > this.applied) {
      this.applied = count;
      this.host.checker.applied(this.host.id, records, count);
      this.events.appliedMore();
    }
    if (this.host.random.chance(0.2) && this.isConsistent) {
      this.disk.limit = this.applied;
    }
  }

  get appliedLsn(): number {
    return lastLsn(this.disk.records, this.applied);
  }

  rulesetTexts(from: number, to: number): RulesetText[] {
    return this.rulesetRecords(from, to).map(({ record, ruleset }) => ({
      version: ruleset.version,
      text: formatRuleset(ruleset),
      recordedAt: { term: asTerm(record.term), lsn: lsn(record.lsn) },
    }));
  }

  private rulesetRecords(from: number, to: number): { record: LogRecord; ruleset: Ruleset }[] {
    const found: { record: LogRecord; ruleset: Ruleset }[] = [];
    for (let index = from; index < to; index += 1) {
      const record = this.disk.records[index] as LogRecord;
      if (record.body.kind === "ruleset") {
        found.push({ record, ruleset: record.body.ruleset });
      }
    }
    return found;
  }

  /** What is applied is never dropped again, so that each record is looked at once. */
  get appliedRuleset(): Ruleset | null {
    for (; this.#lookedAt < this.applied; this.#lookedAt += 1) {
      const { body, term } = this.disk.records[this.#lookedAt] as LogRecord;
      if (body.kind === "ruleset") {
        this.#appliedRuleset = body.ruleset;
        this.ledTerm = term;
      }
    }
    return this.#appliedRuleset;
  }
}
