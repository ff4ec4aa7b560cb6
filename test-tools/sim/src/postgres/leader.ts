/** A simulated Postgres that leads: its term, the commit LSN under every rule that counts, and what waits for it. */

import {
  term as asTerm,
  type ControlCommand,
  commitLsn,
  isOfLaterEra,
  type Lsn,
  lsn,
  type NodeId,
  parseRule,
  parseRuleset,
  type Rule,
  type Ruleset,
} from "@quorate/consensus";
import { countUpTo, lastLsn } from "../log.ts";
import type { StreamMessage } from "../messages.ts";
import type { Follower, LeaderRead, Leading, PostgresHost } from "../postgres-types.ts";
import { leavesOf, Speakers } from "../speakers.ts";
import type { WalSenders } from "./senders.ts";
import type { Server } from "./server.ts";
import type { Wal } from "./wal.ts";

export class Leader {
  private readonly host: PostgresHost;
  private readonly server: Server;
  private readonly wal: Wal;
  private readonly senders: WalSenders;
  leading: Leading | null = null;
  private electRequest: string | null = null;

  constructor(server: Server, wal: Wal, senders: WalSenders) {
    this.host = server.host;
    this.server = server;
    this.wal = wal;
    this.senders = senders;
  }

  // ---- the beginning and the end of a term

  /** Writes the term record. The request is answered when that is on disk. */
  begin(requestId: string, term: number, rule: Rule, joint: Rule[], ruleset: Ruleset): void {
    this.server.state = "candidate";
    const begin = this.wal.append(term, { kind: "begin" });
    this.leading = {
      term,
      begin,
      rule,
      joint,
      electedUnder: [rule, ...joint],
      pending: null,
      ruleset,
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
    this.wal.startFlush();
    this.heartbeat(this.leading);
  }

  flushedMore(): void {
    const { leading } = this;
    if (leading !== null) {
      if (this.electRequest !== null && this.wal.disk.flushed > leading.begin.index) {
        const requestId = this.electRequest;
        this.electRequest = null;
        this.server.state = "elected";
        this.host.respond(requestId, {
          ok: true,
          position: { term: asTerm(leading.term), lsn: lsn(leading.begin.lsn) },
        });
        this.host.changed();
      }
      this.evaluate();
    }
  }

  caughtUp(): void {
    if (
      this.leading !== null &&
      this.server.state === "elected" &&
      this.wal.limitLsn >= this.leading.begin.lsn
    ) {
      this.becomeLeader(this.leading);
    }
  }

  /** The term record is durable and replayed: out of recovery, and the ruleset of the term goes into the log. */
  private becomeLeader(leading: Leading): void {
    this.server.state = "leader";
    this.server.inRecovery = false;
    const record = this.wal.append(leading.term, { kind: "ruleset", ruleset: leading.ruleset });
    leading.pending = { record, rule: leading.rule, requestId: null };
    this.wal.startFlush();
    this.host.changed();
  }

  stopLeading(code: string): void {
    const { leading } = this;
    if (leading === null) {
      return;
    }
    this.leading = null;
    if (this.electRequest !== null) {
      this.server.refuse(this.electRequest, code);
      this.electRequest = null;
    }
    for (const requestId of [leading.pending?.requestId, leading.quiesceRequest]) {
      if (requestId !== null && requestId !== undefined) {
        this.server.refuse(requestId, code);
      }
    }
    for (const { write } of leading.writes) {
      this.host.finishWrite(write, null);
    }
    for (const { answer } of leading.reads) {
      answer(null);
    }
  }

  // ---- writes, and the commands that only a leader takes

  write(write: number): void {
    const { leading } = this;
    if (leading === null || !leading.admits || leading.quiesced) {
      this.host.finishWrite(write, null);
      return;
    }
    const record = this.wal.append(leading.term, { kind: "data", write });
    leading.writes.push({ write, record });
    this.wal.startFlush();
  }

  changeRuleset(requestId: string, command: Extract<ControlCommand, { cmd: "ruleset" }>): void {
    const { leading } = this;
    const rule = parseRule(command.rule);
    const ruleset = parseRuleset(command.ruleset.text);
    if (!rule.ok || !ruleset.ok) {
      this.server.refuse(requestId, "bad_request");
      return;
    }
    if (leading === null || leading.term !== command.term || !leading.admits || leading.pending !== null) {
      this.server.refuse(requestId, "wrong_state");
      return;
    }
    // The real one refuses every version that doesn't rise. Within an era, the protocol must do without that.
    if (isOfLaterEra(this.wal.appliedRuleset?.version ?? 0, ruleset.ruleset.version)) {
      this.server.refuse(requestId, "bad_request");
      return;
    }
    const record = this.wal.append(leading.term, { kind: "ruleset", ruleset: ruleset.ruleset });
    leading.pending = { record, rule: rule.rule, requestId };
    this.wal.startFlush();
  }

  private settlePending(leading: Leading): void {
    const { pending } = leading;
    if (pending === null || pending.record.lsn > this.wal.limitLsn) {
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

  quiesce(requestId: string, on: boolean, timeoutMs: number): void {
    const { leading } = this;
    if (leading === null || !leading.admits) {
      this.server.refuse(requestId, "wrong_state");
      return;
    }
    leading.quiesced = on;
    if (!on) {
      this.host.respond(requestId, { ok: true, lsn: lsn(this.wal.limitLsn) });
      return;
    }
    if (leading.quiesceRequest !== null) {
      this.server.refuse(leading.quiesceRequest, "superseded");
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

  private answerQuiesce(leading: Leading): void {
    if (leading.quiesceRequest !== null && leading.writes.length === 0) {
      const requestId = leading.quiesceRequest;
      leading.quiesceRequest = null;
      this.host.respond(requestId, { ok: true, lsn: lsn(lastLsn(this.wal.disk.records)) });
    }
  }

  // ---- the commit LSN

  onAck(ack: Extract<StreamMessage, { kind: "ack" }>): void {
    const follower = this.senders.followerOf(ack.conn);
    if (follower === undefined || this.leading === null) {
      return;
    }
    follower.repliedAtMs = this.host.nowMs();
    follower.beat = Math.max(follower.beat, ack.beat);
    follower.flushed = Math.max(follower.flushed, ack.flushed);
    this.leading.speakers.acknowledged(follower.life, countUpTo(this.wal.disk.records, follower.flushed));
    this.evaluate();
    for (const each of this.senders.followers) {
      if (!each.member) {
        this.senders.stream(each);
      }
    }
  }

  private evaluate(): void {
    const { leading } = this;
    if (leading === null || this.server.state === "candidate") {
      return;
    }
    const durable = this.durableLsn(leading);
    // Entries of older terms become durable only through the term record (Raft's figure 8).
    if (durable < leading.begin.lsn || durable <= this.wal.limitLsn) {
      this.answerReads(leading);
      return;
    }
    const { records } = this.wal.disk;
    const count = countUpTo(records, durable);
    this.host.checker.committedUpTo(this.host.id, leading.term, records, count);
    // In bytes, it may lie inside a record; what is applied ends with a whole one.
    this.wal.limitLsn = durable;
    this.wal.apply();
    if (this.server.state === "elected" && this.wal.replaySteps === 0) {
      this.becomeLeader(leading);
    }
    this.settlePending(leading);
    while (leading.writes.length > 0 && (leading.writes[0]?.record.lsn ?? 0) <= this.wal.limitLsn) {
      const done = leading.writes.shift();
      if (done !== undefined) {
        this.host.finishWrite(done.write, done.record.lsn);
      }
    }
    this.answerQuiesce(leading);
    this.answerReads(leading);
    if (this.leading === leading && this.wal.limitLsn < durable) {
      this.evaluate();
    }
  }

  /** The commit LSN: every rule that counts, from the ruleset record on the new one too. */
  private durableLsn(leading: Leading): number {
    const { records, flushed } = this.wal.disk;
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
      const speaker = leaf.id === this.host.id ? null : leading.speakers.of(this.senders.followers, leaf);
      if (speaker !== null) {
        said.set(leaf.id, lsn(what(speaker)));
      }
    }
    return Number(commitLsn(rule, said));
  }

  /** Why a member that streams doesn't count, as the status tells it. */
  ignored(leading: Leading, { node, life }: Follower): string | null {
    const named = [leading.rule, ...leading.joint]
      .flatMap(leavesOf)
      .filter((leaf) => leaf.id === node && leaf.life !== undefined);
    const other = named.length > 0 && named.every((leaf) => leaf.life !== life);
    return other ? "other_life" : leading.speakers.trouble(life);
  }

  /** D: nothing before the term record is durable. */
  publishable(): number {
    const { leading } = this;
    return leading === null || this.wal.limitLsn < leading.begin.lsn ? 0 : this.wal.limitLsn;
  }

  // ---- heartbeats, and the reads that wait for them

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
    const knows = this.wal.limitLsn >= leading.begin.lsn;
    const confirmed = sent === undefined || !knows ? null : { beat, trueMs: sent.trueMs };
    for (const follower of this.senders.followers) {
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

  /** The newest round that a quorum has confirmed under every rule that counts. */
  private confirmedBeat(leading: Leading): number {
    const under = (rule: Rule): number => this.under(leading, rule, leading.beat, ({ beat }) => beat);
    return Math.min(...[leading.rule, ...leading.joint].map(under));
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
      answer(this.wal.appliedLsn);
    } else {
      this.readLeader(answer);
    }
  }

  /** Counted from when the confirmed round was sent, on this machine's own clock. */
  private leaseHolds(leading: Leading): boolean {
    const sent = leading.beats.get(this.confirmedBeat(leading));
    return sent !== undefined && this.host.nowMs() < sent.sentMs + this.host.timing.leaseMs;
  }

  onAsk({ conn, ask }: Extract<StreamMessage, { kind: "ask" }>): void {
    this.readLeader((commit) => {
      const follower = this.senders.followerOf(conn);
      if (commit !== null && follower !== undefined) {
        this.host.send(follower.address, { kind: "told", conn, ask, commit });
      }
    });
  }

  private answerReads(leading: Leading): void {
    if (leading.reads.length === 0) {
      return;
    }
    const confirmed = this.confirmedBeat(leading);
    const ready = leading.reads.filter((read) => read.beat <= confirmed);
    leading.reads = leading.reads.filter((read) => read.beat > confirmed);
    for (const { answer } of ready) {
      answer(this.wal.appliedLsn);
    }
  }
}
