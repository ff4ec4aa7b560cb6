/** The events that follow from a change of the status. */
import type { ClusterStatus } from "./report.ts";

export type News = readonly [type: "Normal" | "Warning", reason: string, message: string];

/** Gateways hold requests through a shorter pause, such as that of a hand-over. */
const longPauseMs = 10_000;

const gist = (text: string): string => text.replaceAll(/\b\d+/g, "");

/** For one Cluster. It must see every look, because a pause gets long without a change. */
export class Announcer {
  /** Since when writes have waited, unless an event has said so. */
  #untoldSinceMs: number | undefined;

  *news(before: ClusterStatus | undefined, status: ClusterStatus, nowMs: number): Generator<News> {
    const { leader, writes, warnings } = status;
    for (const id of leader.split(",")) {
      if (/\d$/.test(id) && !before?.leader.split(",").includes(id)) {
        yield ["Normal", "NewLeader", `${id} leads now`];
      }
    }
    if (writes === "yes") {
      if (before?.writes !== "yes" && this.#untoldSinceMs === undefined) {
        yield ["Normal", "Writable", "The cluster takes writes"];
      }
      this.#untoldSinceMs = undefined;
    } else if (before?.writes === "yes") {
      this.#untoldSinceMs = nowMs;
    } else if (writes !== "unknown" && nowMs - (this.#untoldSinceMs ?? nowMs) >= longPauseMs) {
      this.#untoldSinceMs = undefined;
      yield ["Warning", "NotWritable", "Writes wait for a leader with its quorum, or for a gateway"];
    }
    for (const text of warnings.filter((each) => !before?.warnings.map(gist).includes(gist(each)))) {
      yield ["Warning", "Problem", text];
    }
  }
}
