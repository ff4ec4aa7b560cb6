/** What a coordinator gets to see of this node, from what the sidecar knows. Pure. */

import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { type Delays, formatRuleset, type Promised, type Ruleset, type Term, term } from "@quorate/consensus";
import type { Aside, Clone, NodeStatus, PostgresState } from "@quorate/proto";
import type { ControlStatus } from "./control-protocol.ts";
import type { FollowTarget } from "./node-memory.ts";
import { followsLeader } from "./roles.ts";

export type StatusParts = {
  readonly config: SidecarConfig;
  readonly sidecarVersion: string;
  readonly seq: number;
  readonly phase: PostgresState;
  readonly pid: number | null;
  readonly lastExit: string | null;
  /** The term that this node obeys, even if it isn't on disk yet. It explains why the node refuses a leader. */
  readonly promise: Promised | null;
  readonly incarnation: string | null;
  readonly operatorStopped: boolean;
  readonly ledTerm: Term;
  readonly sleep?: NodeStatus["sleep"];
  /** This is the ruleset from before a suspension. */
  readonly keptRuleset?: NodeStatus["ruleset"];
  /** See settledRuleset(). */
  readonly settled?: Ruleset | undefined;
  /** The last that was heard from Postgres, in this or an earlier run. */
  readonly control: ControlStatus | null;
  readonly controlAgeMs: number | null;
  readonly diskStuckMs: number;
  readonly delays: Delays;
  readonly diskFull: string | null;
  readonly disk?: NodeStatus["disk"];
  readonly systemIdentifier: string | null;
  readonly clone: Clone | null;
  readonly damage: string | null;
  readonly pages?: NodeStatus["pages"];
  readonly checks?: NodeStatus["checks"];
  readonly warnings?: NodeStatus["warnings"];
  readonly job?: NodeStatus["job"];
  readonly leftFor?: string | undefined;
  readonly aside: readonly Aside[];
  readonly backup?: BackupReport | undefined;
  readonly slots?: readonly string[] | undefined;
  readonly allSlots?: NodeStatus["allSlots"];
};

/** Postgres may be starting or running without having said anything yet. */
function answers(phase: PostgresState): boolean {
  return phase === "running" || phase === "stopping";
}

/** The term that it takes part in; without a grant (freshly started, down) the newest that it took part in. */
function termOf({ control, ledTerm }: StatusParts): Term {
  return term(Math.max(control?.term ?? 0, control?.position?.term ?? 0, ledTerm));
}

/** A ruleset that was in force stays known while Postgres is down. */
function rulesetOf({ control, keptRuleset, settled }: StatusParts): NodeStatus["ruleset"] {
  const applied = control?.ruleset ?? keptRuleset ?? null;
  return applied !== null && settled !== undefined && applied.version < settled.version
    ? { version: settled.version, text: formatRuleset(settled) }
    : applied;
}

export function nodeStatus(parts: StatusParts): NodeStatus {
  const { config, promise, ledTerm } = parts;
  const control = answers(parts.phase) ? parts.control : null;
  const ofNode = termOf(parts);
  const leads = control !== null && (control.state === "leader" || control.state === "elected");
  return {
    node: config.node.id,
    zone: config.node.zone,
    region: config.node.region,
    cluster: config.cluster,
    host: config.host,
    pgPort: config.ports.postgres,
    grpcPort: config.ports.grpc,
    httpPort: config.ports.http,
    postgres: parts.phase,
    state: control?.state ?? null,
    term: ofNode,
    promisedTerm: promise?.term ?? term(0),
    promisedTo: promise?.coordinator ?? null,
    fenceTerm: control?.fenceTerm ?? term(0),
    pid: parts.pid,
    inRecovery: control?.inRecovery ?? true,
    consistent: control?.consistent ?? false,
    position: control?.position ?? null,
    termStartLsn: control?.termStartLsn ?? null,
    oldestLsn: control?.oldestLsn ?? null,
    commitLsn: control?.commitLsn ?? null,
    receivedLsn: control?.receivedLsn ?? null,
    flushedLsn: control?.flushedLsn ?? null,
    appliedLsn: control?.appliedLsn ?? null,
    rule: control?.rule ?? null,
    joint: control?.joint ?? [],
    ruleset: rulesetOf(parts),
    pending: control?.pending ?? null,
    leader: control?.leader ?? null,
    receiver: control?.receiver ?? null,
    followers: control?.followers ?? [],
    refused: control?.refused ?? [],
    quiesced: control?.quiesced ?? false,
    waiting: control?.waiting ?? 0,
    systemIdentifier: control?.systemIdentifier ?? parts.systemIdentifier,
    seq: parts.seq,
    lastExit: parts.lastExit,
    operatorStopped: parts.operatorStopped,
    sidecarVersion: parts.sidecarVersion,
    wasLeader: !leads && ledTerm > 0 && ledTerm === ofNode,
    clone: parts.clone,
    damage: parts.damage,
    aside: parts.aside,
    // A node without data reports no incarnation.
    incarnation: parts.phase === "absent" || parts.phase === "cloning" ? null : parts.incarnation,
    controlAgeMs: control === null ? null : parts.controlAgeMs,
    diskStuckMs: parts.diskStuckMs,
    delays: parts.delays,
    diskFull: parts.diskFull,
    ...(parts.disk === undefined ? {} : { disk: parts.disk }),
    ...(parts.sleep === undefined ? {} : { sleep: parts.sleep }),
    ...(parts.pages === undefined ? {} : { pages: parts.pages }),
    ...(parts.checks === undefined ? {} : { checks: parts.checks }),
    ...(parts.warnings?.length ? { warnings: parts.warnings } : {}),
    ...(control?.inRecovery && control.stalenessMs !== null
      ? { stalenessMs: Math.round(control.stalenessMs) }
      : {}),
    ...(parts.job !== undefined && control?.state === "leader" ? { job: parts.job } : {}),
    ...(parts.leftFor !== undefined && { leftFor: parts.leftFor }),
    ...(control?.awaitsSnapshot === true && { awaitsSnapshot: true }),
    ...(control?.lastError !== undefined && { lastError: control.lastError.replace(/\s+/g, " ").trim() }),
    ...(parts.slots === undefined ? {} : { slots: parts.slots }),
    ...(parts.allSlots === undefined ? {} : { allSlots: parts.allSlots }),
    ...(parts.backup === undefined ? {} : { backup: JSON.stringify(parts.backup) }),
  };
}

/**
 * Tells gateways where the leader is, in case they can't reach its sidecar. A candidate has followers too, but only a
 * leader writes the ruleset record of its term.
 */
export function withLeaderEndpoint(status: NodeStatus, follow: FollowTarget | null): NodeStatus {
  const { leader, term, ruleset } = status;
  const isTold = follow !== null && follow.leader === leader && follow.term === term;
  return isTold && followsLeader(status) && ruleset?.recordedAt?.term === term
    ? { ...status, leaderEndpoint: { host: follow.host, port: follow.port } }
    : status;
}
