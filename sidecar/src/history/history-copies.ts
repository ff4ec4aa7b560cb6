/** Sends a node's history to two other nodes, because it is needed most when this machine is gone. */
import type { NodeStatus } from "@quorate/proto";
import type { HistoryRecord } from "@quorate/proto/history-operations.ts";
import { connectManagement, type ManagementClient } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";

const copies = 2;
const sendTimeoutMs = 3_000;
/** A node that is down is tried again after this time. */
const retryMs = 30_000;
/** This is about an hour, which a node that was away gets when it is back. */
const maxRecords = 250;
/** Samples of an idle node are sent in batches of this size, which saves wake-ups. */
const idleBatch = 8;

type Peer = { client?: ManagementClient | undefined; sent: number; retryAtMs: number; isBusy: boolean };

const isIdle = (record: HistoryRecord): boolean =>
  record.kind === "sample" &&
  ["commits", "rollbacks", "statements", "activeSessions", "idleInTransaction"].every(
    (name) => (record.figures[name] ?? 0) === 0,
  );

export class HistoryCopies {
  readonly #peers = new Map<string, Peer>();
  /** These are the last of the `#count` records that were added. */
  #records: HistoryRecord[] = [];
  #count = 0;

  add(records: readonly HistoryRecord[]): void {
    this.#records = [...this.#records, ...records].slice(-maxRecords);
    this.#count += records.length;
  }

  /** Begins to send what the next members of the cohort lack. */
  send({ node, ruleset }: Pick<NodeStatus, "node" | "ruleset">): void {
    const all = peerAddresses(ruleset?.text);
    const own = all.findIndex(({ id }) => id === node);
    const wanted = [...all.slice(own + 1), ...all.slice(0, Math.max(0, own))]
      .slice(0, copies)
      .map(({ grpc }) => grpc);
    for (const [address, { client }] of this.#peers) {
      if (!wanted.includes(address)) {
        client?.close();
        this.#peers.delete(address);
      }
    }
    for (const address of wanted) {
      const peer = this.#peers.get(address) ?? { sent: 0, retryAtMs: 0, isBusy: false };
      this.#peers.set(address, peer);
      void this.#sendTo(address, peer);
    }
  }

  async #sendTo(address: string, peer: Peer): Promise<void> {
    const count = this.#count;
    const records = peer.sent === count ? [] : this.#records.slice(peer.sent - count);
    if (
      peer.isBusy ||
      performance.now() < peer.retryAtMs ||
      (records.length < idleBatch && records.every(isIdle))
    ) {
      return;
    }
    peer.isBusy = true;
    try {
      peer.client ??= connectManagement(address);
      await peer.client.perform("keepHistory", { records }, sendTimeoutMs);
      peer.sent = count;
    } catch {
      peer.client?.close();
      peer.client = undefined;
      peer.retryAtMs = performance.now() + retryMs;
    } finally {
      peer.isBusy = false;
    }
  }

  /** Closes the connections. The next `send` opens them again. */
  close(): void {
    for (const peer of this.#peers.values()) {
      peer.client?.close();
      peer.client = undefined;
    }
  }
}
