/** The log of a simulated Postgres: records, fsync, what is applied, which rulesets it names. */

import {
  term as asTerm,
  type ExtensionState,
  formatRuleset,
  lsn,
  type Ruleset,
  type RulesetText,
} from "@quorate/consensus";
import { type Body, countUpTo, type LogRecord, lastLsn } from "./log.ts";
import type { Disk, Follower, Leading, PostgresHost, Receiver } from "./postgres-types.ts";

/** A backlog is replayed in steps. All of them take longer than a term may take without progress. */
const replayStepMs = 100;
const mostReplaySteps = 20;

export abstract class PostgresLog {
  readonly host: PostgresHost;
  readonly disk: Disk;
  state: ExtensionState = "starting";
  fenceTerm = 0;
  inRecovery = true;
  /** Commit LSN as far as this node knows. */
  limitLsn: number;
  applied = 0;
  receiver: Receiver | null = null;
  leading: Leading | null = null;
  followers: Follower[] = [];
  /** Of its own log, up to where it was before it started. */
  replaying: boolean;
  /** Somebody reads, sits idle, and holds up the replay. */
  protected held = false;
  /** In so many more steps it replays what has piled up meanwhile. */
  protected replaySteps = 0;
  readonly #startedAtMs: number;
  #flushing = false;
  /** A leader's records whose flush has begun. It must restart before its log can be cut. */
  #announced = 0;
  #lookedAt = 0;
  #appliedRuleset: Ruleset | null = null;
  protected electRequest: string | null = null;
  protected fenceRequests: { requestId: string; term: number }[] = [];

  constructor(host: PostgresHost, disk: Disk) {
    this.host = host;
    this.disk = disk;
    this.#startedAtMs = host.nowMs();
    this.limitLsn = lastLsn(disk.records, disk.limit);
    this.applied = disk.limit;
    host.checker.applied(host.id, disk.records, this.applied);
    const { startMs, replayMs } = host.timing;
    // A copy is complete as far as it goes.
    this.replaying = replayMs > 0 && disk.records.length > disk.limit;
    if (this.replaying) {
      host.after(startMs + host.random.between(0, replayMs), () => {
        this.replaying = false;
        this.replayed();
        host.changed();
      });
    }
    host.after(startMs, () => {
      if (this.state === "starting") {
        this.state = "fenced";
        host.changed();
      }
    });
  }

  protected upMs(): number {
    return this.state === "starting" || this.replaying ? 0 : this.host.nowMs() - this.#startedAtMs;
  }

  protected append(recordTerm: number, body: Body): LogRecord {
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

  protected startFlush(): void {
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
      this.flushedMore();
      this.startFlush();
    });
    if (this.state === "leader") {
      this.#announced = upTo;
      for (const follower of this.followers) {
        this.stream(follower);
      }
    }
  }

  /** How many records members may have. */
  protected get sendable(): number {
    return Math.max(this.disk.flushed, this.#announced);
  }

  /** An idle reader: the next record that conflicts with it waits. */
  hold(ms: number): void {
    if (this.receiver?.streaming === true && !this.held && this.replaySteps === 0) {
      this.held = true;
      this.host.after(ms, () => this.release());
    }
  }

  protected release(): void {
    if (this.held) {
      this.held = false;
      this.replaySteps = Math.min(mostReplaySteps, this.disk.flushed - this.applied) + 1;
      this.#replayStep();
    }
  }

  #replayStep(): void {
    this.#applyUpTo(this.applied + Math.ceil((this.disk.flushed - this.applied) / this.replaySteps));
    this.replaySteps -= 1;
    if (this.replaySteps > 0) {
      this.host.after(replayStepMs, () => this.#replayStep());
    } else {
      this.caughtUp();
    }
    this.host.changed();
  }

  /**
   * The process that replays also begins terms and starts receivers, and does neither while it waits for a reader. So
   * it stops waiting when it is needed. False: it waits.
   */
  protected replayIsFree(): boolean {
    if (this.held) {
      this.release();
    }
    return !this.held;
  }

  protected apply(): void {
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
      this.appliedMore();
    }
    if (this.host.random.chance(0.2)) {
      this.disk.limit = this.applied;
    }
  }

  protected rulesetTexts(from: number, to: number): RulesetText[] {
    return this.rulesetRecords(from, to).map(({ record, ruleset }) => ({
      version: ruleset.version,
      text: formatRuleset(ruleset),
      recordedAt: { term: asTerm(record.term), lsn: lsn(record.lsn) },
    }));
  }

  protected rulesetRecords(from: number, to: number): { record: LogRecord; ruleset: Ruleset }[] {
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
      const { body } = this.disk.records[this.#lookedAt] as LogRecord;
      if (body.kind === "ruleset") {
        this.#appliedRuleset = body.ruleset;
      }
    }
    return this.#appliedRuleset;
  }

  protected refuse(requestId: string, code: string): void {
    this.host.respond(requestId, {
      ok: false,
      code,
      message: `${this.host.id}: ${code} in state ${this.state}`,
    });
  }

  get appliedLsn(): number {
    return lastLsn(this.disk.records, this.applied);
  }

  protected abstract stream(follower: Follower): void;

  /** Its own log is replayed. */
  protected abstract replayed(): void;

  /** What had piled up is replayed. */
  protected abstract caughtUp(): void;

  /** More of the log can be read. */
  protected abstract appliedMore(): void;

  /** More of the log is on the disk. */
  protected abstract flushedMore(): void;
}
