/**
 * Writes backups into the audit trail (`quorate events`): what was made, tested and verified, what failed, and which
 * alarm began and ended. Every node that can be reached stores the events, so that they survive the loss of this one.
 */

import type { RepositoryRole } from "@quorate/backup/pgbackrest-conf.ts";
import type { Logger } from "@quorate/common";
import type { NodeStatus } from "@quorate/proto";
import type { AlarmChange } from "./alarms.ts";
import type { BackupDamage } from "./damage-watch.ts";
import type { Peers } from "./peers.ts";

/** What backups need of the node that they belong to. */
export type BackupHost = {
  readonly status: () => NodeStatus;
  readonly changed: () => void;
  /** Returns true while no backup may begin, because it would prolong the pause of a takeover. */
  readonly isHeld?: () => boolean;
  /** Keeps a line of the audit trail. */
  readonly record: (event: string) => Promise<void>;
  /** Is called once for each backup that found damaged pages on this node, and again after a restart. */
  readonly foundDamage?: (damage: BackupDamage) => void;
};

export type BackupEvent = {
  readonly row:
    | "backup"
    | "restore_test"
    | "verify"
    | "new_node"
    | "outdated_node"
    | "backup_alarm"
    | "backup_alarm_over";
  readonly reason: string;
  readonly outcome: string;
  readonly ok: boolean;
  readonly durationMs: number;
  /** This is the code of an alarm or a failure, as listed in docs/errors.md. */
  readonly code?: string;
};

/** Formats an event in the same way as coordinators do (lib/proto/src/coordination/events.ts). */
export function eventLine(
  event: BackupEvent,
  who: { readonly id: string; readonly node: string; readonly term: number; readonly atMs: number },
): string {
  const { id, node, term, atMs } = who;
  return JSON.stringify({
    id,
    at: new Date(atMs).toISOString(),
    by: node,
    kind: "backup",
    node,
    term,
    ...event,
  });
}

/** Turns the beginning or the end of an alarm into an event. */
export function alarmEvent({ kind, alarm }: AlarmChange, nowMs: number): BackupEvent {
  const { code, message, todo, since } = alarm;
  if (kind === "raised") {
    return { row: "backup_alarm", reason: message, outcome: todo, ok: false, durationMs: 0, code };
  }
  const durationMs = Math.max(0, nowMs - Date.parse(since));
  return {
    row: "backup_alarm_over",
    reason: message,
    outcome: `${code} is over`,
    ok: true,
    durationMs,
    code,
  };
}

export const about = (role: RepositoryRole, words: string): string =>
  role === "first" ? words : `${role} repository: ${words}`;

export class BackupTrail {
  readonly #peers: Pick<Peers, "tell">;
  readonly #logger: Logger;
  readonly #startedAtMs = Date.now();
  readonly #role: RepositoryRole;
  #count = 0;

  constructor(peers: Pick<Peers, "tell">, logger: Logger, role: RepositoryRole = "first") {
    this.#role = role;
    this.#peers = peers;
    this.#logger = logger;
  }

  /** Stores it here and on every node that can be reached. Never throws, because a backup is no worse without it. */
  async tell(host: BackupHost, event: BackupEvent): Promise<void> {
    const status = host.status();
    const role = this.#role;
    const id = `${status.node}-${role === "first" ? "backup" : role}-${this.#startedAtMs.toString(36)}-${++this.#count}`;
    const rounded = { ...event, reason: about(role, event.reason), durationMs: Math.round(event.durationMs) };
    const line = eventLine(rounded, { id, node: status.node, term: status.term, atMs: Date.now() });
    const kept = host
      .record(line)
      .catch((error: unknown) => this.#logger.warn({ err: error }, "backups: an event could not be stored"));
    await Promise.allSettled([kept, this.#peers.tell(status, line)]);
  }
}
