/** The WAL senders of a simulated Postgres: who follows or fetches from it, and how much of the log each one gets. */

import type { NodeId, NodeView } from "@quorate/consensus";
import { countUpTo, forkOf, historyOf } from "../log.ts";
import type { StreamMessage } from "../messages.ts";
import type { Follower, Leading, PostgresHost } from "../postgres-types.ts";
import type { Wal } from "./wal.ts";

export class WalSenders {
  private readonly host: PostgresHost;
  private readonly wal: Wal;
  /** The commit LSN that followers may be told. */
  private readonly publishable: () => number;
  followers: Follower[] = [];
  /** Which nodes asked for WAL that was removed, and when. */
  readonly #refused = new Map<NodeId, number>();

  constructor(host: PostgresHost, wal: Wal, publishable: () => number) {
    this.host = host;
    this.wal = wal;
    this.publishable = publishable;
  }

  /** `leading`: the term that this node leads, if any. */
  accept(from: string, hello: Extract<StreamMessage, { kind: "hello" }>, leading: Leading | null): void {
    const { records } = this.wal.disk;
    const fork = forkOf(hello.history, historyOf(records, this.wal.sendable));
    if (hello.purpose === "follow" && countUpTo(records, fork) < this.wal.disk.oldest) {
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
      begunBeat: leading?.beat ?? 0,
      sent: countUpTo(records, fork),
      flushed: 0,
      beat: 0,
      repliedAtMs: this.host.nowMs(),
    };
    this.followers.push(follower);
    if (hello.member) {
      leading?.speakers.introduced(hello.life, hello.conn, follower.sent);
    }
    this.host.send(from, { kind: "welcome", conn: hello.conn, fork });
    this.stream(follower);
    this.host.changed();
  }

  /** Members get what is on this disk or on its way there. Others get only what is committed. */
  stream(follower: Follower): void {
    const { records, flushed } = this.wal.disk;
    const upTo = follower.member
      ? this.wal.sendable
      : Math.min(flushed, countUpTo(records, this.wal.limitLsn));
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

  streamToAll(): void {
    for (const follower of this.followers) {
      this.stream(follower);
    }
  }

  followerOf(conn: string): Follower | undefined {
    return this.followers.find((each) => each.conn === conn);
  }

  /** False: it was no follower's connection. */
  onClosed(conn: string): boolean {
    const before = this.followers.length;
    this.followers = this.followers.filter((follower) => follower.conn !== conn);
    return before !== this.followers.length;
  }

  closeAll(): void {
    for (const follower of this.followers) {
      this.host.send(follower.address, { kind: "closed", conn: follower.conn });
    }
    this.followers = [];
  }

  refusals(): NonNullable<NodeView["refused"]> {
    const nowMs = this.host.nowMs();
    return [...this.#refused].map(([node, atMs]) => ({ node, ageMs: nowMs - atMs }));
  }
}
