/** A shard, as one distributed transaction meets it. What its quorum has survives a leader change; open branches don't. */
import type { CommitEvent, InDoubt, Order } from "@quorate/sharding";
import type { Core } from "./bugs.ts";

/** "failed": a statement has raised an error, and the gateway hasn't noticed. */
export type Branch = "open" | "failed" | "prepared" | "committed" | "aborted";

/** An answer that isn't about a shard yet. */
export type Answer = CommitEvent extends infer Each
  ? Each extends unknown
    ? Omit<Each, "shard">
    : never
  : never;

const tag = (text: string): Answer => ({ kind: "tag", tag: text });

export class Shard {
  readonly name: string;
  readonly hasId: boolean;
  /** Its system identifier. */
  cluster: string;
  branch: Branch;
  /** The name under which the branch was prepared. */
  doubt: InDoubt | undefined;
  row: "committed" | "aborted" | undefined;
  keptSinceMs = 0;
  /** A branch without an ID has shown that it lives. */
  confirmed = false;
  /** Rises with each new leader. Connections of an older one are gone. */
  term = 1;
  downUntilMs = 0;
  /** When this leader first saw the branch prepared. */
  seenAtMs = 0;

  constructor(name: string, cluster: string, hasId: boolean, branch: Branch) {
    this.name = name;
    this.cluster = cluster;
    this.hasId = hasId;
    this.branch = branch;
  }

  /** The gateway's connection has ended. */
  disconnect(): void {
    if (this.branch === "open" || this.branch === "failed") {
      this.branch = "aborted";
    }
  }

  changeLeader(untilMs: number): void {
    this.disconnect();
    this.term += 1;
    this.downUntilMs = Math.max(this.downUntilMs, untilMs);
    this.seenAtMs = this.downUntilMs;
  }

  /** Old decisions are removed. */
  forget(beforeMs: number): void {
    this.keptSinceMs = beforeMs;
    this.row = undefined;
  }

  finish(committed: boolean): Answer {
    if (this.branch !== "prepared") {
      return { kind: "error" };
    }
    this.branch = committed ? "committed" : "aborted";
    return tag(committed ? "COMMIT PREPARED" : "ROLLBACK PREPARED");
  }

  /** What a question to this decider returns in the end. */
  verdict(core: Core, doubt: InDoubt, question: "ask" | "settle", asker: string) {
    if (core.verdictOf(doubt, question, asker, this) === "abort it") {
      this.row = "aborted";
    }
    return core.verdictOf(doubt, question, asker, this);
  }

  carryOut(core: Core, order: Order, doubt: InDoubt, nowMs: number): Answer {
    switch (order) {
      case "prepare":
      case "release":
      case "commit":
      case "decide":
        return this.#end(core, order, doubt, nowMs);
      case "confirm":
        this.confirmed = this.branch === "open";
        return this.confirmed ? tag("SELECT 1") : { kind: "error" };
      case "rollback":
        this.disconnect();
        return tag("ROLLBACK");
      case "commit prepared":
      case "rollback prepared":
        return this.finish(order === "commit prepared");
      case "settle": {
        const verdict = this.verdict(core, doubt, "settle", doubt.participant);
        return verdict === "unknowable"
          ? { kind: "error" }
          : { kind: "settled", committed: verdict === "committed" };
      }
      default:
        return order satisfies never;
    }
  }

  #end(core: Core, order: Order, doubt: InDoubt, nowMs: number): Answer {
    const { branch } = this;
    if (branch !== "open") {
      this.disconnect();
      return branch === "failed" ? tag("ROLLBACK") : { kind: "lost" };
    }
    if (order === "decide") {
      if ((core.uniqueKey && this.row !== undefined) || !core.mayDecide(doubt, this)) {
        this.branch = "aborted";
        return { kind: "error" };
      }
      this.row = "committed";
    }
    if (order === "prepare") {
      this.doubt = doubt;
      this.seenAtMs = nowMs;
    }
    this.branch = order === "prepare" ? "prepared" : "committed";
    return tag(order === "prepare" ? "PREPARE TRANSACTION" : "COMMIT");
  }
}
