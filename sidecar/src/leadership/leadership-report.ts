/**
 * Adds the record's decisions about leaders and delays to the node's status, and derives the settings that follow
 * from them.
 */
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { defaultReturnAfterSeconds } from "@quorate/config/leadership.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { type Leadership, type Pause, type ReplayDelays, replayDelayOf } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { peerAddresses } from "../backup/peers.ts";
import type { MemoryStore } from "../node-memory.ts";

export class LeadershipReport {
  readonly #record: () => ClusterRecord | undefined;
  readonly #memory: Pick<MemoryStore, "current" | "update">;
  readonly #nowMs: () => number;
  #end: { readonly id: string; readonly atMs: number } | undefined;

  constructor(
    record: () => ClusterRecord | undefined,
    memory: Pick<MemoryStore, "current" | "update">,
    nowMs = (): number => performance.now(),
  ) {
    this.#record = record;
    this.#memory = memory;
    this.#nowMs = nowMs;
  }

  /** The count begins when this node first sees the pause, and continues after a restart where it was last kept. */
  #count(): Pause | undefined {
    const pause = this.#record()?.leadership?.pause;
    if (pause === undefined) {
      return undefined;
    }
    const { id, seconds } = pause;
    if (this.#end?.id !== id) {
      const kept = this.#memory.current.pause;
      this.#end = { id, atMs: this.#nowMs() + (kept?.id === id ? kept.leftMs : seconds * 1_000) };
    }
    return { id, leftMs: Math.max(0, Math.ceil(this.#end.atMs - this.#nowMs())) };
  }

  /** Takes the lowest of these counts and its own, and keeps it for the next start. */
  lower(counts: readonly Pause[]): void {
    const own = this.#count();
    if (own === undefined) {
      return;
    }
    const { id } = own;
    const leftMs = Math.min(...[own, ...counts].filter((each) => each.id === id).map((each) => each.leftMs));
    this.#end = { id, atMs: this.#nowMs() + leftMs };
    const kept = this.#memory.current.pause;
    if (kept?.id !== id || kept.leftMs !== leftMs) {
      this.#memory.update({ pause: { id, leftMs } });
    }
  }

  #leadership(systemIdentifier: string | null): Leadership {
    const recorded = this.#record()?.leadership;
    if (recorded === undefined) {
      return { version: 0 };
    }
    const { version, zone, priorities, returnAfterSeconds = defaultReturnAfterSeconds } = recorded;
    const origin = recorded.pause?.systemIdentifier ?? systemIdentifier;
    const pause = this.#count();
    return {
      version,
      zone,
      priorities,
      returnAfterMs: returnAfterSeconds * 1_000,
      pause: pause && (systemIdentifier ?? origin) !== origin ? { ...pause, leftMs: 0 } : pause,
    };
  }

  /** No member is delayed, whatever the record of a restored cluster says about its name. */
  #delays(rulesetText: string | undefined): ReplayDelays | undefined {
    const recorded = this.#record()?.replayDelays;
    if (recorded === undefined) {
      return undefined;
    }
    const members = peerAddresses(rulesetText).map(({ id }) => id);
    return Object.fromEntries(Object.entries(recorded).filter(([id]) => !members.includes(id)));
  }

  addTo(status: NodeStatus): NodeStatus {
    const leadership = this.#leadership(status.systemIdentifier);
    const replayDelays = this.#delays(status.ruleset?.text);
    if (replayDelays === undefined) {
      return { ...status, leadership };
    }
    const told = { ...status, leadership, replayDelays };
    // Copies of slots from before the delay are of no use, and nobody can drop them.
    return replayDelayOf(told) > 0 && status.allSlots !== undefined
      ? { ...told, allSlots: status.allSlots.filter(({ copy }) => !copy) }
      : told;
  }

  /**
   * A delayed node sends no feedback, because the leader could otherwise vacuum nothing for the whole delay. It can't
   * copy slots either, because that needs feedback.
   */
  settingsOf(node: string, rulesetText: string | undefined): Settings {
    const seconds = replayDelayOf({ node, replayDelays: this.#delays(rulesetText) });
    return seconds === 0
      ? {}
      : {
          recovery_min_apply_delay: `${seconds}s`,
          hot_standby_feedback: false,
          sync_replication_slots: false,
        };
  }
}
