/**
 * A model of a patched Postgres with the extension, as sidecar/control-socket.md promises it: log, fence, grant,
 * term record, quorum, replay limit, restart. It decides nothing that the sidecar should decide.
 *
 * This file has the control socket, and connects the parts in postgres/.
 */

import {
  term as asTerm,
  type ControlCommand,
  type ExtensionState,
  leaseLeftMs,
  lsn,
  type NodeId,
  type NodeView,
  parseRule,
  parseRuleset,
  type Ruleset,
} from "@quorate/consensus";
import { type LogRecord, lastLsn, lastTerm } from "./log.ts";
import type { StreamMessage } from "./messages.ts";
import { Leader } from "./postgres/leader.ts";
import { WalReceiver } from "./postgres/receiver.ts";
import { WalSenders } from "./postgres/senders.ts";
import { Server } from "./postgres/server.ts";
import { StandbyReads } from "./postgres/standby-reads.ts";
import { Wal } from "./postgres/wal.ts";
import type { Disk, Follower, LeaderRead, Leading, PostgresHost, Receiver } from "./postgres-types.ts";

export class Postgres {
  readonly host: PostgresHost;
  readonly disk: Disk;
  private readonly server: Server;
  private readonly wal: Wal;
  private readonly senders: WalSenders;
  private readonly leader: Leader;
  private readonly walReceiver: WalReceiver;
  private readonly reads: StandbyReads;
  fenceTerm = 0;
  /**
   * `sessions`: it is in one of the states of docs/internals/protocol.md#what-an-election-needs, in which it accepts no session, but peers.
   * `logins`: it refuses peers, for a reason that nobody has foreseen.
   */
  refuses: "sessions" | "logins" | null = null;
  readonly #startedAtMs: number;
  private fenceRequests: { requestId: string; term: number }[] = [];
  #upToDate = false;

  constructor(host: PostgresHost, disk: Disk) {
    this.host = host;
    this.disk = disk;
    this.#startedAtMs = host.nowMs();
    this.server = new Server(host);
    this.wal = new Wal(host, disk, {
      flushBegun: (upTo) => {
        if (this.state === "leader") {
          this.wal.announce(upTo);
          this.senders.streamToAll();
        }
      },
      flushedMore: () => this.flushedMore(),
      appliedMore: () => this.reads.appliedMore(),
      replayed: () => this.walReceiver.connect(),
      caughtUp: () => this.leader.caughtUp(),
    });
    this.senders = new WalSenders(host, this.wal, () => this.leader.publishable());
    this.leader = new Leader(this.server, this.wal, this.senders);
    this.walReceiver = new WalReceiver(this.server, this.wal, (ask, commit) => this.reads.told(ask, commit));
    this.reads = new StandbyReads(host, this.wal, this.walReceiver);
    host.after(host.timing.startMs, () => {
      if (this.state === "starting") {
        this.server.state = "fenced";
        host.changed();
      }
    });
  }

  // ---- clients

  write(write: number): void {
    this.leader.write(write);
  }

  readLeader(answer: LeaderRead["answer"]): void {
    this.leader.readLeader(answer);
  }

  changeNothing(answer: LeaderRead["answer"]): void {
    this.leader.changeNothing(answer);
  }

  readLeased(answer: LeaderRead["answer"]): void {
    this.leader.readLeased(answer);
  }

  readSession(read: number, least: number): void {
    this.reads.readSession(read, least);
  }

  readAsked(read: number): void {
    this.reads.readAsked(read);
  }

  readBounded(read: number, boundMs: number): void {
    this.reads.readBounded(read, boundMs);
  }

  endReads(): void {
    this.reads.endReads();
  }

  /** An idle reader on a follower. */
  hold(ms: number): void {
    if (this.receiver?.streaming === true) {
      this.wal.hold(ms);
    }
  }

  // ---- what its machine and the witness see

  get state(): ExtensionState {
    return this.server.state;
  }

  get inRecovery(): boolean {
    return this.server.inRecovery;
  }

  get limitLsn(): number {
    return this.wal.limitLsn;
  }

  get applied(): number {
    return this.wal.applied;
  }

  get appliedLsn(): number {
    return this.wal.appliedLsn;
  }

  get appliedRuleset(): Ruleset | null {
    return this.wal.appliedRuleset;
  }

  get replaying(): boolean {
    return this.wal.replaying;
  }

  get followers(): Follower[] {
    return this.senders.followers;
  }

  get leading(): Leading | null {
    return this.leader.leading;
  }

  get receiver(): Receiver | null {
    return this.walReceiver.receiver;
  }

  /** Since it started, it has applied all that was committed at some time since. */
  get upToDate(): boolean {
    this.#upToDate ||= this.leading?.admits === true || this.walReceiver.freshRound() !== null;
    return this.#upToDate;
  }

  private upMs(): number {
    const recovers = this.state === "starting" || this.replaying || !this.wal.isConsistent;
    const isOpen = !recovers && this.refuses !== "sessions";
    return isOpen ? this.host.nowMs() - this.#startedAtMs : 0;
  }

  // ---- commands of the control socket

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
        this.leader.changeRuleset(requestId, command);
        return;
      case "quiesce":
        this.leader.quiesce(requestId, command.on, command.timeoutMs);
        return;
      default:
        command satisfies never;
    }
  }

  private fence(requestId: string, fenceTerm: number): void {
    if (fenceTerm < this.fenceTerm) {
      this.server.refuse(requestId, "stale_term");
      return;
    }
    this.raiseFence(fenceTerm);
    // The report names only what is on disk: flush first, whatever the receiver has written.
    this.fenceRequests.push({ requestId, term: fenceTerm });
    this.wal.startFlush();
    this.answerFences();
  }

  private raiseFence(fenceTerm: number): void {
    if (fenceTerm <= this.fenceTerm) {
      return;
    }
    this.fenceTerm = fenceTerm;
    if (this.receiver !== null) {
      this.walReceiver.stopReceiver("superseded");
    }
    if (this.leading !== null) {
      this.leader.stopLeading("superseded");
    }
    this.senders.closeAll();
    if (this.state !== "starting") {
      this.server.state = "fenced";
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
        this.server.refuse(requestId, "superseded");
        continue;
      }
      const { records, flushed, limit, lostUpTo } = this.disk;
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
          ...(flushed < limit &&
            lostUpTo !== undefined && { lostUpTo: { term: asTerm(lostUpTo.term), lsn: lsn(lostUpTo.lsn) } }),
          ruleset: this.wal.rulesetTexts(0, this.applied).at(-1) ?? null,
          tailRulesets: this.wal.rulesetTexts(this.applied, flushed),
          inRecovery: this.inRecovery,
          leaseMs: leaseLeftMs(this.host.timing.leaseMs, this.walReceiver.heardAgeMs()),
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
      this.server.refuse(requestId, problem);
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
    this.walReceiver.stopReceiver("superseded");
    this.server.state = "follower";
    this.walReceiver.start("follow", leader, grantTerm, member, "", 0, 0);
    this.host.respond(requestId, { ok: true });
    this.host.changed();
  }

  private fetch(requestId: string, command: Extract<ControlCommand, { cmd: "fetch" }>): void {
    const problem = this.grantProblem(command.term);
    if (problem !== null) {
      this.server.refuse(requestId, problem);
      return;
    }
    if (lastTerm(this.disk.records) >= command.term) {
      this.server.refuse(requestId, "wrong_state");
      return;
    }
    this.raiseFence(command.term);
    this.walReceiver.stopReceiver("superseded");
    this.server.state = "fetching";
    const { term: targetTerm, lsn: targetLsn } = command.target;
    this.walReceiver.start(
      "fetch",
      command.from,
      command.term,
      true,
      requestId,
      Number(targetLsn),
      targetTerm,
    );
    this.host.changed();
  }

  private elect(requestId: string, command: Extract<ControlCommand, { cmd: "elect" }>): void {
    if (!this.wal.replayIsFree()) {
      this.host.after(20, () => this.elect(requestId, command));
      return;
    }
    const problem = this.grantProblem(command.term) ?? (this.wal.isConsistent ? null : "not_consistent");
    if (problem !== null) {
      this.server.refuse(requestId, problem);
      return;
    }
    const ruleset = parseRuleset(command.ruleset.text);
    const rules = [command.rule, ...command.joint].map((text) => parseRule(text));
    const [rule, ...joint] = rules.map((parsed) => (parsed.ok ? parsed.rule : null));
    if (!ruleset.ok || rule === null || rule === undefined || joint.includes(null)) {
      this.server.refuse(requestId, "bad_request");
      return;
    }
    const { records } = this.disk;
    if (lastTerm(records) >= command.term) {
      this.server.refuse(requestId, "wrong_state");
      return;
    }
    this.raiseFence(command.term);
    this.walReceiver.stopReceiver("superseded");
    this.host.checker.elected(this.host.id, command.term, records);
    this.wal.cutLimit(command.term, lastLsn(records));
    this.leader.begin(
      requestId,
      command.term,
      rule,
      joint.filter((item) => item !== null),
      ruleset.ruleset,
    );
    this.host.changed();
  }

  private flushedMore(): void {
    this.leader.flushedMore();
    this.walReceiver.flushedMore();
    this.senders.streamToAll();
    if (this.fenceRequests.length > 0) {
      this.answerFences();
    }
  }

  // ---- messages of other nodes, and the status

  receive(from: string, message: StreamMessage): void {
    switch (message.kind) {
      case "hello":
        this.onHello(from, message);
        return;
      case "ack":
        this.leader.onAck(message);
        return;
      case "ask":
        this.leader.onAsk(message);
        return;
      case "closed":
        if (this.senders.onClosed(message.conn)) {
          this.host.changed();
        }
        this.walReceiver.onClosed(message.conn);
        return;
      case "reject":
      case "welcome":
      case "wal":
      case "heartbeat":
      case "told":
        this.walReceiver.onReceived(message);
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
    this.senders.accept(from, hello, this.leading);
  }

  view(): Omit<NodeView, "postgres" | "promisedTerm" | "wasLeader" | "operatorStopped" | "incarnation"> {
    const { receiver, leading } = this;
    const nowMs = this.host.nowMs();
    return {
      // A server that isn't consistent answers a fence and serves its log like a fenced one, but doesn't call itself so.
      state: this.state === "fenced" && !this.wal.isConsistent ? "starting" : this.state,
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
          ignored: leading === null ? null : this.leader.ignored(leading, follower),
          timeline: asTerm(leading?.term ?? 0),
          replyAgeMs: nowMs - follower.repliedAtMs,
          flushedLsn: lsn(follower.flushed),
        })),
      stalenessMs: this.host.trueMs() - this.walReceiver.confirmedAtMs,
      refused: this.senders.refusals(),
      oldestLsn: leading === null ? null : lsn(lastLsn(this.disk.records, this.disk.oldest)),
      ruleset: this.appliedRuleset,
      ledTerm: this.wal.ledTerm,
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
