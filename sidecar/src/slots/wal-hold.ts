/**
 * A leader keeps WAL for everybody who has a replication connection to it (patch 0087). A node that is being copied,
 * restored or started has no walreceiver yet, so its sidecar keeps an idle connection open until it has one.
 */
import { type Logger, messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type pg from "pg";
import type { Peer } from "../conninfo.ts";
import type { Part } from "../part.ts";
import { leaderClient } from "./leader-client.ts";

type WalHoldOptions = {
  readonly config: SidecarConfig;
  readonly status: () => NodeStatus;
  readonly logger: Logger;
};

/** After a leader change most nodes stream before the first look, and don't disturb the new leader. */
const pollMs = 500;

/**
 * Tells whether the node is on its way to streaming. A node that has given up is told to follow again when it has
 * been repaired.
 */
function recovers({ postgres, state, receiver, operatorStopped, sleep }: NodeStatus): boolean {
  const isAway = operatorStopped || sleep === "suspended" || postgres === "failed" || postgres === "absent";
  const leads = state === "candidate" || state === "elected" || state === "leader";
  return !isAway && !leads && receiver?.state !== "streaming";
}

export class WalHold implements Part {
  readonly #options: WalHoldOptions;
  readonly #ticker = new Ticker(pollMs, () => this.#poll());
  #leader: Peer | undefined;
  #client: pg.Client | undefined;
  #ended = false;

  constructor(options: WalHoldOptions) {
    this.#options = options;
  }

  follows(leader: Peer): void {
    if (this.#ended) {
      return;
    }
    if (leader.host !== this.#leader?.host || leader.port !== this.#leader.port) {
      this.#release();
      this.#leader = leader;
    }
    this.#ticker.start();
  }

  end(): void {
    this.#ended = true;
    this.#release();
  }

  #release(): void {
    void this.#ticker.stop();
    void this.#client?.end().catch(() => undefined);
    this.#client = undefined;
    this.#leader = undefined;
  }

  async #poll(): Promise<void> {
    const { config, status, logger } = this.#options;
    const leader = this.#leader;
    if (leader === undefined || !recovers(status())) {
      return this.#release();
    }
    if (this.#client !== undefined) {
      return;
    }
    try {
      const purpose = { replication: "true", application_name: `${config.node.id}_recovers` } as const;
      const client = leaderClient(config, leader, purpose);
      const forget = (): void => {
        if (this.#client === client) {
          this.#client = undefined;
        }
      };
      this.#client = client.once("end", forget);
      // This isn't awaited, because a connection that is ended meanwhile never answers.
      client.connect().then(
        () => logger.info({ leader: leader.host }, "the leader keeps WAL until this node streams"),
        (error: unknown) => {
          logger.debug({ problem: messageOf(error) }, "can't ask the leader to keep WAL now");
          forget();
          void client.end().catch(() => undefined);
        },
      );
    } catch (error) {
      logger.debug({ problem: messageOf(error) }, "can't ask the leader to keep WAL now");
    }
  }
}
