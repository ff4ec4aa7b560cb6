/**
 * Postgres ends itself if it leads, its disk hangs and its sidecar is silent (hung_disk.c in the extension). This tells
 * it what it needs to know in order not to do so in vain.
 */
import { pauseLeftMs } from "@quorate/consensus";
import { diskHangsAfterMs } from "@quorate/consensus/observation.ts";
import type { NodeStatus } from "@quorate/proto";
import type { ControlConnection } from "../control-client.ts";
import { type ControlCommand, type ControlStatus, emptyResultSchema } from "../control-protocol.ts";

/** Postgres and the sidecar count a pause down separately, and a status takes a moment to arrive. */
const pauseToleranceMs = 2_000;
const answerMs = 2_000;

function commandFor(status: NodeStatus, control: ControlStatus): ControlCommand | null {
  const leftMs = pauseLeftMs([status]);
  if (Math.abs(leftMs - control.failoverPausedMs) > pauseToleranceMs) {
    return { cmd: "pauseFailover", leftMs };
  }
  const isIdle = control.receiver?.state === "streaming" && control.walWriteAgeMs === 0;
  return isIdle && status.diskStuckMs > diskHangsAfterMs ? { cmd: "probeDisk" } : null;
}

export class HungDiskGuard {
  #isTelling = false;

  /** A command that fails is sent again with the next status. */
  heard(connection: ControlConnection | null, status: NodeStatus, control: ControlStatus): void {
    const command = this.#isTelling ? null : commandFor(status, control);
    if (connection !== null && command !== null) {
      this.#isTelling = true;
      void connection.request(command, emptyResultSchema, { timeoutMs: answerMs }).finally(() => {
        this.#isTelling = false;
      });
    }
  }
}
