/**
 * A model of a patched Postgres with the extension, as docs/internals/control-socket.md promises it: log, fence, grant,
 * term record, quorum, replay limit, restart. It decides nothing that the sidecar should decide.
 */

import {
  term as asTerm,
  type ControlCommand,
  commitLsn,
  type ExtensionState,
  formatRuleset,
  isOfLaterEra,
  type Lsn,
  leaseLeftMs,
  lsn,
  type NodeId,
  type NodeView,
  parseRule,
  parseRuleset,
  type Rule,
  type Ruleset,
  type RulesetText,
} from "@quorate/consensus";
import { type Body, countUpTo, forkOf, historyOf, type LogRecord, lastLsn, lastTerm } from "./log.ts";
import type { StreamMessage } from "./messages.ts";
import type { Disk, Follower, LeaderRead, Leading, PostgresHost, Receiver } from "./postgres-types.ts";
import { leavesOf, Speakers } from "./speakers.ts";

/** A backlog is replayed in steps. All of them take longer than a term may take without progress. */
const replayStepMs = 100;
const maxReplaySteps = 20;

type Waiting = {
  readonly read: number;
  /** Answered when this much is applied. */
  readonly lsn: number;
};

export class Postgres {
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
  /**
   * `sessions`: it is in one of the states of docs/internals/elections.md, in which it accepts no session, but peers.
   * `logins`: it refuses peers, for a reason that nobody has foreseen.
   */
  refuses: "sessions" | "logins" | null = null;
  /** Somebody reads, sits idle, and holds up the replay. */
  private held = false;
  /** In so many more steps it replays what has piled up meanwhile. */
  private replaySteps = 0;
  readonly #startedAtMs: number;
  #flushing = false;
  /** A leader's records whose flush has begun. It must restart before its log can be cut. */
  #announced = 0;
  #lookedAt = 0;
  #appliedRuleset: Ruleset | null = null;
  /** The term of that ruleset's record. Reading `appliedRuleset` brings it up to date. */
  #ledTerm: number | undefined;
  private electRequest: string | null = null;
  private fenceRequests: { requestId: string; term: number }[] = [];
  #heardAtMs: number | null = null;
  /** When a quorum last confirmed this node's leader, in the world's time. */
  #confirmedAtMs = Number.NEGATIVE_INFINITY;
  #waiting: Waiting[] = [];
  readonly #asked = new Map<number, number>();
  #asks = 0;
  #upToDate = false;
  /** Which nodes asked for WAL that was removed, and when. */
  readonly #refused = new Map<NodeId, number>();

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

  // ---- the log: appending, flushing and replaying

  private upMs(): number {
    const isOpen = this.state !== "starting" && !this.replaying && this.refuses !== "sessions";
    return isOpen ? this.host.nowMs() - this.#startedAtMs : 0;
  }

  private append(recordTerm: number, body: Body): LogRecord {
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

  private startFlush(): void {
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
  private get sendable(): number {
    return Math.max(this.disk.flushed, this.#announced);
  }

  /** An idle reader: the next record that conflicts with it waits. */
  hold(ms: number): void {
    if (this.receiver?.streaming === true && !this.held && this.replaySteps === 0) {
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
      this.caughtUp();
    }
    this.host.changed();
  }

  /**
   * The process that replays also begins terms and starts receivers, and does neither while it waits for a reader. So
   * it stops waiting when it is needed. False: it waits.
   */
  private replayIsFree(): boolean {
    if (this.held) {
      this.release();
    }
    return !this.held;
  }

  private apply(): void {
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

  private rulesetTexts(from: number, to: number): RulesetText[] {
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
        this.#ledTerm = term;
      }
    }
    return this.#appliedRuleset;
  }

  private refuse(requestId: string, code: string): void {
    this.host.respond(requestId, {
      ok: false,
      code,
      message: `${this.host.id}: ${code} in state ${this.state}`,
    });
  }

  get appliedLsn(): number {
    return lastLsn(this.disk.records, this.applied);
  }

  // ---- leading: the followers, the commit LSN under every rule that counts, and what waits for it

  private stopLeading(code: string): void {
    const { leading } = this;
    if (leading === null) {
      return;
    }
    this.leading = null;
    if (this.electRequest !== null) {
      this.refuse(this.electRequest, code);
      this.electRequest = null;
    }
    for (const requestId of [leading.pending?.requestId, leading.quiesceRequest]) {
      if (requestId !== null && requestId !== undefined) {
        this.refuse(requestId, code);
      }
    }
    for (const { write } of leading.writes) {
      this.host.finishWrite(write, null);
    }
    for (const { answer } of leading.reads) {
      answer(null);
    }
  }

  private answerQuiesce(leading: Leading): void {
    if (leading.quiesceRequest !== null && leading.writes.length === 0) {
      const requestId = leading.quiesceRequest;
      leading.quiesceRequest = null;
      this.host.respond(requestId, { ok: true, lsn: lsn(lastLsn(this.disk.records)) });
    }
  }

  write(write: number): void {
    const { leading } = this;
    if (leading === null || !leading.admits || leading.quiesced) {
      this.host.finishWrite(write, null);
      return;
    }
    const record = this.append(leading.term, { kind: "data", write });
    leading.writes.push({ write, record });
    this.startFlush();
  }

  /** A read that waits for one confirmed heartbeat round begun after it. */
  readLeader(answer: LeaderRead["answer"]): void {
    const { leading } = this;
    if (leading === null || !leading.admits) {
      answer(null);
      return;
    }
    leading.reads.push({ beat: leading.beat + 1, answer });
    this.answerReads(leading);
  }

  /** A statement that would write and finds nothing to write shows what is there, and needs the same proof. */
  changeNothing(answer: LeaderRead["answer"]): void {
    this.readLeader(answer);
  }

  /** A read that the leader answers by itself while its lease lasts; otherwise it waits for a round. */
  readLeased(answer: LeaderRead["answer"]): void {
    const { leading } = this;
    if (leading?.admits === true && this.leaseHolds(leading)) {
      answer(this.appliedLsn);
    } else {
      this.readLeader(answer);
    }
  }

  /** Counted from when the confirmed round was sent, on this machine's own clock. */
  private leaseHolds(leading: Leading): boolean {
    const sent = leading.beats.get(this.confirmedBeat(leading));
    return sent !== undefined && this.host.nowMs() < sent.sentMs + this.host.timing.leaseMs;
  }

  /** The commit LSN: every rule that counts, from the ruleset record on the new one too. */
  private durableLsn(leading: Leading): number {
    const { records, flushed } = this.disk;
    const own = lastLsn(records, flushed);
    const under = (rule: Rule): number => this.under(leading, rule, own, (follower) => follower.flushed);
    let durable = Math.min(...[leading.rule, ...leading.joint].map(under));
    const { pending } = leading;
    if (pending !== null && pending.requestId !== null && durable >= pending.record.lsn) {
      durable = Math.max(lastLsn(records, pending.record.index), Math.min(durable, under(pending.rule)));
    }
    return Math.min(durable, own);
  }

  /** What the rule makes of that which this node and its followers say: positions, or rounds. */
  private under(leading: Leading, rule: Rule, own: number, what: (follower: Follower) => number): number {
    const said = new Map<NodeId, Lsn>([[this.host.id, lsn(own)]]);
    for (const leaf of leavesOf(rule)) {
      const speaker = leaf.id === this.host.id ? null : leading.speakers.of(this.followers, leaf);
      if (speaker !== null) {
        said.set(leaf.id, lsn(what(speaker)));
      }
    }
    return Number(commitLsn(rule, said));
  }

  /** Why a member that streams doesn't count, as the status tells it. */
  private ignored(leading: Leading, { node, life }: Follower): string | null {
    const named = [leading.rule, ...leading.joint]
      .flatMap(leavesOf)
      .filter((leaf) => leaf.id === node && leaf.life !== undefined);
    const other = named.length > 0 && named.every((leaf) => leaf.life !== life);
    return other ? "other_life" : leading.speakers.trouble(life);
  }

  private evaluate(): void {
    const { leading } = this;
    if (leading === null || this.state === "candidate") {
      return;
    }
    const durable = this.durableLsn(leading);
    // Entries of older terms become durable only through the term record (Raft's figure 8).
    if (durable < leading.begin.lsn || durable <= this.limitLsn) {
      this.answerReads(leading);
      return;
    }
    const { records } = this.disk;
    const count = countUpTo(records, durable);
    this.host.checker.committedUpTo(this.host.id, leading.term, records, count);
    // In bytes, it may lie inside a record; what is applied ends with a whole one.
    this.limitLsn = durable;
    this.apply();
    if (this.state === "elected" && this.replaySteps === 0) {
      this.becomeLeader(leading);
    }
    this.settlePending(leading);
    while (leading.writes.length > 0 && (leading.writes[0]?.record.lsn ?? 0) <= this.limitLsn) {
      const done = leading.writes.shift();
      if (done !== undefined) {
        this.host.finishWrite(done.write, done.record.lsn);
      }
    }
    this.answerQuiesce(leading);
    this.answerReads(leading);
    if (this.leading === leading && this.limitLsn < durable) {
      this.evaluate();
    }
  }

  private caughtUp(): void {
    if (this.leading !== null && this.state === "elected" && this.limitLsn >= this.leading.begin.lsn) {
      this.becomeLeader(this.leading);
    }
  }

  /** The term record is durable and replayed: out of recovery, and the ruleset of the term goes into the log. */
  private becomeLeader(leading: Leading): void {
    this.state = "leader";
    this.inRecovery = false;
    const record = this.append(leading.term, { kind: "ruleset", ruleset: leading.ruleset });
    leading.pending = { record, rule: leading.rule, requestId: null };
    this.startFlush();
    this.host.changed();
  }

  private settlePending(leading: Leading): void {
    const { pending } = leading;
    if (pending === null || pending.record.lsn > this.limitLsn) {
      return;
    }
    const { checker, id } = this.host;
    leading.pending = null;
    if (pending.requestId === null) {
      checker.rulesetInForce(id, pending.record, leading.electedUnder);
      leading.joint = [];
      checker.admits(id, leading.term, leading.begin, [leading.rule]);
      leading.admits = true;
    } else {
      checker.rulesetInForce(id, pending.record, [leading.rule, pending.rule]);
      leading.rule = pending.rule;
      this.host.respond(pending.requestId, { ok: true, lsn: lsn(pending.record.lsn) });
    }
    this.host.changed();
  }

  /** The newest round that a quorum has confirmed under every rule that counts. */
  private confirmedBeat(leading: Leading): number {
    const under = (rule: Rule): number => this.under(leading, rule, leading.beat, ({ beat }) => beat);
    return Math.min(...[leading.rule, ...leading.joint].map(under));
  }

  private answerReads(leading: Leading): void {
    if (leading.reads.length === 0) {
      return;
    }
    const confirmed = this.confirmedBeat(leading);
    const ready = leading.reads.filter((read) => read.beat <= confirmed);
    leading.reads = leading.reads.filter((read) => read.beat > confirmed);
    for (const { answer } of ready) {
      answer(this.appliedLsn);
    }
  }

  private heartbeat(leading: Leading): void {
    if (this.leading !== leading) {
      return;
    }
    leading.beat += 1;
    leading.beats.set(leading.beat, { sentMs: this.host.nowMs(), trueMs: this.host.trueMs() });
    leading.beats.delete(leading.beat - 40);
    const beat = this.confirmedBeat(leading);
    const sent = leading.beats.get(beat);
    // Before its term record is durable a leader doesn't know what older leaders have answered.
    const knows = this.limitLsn >= leading.begin.lsn;
    const confirmed = sent === undefined || !knows ? null : { beat, trueMs: sent.trueMs };
    for (const follower of this.followers) {
      if (follower.purpose === "follow") {
        this.host.send(follower.address, {
          kind: "heartbeat",
          conn: follower.conn,
          commit: this.publishable(),
          beat: leading.beat,
          confirmed,
        });
      }
    }
    this.answerReads(leading);
    this.host.after(this.host.timing.heartbeatMs, () => this.heartbeat(leading));
  }

  /** D: nothing before the term record is durable. */
  private publishable(): number {
    const { leading } = this;
    return leading === null || this.limitLsn < leading.begin.lsn ? 0 : this.limitLsn;
  }

  /** Members get what is on this disk or on its way there. Others get only what is committed. */
  private stream(follower: Follower): void {
    const { records, flushed } = this.disk;
    const upTo = follower.member ? this.sendable : Math.min(flushed, countUpTo(records, this.limitLsn));
    if (upTo <= follower.sent) {
      return;
    }
    const commit = follower.purpose === "follow" ? this.publishable() : 0;
    const { conn } = follower;
    while (follower.sent < upTo) {
      const next = Math.min(upTo, follower.sent + 1 + this.host.random.below(4));
      const batch = records.slice(follower.sent, next);
      follower.sent = next;
      this.host.send(follower.address, { kind: "wal", conn, records: batch, commit });
    }
  }

  private onAck(ack: Extract<StreamMessage, { kind: "ack" }>): void {
    const follower = this.followers.find((each) => each.conn === ack.conn);
    if (follower === undefined || this.leading === null) {
      return;
    }
    follower.repliedAtMs = this.host.nowMs();
    follower.beat = Math.max(follower.beat, ack.beat);
    follower.flushed = Math.max(follower.flushed, ack.flushed);
    this.leading.speakers.acknowledged(follower.life, countUpTo(this.disk.records, follower.flushed));
    this.evaluate();
    for (const each of this.followers) {
      if (!each.member) {
        this.stream(each);
      }
    }
  }

  // ---- following: the connection to a leader or to the source of a fetch, and what arrives over it

  private newReceiver(
    purpose: "follow" | "fetch",
    leader: NodeId,
    term: number,
    member: boolean,
    requestId: string,
    targetLsn: number,
    targetTerm: number,
  ): Receiver {
    return {
      purpose,
      leader,
      term,
      member,
      conn: "",
      streaming: false,
      heardAtMs: this.host.nowMs(),
      beat: 0,
      arrivals: new Map(),
      fresh: null,
      requestId,
      targetLsn,
      targetTerm,
    };
  }

  private stopReceiver(code: string): void {
    const { receiver } = this;
    if (receiver === null) {
      return;
    }
    if (receiver.conn !== "") {
      this.host.send(receiver.leader, { kind: "closed", conn: receiver.conn });
    }
    this.receiver = null;
    if (receiver.requestId !== "") {
      this.refuse(receiver.requestId, code);
    }
  }

  private onClosed(conn: string): void {
    const before = this.followers.length;
    this.followers = this.followers.filter((follower) => follower.conn !== conn);
    const { receiver } = this;
    if (receiver !== null && receiver.conn === conn) {
      receiver.conn = "";
      receiver.streaming = false;
      this.reconnectLater(receiver);
    }
    if (before !== this.followers.length || receiver?.conn === "") {
      this.host.changed();
    }
  }

  /** Since a leader's last heartbeat; null: none came over the newest connection. */
  private heardAgeMs(): number | null {
    return this.#heardAtMs === null ? null : this.host.nowMs() - this.#heardAtMs;
  }

  private connect(): void {
    const { receiver } = this;
    if (receiver === null || receiver.conn !== "" || this.replaying) {
      return;
    }
    if (!this.replayIsFree()) {
      this.reconnectLater(receiver);
      return;
    }
    this.#heardAtMs = null;
    receiver.conn = this.host.newConnection();
    receiver.streaming = false;
    const { purpose, member, term } = receiver;
    const history = historyOf(this.disk.records);
    this.host.send(receiver.leader, {
      kind: "hello",
      conn: receiver.conn,
      node: this.host.id,
      life: this.host.life,
      purpose,
      member,
      term,
      history,
    });
    const { conn } = receiver;
    // wal_receiver_timeout: a connection that says nothing is given up.
    const watch = (): void => {
      if (this.receiver !== receiver || receiver.conn !== conn) {
        return;
      }
      if (this.host.nowMs() - receiver.heardAtMs > 5 * this.host.timing.heartbeatMs) {
        this.host.send(receiver.leader, { kind: "closed", conn });
        this.onClosed(conn);
      } else {
        this.host.after(3 * this.host.timing.heartbeatMs, watch);
      }
    };
    receiver.heardAtMs = this.host.nowMs();
    this.host.after(3 * this.host.timing.heartbeatMs, watch);
  }

  private replayed(): void {
    this.connect();
  }

  private reconnectLater(receiver: Receiver): void {
    this.host.after(this.host.timing.reconnectMs, () => {
      if (this.receiver === receiver) {
        this.connect();
      }
    });
  }

  private onReceived(
    message: Extract<StreamMessage, { kind: "reject" | "welcome" | "wal" | "heartbeat" | "told" }>,
  ): void {
    const { receiver } = this;
    if (receiver === null || receiver.conn !== message.conn) {
      return;
    }
    receiver.heardAtMs = this.host.nowMs();
    if (message.kind === "heartbeat") {
      this.#heardAtMs = receiver.heardAtMs;
      this.#confirmedAtMs = message.confirmed?.trueMs ?? this.#confirmedAtMs;
    }
    switch (message.kind) {
      case "reject":
        this.onClosed(message.conn);
        return;
      case "welcome":
        receiver.streaming = true;
        this.truncate(message.fork);
        this.cutLimit(receiver.term, message.fork);
        this.acknowledge(receiver);
        this.checkTarget(receiver);
        this.host.changed();
        return;
      case "wal":
        for (const record of message.records) {
          this.host.checker.linked(this.host.id, this.disk.records[this.disk.records.length - 1], record);
          this.disk.records.push(record);
        }
        this.hearCommit(receiver, message.commit);
        this.startFlush();
        return;
      case "heartbeat":
        receiver.beat = Math.max(receiver.beat, message.beat);
        this.hearRound(receiver, message);
        this.hearCommit(receiver, message.commit);
        this.acknowledge(receiver);
        return;
      case "told":
        this.told(message.ask, message.commit);
        return;
      default:
        message satisfies never;
    }
  }

  /** A follower is as fresh as the newest round that was confirmed, counted from that round's arrival here. */
  private hearRound(
    receiver: Receiver,
    { beat, confirmed }: Extract<StreamMessage, { kind: "heartbeat" }>,
  ): void {
    receiver.arrivals.set(beat, this.host.nowMs());
    receiver.arrivals.delete(beat - 40);
    const arrivedMs = confirmed === null ? undefined : receiver.arrivals.get(confirmed.beat);
    if (confirmed !== null && arrivedMs !== undefined) {
      receiver.fresh = { arrivedMs, trueMs: confirmed.trueMs };
    }
  }

  /** As QuorumCutReplayLimit. A founder may have heard of commits that no founder has received. */
  private cutLimit(term: number, fork: number): void {
    if (isOfLaterEra(term, lastTerm(this.disk.records))) {
      this.limitLsn = Math.min(this.limitLsn, fork);
    }
  }

  /** Drops what the sender's history contradicts. It was never applied, so nothing else is to be done. */
  private truncate(fork: number): void {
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

  private hearCommit(receiver: Receiver, commit: number): void {
    if (receiver.purpose === "follow" && commit > this.limitLsn) {
      this.limitLsn = commit;
      this.apply();
    }
  }

  private acknowledge(receiver: Receiver): void {
    if (receiver.purpose !== "follow") {
      return;
    }
    const { witnessed, checker } = this.host;
    const flushed = lastLsn(this.disk.records, this.disk.flushed) + this.partOfNext();
    checker.acknowledged(witnessed, receiver.term);
    this.host.send(receiver.leader, { kind: "ack", conn: receiver.conn, flushed, beat: receiver.beat });
  }

  /** A flush may end inside a record. */
  private partOfNext(): number {
    const { records, flushed } = this.disk;
    const next = records[flushed];
    return next === undefined ? 0 : this.host.random.below(next.lsn - lastLsn(records, flushed));
  }

  private checkTarget(receiver: Receiver): void {
    const { records, flushed } = this.disk;
    if (receiver.purpose !== "fetch" || this.receiver !== receiver || flushed < records.length) {
      return;
    }
    if (lastLsn(records) === receiver.targetLsn && lastTerm(records) === receiver.targetTerm) {
      this.host.send(receiver.leader, { kind: "closed", conn: receiver.conn });
      this.receiver = null;
      this.state = "fenced";
      this.host.respond(receiver.requestId, {
        ok: true,
        position: { term: asTerm(lastTerm(records)), lsn: lsn(lastLsn(records)) },
      });
      this.host.changed();
    }
  }

  // ---- reads on nodes that don't lead: each level answers as it promises, or not at all

  /** Session: not before what this client has written or read elsewhere. */
  readSession(read: number, least: number): void {
    this.#waiting.push({ read, lsn: least });
    this.appliedMore();
  }

  /** The follower asks its leader for the confirmed commit LSN and waits until it has applied it. */
  readAsked(read: number): void {
    const { receiver } = this;
    if (receiver?.purpose !== "follow" || !receiver.streaming) {
      this.host.finishRead(read, null);
      return;
    }
    this.#asks += 1;
    this.#asked.set(this.#asks, read);
    this.host.send(receiver.leader, { kind: "ask", conn: receiver.conn, ask: this.#asks });
  }

  private onAsk({ conn, ask }: Extract<StreamMessage, { kind: "ask" }>): void {
    this.readLeader((commit) => {
      const follower = this.followers.find((each) => each.conn === conn);
      if (commit !== null && follower !== undefined) {
        this.host.send(follower.address, { kind: "told", conn, ask, commit });
      }
    });
  }

  private told(ask: number, commit: number): void {
    const read = this.#asked.get(ask);
    if (read !== undefined) {
      this.#asked.delete(ask);
      this.#waiting.push({ read, lsn: commit });
      this.appliedMore();
    }
  }

  /** Bounded staleness: only while the last confirmed round is younger than the bound, on this machine's clock. */
  readBounded(read: number, boundMs: number): void {
    const fresh = this.freshRound();
    const late = fresh === null || this.host.nowMs() > fresh.arrivedMs + boundMs;
    this.host.finishRead(read, late ? null : { lsn: this.appliedLsn, freshMs: fresh.trueMs });
  }

  /** The newest round that a quorum has confirmed, if all that it spoke of is applied. */
  private freshRound(): Receiver["fresh"] {
    const { receiver } = this;
    const { records } = this.disk;
    const complete =
      this.applied >= countUpTo(records, this.limitLsn) &&
      // The commit LSN may have come before the log up to it.
      lastLsn(records) >= Math.floor(this.limitLsn);
    return receiver?.streaming === true && complete ? receiver.fresh : null;
  }

  /** Since it started, it has applied all that was committed at some time since. */
  get upToDate(): boolean {
    this.#upToDate ||= this.leading?.admits === true || this.freshRound() !== null;
    return this.#upToDate;
  }

  private appliedMore(): void {
    const ready = this.#waiting.filter(({ lsn }) => lsn <= this.appliedLsn);
    if (ready.length > 0) {
      this.#waiting = this.#waiting.filter(({ lsn }) => lsn > this.appliedLsn);
      for (const { read } of ready) {
        this.host.finishRead(read, { lsn: this.appliedLsn });
      }
    }
  }

  /** The process ends, so its waiting readers get no answer. */
  endReads(): void {
    for (const read of [...this.#waiting.map((each) => each.read), ...this.#asked.values()]) {
      this.host.finishRead(read, null);
    }
    this.#waiting = [];
    this.#asked.clear();
  }

  // ---- commands of the control socket, and messages of other nodes

  control(requestId: string, command: ControlCommand): void {
    switch (command.cmd) {
      case "fence":
        this.fence(requestId, command.term);
        return;
      case "follow":
        this.follow(requestId, command.term, command.leader, command.member);
        return;
      case "fetch":
        this.fetch(requestId, command);
        return;
      case "elect":
        this.elect(requestId, command);
        return;
      case "ruleset":
        this.changeRuleset(requestId, command);
        return;
      case "quiesce":
        this.quiesce(requestId, command.on, command.timeoutMs);
        return;
      default:
        command satisfies never;
    }
  }

  private fence(requestId: string, fenceTerm: number): void {
    if (fenceTerm < this.fenceTerm) {
      this.refuse(requestId, "stale_term");
      return;
    }
    this.raiseFence(fenceTerm);
    // The report names only what is on disk: flush first, whatever the receiver has written.
    this.fenceRequests.push({ requestId, term: fenceTerm });
    this.startFlush();
    this.answerFences();
  }

  private raiseFence(fenceTerm: number): void {
    if (fenceTerm <= this.fenceTerm) {
      return;
    }
    this.fenceTerm = fenceTerm;
    if (this.receiver !== null) {
      this.stopReceiver("superseded");
    }
    if (this.leading !== null) {
      this.stopLeading("superseded");
    }
    for (const follower of this.followers) {
      this.host.send(follower.address, { kind: "closed", conn: follower.conn });
    }
    this.followers = [];
    if (this.state !== "starting") {
      this.state = "fenced";
    }
    this.host.changed();
  }

  private answerFences(): void {
    if (this.disk.flushed < this.disk.records.length || this.state === "starting") {
      if (this.state === "starting") {
        this.host.after(5, () => this.answerFences());
      }
      return;
    }
    for (const { requestId, term } of this.fenceRequests.splice(0)) {
      if (term < this.fenceTerm) {
        this.refuse(requestId, "superseded");
        continue;
      }
      const { records, flushed } = this.disk;
      this.host.checker.reported(
        this.host.id,
        lastLsn(records, flushed),
        lastLsn(this.disk.records, this.disk.flushed),
      );
      this.host.respond(requestId, {
        ok: true,
        report: {
          position: { term: asTerm(lastTerm(records, flushed)), lsn: lsn(lastLsn(records, flushed)) },
          commitLsn: lsn(this.limitLsn),
          ruleset: this.rulesetTexts(0, this.applied).at(-1) ?? null,
          tailRulesets: this.rulesetTexts(this.applied, flushed),
          inRecovery: this.inRecovery,
          leaseMs: leaseLeftMs(this.host.timing.leaseMs, this.heardAgeMs()),
          upMs: this.upMs(),
          appliedLsn: lsn(this.appliedLsn),
        },
      });
    }
  }

  private grantProblem(grantTerm: number, mayStart = false): string | null {
    if (grantTerm < this.fenceTerm) {
      return "stale_term";
    }
    if ((this.state === "starting" || this.replaying) && !mayStart) {
      return "not_consistent";
    }
    if (this.leading !== null && this.leading.term === grantTerm) {
      return "wrong_state";
    }
    return this.inRecovery ? null : "restart_required";
  }

  private follow(requestId: string, grantTerm: number, leader: NodeId, member: boolean): void {
    const problem = this.grantProblem(grantTerm, true);
    if (problem !== null) {
      this.refuse(requestId, problem);
      return;
    }
    if (
      this.receiver?.purpose === "follow" &&
      this.receiver.leader === leader &&
      this.receiver.term === grantTerm &&
      this.receiver.member === member
    ) {
      this.host.respond(requestId, { ok: true });
      return;
    }
    this.raiseFence(grantTerm);
    this.stopReceiver("superseded");
    this.state = "follower";
    this.receiver = this.newReceiver("follow", leader, grantTerm, member, "", 0, 0);
    this.connect();
    this.host.respond(requestId, { ok: true });
    this.host.changed();
  }

  private fetch(requestId: string, command: Extract<ControlCommand, { cmd: "fetch" }>): void {
    const problem = this.grantProblem(command.term);
    if (problem !== null) {
      this.refuse(requestId, problem);
      return;
    }
    if (lastTerm(this.disk.records) >= command.term) {
      this.refuse(requestId, "wrong_state");
      return;
    }
    this.raiseFence(command.term);
    this.stopReceiver("superseded");
    this.state = "fetching";
    const { term: targetTerm, lsn: targetLsn } = command.target;
    this.receiver = this.newReceiver(
      "fetch",
      command.from,
      command.term,
      true,
      requestId,
      Number(targetLsn),
      targetTerm,
    );
    this.connect();
    this.host.changed();
  }

  private elect(requestId: string, command: Extract<ControlCommand, { cmd: "elect" }>): void {
    if (!this.replayIsFree()) {
      this.host.after(20, () => this.elect(requestId, command));
      return;
    }
    const problem = this.grantProblem(command.term);
    if (problem !== null) {
      this.refuse(requestId, problem);
      return;
    }
    const ruleset = parseRuleset(command.ruleset.text);
    const rules = [command.rule, ...command.joint].map((text) => parseRule(text));
    const [rule, ...joint] = rules.map((parsed) => (parsed.ok ? parsed.rule : null));
    if (!ruleset.ok || rule === null || rule === undefined || joint.includes(null)) {
      this.refuse(requestId, "bad_request");
      return;
    }
    const { records } = this.disk;
    if (lastTerm(records) >= command.term) {
      this.refuse(requestId, "wrong_state");
      return;
    }
    this.raiseFence(command.term);
    this.stopReceiver("superseded");
    this.host.checker.elected(this.host.id, command.term, records);
    this.cutLimit(command.term, lastLsn(records));
    this.state = "candidate";
    const begin = this.append(command.term, { kind: "begin" });
    this.leading = {
      term: command.term,
      begin,
      rule,
      joint: joint.filter((item) => item !== null),
      electedUnder: [rule, ...joint.filter((item) => item !== null)],
      pending: null,
      ruleset: ruleset.ruleset,
      speakers: new Speakers(),
      admits: false,
      quiesced: false,
      quiesceRequest: null,
      quiesceRound: 0,
      writes: [],
      reads: [],
      beat: 0,
      beats: new Map(),
    };
    this.electRequest = requestId;
    this.startFlush();
    this.heartbeat(this.leading);
    this.host.changed();
  }

  private changeRuleset(requestId: string, command: Extract<ControlCommand, { cmd: "ruleset" }>): void {
    const { leading } = this;
    const rule = parseRule(command.rule);
    const ruleset = parseRuleset(command.ruleset.text);
    if (!rule.ok || !ruleset.ok) {
      this.refuse(requestId, "bad_request");
      return;
    }
    if (leading === null || leading.term !== command.term || !leading.admits || leading.pending !== null) {
      this.refuse(requestId, "wrong_state");
      return;
    }
    // The real one refuses every version that doesn't rise. Within an era, the protocol must do without that.
    if (isOfLaterEra(this.appliedRuleset?.version ?? 0, ruleset.ruleset.version)) {
      this.refuse(requestId, "bad_request");
      return;
    }
    const record = this.append(leading.term, { kind: "ruleset", ruleset: ruleset.ruleset });
    leading.pending = { record, rule: rule.rule, requestId };
    this.startFlush();
  }

  private quiesce(requestId: string, on: boolean, timeoutMs: number): void {
    const { leading } = this;
    if (leading === null || !leading.admits) {
      this.refuse(requestId, "wrong_state");
      return;
    }
    leading.quiesced = on;
    if (!on) {
      this.host.respond(requestId, { ok: true, lsn: lsn(this.limitLsn) });
      return;
    }
    if (leading.quiesceRequest !== null) {
      this.refuse(leading.quiesceRequest, "superseded");
    }
    leading.quiesceRequest = requestId;
    // The coordinator may be gone, so the leader continues by itself.
    leading.quiesceRound += 1;
    const round = leading.quiesceRound;
    this.host.after(timeoutMs, () => {
      if (this.leading === leading && leading.quiesceRound === round) {
        leading.quiesced = false;
      }
    });
    this.answerQuiesce(leading);
  }

  private flushedMore(): void {
    const { leading, receiver } = this;
    if (leading !== null) {
      if (this.electRequest !== null && this.disk.flushed > leading.begin.index) {
        const requestId = this.electRequest;
        this.electRequest = null;
        this.state = "elected";
        this.host.respond(requestId, {
          ok: true,
          position: { term: asTerm(leading.term), lsn: lsn(leading.begin.lsn) },
        });
        this.host.changed();
      }
      this.evaluate();
    }
    if (receiver?.streaming) {
      this.acknowledge(receiver);
      this.apply();
      this.checkTarget(receiver);
    }
    for (const follower of this.followers) {
      this.stream(follower);
    }
    if (this.fenceRequests.length > 0) {
      this.answerFences();
    }
  }

  receive(from: string, message: StreamMessage): void {
    switch (message.kind) {
      case "hello":
        this.onHello(from, message);
        return;
      case "ack":
        this.onAck(message);
        return;
      case "ask":
        this.onAsk(message);
        return;
      case "closed":
        this.onClosed(message.conn);
        return;
      case "reject":
      case "welcome":
      case "wal":
      case "heartbeat":
      case "told":
        this.onReceived(message);
        return;
      default:
        message satisfies never;
    }
  }

  private onHello(from: string, hello: Extract<StreamMessage, { kind: "hello" }>): void {
    const leads = this.leading !== null && this.state !== "candidate" && this.leading.term === hello.term;
    const serves =
      hello.purpose === "follow" ? leads : this.state === "fenced" && this.fenceTerm === hello.term;
    if (!serves || this.refuses === "logins") {
      this.host.send(from, { kind: "reject", conn: hello.conn });
      return;
    }
    const { records } = this.disk;
    const fork = forkOf(hello.history, historyOf(records, this.sendable));
    if (hello.purpose === "follow" && countUpTo(records, fork) < this.disk.oldest) {
      this.#refused.set(hello.node, this.host.nowMs());
      this.host.send(from, { kind: "reject", conn: hello.conn });
      this.host.changed();
      return;
    }
    this.followers = this.followers.filter((follower) => follower.address !== from);
    const follower: Follower = {
      node: hello.node,
      life: hello.life,
      address: from,
      conn: hello.conn,
      purpose: hello.purpose,
      member: hello.member,
      begunBeat: this.leading?.beat ?? 0,
      sent: countUpTo(records, fork),
      flushed: 0,
      beat: 0,
      repliedAtMs: this.host.nowMs(),
    };
    this.followers.push(follower);
    if (hello.member) {
      this.leading?.speakers.introduced(hello.life, hello.conn, follower.sent);
    }
    this.host.send(from, { kind: "welcome", conn: hello.conn, fork });
    this.stream(follower);
    this.host.changed();
  }

  view(): Omit<NodeView, "postgres" | "promisedTerm" | "wasLeader" | "operatorStopped" | "incarnation"> {
    const { receiver, leading } = this;
    const nowMs = this.host.nowMs();
    return {
      state: this.state,
      term: asTerm(leading?.term ?? receiver?.term ?? lastTerm(this.disk.records, this.disk.flushed)),
      inRecovery: this.inRecovery,
      leader: leading !== null ? this.host.id : (receiver?.leader ?? null),
      receiver:
        receiver === null || this.replaying
          ? null
          : {
              state: receiver.streaming ? "streaming" : "connecting",
              timeline: asTerm(receiver.term),
              lastMessageAgeMs: nowMs - receiver.heardAtMs,
            },
      followers: this.followers
        .filter((follower) => follower.purpose === "follow")
        .map((follower) => ({
          node: follower.node,
          member: follower.member,
          ignored: leading === null ? null : this.ignored(leading, follower),
          timeline: asTerm(leading?.term ?? 0),
          replyAgeMs: nowMs - follower.repliedAtMs,
          flushedLsn: lsn(follower.flushed),
        })),
      stalenessMs: this.host.trueMs() - this.#confirmedAtMs,
      refused: [...this.#refused].map(([node, atMs]) => ({ node, ageMs: nowMs - atMs })),
      oldestLsn: leading === null ? null : lsn(lastLsn(this.disk.records, this.disk.oldest)),
      ruleset: this.appliedRuleset,
      ledTerm: this.#ledTerm,
      pending: leading?.pending?.requestId != null ? pendingRuleset(leading.pending.record) : null,
      appliedLsn: lsn(this.appliedLsn),
      // Not known before all that it held is replayed.
      flushedLsn: this.replaying ? null : lsn(lastLsn(this.disk.records, this.disk.flushed)),
    };
  }
}

function pendingRuleset({ body }: LogRecord): Ruleset | null {
  return body.kind === "ruleset" ? body.ruleset : null;
}
