/** Asks the other nodes for their status, at the addresses in the applied ruleset. */
import { readTlsFiles, type TlsFiles } from "@quorate/common";
import { type PeerAddress, peerAddresses } from "@quorate/config/cohort-addresses.ts";
import { connectSidecar, type NodeStatus, type SidecarClient } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import pg from "pg";
import type { Peer } from "../conninfo.ts";

const askTimeoutMs = 2_000;
/**
 * This limit is generous. Without the answer no backup is used, and a leader that is already busy has to send all the
 * data.
 */
const identifyTimeoutMs = 15_000;
const checkpointTimeoutMs = 600_000;

export { type PeerAddress, peerAddresses };

/** Runs CHECKPOINT on that node, if it is one of the peers. */
export async function checkpointOn(peers: readonly PeerAddress[], node: string): Promise<void> {
  const peer = peers.find(({ id }) => id === node);
  if (peer !== undefined) {
    await manage(peer.grpc, "checkpoint", {}, checkpointTimeoutMs);
  }
}

export class Peers {
  readonly #clients = new Map<string, SidecarClient>();
  readonly #connect: (address: string) => SidecarClient;

  constructor(connect: (address: string) => SidecarClient = connectSidecar) {
    this.#connect = connect;
  }

  /** Returns the statuses of all other nodes that answer. */
  async ask(own: NodeStatus): Promise<NodeStatus[]> {
    const answers = await Promise.all(
      this.#others(own).map((client) => client.getStatus({ deadlineMs: askTimeoutMs }).catch(() => null)),
    );
    return answers.filter((status) => status !== null);
  }

  /** Sends a line of the audit trail to the other nodes. Those that can't be reached don't get it. */
  async tell(own: NodeStatus, event: string): Promise<void> {
    await Promise.allSettled(
      this.#others(own).map((client) => client.record({ event }, { deadlineMs: askTimeoutMs })),
    );
  }

  #others(own: NodeStatus): SidecarClient[] {
    const addresses = peerAddresses(own.ruleset?.text).filter(({ id }) => id !== own.node);
    for (const [address, client] of this.#clients) {
      if (addresses.some(({ grpc }) => grpc === address)) {
        continue;
      }
      client.close();
      this.#clients.delete(address);
    }
    return addresses.map(({ grpc }) => {
      const client = this.#clients.get(grpc) ?? this.#connect(grpc);
      this.#clients.set(grpc, client);
      return client;
    });
  }

  close(): void {
    for (const client of this.#clients.values()) {
      client.close();
    }
    this.#clients.clear();
  }
}

/** Returns a client for a replication connection, which any node may open. */
export function replicationClient(
  { host, port }: Peer,
  user: string,
  password: string,
  tls?: TlsFiles,
  timeoutMs = askTimeoutMs,
): pg.Client {
  const client = new pg.Client({
    ...(tls === undefined ? {} : { ssl: readTlsFiles(tls) }),
    host,
    port,
    user,
    password,
    // @ts-expect-error: pg passes it on in the startup packet; its types don't know it
    replication: "true",
    connectionTimeoutMillis: timeoutMs,
    keepAlive: true,
    keepAliveInitialDelayMillis: 10_000,
  });
  return client.on("error", () => undefined);
}

/** Returns null if the node doesn't answer. */
export async function remoteSystemIdentifier(
  peer: Peer,
  user: string,
  password: string,
  tls?: TlsFiles,
): Promise<string | null> {
  const client = replicationClient(peer, user, password, tls, identifyTimeoutMs);
  try {
    await client.connect();
    const { rows } = await client.query<{ systemid: string }>("IDENTIFY_SYSTEM");
    return rows[0]?.systemid ?? null;
  } catch {
    return null;
  } finally {
    await client.end().catch(() => undefined);
  }
}
