/**
 * How much WAL a nearly full node must still keep for the other members. If it is elected, a member that lags can
 * acknowledge its term only after it has received that WAL. Otherwise the term would never be established, and without
 * a leader that member couldn't be copied again either.
 */
import type { NodeStatus } from "@quorate/proto";
import { Peers, peerAddresses } from "../backup/peers.ts";

export class MembersWal {
  readonly #peers: Pick<Peers, "ask" | "close">;
  /** A member that doesn't answer stays where it was last seen. */
  readonly #positions = new Map<string, bigint>();

  constructor(peers: Pick<Peers, "ask" | "close"> = new Peers()) {
    this.#peers = peers;
  }

  async ask(own: NodeStatus): Promise<void> {
    for (const { node, flushedLsn } of await this.#peers.ask(own)) {
      if (flushedLsn !== null) {
        this.#positions.set(node, flushedLsn);
      }
    }
  }

  /** Returns how many bytes each other member lacks at most, or null for one that has never been seen. */
  lagsOf({ node, ruleset, flushedLsn }: NodeStatus): (number | null)[] {
    return peerAddresses(ruleset?.text)
      .filter(({ id }) => id !== node)
      .map(({ id }) => {
        const position = this.#positions.get(id);
        return position === undefined || flushedLsn === null ? null : Number(flushedLsn - position);
      });
  }

  /** Closes the connections. The positions would become outdated, so they are forgotten. */
  rest(): void {
    this.#peers.close();
    this.#positions.clear();
  }
}
