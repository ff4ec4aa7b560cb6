/** What is left of a cluster, as this node sees it, and what would be lost without the rest. It changes nothing. */
import { once } from "node:events";
import { connect } from "node:net";
import { defaultSegmentBytes, segmentNumber, timelineOf } from "@quorate/backup/wal-archive.ts";
import { hostPort } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  type FenceReport,
  formatLsn,
  lsn,
  type NodeId,
  type Remnant,
  type Ruleset,
  whyUnable,
} from "@quorate/consensus";
import { termsOf } from "@quorate/consensus/era-witnesses.ts";
import { connectSidecar, type NodeStatus } from "@quorate/proto";
import { addressesOf, type NodeAddress } from "@quorate/proto/coordination/addresses.ts";
import type { ReplyOf } from "@quorate/proto/management.ts";
import { askPostgres } from "../cluster/cluster-settings.ts";
import { followsLeader, hasComeUp, leadsWithQuorum } from "../roles.ts";
import type { ArchiveEnd } from "./archive-end.ts";

export type Sighted = { readonly remnant: Remnant; readonly status?: NodeStatus };

const askTimeoutMs = 4_000;

/** The record also has observers, and machines that are joining. */
export function placesOf(record: ClusterRecord, rulesets: readonly Ruleset[]): NodeAddress[] {
  const recorded = record.nodes.map(({ id, host, ports }) => ({
    id,
    host,
    port: ports.postgres,
    grpc: hostPort(host, ports.grpc),
  }));
  const byId = new Map<NodeId, NodeAddress>(
    [...addressesOf(rulesets), ...recorded].map((each) => [each.id, each]),
  );
  return [...byId.values()];
}

async function takesConnections(host: string, port: number, timeoutMs: number): Promise<boolean> {
  const socket = connect(port, host);
  const takes = await once(socket, "connect", { signal: AbortSignal.timeout(timeoutMs) }).then(
    () => true,
    () => false,
  );
  socket.on("error", () => undefined).destroy();
  return takes;
}

export function sightedBy(status: NodeStatus): Sighted {
  const { node: id, postgres, state, incarnation, aside, position } = status;
  const isReady = postgres === "running" && (hasComeUp(status) || state === "leader");
  const kind = postgres === "absent" || postgres === "cloning" ? "empty" : isReady ? "ready" : "down";
  const lives = aside.map((each) => each.incarnation);
  const hears = (followsLeader({ ...status, consistent: true }) && status.leader) || undefined;
  const role = { commits: leadsWithQuorum(status), hears, isStopped: status.operatorStopped };
  const isUnfit = whyUnable(status, "lead") !== undefined || status.diskFull !== null;
  return {
    status,
    remnant: { id, kind, incarnation, aside: lives, position, isUnfit, ...termsOf(status), ...role },
  };
}

export async function sight(
  { id, host, port, grpc }: NodeAddress,
  timeoutMs = askTimeoutMs,
): Promise<Sighted> {
  const client = connectSidecar(grpc);
  const ports = [port, Number(grpc.slice(grpc.lastIndexOf(":") + 1))];
  const [status, ...open] = await Promise.all([
    client.getStatus({ deadlineMs: timeoutMs }).catch(() => undefined),
    ...ports.map((each) => takesConnections(host, each, timeoutMs)),
  ]);
  client.close();
  if (status?.node === id) {
    return sightedBy(status);
  }
  const taken = ports.find((_, at) => open[at]);
  return {
    remnant:
      taken === undefined ? { id, kind: "silent" } : { id, kind: "alive", address: hostPort(host, taken) },
  };
}

/** It has replayed all of its log, so no other rules can wait there. */
export const hasNoTail = ({ inRecovery, appliedLsn, flushedLsn }: NodeStatus): boolean =>
  !inRecovery || (appliedLsn !== null && flushedLsn !== null && appliedLsn >= flushedLsn);

/**
 * Returns the texts of the rulesets in this node's WAL beyond the applied one, oldest first, or undefined if they
 * aren't known.
 */
export function tailOf(own: NodeStatus, scanned: FenceReport | undefined): string[] | undefined {
  if (own.state === "fenced" && scanned !== undefined && scanned.position.lsn === own.flushedLsn) {
    const applied = own.ruleset?.version ?? 0;
    return scanned.tailRulesets.flatMap(({ version, text }) => (version > applied ? text : []));
  }
  return hasNoTail(own) ? (own.pending === null ? [] : [own.pending.text]) : undefined;
}

/**
 * Returns the time of this node's last replayed commit, or null if it has replayed none since its start or doesn't
 * answer.
 */
async function lastCommitAt(config: SidecarConfig): Promise<string | null> {
  const sql = "select pg_last_xact_replay_timestamp() as at where pg_is_in_recovery()";
  const late = new Promise<[]>((resolve) => setTimeout(resolve, askTimeoutMs, []).unref());
  const [row] = await Promise.race([askPostgres(config, sql).catch(() => []), late]);
  return row?.["at"] instanceof Date ? row["at"].toISOString() : null;
}

export async function lossOf(
  config: SidecarConfig,
  survivors: readonly NodeStatus[],
  archive: ArchiveEnd | "none" | "unknown",
  byRules: "none" | "none unless they have changed" | "some",
): Promise<NonNullable<ReplyOf<"planRecovery">["loss"]>> {
  const term = Math.max(...survivors.map((each) => each.term));
  const newest = survivors.filter((each) => each.term === term);
  const end = newest.reduce(
    (highest, { flushedLsn }) => (flushedLsn !== null && flushedLsn > highest ? flushedLsn : highest),
    lsn(0),
  );
  const last = typeof archive === "object" ? archive.last : undefined;
  const isAhead =
    last !== undefined &&
    (timelineOf(last.name) > Math.max(...survivors.map((each) => each.promisedTerm)) ||
      (segmentNumber(last.name, defaultSegmentBytes) + 1n) * BigInt(defaultSegmentBytes) > end);
  const hasLed = newest.some(({ state }) => state === "leader");
  return {
    isNone: byRules === "none",
    dependsOnRules: byRules === "none unless they have changed",
    endLsn: formatLsn(end),
    hasLed,
    lastCommitAt: hasLed ? null : await lastCommitAt(config),
    archive: typeof archive === "string" ? archive : isAhead ? "ahead" : "behind",
    archivedAt: last === undefined ? null : new Date(last.archivedAtMs).toISOString(),
  };
}
