/**
 * On a leader, this computes how much more may be written before a follower that is needed runs out of space. It is
 * pure.
 */
import { type NodeId, parseRule } from "@quorate/consensus";
import { ruleNodes } from "@quorate/consensus/rule.ts";
import type { NodeStatus } from "@quorate/proto";
import { meetsRule, workingNodes } from "../roles.ts";

/**
 * The report of a follower with little space. A follower repeats it, so the report of one that is gone simply
 * expires.
 */
export type FollowerRoom = {
  readonly node: NodeId;
  readonly freeBytes: number;
  readonly minFreeBytes: number;
  readonly flushedLsn: bigint;
  readonly appliedLsn: bigint;
};

export type Allowance = {
  /** These followers set the limit. */
  readonly nodes: readonly NodeId[];
  /** At 0, writes are refused. */
  readonly bytes: number;
  readonly isExhausted: boolean;
};

/**
 * Returns the follower's space above the minimum, once it has the leader's WAL. Replay is assumed to add as much data
 * as it reads WAL.
 */
function spareBytesOf(room: FollowerRoom, end: bigint): number {
  const behind = (lsn: bigint): number => Math.max(0, Number(end - lsn));
  const bytes = room.freeBytes - room.minFreeBytes - behind(room.flushedLsn) - behind(room.appliedLsn);
  // With a tiny allowance most statements would fail, while the status said that writes are accepted.
  return bytes < room.minFreeBytes / 8 ? Math.min(bytes, 0) : bytes;
}

/**
 * Returns null if no follower sets a limit. One machine's disk must not stop the cluster's writes, so a follower that
 * the rule can do without is left to fill up. That isn't done if the writes would stop soon afterwards anyway.
 */
export function allowanceOf(
  status: NodeStatus,
  rooms: readonly FollowerRoom[],
  ownSpareBytes: number,
): Allowance | null {
  if (status.state !== "leader" || rooms.length === 0) {
    return null;
  }
  const parsed = parseRule(status.rule ?? "");
  const [members, working] = [new Set(parsed.ok ? ruleNodes(parsed.rule) : []), workingNodes(status)];
  const tightest = rooms
    .filter(({ node }) => members.has(node) && working.includes(node))
    .map((room) => ({ ...room, spareBytes: spareBytesOf(room, status.flushedLsn ?? 0n) }))
    .sort((a, b) => a.spareBytes - b.spareBytes);
  const needed = tightest.find((_, at) => {
    const lost = tightest.slice(0, at + 1).map(({ node }) => node);
    return !meetsRule(
      status,
      working.filter((node) => !lost.includes(node)),
    );
  });
  const endBytes = Math.min(ownSpareBytes, needed?.spareBytes ?? ownSpareBytes);
  const kept = tightest.filter(
    ({ spareBytes, minFreeBytes }) => spareBytes <= endBytes && spareBytes >= endBytes - 2 * minFreeBytes,
  );
  const [first] = kept;
  if (first === undefined) {
    return null;
  }
  const bytes = Math.max(0, first.spareBytes);
  return {
    nodes: kept
      .filter(({ spareBytes }) => spareBytes <= bytes)
      .map(({ node }) => node)
      .sort(),
    bytes,
    isExhausted: kept.some(({ freeBytes, minFreeBytes }) => freeBytes < minFreeBytes / 4),
  };
}
