/** The WAL receiver of a simulated Postgres: its connection to a leader or to the source of a fetch, and what arrives. */

import { term as asTerm, lsn, type NodeId } from "@quorate/consensus";
import { countUpTo, historyOf, lastLsn, lastTerm } from "../log.ts";
import type { StreamMessage } from "../messages.ts";
import type { PostgresHost, Receiver } from "../postgres-types.ts";
import type { Server } from "./server.ts";
import type { Wal } from "./wal.ts";

export class WalReceiver {
  private readonly host: PostgresHost;
  private readonly server: Server;
  private readonly wal: Wal;
  /** The leader has answered a reader's question for the commit LSN. */
  private readonly told: (ask: number, commit: number) => void;
  receiver: Receiver | null = null;
  #heardAtMs: number | null = null;
  /** When a quorum last confirmed this node's leader, in the world's time. */
  confirmedAtMs = Number.NEGATIVE_INFINITY;

  constructor(server: Server, wal: Wal, told: (ask: number, commit: number) => void) {
    this.host = server.host;
    this.server = server;
    this.wal = wal;
    this.told = told;
  }

  start(
    purpose: "follow" | "fetch",
    leader: NodeId,
    term: number,
    member: boolean,
    requestId: string,
    targetLsn: number,
    targetTerm: number,
  ): void {
    this.receiver = {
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
    this.connect();
  }

  stopReceiver(code: string): void {
    const { receiver } = this;
    if (receiver === null) {
      return;
    }
    if (receiver.conn !== "") {
      this.host.send(receiver.leader, { kind: "closed", conn: receiver.conn });
    }
    this.receiver = null;
    if (receiver.requestId !== "") {
      this.server.refuse(receiver.requestId, code);
    }
  }

  onClosed(conn: string): void {
    const { receiver } = this;
    if (receiver !== null && receiver.conn === conn) {
      receiver.conn = "";
      receiver.streaming = false;
      this.reconnectLater(receiver);
    }
    if (receiver?.conn === "") {
      this.host.changed();
    }
  }

  /** Since a leader's last heartbeat; null: none came over the newest connection. */
  heardAgeMs(): number | null {
    return this.#heardAtMs === null ? null : this.host.nowMs() - this.#heardAtMs;
  }

  connect(): void {
    const { receiver } = this;
    if (receiver === null || receiver.conn !== "" || this.wal.replaying) {
      return;
    }
    if (!this.wal.replayIsFree()) {
      this.reconnectLater(receiver);
      return;
    }
    this.#heardAtMs = null;
    receiver.conn = this.host.newConnection();
    receiver.streaming = false;
    const { purpose, member, term } = receiver;
    const history = historyOf(this.wal.disk.records);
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

  private reconnectLater(receiver: Receiver): void {
    this.host.after(this.host.timing.reconnectMs, () => {
      if (this.receiver === receiver) {
        this.connect();
      }
    });
  }

  onReceived(
    message: Extract<StreamMessage, { kind: "reject" | "welcome" | "wal" | "heartbeat" | "told" }>,
  ): void {
    const { receiver } = this;
    if (receiver === null || receiver.conn !== message.conn) {
      return;
    }
    receiver.heardAtMs = this.host.nowMs();
    if (message.kind === "heartbeat") {
      this.#heardAtMs = receiver.heardAtMs;
      this.confirmedAtMs = message.confirmed?.trueMs ?? this.confirmedAtMs;
    }
    switch (message.kind) {
      case "reject":
        this.onClosed(message.conn);
        return;
      case "welcome":
        receiver.streaming = true;
        this.wal.truncate(message.fork);
        this.wal.cutLimit(receiver.term, message.fork);
        this.acknowledge(receiver);
        this.checkTarget(receiver);
        this.host.changed();
        return;
      case "wal":
        for (const record of message.records) {
          this.host.checker.linked(
            this.host.id,
            this.wal.disk.records[this.wal.disk.records.length - 1],
            record,
          );
          this.wal.disk.records.push(record);
        }
        this.hearCommit(receiver, message.commit);
        this.wal.startFlush();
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

  /** The newest round that a quorum has confirmed, if all that it spoke of is applied. */
  freshRound(): Receiver["fresh"] {
    const { receiver } = this;
    const { records } = this.wal.disk;
    const complete =
      this.wal.applied >= countUpTo(records, this.wal.limitLsn) &&
      // The commit LSN may have come before the log up to it.
      lastLsn(records) >= Math.floor(this.wal.limitLsn);
    return receiver?.streaming === true && complete ? receiver.fresh : null;
  }

  private hearCommit(receiver: Receiver, commit: number): void {
    if (receiver.purpose === "follow" && commit > this.wal.limitLsn) {
      this.wal.limitLsn = commit;
      this.wal.apply();
    }
  }

  flushedMore(): void {
    const { receiver } = this;
    if (receiver?.streaming) {
      this.acknowledge(receiver);
      this.wal.apply();
      this.checkTarget(receiver);
    }
  }

  private acknowledge(receiver: Receiver): void {
    if (receiver.purpose !== "follow") {
      return;
    }
    const { witnessed, checker } = this.host;
    const flushed = lastLsn(this.wal.disk.records, this.wal.disk.flushed) + this.partOfNext();
    checker.acknowledged(witnessed, receiver.term);
    this.host.send(receiver.leader, { kind: "ack", conn: receiver.conn, flushed, beat: receiver.beat });
  }

  /** A flush may end inside a record. */
  private partOfNext(): number {
    const { records, flushed } = this.wal.disk;
    const next = records[flushed];
    return next === undefined ? 0 : this.host.random.below(next.lsn - lastLsn(records, flushed));
  }

  private checkTarget(receiver: Receiver): void {
    const { records, flushed } = this.wal.disk;
    if (receiver.purpose !== "fetch" || this.receiver !== receiver || flushed < records.length) {
      return;
    }
    if (lastLsn(records) === receiver.targetLsn && lastTerm(records) === receiver.targetTerm) {
      this.host.send(receiver.leader, { kind: "closed", conn: receiver.conn });
      this.receiver = null;
      this.server.state = "fenced";
      this.host.respond(receiver.requestId, {
        ok: true,
        position: { term: asTerm(lastTerm(records)), lsn: lsn(lastLsn(records)) },
      });
      this.host.changed();
    }
  }
}
