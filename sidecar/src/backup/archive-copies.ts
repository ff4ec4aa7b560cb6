/**
 * Reads WAL segments from other nodes over a replication connection. Any node may open one, and gets only what is
 * committed.
 */
import { defaultSegmentBytes, segmentNumber, timelineOf } from "@quorate/backup/wal-archive.ts";
import { codeOf } from "@quorate/common";
import { readSecret } from "@quorate/config/config-file.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { formatLsn, lsn } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type pg from "pg";
import { peerAddresses, replicationClient } from "./peers.ts";

export type WalSource = {
  readonly node: string;
  /**
   * Returns the segment, with zeros from `endLsn` on, or null if the node no longer has it. It throws if the node
   * can't be asked, or lags.
   */
  readonly read: (segment: string, endLsn: bigint) => Promise<Buffer | null>;
};

const silenceMs = 10_000;
const removed = "58P01";
/** A message with WAL begins with "w", its position, the sender's end of WAL, and the time. */
const headerBytes = 25;

/** Takes a client that is not connected yet, and closes it at the end. */
export async function readSegment(
  client: pg.Client,
  segment: string,
  endLsn: bigint,
): Promise<Buffer | null> {
  const start = segmentNumber(segment, defaultSegmentBytes) * BigInt(defaultSegmentBytes);
  const wantedBytes = Math.min(defaultSegmentBytes, Number(endLsn - start));
  const bytes = Buffer.alloc(defaultSegmentBytes);
  const { promise, resolve, reject } = Promise.withResolvers<Buffer>();
  const silence = setTimeout(() => reject(new Error(`no WAL for ${silenceMs / 1000} s`)), silenceMs);
  client.connection.on("copyData", ({ chunk }: { chunk: Buffer }) => {
    if (chunk.toString("latin1", 0, 1) !== "w") {
      return;
    }
    silence.refresh();
    const offset = Number(chunk.readBigUInt64BE(1) - start);
    if (offset < wantedBytes && offset + chunk.copy(bytes, offset, headerBytes) >= wantedBytes) {
      resolve(bytes);
    }
  });
  client
    .connect()
    .then(() => client.query(`START_REPLICATION ${formatLsn(lsn(start))} TIMELINE ${timelineOf(segment)}`))
    .then(() => reject(new Error("the stream has ended early")), reject);
  try {
    return await promise;
  } catch (error) {
    if (codeOf(error) === removed) {
      return null;
    }
    throw error;
  } finally {
    clearTimeout(silence);
    client.connection.stream.destroy();
  }
}

/** Returns all other nodes of the cohort, and not only those that have answered (`seen`). */
export function walSources(config: SidecarConfig, own: NodeStatus, seen: readonly NodeStatus[]): WalSource[] {
  const { replication, tls } = config;
  const others = peerAddresses(own.ruleset?.text).filter(({ id }) => id !== own.node);
  return others.map(({ id }) => ({
    node: id,
    read: async (segment, endLsn) => {
      const status = seen.find(({ node }) => node === id);
      if (status === undefined) {
        throw new Error("its sidecar doesn't answer");
      }
      const password = readSecret(replication.passwordFile, "replication.passwordFile");
      const peer = { host: status.host, port: status.pgPort };
      return readSegment(replicationClient(peer, replication.user, password, tls), segment, endLsn);
    },
  }));
}
